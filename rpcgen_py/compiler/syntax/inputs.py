"""The preprocessor's input files and its result, which can be used without importing `pcpp`."""

import errno
import os
import stat
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from _sunrpc_stdlib.text_files import decode_text
from rpcgen_py.compiler.diagnostics import Diagnostic, Report
from rpcgen_py.compiler.source import MAX_BYTES, Position, RawToken, SourceFile

MAX_TOKENS: Final = 500_000
"""Maximum number of tokens in a view."""

_NO_SUCH_FILE: Final = {errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.EINVAL}


@dataclass(frozen=True, slots=True)
class Define:
    """An object-like `#define` that is in effect at the end of the input, and its expansion."""

    name: str
    position: Position
    tokens: tuple[RawToken, ...]

    @property
    def text(self) -> str:
        """The expansion, with a space between tokens."""
        return " ".join(token.text for token in self.tokens)


@dataclass(slots=True)
class Preprocessed:
    """The result for one view of one input.

    `files` are the input and all included files, in the order of their first use. `includes` are
    (including file, included file) pairs. `incomplete` is true if an included file was not found;
    that error has already been reported.
    """

    tokens: list[RawToken] = field(default_factory=list)
    defines: list[Define] = field(default_factory=list)
    files: list[SourceFile] = field(default_factory=list)
    includes: list[tuple[SourceFile, SourceFile]] = field(default_factory=list)
    incomplete: bool = False


class Sources:
    """A cache of source files. It reads each file once, even if it has several paths.

    `packaged` is the content of files that are part of this package. `unreadable` has an error for
    the first file or directory at which a search had to stop.
    """

    def __init__(self, packaged: Mapping[Path, bytes]) -> None:
        self._files: dict[Path, SourceFile] = {}
        self._by_identity: dict[tuple[object, ...], SourceFile] = {}
        self._packaged = {path.resolve(): content for path, content in packaged.items()}
        self.unreadable = Report()

    def has(self, path: Path) -> bool:
        """Return whether there is or may be a file at `path`, so that a search has to end there."""
        try:
            if "\0" in str(path) or not stat.S_ISREG(path.stat().st_mode):
                return False
            path.open("rb").close()
        except OSError as error:
            if error.errno in _NO_SUCH_FILE:
                return False
            if not self.unreadable:  # it may come up again under another path
                self.unreadable.add_diagnostic(describe_unreadable(path, error))
        return True

    def read(self, path: Path) -> SourceFile:
        """Read the file at `path`. Raises OSError if it is unreadable or too large."""
        if "\0" in str(path):
            raise FileNotFoundError(path)  # instead of the ValueError that Python would raise
        key = path.resolve()
        if key not in self._files:
            identity: tuple[object, ...] = (key,)
            if key in self._packaged:
                content = self._packaged[key]
            else:
                with path.open("rb") as stream:
                    content = stream.read(MAX_BYTES + 1)
                    status = os.fstat(stream.fileno())
                # On macOS and Windows, a.x and A.x are one file.
                identity = (status.st_dev, status.st_ino, key.name.casefold())
            if len(content) > MAX_BYTES:
                message = f"the file is larger than {MAX_BYTES} bytes"
                raise OSError(errno.EFBIG, message, str(path))
            self._files[key] = self._by_identity.setdefault(
                identity, SourceFile(key, str(path), decode_text(content))
            )
        return self._files[key]


def describe_unreadable(path: Path, error: OSError) -> Diagnostic:
    """Return the error for a file that cannot be read, or for the directory that hides it."""
    culprit = path
    if isinstance(error, PermissionError):
        culprit = next(filter(os.path.lexists, (path, *path.parents)), path.parent)
    kind = "file" if culprit == path else "directory"
    message = f"the {kind} cannot be read: {error.strerror or error}"
    return Diagnostic(str(culprit), line=0, column=0, message=message, cause=error)
