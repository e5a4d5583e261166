"""Replacing a file without changing who may read and write it.

A file is replaced by renaming a draft over it, so that readers see either the old content or the
new one. Because the draft is a new file, it first has to get the old one's mode, owner and ACL.

A draft is locked while it is in use, so the next writer in its directory can tell that a killed
process has abandoned it, and deletes it. Windows has no such lock, so there it stays.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
import sys
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from _sunrpc_stdlib.cmdline.argument_types import resolve_output
from _sunrpc_stdlib.guards.probes import is_file

with suppress(ImportError):  # Windows has none
    import fcntl

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import BinaryIO

_HEAD_SIZE: Final = 64 << 10
"""Number of bytes to search for a mark. Users may have put a licence before it."""

_DRAFT_PREFIX: Final = ".sunrpc-kv-draft-"


class _FileAccess(NamedTuple):
    """The mode, owner and ACLs of a file.

    An id of -1, or None for `acls`, stands for whatever a new file gets.
    """

    mode: int
    user: int = -1
    group: int = -1
    acls: dict[str, bytes] | None = None

    @classmethod
    def read(cls, descriptor: int) -> _FileAccess:
        """Return the access to an open file. Raises `OSError`.

        A file's setuid and setgid bits are left out, because they were meant for its old content.
        """
        status = os.fstat(descriptor)
        return cls(status.st_mode & 0o777, status.st_uid, status.st_gid, _read_acls(descriptor))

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
            raise OSError(error.errno, f"{reason}; delete it, or run as that owner") from None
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
def replace_atomically(path: Path, mode: int = 0o666, max_mode: int = 0o777) -> Iterator[BinaryIO]:
    """Yield a file that replaces `path` at the end of the block, unless the block fails.

    It keeps the old file's owner, ACL, and mode within `max_mode`. If there is none, it gets
    `mode`, less the umask. Raises `OSError`.

    A `mode` of 600 marks a secret, which is refused if the owner cannot be kept, and which takes
    nothing from an empty file, such as one that `touch` created.
    """
    access, is_secret = _access_to_keep(path, max_mode), mode == 0o600
    with _new_draft(path.parent, 0o600 if access else mode) as (draft, file):
        with file:
            if access and (not is_secret or path.stat().st_size):
                (access if is_secret else _try_owner(access, file.fileno())).apply(file.fileno())
            yield file
        draft.replace(path)


@contextmanager
def draft_directory(parent: Path) -> Iterator[Path]:
    """Yield a private directory, which is deleted unless you rename it. Raises `OSError`."""
    # The lock is on a file, because NFS doesn't show that of a directory to other hosts.
    with _new_draft(parent, 0o600) as (draft, _):
        (directory := Path(f"{draft}.d")).mkdir(0o700)
        yield directory


@contextmanager
def _new_draft(directory: Path, mode: int) -> Iterator[tuple[Path, BinaryIO]]:
    """Delete abandoned drafts, and yield a new one, which stays locked even if you close it."""
    for draft in directory.glob(_DRAFT_PREFIX + "[0-9a-f]" * 8):
        _delete_if_abandoned(draft)
    with ExitStack() as stack:
        while True:
            draft = directory / f"{_DRAFT_PREFIX}{os.urandom(4).hex()}"
            stack.callback(_delete_draft, draft)
            file = stack.enter_context(open(draft, "x+b", opener=partial(os.open, mode=mode)))
            if sys.platform != "win32":
                stack.callback(os.close, descriptor := os.dup(file.fileno()))
                with suppress(OSError):  # without locks, nobody takes it for abandoned either
                    fcntl.flock(descriptor, fcntl.LOCK_EX)
            if is_file(draft):  # or another writer has deleted it before it was locked
                break
        yield draft, file


def _delete_if_abandoned(draft: Path) -> None:
    if sys.platform != "win32":
        with suppress(OSError), ExitStack() as stack:  # it is in use, or another user's
            descriptor = os.open(draft, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
            stack.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
            _delete_draft(draft)


def _delete_draft(draft: Path) -> None:
    shutil.rmtree(f"{draft}.d", ignore_errors=True)
    draft.unlink(missing_ok=True)


def _try_owner(access: _FileAccess, descriptor: int) -> _FileAccess:
    """Give a draft the user and the group of `access` where possible; return what is left to apply.

    In another group, the group and all others get only the permissions that both had. With an ACL,
    that is not enough to keep everybody out, so the group is still required.
    """
    for owner in (-1, access.group), (access.user, -1):
        with suppress(OSError):
            _FileAccess(0o600, *owner).apply(descriptor)
    if os.fstat(descriptor).st_gid == access.group:
        return access._replace(user=-1, group=-1)
    shared = access.mode & (access.mode >> 3) & 0o007
    return access if access.acls else _FileAccess(access.mode & 0o700 | shared * 0o011, acls={})


def _access_to_keep(path: Path, max_mode: int) -> _FileAccess | None:
    """Return the access to the regular file at `path`, or None if there is none."""
    if sys.platform == "win32" or path.is_symlink() or not is_file(path):
        return None
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        access = _FileAccess.read(descriptor)
    finally:
        os.close(descriptor)
    # In a directory such as /tmp, anybody can plant a file, to read or change what replaces it.
    directory = path.parent.stat()
    if directory.st_mode & stat.S_IWOTH and access.user not in {0, os.geteuid(), directory.st_uid}:
        raise OSError(errno.EACCES, "it belongs to another user; delete it, or choose another file")
    return access._replace(mode=access.mode & max_mode)


def check_replaceable(path: Path, mark: str) -> None:
    """Raise ValueError if `path` is a file without `mark`, a text in all of the command's output.

    An empty file can be replaced. Also raises OSError.
    """
    if is_file(path):
        if not os.access(path, os.R_OK, effective_ids=os.access in os.supports_effective_ids):
            raise ValueError(f"{path}: exists, and cannot be read; delete it, or run as its owner")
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
