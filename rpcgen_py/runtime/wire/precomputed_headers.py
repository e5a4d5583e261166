"""Constants for the headers of nearly all calls and replies (RFC 5531 §9).

They are separate from `message`, which loads codecs for rare headers that most clients never need.
"""

from typing import Final

CALL: Final = 0
REPLY: Final = 1
RPC_VERSION: Final = 2

MARK_SIZE: Final = 4
"""Size in bytes of the record mark that `message` and the cores prepend to every message."""

AUTH_TLS: Final = 7
"""The authentication flavor of the call that requests TLS (RFC 9289 §7.1)."""

MAX_DATAGRAM: Final = 8800
"""Size in bytes of the largest datagram that libtirpc accepts."""

EMPTY_AUTH: Final = bytes(8)
"""An empty AUTH_NONE credential or verifier."""

SUCCESS: Final = bytes(4)
"""The packed accept_stat of a reply with a result."""

PLAIN_SUCCESS: Final = bytes.fromhex("00000001 00000000 0000000000000000 00000000")
"""The bytes between xid and result of a SUCCESS reply whose verifier is empty."""

_WORD: Final = 4  # bytes; the xid and the type of a message are one word each
_REPLY: Final = REPLY.to_bytes(4)


def is_reply(data: bytes, offset: int, end: int) -> bool:
    """Return whether the record `data[offset:end]` is a reply."""
    return data[offset + _WORD : min(offset + 2 * _WORD, end)] == _REPLY
