"""`kvd`, the node: everything that runs in its process, or works on its files.

It imports the library, but never `kvctl`. `server` wires the other packages together, and
ARCHITECTURE.md shows their order. Nothing here is public API.
"""
