"""Storage errors, with one class for each way of handling them."""

import errno
import os
import sys
from pathlib import Path

from _sunrpc_stdlib.pickling import PicklableError


class StorageError(PicklableError):
    """The base class of the errors in this package."""


class BatchTooLargeError(StorageError):
    """A batch does not fit in a segment. Nothing was written; append it in smaller parts."""


class DiskFullError(StorageError):
    """No space on the disk. The log stays readable, and a failed append can be retried."""


def is_disk_full(error: OSError) -> bool:
    """Return True if an error means that the disk is full, not that it is failing."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT)


class LogUnusableError(StorageError):
    """A write or sync failed, so the content of the disk is unknown.

    Do not retry the call: restart the process, which reads the log again. The log may or may not
    contain the failed batch.
    """


class LogNotFoundError(StorageError):
    """There is no log in the directory."""


class LogExistsError(StorageError):
    """The directory already holds a log, so none can be created."""


class WrongOwnerError(StorageError):
    """A log or snapshot of another cluster or node."""


class UnsupportedFormatError(StorageError):
    """A file in a format that this version does not know. The file itself is intact."""


class DirectoryLockedError(StorageError):
    """Another process is using the directory. `pid` is None if the kernel does not report it."""

    def __init__(self, directory: Path, pid: int | None) -> None:
        holder = "another process" if pid is None else f"process {pid}"
        super().__init__(f"{directory}: in use by {holder}; stop it, or use another directory")
        self.pid = pid


class CorruptionError(StorageError):
    """A damaged or missing file of a data directory: acknowledged data may be lost.

    `offset` is in bytes from the start of `path`.
    """

    def __init__(self, path: Path, offset: int, problem: str) -> None:
        self.path = path
        self.offset = offset
        self.problem = problem
        super().__init__(self.message())

    def message(self, node_id: int | None = None) -> str:
        """Return the problem and its remedy. `node_id` is the node's id, if it is known."""
        return (
            f"{self.path}: at offset {self.offset}: {self.problem}; acknowledged changes may be "
            "lost, so the node does not start. Remove it from its cluster (kvctl member remove "
            f"{node_id or 'ID'}), and add it again under a new id, with a new directory (kvctl "
            "member add HOST:PORT). Keep this directory until you know that no data is missing. "
            "If a majority is lost, create a new cluster from the data that can still be read "
            "(kvctl repair)"
        )


def directory_error_message(error: OSError, directory: Path, option: str) -> str:
    """Return the message for an error in `directory`, which was passed to the command as `option`.

    It never recommends another directory if this one may hold data, as a node would start empty
    there.
    """
    path = Path(error.filename or directory)
    problem = f"cannot use {path}: {error.strerror or error}"
    is_denied = isinstance(error, PermissionError)
    try:
        may_hold_data = any(directory.iterdir()) or is_denied
    except PermissionError:
        may_hold_data = True
    except OSError:  # there is no such directory
        may_hold_data = False
    if not may_hold_data:
        return f"{problem}; choose another directory with {option}"
    if not is_denied or sys.platform == "win32":
        return f"{problem}; check its file system"
    root = directory if path.is_relative_to(directory) else path
    owner, user = _find_owner(path), os.geteuid()
    if owner == user:
        return f"{problem}; make it readable and writable: chmod -R u+rwX {root}"
    return (
        f"{problem}; it belongs to user {_user_name(owner)}. Run the command as that user, or give "
        f"it to user {_user_name(user)}: chown -R {_user_name(user)} {root}"
    )


def _find_owner(path: Path) -> int:
    """Return the owner of `path`, or of the nearest parent directory that can be inspected."""
    try:
        return path.stat().st_uid
    except OSError:
        return _find_owner(path.parent)


def _user_name(user: int) -> str:
    if sys.platform == "win32":
        return str(user)
    import pwd

    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return str(user)
