"""The engine that keeps the data in a Raft cluster of our own.

`replica` is the logic of one member, without I/O. `node` gives it a disk, threads and timers, and
`peers` connects it to the other members.
"""
