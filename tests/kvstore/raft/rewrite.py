"""Rewrite transcripts with the current output of their commands.

    python -m tests.kvstore.raft.rewrite FILE...

For a new transcript, write only the commands, each followed by a line of four dashes. The result
shows what the core does, not what it should do, so read it before you commit it.
"""

from __future__ import annotations

import sys
from pathlib import Path

from tests.kvstore.raft.datadriven import read
from tests.kvstore.raft.transcripts import runner_of


def rewrite(file: Path) -> str:
    lines = file.read_text().split("\n")
    directives = read(file)
    runner = runner_of(directives)
    text: list[str] = []
    position = 0
    for directive in directives:
        start, end = directive.span
        text += lines[position:start] + runner.run(directive).split("\n")
        position = end
    return "\n".join(text + lines[position:])


if __name__ == "__main__":
    for name in sys.argv[1:]:
        Path(name).write_text(rewrite(Path(name)))
