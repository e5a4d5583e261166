"""etcd's API (version 3), for programs that were written for etcd.

It translates requests into calls of `KvService`, which checks and executes them.
"""
