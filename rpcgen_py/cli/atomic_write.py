"""Atomic writes: other programs see either the old file or the complete new one."""

from __future__ import annotations

import contextlib
import os
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Final

from rpcgen_py.cmdline import resolve_output

if TYPE_CHECKING:
    from collections.abc import Iterator


_HEAD_SIZE: Final = 64 << 10
"""Number of bytes to search for a mark. Users may have put a licence before it."""


def check_replaceable(path: Path, mark: str) -> None:
    """Raise ValueError if `path` is a file without `mark`, a text in all of the command's output.

    An empty file can be replaced. Also raises OSError.
    """
    if path.is_file():
        with path.open("rb") as file:
            head = file.read(_HEAD_SIZE)
        if head and mark.encode() not in head:
            raise ValueError(
                f"{path}: exists, and this command did not write it; delete it, or write to "
                "another file"
            )


def atomic_write(path: Path, content: bytes) -> None:
    """Replace a file atomically. If `path` is a device such as /dev/stdout, just write to it."""
    if (target := resolve_output(path)) is None:
        path.write_bytes(content)
        return
    with temporary_file(target, content) as temporary:
        temporary.replace(target)


@contextlib.contextmanager
def temporary_file(path: Path, content: bytes) -> Iterator[Path]:
    """Write a temporary file next to `path`, and delete it at the end unless it was renamed."""
    path.parent.mkdir(parents=True, exist_ok=True)
    handle, name = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    temporary = Path(name)
    try:
        with os.fdopen(handle, "wb") as stream:
            stream.write(content)
        umask = os.umask(0o077)  # the umask can only be read by setting it
        os.umask(umask)
        temporary.chmod(0o666 & ~umask)  # mkstemp creates files that only the user can read
        yield temporary
    finally:
        temporary.unlink(missing_ok=True)
