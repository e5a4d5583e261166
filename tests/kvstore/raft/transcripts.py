"""The runner for each kind of transcript, and the comparison with its expected output."""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

from tests.kvstore.raft.datadriven import Directive, read
from tests.kvstore.raft.interaction import Interaction
from tests.kvstore.raft.quorums import ConfChanges, Quorums


class Runner(Protocol):
    def run(self, directive: Directive) -> str: ...


_RUNNERS: dict[str, type[Runner]] = {
    "committed": Quorums,
    "vote": Quorums,
    "simple": ConfChanges,
    "enter-joint": ConfChanges,
    "leave-joint": ConfChanges,
}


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
