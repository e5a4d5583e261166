"""Errors and warnings about source files, collected so that one run reports several."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, Literal

if TYPE_CHECKING:
    from rpcgen_py.compiler.source import Position

MAX_DIAGNOSTICS: Final = 100
"""Maximum number of errors to show. A file that is not a `.x` file could have thousands."""

MAX_EXCERPT: Final = 160
"""Maximum length of a quoted source line. Longer lines are trimmed to the part around the caret."""

MAX_MESSAGE: Final = 500
"""Maximum length of a message. Longer ones (from very long names) are shortened in the middle."""


@dataclass(frozen=True, slots=True)
class Diagnostic:
    """An error or a warning. A warning is about valid code that may be a mistake.

    `line` and `column` are 1-based. If the file cannot be read, both are 0 and `cause` holds the
    OSError. `str()` gives `file:line:column: message`, the source line, and a caret under the
    column. `is_ambiguity` marks a warning that one of two different definitions was chosen. Every
    tool shows those, because it may send the wrong bytes.
    """

    file: str
    line: int
    column: int
    message: str
    source_line: str = ""
    severity: Literal["error", "warning"] = "error"
    cause: OSError | None = field(default=None, compare=False, repr=False)
    is_ambiguity: bool = field(default=False, repr=False)

    def __str__(self) -> str:
        kind = "warning: " if self.severity == "warning" else ""
        location = f"{self.file}:{self.line}:{self.column}" if self.line else self.file
        header = _printable(f"{location}: {kind}{self.message}")
        if not self.source_line:
            return header
        start = max(0, self.column - 1 - MAX_EXCERPT // 2)
        if len(self.source_line) <= MAX_EXCERPT:
            start = 0
        excerpt = _printable(self.source_line[start : start + MAX_EXCERPT])
        # The caret line repeats the tabs, so that the caret lines up.
        indent = "".join(
            "\t" if char == "\t" else " " for char in excerpt[: self.column - 1 - start]
        )
        return f"{header}\n{excerpt}\n{indent}^"


def _printable(text: str) -> str:
    """Replace control characters, which could garble the terminal."""
    return "".join(char if char.isprintable() or char in "\t\n" else "?" for char in text)


def _diagnostic(position: Position, message: str) -> Diagnostic:
    source, line = position.source, position.line
    return Diagnostic(source.name, line, position.column, message, source.line_text(line))


def _in_source_order(diagnostics: dict[Diagnostic, None]) -> tuple[Diagnostic, ...]:
    files = list(dict.fromkeys(diagnostic.file for diagnostic in diagnostics))
    return tuple(sorted(diagnostics, key=lambda d: (files.index(d.file), d.line, d.column)))


class CompileError(Exception):
    """The sources cannot be compiled.

    `diagnostics` holds the errors, in source order.
    """

    def __init__(self, diagnostics: tuple[Diagnostic, ...]) -> None:
        super().__init__(diagnostics)
        self.diagnostics = diagnostics

    def __str__(self) -> str:
        return "\n".join(str(diagnostic) for diagnostic in self.diagnostics)


class Report:
    """The errors and warnings of one run, without duplicates, up to `MAX_DIAGNOSTICS` of each."""

    def __init__(self) -> None:
        self._errors: dict[Diagnostic, None] = {}
        self._seen: set[tuple[str, int, str]] = set()
        self._warnings: dict[Diagnostic, None] = {}
        self._omitted = 0

    def __bool__(self) -> bool:
        return bool(self._errors)

    def add(self, position: Position, message: str) -> None:
        """Report an error at `position`."""
        if len(message) > MAX_MESSAGE:
            half = MAX_MESSAGE // 2
            message = f"{message[:half]}…{message[-half:]}"
        key = (position.source.name, position.offset, message)
        if key in self._seen:
            return
        self._seen.add(key)
        if len(self._errors) == MAX_DIAGNOSTICS:
            self._omitted += 1  # skip the line lookup, which is slow in a long file
            return
        self.add_diagnostic(_diagnostic(position, message))

    def warn(self, position: Position, message: str, *, is_ambiguity: bool = False) -> None:
        """Report a warning: the file is accepted, but may not mean what its author intended."""
        # Other warnings must not crowd out those that every tool shows.
        if sum(other.is_ambiguity == is_ambiguity for other in self._warnings) < MAX_DIAGNOSTICS:
            warning = _diagnostic(position, message)
            self._warnings[replace(warning, severity="warning", is_ambiguity=is_ambiguity)] = None

    def warnings(self) -> tuple[Diagnostic, ...]:
        """Return the warnings, sorted by file and line."""
        return _in_source_order(self._warnings)

    def add_diagnostic(self, diagnostic: Diagnostic) -> None:
        """Report an error that is already a `Diagnostic`."""
        if diagnostic in self._errors:
            return
        if len(self._errors) == MAX_DIAGNOSTICS:
            self._omitted += 1
            return
        self._errors[diagnostic] = None

    def merge(self, other: Report) -> None:
        """Add the errors and warnings of `other`."""
        for diagnostic in other.errors():
            self.add_diagnostic(diagnostic)
        self._warnings.update(other._warnings)

    def lines(self) -> frozenset[tuple[str, int]]:
        """Return the files and lines that have errors."""
        return frozenset((error.file, error.line) for error in self._errors)

    def errors(self) -> tuple[Diagnostic, ...]:
        """Return the errors, sorted by file and line."""
        return _in_source_order(self._errors)

    def raise_if_any(self) -> None:
        """Raise `CompileError` if there are errors."""
        if not self._errors:
            return
        errors = self.errors()
        if self._omitted:
            last = errors[-1]
            message = f"{self._omitted} further errors are not shown"
            errors = (*errors, Diagnostic(last.file, last.line, last.column, message))
        raise CompileError(errors)
