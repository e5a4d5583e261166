"""Fixtures that run rpcgen-py command lines as a user would type them."""

import io
import shlex
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from rpcgen_py.cli.main import main


class CommandResult(NamedTuple):
    """A command's exit code, stdout and stderr."""

    code: int
    out: str
    err: str


Run = Callable[..., CommandResult]
"""The type of the fixture `run`: `run("check a.x", path, stdin=b"...")`."""


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Iterator[Run]:
    """Yield a function that runs `rpcgen-py` in this process.

    The first argument is split as a shell would split it. The others are passed unchanged.
    """
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}

    def run(line: str, *words: str | Path, stdin: bytes = b"") -> CommandResult:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        try:
            code = main([*shlex.split(line), *map(str, words)])
        except SystemExit as error:
            code = int(error.code or 0)
        return CommandResult(code, *capsys.readouterr())

    yield run
    for number, handler in handlers.items():  # otherwise Ctrl-C could not stop the tests
        signal.signal(number, handler)


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Change to an empty directory and return it."""
    monkeypatch.chdir(tmp_path)
    return tmp_path


def write(files: dict[str, str]) -> None:
    """Write files to the current directory and its subdirectories."""
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
