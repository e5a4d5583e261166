"""Sockets in asyncio: connecting, shared receive buffers, and TLS."""
