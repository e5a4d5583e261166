"""The IPC channels over which `--transport` can carry the calculator instead of TCP or UDP."""

from ipc_suite import TRANSPORTS

CHANNELS = tuple(transport for transport in TRANSPORTS if transport not in {"tcp", "unix"})
"""The `ipc_suite` transports that need no address. They are local to this host."""
