"""A parser for transcripts: files of commands, each with its input and expected output.

    # a comment
    command key key=value key=(a, b)
    input lines, if any
    ----
    expected lines, up to a blank line

If the expected output itself contains blank lines, write `----` twice before and after it.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path

_ARGUMENT = re.compile(r"\s*([^\s=]+)(?:=(\([^)]*\)|\S*))?")


@dataclass
class Directive:
    file: Path
    line: int
    text: str
    command: str
    arguments: list[tuple[str, list[str]]]
    input: str
    expected: str = ""
    # The line range of the expected output (zero-based, end exclusive).
    span: tuple[int, int] = (0, 0)
    # The arguments without values.
    names: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.names = [key for key, values in self.arguments if not values]

    def values(self, name: str) -> list[str]:
        """Return the values of all arguments with this name."""
        return [value for key, values in self.arguments if key == name for value in values]


def read(file: Path) -> list[Directive]:
    """Return the commands of a transcript, in order."""
    lines = file.read_text().split("\n")
    directives = []
    i = 0
    while i < len(lines):
        text = lines[i].strip()
        if not text or text.startswith("#"):
            i += 1
            continue
        start = i
        while text.endswith("\\"):
            i += 1
            text = text[:-1] + " " + lines[i].strip()
        i += 1
        input_lines = []
        while lines[i] != "----":
            input_lines.append(lines[i])
            i += 1
        i += 1
        output_start = i
        output_lines = []
        if i < len(lines) and lines[i] == "----":
            i += 1
            while lines[i : i + 2] != ["----", "----"]:
                output_lines.append(lines[i])
                i += 1
            i += 2
        else:
            while i < len(lines) and lines[i].strip():
                output_lines.append(lines[i])
                i += 1
        command, arguments = parse(text)
        directives.append(
            Directive(
                file,
                start + 1,
                text,
                command,
                arguments,
                "\n".join(input_lines).strip(),
                "\n".join(output_lines),
                (output_start, i),
            )
        )
    return directives


def parse(text: str) -> tuple[str, list[tuple[str, list[str]]]]:
    """Split a command line into the command and its arguments, each with its values."""
    command, _, rest = text.partition(" ")
    arguments: list[tuple[str, list[str]]] = []
    for match in _ARGUMENT.finditer(rest):
        key, value = match.groups()
        if value is None:
            arguments.append((key, []))
        else:
            inner = value[1:-1] if value.startswith("(") else value
            arguments.append((key, [part.strip() for part in inner.split(",")] if inner else []))
    return command, arguments
