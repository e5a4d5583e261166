"""What the transports and protocols of asyncio need in addition."""
