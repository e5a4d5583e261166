"""The keys of locks and elections: `__lock/NAME~LEASE`, where LEASE is 16 hexadecimal digits.

The prefix is reserved, so that no ordinary key is mistaken for a holder. Names cannot contain the
separator `~`, so the locks `app` and `app/x` are independent.
"""

from typing import Final

type Span = tuple[bytes, bytes | None]
"""The first key, and the first key after the span; None for a span without an end."""

PREFIX: Final = b"__lock/"
SEPARATOR: Final = b"~"
END: Final = b"__lock0"
"""The lowest key above all keys that begin with `PREFIX`."""


def lock_key_prefix(name: bytes) -> bytes:
    """Return the common prefix of the keys that hold or wait for the lock `name`."""
    return PREFIX + name + SEPARATOR


def lock_key(name: bytes, lease: int) -> bytes:
    """Return the key that holds or waits for the lock `name` under this lease."""
    return lock_key_prefix(name) + b"%016x" % lease


def queue_prefix_of(key: bytes) -> bytes:
    """Return the `lock_key_prefix` with which `key` begins, or b"" if there is none."""
    return key[: key.find(SEPARATOR) + 1] if key.startswith(PREFIX) else b""


def belongs_to_lease(key: bytes, lease: int) -> bool:
    """Return whether a lock key belongs to this lease. `key` must begin with `PREFIX`."""
    name, _, digits = key[len(PREFIX) :].partition(SEPARATOR)
    return bool(name) and bool(lease) and digits == b"%016x" % lease


def outside_lock_keys(span: Span) -> list[Span]:
    """Return the parts of a span before and after all lock keys."""
    start, stop = span
    lower_end = PREFIX if stop is None else min(stop, PREFIX)
    upper_start = max(start, END)
    parts: list[Span] = []
    if start < lower_end:
        parts.append((start, lower_end))
    if stop is None or upper_start < stop:
        parts.append((upper_start, stop))
    return parts


def lock_names(span: Span) -> Span | None:
    """Return the lock names whose keys are in a span, or None if the span also has other keys.

    The access policy checks these names, so a rule for the prefix `app/` also covers the locks
    whose names begin with `app/`.
    """
    start, stop = span
    if start < PREFIX or stop is None or not start < stop <= END:
        return None
    name, separator, _ = start[len(PREFIX) :].partition(SEPARATOR)
    if separator and stop <= PREFIX + name + b"\x7f":  # only keys of this lock: \x7f follows ~
        return name, name + b"\0"
    return start[len(PREFIX) :], None if stop == END else stop[len(PREFIX) :]


def lock_keys_of(names: Span) -> Span | None:
    """Return the keys of the locks with one name or one prefix, or None if there can be none."""
    start, stop = names
    if SEPARATOR in start:
        return None
    if stop == start + b"\0":
        return lock_key_prefix(start), PREFIX + start + b"\x7f"  # \x7f follows ~
    return PREFIX + start, END if stop is None else PREFIX + stop
