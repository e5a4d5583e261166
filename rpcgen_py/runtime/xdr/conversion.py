"""Conversion of values that users pass for arrays, characters and bools.

Generated classes store an array as a tuple, and an array of `char` as `bytes`. Their constructors
also accept lists and strings, and convert them with these functions. That way, the value you send
compares equal to the value that the other side decodes. Encoders call the same functions, so that
an argument or a result accepts exactly what a field does.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from types import CoroutineType
from typing import Any, Final

import msgspec
from msgspec.structs import force_setattr

from rpcgen_py.runtime.errors import XdrError

_SIGNS: Final = bytes(128) + b"\xff" * 128
"""A `bytes.translate` table that maps each `char` to its sign-extension byte."""

_MAX_SHORT_BOOLS: Final = 8
"""Maximum length of an array of bools that is faster to convert one by one than as a whole."""

BOOLS: Final = {0: False, 1: True}
"""The bool for each valid word. Any other word raises KeyError (RFC 4506 §4.4)."""

_NOT_SEQUENCES: Final = {
    str: "for one element, write [value]",
    bytes | bytearray: "for one element, write [value], and for the bytes' numbers, list(value)",
    set | frozenset: "a set has no order, so write sorted(value)",
    Mapping: "write list(value) for its keys, or value.values()",
}
"""The types that Python iterates over although they are rarely meant as an array, with advice."""


def describe_mismatch(expected: str, value: object, advice: str = "") -> str:
    """Return the error message for a value of the wrong type."""
    if isinstance(value, CoroutineType):
        return f"expected {expected}, not a coroutine; write await {value.__name__}(...)"
    if isinstance(value, Awaitable):
        return f"expected {expected}, not a {type(value).__name__}; await it"
    if isinstance(value, type):
        return f"expected {expected}, not a class; write {value.__name__}(...)"
    return f"expected {expected}, not {value!r:.40}{'; ' if advice else ''}{advice}"


def to_bool(value: Any) -> bool:
    """Convert True, False, 0 or 1, also of NumPy's types, to a bool. Raises `XdrError`."""
    number = value.tolist() if hasattr(type(value), "tolist") else value
    if type(number) not in {bool, int} or number not in {0, 1}:
        raise XdrError(describe_mismatch("True or False", value))
    return bool(number)


def are_members(items: Collection[object], members: Mapping[int, int]) -> bool:
    """Return whether `items` are certainly valid bools or enums, and need no conversion.

    `members` maps each number to its bool or member. Types are checked first, as 1.0 equals 1.
    """
    types, member_type = set(map(type, items)), type(next(iter(members.values())))
    return types == {member_type} or (types <= {member_type, int} and set(items) <= members.keys())


def chars_to_bytes(value: str | bytes | Iterable[int], encoding: str = "utf-8") -> bytes:
    """Convert a string, or numbers from -128 to 255, to bytes."""
    if isinstance(value, bytes | bytearray):
        return bytes(value)
    if isinstance(value, str):
        return value.encode(encoding, "surrogateescape")
    return bytes([item + 256 if -128 <= item < 0 else item for item in to_tuple(value)])


def unencodable(error: UnicodeEncodeError, encoding: str) -> str:
    """Return the error message for text that the encoding cannot represent."""
    character = error.object[error.start]
    if encoding == "utf-8":
        return f"{character!r} is half of a surrogate pair, not a character"
    return f"{encoding} has no {character!r}"


def to_chars(value: Any, size: int, encoding: str = "utf-8") -> bytes:
    """Convert the value for an array of `char` to bytes, padded with zeros to `size`.

    Raises `XdrError`.
    """
    try:
        return chars_to_bytes(value, encoding).ljust(size, b"\0")
    except UnicodeEncodeError as error:
        raise XdrError(unencodable(error, encoding)) from None
    except TypeError, ValueError:
        raise XdrError(describe_mismatch("bytes or a str", value)) from None


def to_char(value: Any, encoding: str = "utf-8", *, signed: bool) -> int:
    """Convert one character to its number. Return other values unchanged. Raises `XdrError`."""
    if not isinstance(value, str | bytes):
        return value  # type: ignore[no-any-return]  # the encoder checks it
    data = to_chars(value, 0, encoding)
    if len(data) != 1:
        raise XdrError(f"{value!r:.40} has {len(data)} bytes, but a char has one")
    return int.from_bytes(data, signed=signed)


def text_of(chars: bytes, encoding: str = "utf-8") -> str:
    """Return the text in an array of `char` as C reads it: up to the first NUL.

    C often leaves old bytes after the NUL. Invalid bytes become surrogates, as in strings.
    """
    return chars.partition(b"\0")[0].decode(encoding, "surrogateescape")


def to_tuple(items: Any, convert: Callable[[Any], Any] | None = None) -> tuple[Any, ...]:
    """Convert an ordered iterable to a tuple, and each item with `convert`. Raises `XdrError`."""
    if type(items) not in {list, tuple}:
        if hasattr(type(items), "tolist"):  # a NumPy array, whose items are not Python numbers
            items = items.tolist()
        for kind, advice in _NOT_SEQUENCES.items():
            if isinstance(items, kind):
                raise XdrError(describe_mismatch("a sequence", items, advice))
        # An enum's class, a member of an `IntFlag` and a future are iterable, too.
        if isinstance(items, type | int | Awaitable) or not hasattr(items, "__iter__"):
            raise XdrError(describe_mismatch("a sequence", items))
    return tuple(items if convert is None else map(convert, items))


def convert_optional(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return a function that converts a value unless it is None."""
    return lambda value: None if value is None else convert(value)


def has_other_types(items: object, kind: type) -> bool:
    """Return whether `items` is not a tuple, or has items whose class is not `kind`."""
    return items.__class__ is not tuple or not {kind}.issuperset(map(type, items))


def convert_field(value: msgspec.Struct, name: str, convert: Callable[[Any], Any]) -> None:
    """Convert a field of a value that is being constructed. Raises `XdrError`."""
    try:
        force_setattr(value, name, convert(getattr(value, name)))
    except XdrError as error:
        raise XdrError(error.detail, (name,)) from None


def pack_chars(
    value: str | bytes | Iterable[int], *, signed: bool, size: int = 0, encoding: str = "utf-8"
) -> bytes:
    """Return the encoding of an array of `char`, padded with zeros to `size` elements.

    Each element takes four bytes (RFC 4506 §4.1). C sign-extends a `char`, but not an
    `unsigned char`.
    """
    data = chars_to_bytes(value, encoding).ljust(size, b"\0")
    words = bytearray(4 * len(data))
    words[3::4] = data
    if signed and not data.isascii():
        words[0::4] = words[1::4] = words[2::4] = data.translate(_SIGNS)
    return bytes(words)


def pack_bools(items: Collection[Any]) -> bytes:
    """Return the encoding of the elements of an array of bools. Raises `XdrError`."""
    if len(items) > _MAX_SHORT_BOOLS and are_members(items, BOOLS):
        return pack_chars(bytes(items), signed=False)  # faster than `struct`
    return b"".join([b"\0\0\0\1" if to_bool(item) else b"\0\0\0\0" for item in items])


def unpack_chars(words: bytes) -> bytes:
    """Decode an array of `char`. Raises `ValueError` if an element does not fit in a byte.

    Both sign-extended and zero-extended elements are accepted, since C's `char` is unsigned on ARM.
    """
    data = bytes(words[3::4])
    if words != pack_chars(data, signed=False) and words != pack_chars(data, signed=True):
        raise ValueError
    return data
