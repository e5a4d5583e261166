"""The core's output compared with transcripts.

The transcripts are in `testdata`, and in the directory given by the pytest option `--goldens`.
"""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

import pytest

from tests.kvstore.raft.datadriven import Directive, read
from tests.kvstore.raft.interaction import Interaction
from tests.kvstore.raft.quorums import ConfChanges, Quorums

pytestmark = pytest.mark.core


class Runner(Protocol):
    def run(self, directive: Directive) -> str: ...


_TESTDATA = Path(__file__).parent / "testdata"
_RUNNERS: dict[str, type[Runner]] = {
    "committed": Quorums,
    "vote": Quorums,
    "simple": ConfChanges,
    "enter-joint": ConfChanges,
    "leave-joint": ConfChanges,
}


def _transcripts(directory: Path) -> list[Path]:
    return sorted(directory.rglob("*.txt"))


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "golden" in metafunc.fixturenames:
        directory = metafunc.config.getoption("goldens")
        # Without a directory, generate a single test, which the `goldens` fixture skips.
        files = [] if directory is None else _transcripts(Path(directory))
        metafunc.parametrize("golden", files or [None], ids=lambda file: file and file.stem)


def runner_of(directives: list[Directive]) -> Runner:
    """Return the runner for a transcript, according to its first command."""
    runner: type[Runner] = _RUNNERS.get(directives[0].command, Interaction)
    return runner()


def play(file: Path) -> None:
    directives = read(file)
    assert directives, f"{file} contains no command"
    runner = runner_of(directives)
    for directive in directives:
        actual = runner.run(directive)
        assert actual.split("\n") == directive.expected.split("\n"), (
            f"{file}:{directive.line}: {directive.text}\n{actual}"
        )


def test_golden(goldens: Path, golden: Path | None) -> None:
    assert golden is not None, f"{goldens} contains no transcript"
    play(golden)


@pytest.mark.parametrize("transcript", _transcripts(_TESTDATA), ids=lambda file: file.stem)
def test_transcript(transcript: Path) -> None:
    play(transcript)
