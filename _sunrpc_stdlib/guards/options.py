"""Checks of options. Each raises TypeError or ValueError, with the `name` of the option.

Without them, Python would take the text "false" for true, a `str` for a list of its characters, and
`mode=666` for the permissions 0o1232.
"""

from collections.abc import Iterable
from math import inf
from typing import Any


def check_flag(name: str, value: object) -> None:
    """Require True or False."""
    if value not in (True, False):
        raise wrong_type(name, value, "True or False")


def check_integer(name: str, value: Any, minimum: int = 0) -> None:
    """Require an integer of at least `minimum`."""
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        raise wrong_type(name, value, "an integer")
    if value < minimum:
        raise ValueError(f"{name}={value}: must be at least {minimum}")


def check_seconds(name: str, value: Any, minimum: float = 0) -> None:
    """Require a number of at least `minimum`."""
    if isinstance(value, bool) or not hasattr(value, "__float__"):
        remark = ", or math.inf for no limit" if value is None else ""
        raise wrong_type(name, value, f"a number of seconds{remark}")
    if not value >= minimum:  # NaN fails, too
        raise ValueError(f"{name}={value}: must be at least {minimum}")


def check_timeout(timeout: object) -> None:
    """Require a number. A timeout is often the time that is left, so it may be negative."""
    check_seconds("timeout", timeout, minimum=-inf)


def check_mode(mode: object) -> None:
    """Require the permissions of a file."""
    if mode not in range(0o1000):
        raise ValueError(f"mode={mode!r:.60}: write the permissions in octal, as in mode=0o600")
    check_integer("mode", mode)


def check_list(name: str, value: object) -> None:
    """Require an iterable other than a string."""
    if isinstance(value, str | bytes) or not isinstance(value, Iterable):
        raise wrong_type(name, value, "a list")


def check_function(name: str, value: object) -> None:
    """Require a callable."""
    if not callable(value):
        raise wrong_type(name, value, "a function")


def wrong_type(name: str, value: object, expected: str) -> TypeError:
    """Return the error for an option that is not what is `expected`."""
    return TypeError(f"{name}={value!r:.60}: pass {expected}")
