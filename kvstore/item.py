"""The class that the store returns for a key, and the ways to write keys, values and leases.

The generated decoders return `Item` for the struct `kv_item` of kv.x, which has the same fields.
"""

from typing import Any, Final

from msgspec import Struct

LEASE_OF_KEYS: Final = 0x6000000000000000
"""The lowest id of the leases that end with their last key. kv.x makes it part of the protocol."""


class Item(Struct, frozen=True, gc=False):
    """A key and its value, with revision metadata.

        store.put("config", '{"workers": 4}')
        item = store.get("config")
        print(item.json()["workers"], item.mod_revision)

    `key` and `value` are always `bytes`; `text` and `json` decode the value.
    `create_revision` and `mod_revision` are the revisions that created and last changed the key.
    `key_version` counts its changes: it is 1 for a new key. The key is deleted when its `lease`
    ends; 0 means no lease.
    """

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    key_version: int
    lease: int

    @property
    def text(self) -> str:
        """The value as a `str`, which `put` turns back into the same bytes."""
        return self.value.decode("utf-8", "surrogateescape")

    def json(self) -> Any:
        """Return the value, decoded from JSON. Raises `ValueError` if it is not valid JSON."""
        import json

        return json.loads(self.value)


class Base64(Struct, frozen=True, forbid_unknown_fields=True):
    """A key or value that a JSON or TOML file gives as `{"base64": …}` instead of as text."""

    base64: bytes


def bytes_of(data: str | Base64) -> bytes:
    """Return the bytes of a key or value from a JSON or TOML file."""
    return data.encode() if isinstance(data, str) else data.base64


def as_json(data: bytes) -> str | dict[str, str]:
    """Convert bytes to a JSON value: a string if valid UTF-8, else `{"base64": …}`."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        from base64 import b64encode

        return {"base64": b64encode(data).decode()}


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the lowest key after all keys with this prefix, or None if there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None


def quote_key(key: bytes) -> str:
    """Return a key in quotes for a message, truncated if it is long."""
    text = key[:64].decode(errors="backslashreplace")
    return f"{text!r}..." if len(key) > 64 else repr(text)


def to_int64(number: int) -> int:
    """Return a lease's id as comparisons and etcd see it: as a signed number of 64 bits."""
    return number - (1 << 64) if number >> 63 == 1 else number
