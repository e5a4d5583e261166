"""The checks for named objects that several users share, and that any of them may create."""

import os
import stat
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from ipc_suite.base.ofd_locks import in_use, open_file
from ipc_suite.errors import ObjectExistsError

OTHERS_WRITE: Final = stat.S_IWGRP | stat.S_IWOTH

_CREATION_TIME: Final = 1.0
"""Seconds that another process may need to set the mode of a file that it has just created."""


def open_joint_file(path: Path, mode: int, *, create: bool) -> int:
    """Open a file like `open_file`, but wait if another user is just creating it."""
    deadline = time.monotonic() + _CREATION_TIME
    while time.monotonic() < deadline:
        with suppress(PermissionError):
            return open_file(path, mode, create=create)
        time.sleep(0.01)
    return open_file(path, mode, create=create)


def is_shared_by(status: os.stat_result, mode: int) -> bool:
    """Return whether `mode` admits the creator of a file, and the file admits nobody else."""
    is_in_group = status.st_gid in {os.getegid(), *os.getgroups()}
    is_admitted = mode & stat.S_IWOTH or (mode & stat.S_IWGRP and is_in_group)
    return bool(is_admitted) and not status.st_mode & 0o777 & ~mode


def check_single_owner(path: Path) -> None:
    """Raise `ObjectExistsError` if an object of this name is shared under another owner.

    Lock the new object first. If two processes start at once, at least one then sees the other.
    """
    prefix, _, kind, name = path.name.split(".", 3)
    for other in path.parent.glob(f"{prefix}.*.{kind}.{name}"):
        owner = other.name.removeprefix(f"{prefix}.").removesuffix(f".{kind}.{name}")
        if other != path and owner.isdecimal() and _is_shared_and_in_use(other):
            raise ObjectExistsError(
                f"{kind} {name}: already shared with owner={owner}; pass the same owner in all "
                "programs, or use another name"
            )


def _is_shared_and_in_use(path: Path) -> bool:
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError:  # removed meanwhile, or not shared with this user
        return False
    try:
        return bool(os.fstat(descriptor).st_mode & OTHERS_WRITE) and in_use(descriptor)
    finally:
        os.close(descriptor)
