"""The `kvctl` command.

`main` lists the commands, `commands` implements them, and `base` holds what they share. The other
modules work without the parser, so `entry_point` can call them before or after `main`.

Many imports are inside functions, because imports dominate the run time of a short command.
This module has what `quick_call` shares with the commands, because it is loaded in any case.
"""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from _socket import socket

DEFAULT_SERVER = "localhost:9001"
"""The node that commands call without `--server` or `KVCTL_SERVER`."""

sent_calls: dict[str, tuple[socket, bytes, float, bytearray]] = {}
"""The calls that `quick_call` has sent to the first node and left to the client, by procedure name.

Each has the socket, the record, the time when it was sent, and what has arrived of its reply.
"""

_CONTROLS = {*range(0x20), *range(0x7F, 0xA0)} - set(b"\t\n")
_ESCAPES = {code: f"\\x{code:02x}" if code < 0x20 else f"\\u{code:04x}" for code in _CONTROLS}
"""JSON leaves DEL and the C1 controls unescaped, so they get a form that keeps it valid."""


def escape(data: bytes) -> bytes:
    """Escape what a terminal might execute: control characters, and bytes that are not UTF-8."""
    return data.decode(errors="backslashreplace").translate(_ESCAPES).encode()


def format_change_result(durable_nodes: int, revision: int) -> bytes:
    """Return the "OK" line for a write. `durable_nodes` is 0 if the data is in etcd."""
    if not durable_nodes:
        return f"OK (replicated by etcd, revision {revision})\n".encode()
    nodes = "1 node" if durable_nodes == 1 else f"{durable_nodes} nodes"
    return f"OK (replicated to {nodes})\n".encode()
