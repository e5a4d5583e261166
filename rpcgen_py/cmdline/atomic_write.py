"""Replacing a file without changing who may read and write it.

A file is replaced by renaming a draft over it, so that readers see either the old content or the
new one. Because the draft is a new file, it first has to get the old one's mode, owner and ACL.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, NamedTuple

from rpcgen_py.cmdline.argument_types import resolve_output

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path
    from typing import BinaryIO

_HEAD_SIZE: Final = 64 << 10
"""Number of bytes to search for a mark. Users may have put a licence before it."""


class FileAccess(NamedTuple):
    """The mode, owner and ACLs of a file or directory.

    An id of -1, or None for `acls`, stands for whatever a new file gets.
    """

    mode: int
    user: int = -1
    group: int = -1
    acls: dict[str, bytes] | None = None

    @classmethod
    def read(cls, descriptor: int) -> FileAccess:
        """Return the access to an open file. Raises `OSError`.

        A file's setuid and setgid bits are left out, because they were meant for its old content.
        """
        status = os.fstat(descriptor)
        mode = status.st_mode & (0o7777 if stat.S_ISDIR(status.st_mode) else 0o777)
        return cls(mode, status.st_uid, status.st_gid, _read_acls(descriptor))

    def apply(self, descriptor: int) -> None:
        """Give an open file this access. Raises `OSError`.

        The mode comes last, so a file that was private never admits anybody else on the way.
        """
        if sys.platform == "win32":  # where a file gets the permissions of its directory
            return
        try:
            os.fchown(descriptor, self.user, self.group)
        except OSError as error:
            reason = f"its owner must be {self.user}:{self.group} ({error.strerror})"
            raise OSError(
                error.errno, f"{reason}; run as that user and group, or as root"
            ) from None
        if sys.platform == "linux" and self.acls is not None:
            for name in _read_acls(descriptor).keys() - self.acls.keys():  # inherited ones
                os.removexattr(descriptor, name)
            for name, value in self.acls.items():
                os.setxattr(descriptor, name, value)
        os.fchmod(descriptor, self.mode)


def _read_acls(descriptor: int) -> dict[str, bytes]:
    """Return the extended attributes that hold POSIX and NFSv4 ACLs. Only Linux shows them."""
    try:
        if sys.platform == "linux":
            names = [name for name in os.listxattr(descriptor) if name.startswith("system.")]
            return {name: os.getxattr(descriptor, name) for name in names}
    except OSError as error:
        if error.errno not in {errno.ENOTSUP, errno.ENODATA}:
            raise
    return {}


@contextmanager
def replace_atomically(path: Path, mode: int = 0o666) -> Iterator[BinaryIO]:
    """Yield a file that replaces `path` at the end of the block, unless the block fails.

    It keeps the mode, owner and ACL of the old file. If there is none, it gets `mode`, less the
    umask. Raises `OSError`, also if the old file's access cannot be kept.
    """
    access = _access_to_keep(path)
    draft = path.with_name(f".{path.name}.{os.urandom(4).hex()}")
    mode = 0o600 if access else mode
    try:
        with open(draft, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            if access:
                access.apply(file.fileno())
            yield file
        draft.replace(path)
    except BaseException:
        draft.unlink(missing_ok=True)
        raise


def _access_to_keep(path: Path) -> FileAccess | None:
    """Return the access to the regular file at `path`, or None if there is none."""
    if sys.platform == "win32" or path.is_symlink() or not path.is_file():
        return None
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        access = FileAccess.read(descriptor)
    finally:
        os.close(descriptor)
    # In a directory such as /tmp, anybody could plant a file in order to read what replaces it.
    directory = path.parent.stat()
    if directory.st_mode & 0o022 and access.user not in {directory.st_uid, os.geteuid()}:
        raise PermissionError(errno.EACCES, "it belongs to another user; choose another file", path)
    return access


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
