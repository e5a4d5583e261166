"""A UDP server whose replies the test sends."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager

from tests.rpcgen_py.runtime.transport.harness import STEP_TIMEOUT
from tests.rpcgen_py.runtime.transport.service import HEADER_SIZE
from tests.rpcgen_py.runtime.wire.messages import SUCCESS, accepted


@contextmanager
def silent_server() -> Iterator[tuple[socket.socket, str]]:
    """Open a UDP socket that stays silent unless the test sends a reply through it."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        sock.settimeout(STEP_TIMEOUT)
        yield sock, f"udp://127.0.0.1:{sock.getsockname()[1]}"


def echo_of(call: bytes, xid: int | None = None) -> bytes:
    """Return the datagram that replies to a call of ECHO."""
    xid = int.from_bytes(call[:4]) if xid is None else xid
    return accepted(SUCCESS, call[HEADER_SIZE:], xid=xid)
