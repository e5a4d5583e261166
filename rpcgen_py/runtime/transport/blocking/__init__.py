"""Clients and servers on blocking sockets and threads. `aio` has the same files for asyncio."""
