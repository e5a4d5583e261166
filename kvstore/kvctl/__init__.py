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

_CONTROLS = {*range(0x20), *range(0x7F, 0xA0)} - set(b"\t\n")
_ESCAPES = {code: f"\\x{code:02x}" if code < 0x20 else f"\\u{code:04x}" for code in _CONTROLS}
"""JSON leaves DEL and the C1 controls unescaped, so they get a form that keeps it valid."""


class SentCall:
    """A call that the shortcut has sent to the first node, and left for the client to finish.

    It is not a `NamedTuple`, because `typing` is slow to import.
    """

    def __init__(self, sock: socket, record: bytes, sent_at: float) -> None:
        self.sock = sock
        self.record = record
        self.sent_at = sent_at
        self.received = bytearray()  # what has arrived of the reply


type SentCalls = dict[str, SentCall]
"""Sent calls by procedure name. They all use the same socket."""


def escape(data: bytes) -> bytes:
    """Escape what a terminal might execute: control characters, and bytes that are not UTF-8."""
    return data.decode(errors="backslashreplace").translate(_ESCAPES).encode()


def format_change_result(durable_nodes: int, revision: int) -> bytes:
    """Return the "OK" line for a write. `durable_nodes` is 0 if the data is in etcd."""
    if not durable_nodes:
        return f"OK (replicated by etcd, revision {revision})\n".encode()
    nodes = "1 node" if durable_nodes == 1 else f"{durable_nodes} nodes"
    return f"OK (replicated to {nodes})\n".encode()
