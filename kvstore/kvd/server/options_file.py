"""The options files of `kvd`: `@FILE` stands for the options in a file, one on each line."""

import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from _sunrpc_stdlib.cmdline import OneLineErrorParser
from _sunrpc_stdlib.text_files import check_text, decode_text, read_limited

MAX_FILE_SIZE: Final = 1 << 16
"""Maximum size in bytes of an options file, and of the login for etcd."""

_SHELL_SYNTAX: Final = re.compile(
    r"""\s(#|;|--[a-z])|\\( |$)|\$[{(]|(^|^--[\w-]+=|/)[\s"'`$«»\u2018-\u201f\u2039\u203a]"""
)
"""Matches what a shell would interpret, but would become part of a value in an options file.

That is a comment or another option, an escaped blank or newline, a substitution, and a blank, quote
or variable at the beginning of the value or of a name in its path. Quotes include the typographic
ones that a word processor puts in their place.
"""

_VARIABLE: Final = re.compile(r"\$\w")
"""Matches a variable inside a name. Only paths are checked, since other values may contain `$`."""


def expand_options_files(parser: OneLineErrorParser, arguments: Sequence[str] | None) -> list[str]:
    """Return the command line with the options in place of each `@FILE`. Exit on an error."""
    words: list[str] = []
    for word in sys.argv[1:] if arguments is None else arguments:
        try:
            words += _read_options(parser, Path(word[1:])) if word.startswith("@") else [word]
        except OSError as error:
            parser.error(f"cannot read {word[1:]}: {error.strerror}")
        except ValueError as error:
            parser.error(f"{word[1:]}: {error}")
    return words


def _read_options(parser: OneLineErrorParser, path: Path) -> Iterator[str]:
    """Yield the lines that are neither blank nor comments. Raises `OSError` and `ValueError`."""
    with path.open("rb") as file:
        lines = decode_text(read_limited(file, MAX_FILE_SIZE)).split("\n")
    takes_path = False
    for number, line in enumerate(map(str.strip, lines), 1):
        if not line or line.startswith("#"):
            continue
        option = check_text(line, number).partition("=")[0]  # the value may contain a password
        if line.startswith("@"):
            raise ValueError(f"line {number}: an options file cannot name another one: {line}")
        if line.startswith("-"):  # otherwise it is the value of the previous line's option
            action = parser.options().get(option)
            takes_path = action is not None and action.metavar in {"FILE", "DIR"}
        is_path = takes_path or "unix://" in line
        if _SHELL_SYNTAX.search(line) or (is_path and _VARIABLE.search(line)):
            raise ValueError(
                f"line {number}: {option}: in an options file, write one --option=VALUE per line, "
                "without quotes, variables or a comment; if the value really looks like this, pass "
                "it on the command line"
            )
        yield line
