"""Clients for asyncio and uvloop. `blocking` has their twins for threads."""
