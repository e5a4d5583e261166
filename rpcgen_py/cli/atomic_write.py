"""Atomic writes: other programs see either the old file or the complete new one."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from rpcgen_py.cmdline import replace_atomically, resolve_output

if TYPE_CHECKING:
    from pathlib import Path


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
    target.parent.mkdir(parents=True, exist_ok=True)
    with replace_atomically(target) as file:
        file.write(content)
