"""Clients on blocking sockets. `aio` has their twins for asyncio."""
