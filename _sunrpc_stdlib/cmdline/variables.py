"""Settings from environment variables.

A shell that reads a file with Windows line ends leaves a carriage return in each value. Nobody sees
it, and yet it selects another namespace or directory. Such a value is refused where it is used, so
that a variable does no harm if an option overrides it, or if the command does not need it.
"""

import os
from argparse import ArgumentTypeError
from typing import Self


class VariableError(ArgumentTypeError, ValueError):
    """An invalid variable. As an `ArgumentTypeError`, it keeps `argparse` from quoting a secret."""


class EnvironmentDefault(str):
    """A value from the environment. Errors quote it with the name of its variable."""

    __slots__ = ("variable",)

    variable: str

    def __new__(cls, text: str, variable: str) -> Self:
        """Create the default `text`, which is the value of `variable`."""
        default = super().__new__(cls, text)
        default.variable = variable
        return default

    def __repr__(self) -> str:
        """Return the text and the variable, because the command line does not show either."""
        return f"{super().__repr__()} from {self.variable}"


def environment_default(variable: str, default: str | None = None) -> str | None:
    """Return the value of an environment variable, or `default` if it is unset or empty."""
    text = os.environ.get(variable)
    return EnvironmentDefault(text, variable) if text else default


def check_variable(text: str | None) -> str:
    """Return a setting as a plain string, or "" for None.

    Raises `VariableError` if it comes from the environment and has a carriage return.
    """
    if isinstance(text, EnvironmentDefault) and "\r" in text:
        raise VariableError(
            f"{text.variable} contains a carriage return; save the file that sets it with Unix "
            "line ends (LF), not those of Windows (CRLF)"
        )
    return str(text or "")


def read_variable(variable: str) -> str:
    """Return the value of an environment variable, or "" if it is unset. Raises `VariableError`."""
    return check_variable(environment_default(variable))
