"""GOAWAY, with which a server names the last call that it has started on a connection.

The idea is HTTP/2's (RFC 9113 §6.8). The message is a SYSTEM_ERR reply to a call that nobody has
made, so clients that match replies by xid drop it (RFC 5531 §9).

    xid        the last call's, with the highest bit flipped, so that it matches no recent call
    20 bytes   REPLY, MSG_ACCEPTED, an empty verifier, SYSTEM_ERR
    6 bytes    "GOAWAY"
    1 byte     1 if the server has started any call
    1 byte     1 if all the calls that it has started have finished

A client asks for the message with the low bits of its first xid on a connection. Others get only
EOF, because they may take any data on an idle connection for a sign that it is still open.

One in 4,096 of them asks by chance, and may fail on an xid that it doesn't expect. So if no reply
follows, the message goes out as a fragment of a record that never ends.
"""

from typing import Final

from rpcgen_py.runtime.wire.record_marking import LAST

_HIGH_BIT: Final = 1 << 31
_LOW_BITS: Final = 0xFFF  # the other 20 stay random, about as many as in libtirpc's xids
_REQUEST: Final = 0x6A7
_BODY: Final = bytes.fromhex("00000001 00000000 00000000 00000000 00000005") + b"GOAWAY"

GOAWAY_SIZE: Final = 4 + len(_BODY) + 2
"""The size of the message, without its record mark."""

NO_CALL: Final = -1
"""The last xid of a connection on which the server has started no call."""

KEEPALIVE_XID: Final = b"\r\n\r\n"
"""The xid of all keepalive calls. It says nothing about their order, so it is never named."""


def requesting_xid(xid: int) -> int:
    """Return an xid soon after this one that asks for GOAWAY."""
    return ((xid | _LOW_BITS) + 1 + _REQUEST) & 0xFFFFFFFF


def is_requesting(xid: bytes) -> bool:
    """Return whether the first xid on a connection asks for GOAWAY."""
    return int.from_bytes(xid) & _LOW_BITS == _REQUEST


def pack_goaway(last_xid: bytes, *, has_finished: bool, is_final: bool) -> bytes:
    """Return the message with its record mark. `last_xid` is empty if no call has started."""
    mark, xid = GOAWAY_SIZE | (0 if is_final else LAST), int.from_bytes(last_xid) ^ _HIGH_BIT
    return mark.to_bytes(4) + xid.to_bytes(4) + _BODY + bytes([bool(last_xid), has_finished])


def read_goaway(data: bytes, offset: int, end: int) -> tuple[int, bool] | None:
    """Return the last xid and whether the calls have finished, or None for any other message."""
    if end - offset != GOAWAY_SIZE or not data.startswith(_BODY, offset + 4):
        return None
    has_started, has_finished = data[end - 2 : end]
    last_xid = int.from_bytes(data[offset : offset + 4]) ^ _HIGH_BIT
    return last_xid if has_started else NO_CALL, bool(has_finished)
