"""The output that makes `eval "$(kvctl cluster start)"` fail if the start fails.

`eval` ignores our exit code, and succeeds if we print nothing. The script would then go on with
another cluster, so a start that fails prints `false`.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from _sunrpc_stdlib.cmdline import Subcommand

_STDOUT: Final = 1

_OPTION_BEFORE_VALUE: Final = re.compile(r"-\w|--(?!tls$|raw$|json$)[\w-]+")
"""Matches an option whose value is the next word: any general option that is not a flag."""


def is_cluster_start(words: Sequence[str], commands: Mapping[str, Subcommand]) -> bool:
    """Return whether a command line is meant as `cluster start`, even if it cannot be parsed."""
    names = {word for name, command in commands.items() for word in (name, *command.aliases)}
    for index, word in enumerate(words):
        if word in names and not (index and _OPTION_BEFORE_VALUE.fullmatch(words[index - 1])):
            next_word = words[index + 1 : index + 2]
            return word == "cluster" and {"status", "stop", "wipe", "logs"}.isdisjoint(next_word)
    return "start" in words


def run_for_eval(run: Callable[[], int]) -> int:
    """Return the exit code of `run`. Unless it is 0, print `false`, but not to a terminal."""
    if sys.__stdout__ is None or os.isatty(_STDOUT):
        return run()
    code: object = 1
    try:
        code = exit_code = run()
    except SystemExit as error:  # as after --help
        code = error.code
        raise
    finally:
        if code:
            with suppress(OSError):  # a closed pipe must not change the exit code
                os.write(_STDOUT, b"false\n")
    return exit_code
