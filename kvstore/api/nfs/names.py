"""File names for keys.

    key            file            why
    config/port    config/port
    a, a/b         a%, a/b         a file and a directory cannot have the same name
    //x            %%/%%/x         a name cannot be empty
    ..             ..%%            ".." is the parent directory
    50%            50%25%%         a "%" at the end marks the names above

A name of more than 255 bytes is shortened, and ends in a hash: `aaa...%=HASH%%`. A key that ends in
"/" has no file. It represents an empty directory.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final
from urllib.parse import unquote_to_bytes

from kvstore.mvcc.keyspace import FILES_NAMESPACE

VOLUME_PREFIX: Final = FILES_NAMESPACE
"""The prefix of the volume's internal keys. Clients cannot see them."""

MARKS: Final = VOLUME_PREFIX + b"mark/"
"""The prefix of the marks for files that clients have started to change."""

MOVES: Final = VOLUME_PREFIX + b"move/"
"""The prefix of the keys that hold the pending records of large directory renames."""

NAME_MAX: Final = 255
"""Maximum size of a file name in bytes."""

MAX_DEPTH: Final = 100
"""Maximum number of parent directories that are processed one by one. A key may have thousands."""

_PREFIX_SIZE: Final = 64
"""Bytes of a key component to keep in its shortened name. Escaping can triple their size."""
_RESERVED_NAMES: Final = {"", ".", ".."}
_HASH_SEPARATOR: Final = b"%="
"""The separator between the beginning of a shortened name and the hash."""


def name_of(part: bytes, *, shares_name: bool = False) -> str:
    """Return the file name for one slash-separated component of a key.

    `shares_name` is True if the key ends here, and there is also a directory with this name: the
    keys `a` and `a/b` need a file and a directory.
    """
    suffix = b"%" if shares_name else b""
    name = part + suffix
    is_special = part.endswith(b"%") or b"\0" in part or part in {b"", b".", b".."}
    if is_special or len(name) > NAME_MAX:
        suffix += b"%%"
        name = _escape(part) + suffix
        if len(name) > NAME_MAX:
            digest = hash_of(part).hex().encode()
            name = _escape(part[:_PREFIX_SIZE]) + _HASH_SEPARATOR + digest + suffix
    return name.decode(errors="surrogateescape")


def _escape(part: bytes) -> bytes:
    return part.replace(b"%", b"%25").replace(b"\0", b"%00")


def hash_of(path: bytes) -> bytes:
    """Return a 16-byte hash of a path."""
    return blake2b(path, digest_size=16).digest()


def key_part(name: str) -> tuple[bytes, bool] | None:
    """Return the key component for a file name, and whether a directory shares the name.

    Return None if the name is invalid. For a shortened name, return only the component's prefix.
    """
    encoded = name.encode(errors="surrogateescape")
    if "/" in name:  # it would lead into another directory
        return None
    if not name.endswith("%"):  # nearly all names
        is_plain = name not in _RESERVED_NAMES and "\0" not in name and len(encoded) <= NAME_MAX
        return (encoded, False) if is_plain else None
    body = encoded.rstrip(b"%")
    # Trailing "%" signs: one if a directory shares the name, plus two if the name is escaped.
    percent_signs = len(encoded) - len(body)
    shares_name = bool(percent_signs & 1)
    if not percent_signs & 2:
        part = body
    elif is_shortened(name):
        part = unquote_to_bytes(body.partition(_HASH_SEPARATOR)[0])
        return (part, shares_name) if len(part) == _PREFIX_SIZE else None
    else:
        part = unquote_to_bytes(body)
    return (part, shares_name) if name_of(part, shares_name=shares_name) == name else None


def is_shortened(name: str) -> bool:
    """Return whether a name ends with a hash in place of the rest of the key."""
    return name.endswith("%%") and _HASH_SEPARATOR.decode() in name


def is_directory(path: bytes) -> bool:
    """Return whether a path names a directory."""
    return not path or path.endswith(b"/")


def parent_of(path: bytes) -> bytes:
    """Return the parent directory of a path. The parent of the root is the root."""
    return path[: path.rfind(b"/", 0, -1) + 1]


def change_marks_prefix(path: bytes) -> bytes:
    """Return the prefix of the marks for a file. Each client has its own mark."""
    return MARKS + hash_of(path).hex().encode() + b"/"
