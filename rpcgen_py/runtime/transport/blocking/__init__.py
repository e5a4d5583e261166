"""Clients and servers on blocking sockets and threads. `aio` has their twins for asyncio."""
