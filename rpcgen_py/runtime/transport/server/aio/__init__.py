"""The server for asyncio and uvloop. `blocking` has its twin for threads."""
