"""The server with a thread for each connection. `aio` has its twin for asyncio."""
