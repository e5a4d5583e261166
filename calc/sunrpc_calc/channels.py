"""The IPC channels for `--transport`, which both commands need but the service does not."""

from ipc_suite import TRANSPORTS

CHANNELS = tuple(transport for transport in TRANSPORTS if transport not in {"tcp", "unix"})
"""The `ipc_suite` transports that need no address. They are local to this host."""
