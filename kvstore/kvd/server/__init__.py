"""`kvd`: the server process, which wires the other packages together into one node.

The rules of this package:

1. A node serves nothing before its data directory is locked and read.
2. Before it stops, a node transfers leadership and finishes the calls in progress. It unlocks its
   directory last. A second signal ends the process at once. No data is lost in either case.
3. Every message for the operator fits on one line and says what to do.
"""
