"""Times, counts, sizes and paths as command-line arguments, such as 500ms, 10k or 64KiB."""

from __future__ import annotations

import errno
import math
import os
import re
import stat
import sys
from argparse import ArgumentTypeError
from typing import TYPE_CHECKING, Final

from _sunrpc_stdlib.cmdline.variables import check_variable
from _sunrpc_stdlib.guards.probes import exists, is_file

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

_TIMES: Final = {"ms": 0.001, "": 1, "s": 1, "m": 60, "h": 3600, "d": 86400}
_COUNTS: Final = {"": 1, "k": 10**3, "K": 10**3, "M": 10**6, "G": 10**9}
_SIZES: Final = {f"{unit}{suffix}": n for unit, n in _COUNTS.items() for suffix in ("", "B")} | {
    f"{unit}iB": 1 << 10 * power for power, unit in enumerate("KMG", 1)
}
"""Bytes by unit. As usual, a kB has 1,000 bytes, and a KiB 1,024."""

_TRUE: Final = {"true", "1", "yes", "on"}
_FALSE: Final = {"false", "0", "no", "off"}

_MAX_SECONDS: Final = 9 * 10**9
"""Python's `sleep` and locks overflow a little above this. It is also etcd's longest TTL."""

_MAX_INTEGER: Final = 1 << 62
"""Larger numbers might not fit into a 64-bit field."""


def seconds(text: str) -> float:
    """Parse a duration into seconds: `5`, `5s`, `200ms`, `1.5m`, `2h` or `7d`."""
    duration = _parse_quantity(check_variable(text), _TIMES)
    if not 0 < duration <= _MAX_SECONDS:
        raise ArgumentTypeError(
            f"{text!r} is not a time above 0, up to 285 years; write seconds, or use one of the "
            "units in 500ms, 30s, 5m, 2h and 7d"
        )
    return float(duration)


def seconds_or_zero(text: str) -> float:
    """Parse a duration like `seconds`, but also accept zero: `0`, `0.0` or `0s`."""
    return 0.0 if _parse_quantity(text, _TIMES) == 0 else seconds(text)


def count(text: str) -> int:
    """Return a whole number above 0: `500`, `100k` or `10M`."""
    return _parse_integer(text, _COUNTS, "a number above 0; write 500, 100k or 10M")


def count_up_to(limit: int) -> Callable[[str], int]:
    """Return a function like `count` that allows no more than `limit`."""

    def parse(text: str) -> int:
        number = count(text)
        if number > limit:
            raise ArgumentTypeError(f"{text} is more than {limit}")
        return number

    return parse


def file_mode(text: str) -> int:
    """Parse the permissions of a file, in octal."""
    if not re.fullmatch("0?[0-7]{3}", text):
        raise ArgumentTypeError(f"{text!r} is not a mode of three octal digits, such as 640")
    return int(text, 8)


def digits_in(numbers: range, expected: str) -> Callable[[str], int]:
    """Return a function that accepts one of `numbers` without a unit. `expected` describes them."""

    def parse(text: str) -> int:
        digits = text[1:] if numbers.start < 0 and text.startswith(("-", "+")) else text
        if not (text.isascii() and digits.isdecimal() and len(text) <= 20 and int(text) in numbers):
            raise ArgumentTypeError(f"{text!r} is not {expected}")
        return int(text)

    return parse


def size(text: str) -> int:
    """Return a number of bytes above 0: `500`, `64KiB` or `1MB`."""
    return _parse_integer(text, _SIZES, "a number of bytes above 0; write 500, 64KiB or 1MB")


def path(text: str) -> Path:
    """Return a path. Reject "", as in `--dir="$UNSET"`, which `Path` reads as "."."""
    from pathlib import Path  # slow to load

    if not text:
        raise ArgumentTypeError("the path is empty")
    return Path(text)


def output_path(text: str) -> Path:
    """Return a path that the command may create. Reject "" and a leading tilde.

    Shells do not expand the tilde in `--dir=~/db`. Nor do we, because there may be data in ./~/db.
    """
    if text.startswith("~"):
        raise ArgumentTypeError(
            f"{text!r} begins with a ~ that no shell has expanded; write $HOME in a shell, the "
            f"full path elsewhere, or ./{text} if you mean that"
        )
    # `Path` drops the ./ of ./~/db, so we would print commands that we reject.
    return path(text).absolute() if text.startswith("./~") else path(text)


def flag(variable: str, text: str) -> bool:
    """Parse `text`, the value of an environment variable that turns something on or off."""
    if check_variable(text).lower() not in _TRUE | _FALSE:
        raise ArgumentTypeError(f"{variable}={text}: use true or false")
    return text.lower() in _TRUE


def _parse_integer(text: str, units: dict[str, int], expected: str) -> int:
    number = _parse_quantity(text, units)
    if not (1 <= number < _MAX_INTEGER and number == int(number)):
        raise ArgumentTypeError(f"{text!r} is not {expected}")
    return int(number)


def _parse_quantity(text: str, units: dict[str, int] | dict[str, float]) -> float:
    """Return the number times its unit. Invalid text gives NaN, which fails all range checks."""
    match = re.fullmatch(r"([0-9]{1,30})(?:\.([0-9]{1,30}))?([A-Za-z]*)", text, re.ASCII)
    if not match or match[3] not in units:
        return math.nan
    # Calculate with integers, because a float would round large numbers, and even 1.001k.
    whole, decimals, unit = match.groups("")
    number = int(whole + decimals) * units[unit]
    divisor: int = 10 ** len(decimals)
    return number / divisor if number % divisor else number // divisor


def resolve_output(file: Path) -> Path | None:
    """Return the file that a command's output replaces, or None for a device or a pipe.

    A symbolic link stands for its target. Raises `PermissionError` for another user's link or
    pipe, with which they could redirect or read the output.
    """
    try:
        status = file.lstat()
    except FileNotFoundError, NotADirectoryError:
        return file
    if stat.S_ISREG(status.st_mode):
        return file  # not resolved, so that a link that appears later is replaced, not followed
    # In a user namespace, root's files such as /dev/null have another owner, which is that of /.
    if sys.platform != "win32" and status.st_uid not in {0, os.lstat("/").st_uid, os.geteuid()}:
        raise PermissionError(
            errno.EACCES, "it belongs to another user, and is not a regular file", file
        )
    return None if exists(file) and not is_file(file) else file.resolve()
