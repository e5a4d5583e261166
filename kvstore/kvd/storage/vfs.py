"""The store's file access, as a small protocol that tests can replace with a faulty disk.

Nothing else in this package opens, writes or syncs files. As in POSIX, a file's content is durable
once the file is synced, but its name only once its directory is synced.
"""

import os
import shutil
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

from _sunrpc_stdlib.directories import sync_directory


class File(Protocol):
    """An open file. All methods raise `OSError`."""

    def read(self, offset: int, length: int) -> bytes:
        """Return `length` bytes from `offset`, or fewer at the end of the file."""

    def size(self) -> int:
        """Return the size of the file in bytes."""

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset`. After an error, any part of it may have been written."""

    def start_sync(self, offset: int, length: int) -> None:
        """Start writeback of part of the file, so that `sync` takes less time later."""

    def sync(self) -> None:
        """Wait until content and size are on disk (fdatasync).

        After an error the content is unknown. Calling this again does not help, since the kernel
        discards the data that it could not write.
        """

    def is_at(self, path: Path) -> bool:
        """Return True if `path` leads to this file, False if it was deleted or replaced."""

    def close(self) -> None:
        """Close the file without syncing it."""


class Vfs(Protocol):
    """A file system. All methods raise `OSError`."""

    def make_directory(self, directory: Path) -> None:
        """Create `directory` and its parents if they do not exist."""

    def names(self, directory: Path) -> list[str]:
        """Return the names in `directory` in any order, or none if it does not exist."""

    def create(self, path: Path) -> File:
        """Create a file for reading and writing. It must not exist."""

    def open(self, path: Path) -> File:
        """Open an existing file for reading and writing."""

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file atomically."""

    def remove(self, path: Path) -> None:
        """Remove a file."""

    def sync_directory(self, directory: Path) -> None:
        """Wait until the names in `directory` are on the disk."""

    def free_bytes(self, directory: Path) -> int:
        """Return how many bytes this user can still write to the file system of `directory`."""

    def free_files(self, directory: Path) -> int:
        """Return how many files this user can still create in the file system of `directory`."""


if sys.platform == "win32":

    def _pread(descriptor: int, length: int, offset: int) -> bytes:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, length)

    def _pwrite(descriptor: int, data: bytes | memoryview, offset: int) -> int:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)

else:
    _pread, _pwrite = os.pread, os.pwrite

if sys.platform == "linux":
    _sync = os.fdatasync
else:
    # Nodes run only on Linux, but kvctl creates and reads data directories anywhere.
    _sync = os.fsync

BINARY: Final = int(getattr(os, "O_BINARY", 0))
"""A flag to open files with. Without it, Windows would change line endings."""


class OsFile:
    """A file of the operating system."""

    def __init__(self, descriptor: int) -> None:
        """Take ownership of an open file descriptor."""
        self._descriptor = descriptor
        self._stat = os.fstat(descriptor)

    def read(self, offset: int, length: int) -> bytes:
        """Return `length` bytes from `offset`, or fewer at the end of the file."""
        data = _pread(self._descriptor, length, offset)
        if len(data) == length or not data:
            return data
        parts = [data]
        count = len(data)
        while count < length and (data := _pread(self._descriptor, length - count, offset + count)):
            parts.append(data)
            count += len(data)
        return b"".join(parts)

    def size(self) -> int:
        """Return the size of the file in bytes."""
        return os.fstat(self._descriptor).st_size

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset`."""
        count = _pwrite(self._descriptor, data, offset)
        while count < len(data):
            count += _pwrite(self._descriptor, memoryview(data)[count:], offset + count)

    def start_sync(self, offset: int, length: int) -> None:
        """Start writeback of part of the file. This does nothing except on Linux."""
        if sys.platform == "linux":
            # The kernel writes modified pages before it drops them from its cache. It does not wait
            # for the disk, so the pages stay in the cache. Some kernels and sandboxes lack the
            # call. `sync` reports any disk errors.
            with suppress(OSError):
                os.posix_fadvise(self._descriptor, offset, length, os.POSIX_FADV_DONTNEED)

    def sync(self) -> None:
        """Wait until content and size are on disk."""
        _sync(self._descriptor)

    def is_at(self, path: Path) -> bool:
        """Return True if `path` leads to this file, False if it was deleted or replaced.

        Another thread may close the file meanwhile.
        """
        try:
            return os.path.samestat(self._stat, path.stat())
        except FileNotFoundError:
            return False

    def close(self) -> None:
        """Close the file. Further calls do nothing."""
        if self._descriptor >= 0:
            descriptor, self._descriptor = self._descriptor, -1
            os.close(descriptor)


class OsVfs:
    """The file system of the operating system. Only the owner can read the files it creates."""

    def __init__(self, check: Callable[[], None] = lambda: None) -> None:
        """Call `check` before a file is created, opened, renamed or removed.

        It may raise `OSError`. Nodes pass `DirectoryLock.check`, so that they do not write to a
        directory that another process is using.
        """
        self._check = check

    def make_directory(self, directory: Path) -> None:
        """Create `directory` and its missing parents, and wait until their names are on disk."""
        if directory.is_dir():
            return
        self.make_directory(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)
        self.sync_directory(directory.parent)

    def names(self, directory: Path) -> list[str]:
        """Return the names in `directory` in any order, or none if it does not exist."""
        try:
            return os.listdir(directory)  # noqa: PTH208 - names are wanted, not paths
        except FileNotFoundError:
            return []

    def create(self, path: Path) -> OsFile:
        """Create a file for reading and writing. It must not exist."""
        self._check()
        return OsFile(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | BINARY, 0o600))

    def open(self, path: Path) -> OsFile:
        """Open an existing file for reading and writing, unless it is a symbolic link."""
        self._check()
        return OsFile(os.open(path, os.O_RDWR | BINARY | getattr(os, "O_NOFOLLOW", 0)))

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file atomically."""
        self._check()
        old.replace(new)

    def remove(self, path: Path) -> None:
        """Remove a file."""
        self._check()
        path.unlink()

    def sync_directory(self, directory: Path) -> None:
        """Wait until the names in `directory` are on the disk. On Windows, do nothing."""
        sync_directory(directory)

    def free_bytes(self, directory: Path) -> int:
        """Return how many bytes this user can still write to the file system of `directory`."""
        return shutil.disk_usage(directory).free

    def free_files(self, directory: Path) -> int:
        """Return the number of free inodes in the file system of `directory`."""
        if sys.platform == "win32":
            return sys.maxsize
        status = os.statvfs(directory)
        return status.f_favail if status.f_files else sys.maxsize  # some file systems have no limit


_MAX_ATTEMPTS: Final = 10
"""`rm -r` passes each file and directory once, so it can interrupt only a few attempts."""


def repeat_if_deleted[Result](write: Callable[[], Result]) -> Result:
    """Call `write` again if it fails because its files are deleted while it works on them.

    A node whose files were deleted must not fail, because only its memory still has their data.
    Raises `FileNotFoundError` if the deletions go on.
    """
    for _ in range(_MAX_ATTEMPTS - 1):
        with suppress(FileNotFoundError):
            return write()
    return write()
