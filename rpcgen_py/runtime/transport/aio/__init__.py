"""Clients and servers for asyncio and uvloop. `blocking` has the same files for threads."""
