"""Locks on single bytes of a file, which the kernel releases when the file is closed.

They belong to the open file and not to the process. Locks of `fcntl.lockf`, in contrast, are lost
when the process closes any other descriptor of the same file (fcntl(2), "Open file description
locks").

Processes lock byte 0 of a named object's file while they open or close the object, and byte 1 while
they use it.

**Forks.** A forked child shares its parent's open files and their locks, and a parent does not
learn of a fork in C. So closing a file may not release its locks; `unlock_all` does. A child that
needs locks of its own reopens the file (`DescriptorOwner.after_fork`).
"""

import atexit
import errno
import fcntl
import mmap
import os
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final
from weakref import WeakSet

from _sunrpc_stdlib.forks import notice_fork, on_fork
from _sunrpc_stdlib.locks import signal_safe

_OPEN_BYTE: Final = 0
_USE_BYTE: Final = 1

_FLOCK: Final = struct.Struct("hhqqi4x")
"""A `struct flock`: type, whence, start, length, pid."""


def acquire_open_lock(descriptor: int, *, wait: bool = True) -> bool:
    """Keep other processes from opening or closing the object. Return True on success."""
    return lock_byte(descriptor, _OPEN_BYTE, wait=wait)


def release_open_lock(descriptor: int) -> None:
    """Let other processes open or close the object again."""
    unlock_byte(descriptor, _OPEN_BYTE)


def try_lock_exclusive(descriptor: int) -> bool:
    """Lock the object exclusively. Return False if another process uses it.

    It stays locked until you call `lock_shared` or close the file.
    """
    return lock_byte(descriptor, _USE_BYTE)


def in_use(descriptor: int) -> bool:
    """Return whether another process uses the object.

    Unlike `try_lock_exclusive`, this locks nothing.
    """
    return is_locked(descriptor, _USE_BYTE)


def is_locked(descriptor: int, byte: int) -> bool:
    """Return whether another process has locked the byte."""
    return find_lock(descriptor, byte, 1) is not None


def find_lock(descriptor: int, start: int, length: int) -> tuple[int, int] | None:
    """Return the start and the length of any lock that another process has in a range of bytes."""
    query = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, start, length, 0)
    kind, _, start, length, _ = _FLOCK.unpack(fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, query))
    return None if kind == fcntl.F_UNLCK else (start, length)


def lock_shared(descriptor: int) -> None:
    """Take a shared lock, which marks the object as in use."""
    lock_byte(descriptor, _USE_BYTE, shared=True, wait=True)


def lock_byte(descriptor: int, byte: int, *, shared: bool = False, wait: bool = False) -> bool:
    """Lock a byte, even beyond the end of the file. Return False if others have locked it.

    A second lock on the same byte by the same open file replaces the first one.
    """
    kind = fcntl.F_RDLCK if shared else fcntl.F_WRLCK
    command = fcntl.F_OFD_SETLKW if wait else fcntl.F_OFD_SETLK
    try:
        fcntl.fcntl(descriptor, command, _FLOCK.pack(kind, os.SEEK_SET, byte, 1, 0))
    except OSError as error:
        if error.errno in {errno.EAGAIN, errno.EACCES}:
            return False
        raise
    return True


def unlock_byte(descriptor: int, byte: int) -> None:
    """Release the lock on a byte."""
    request = _FLOCK.pack(fcntl.F_UNLCK, os.SEEK_SET, byte, 1, 0)
    fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, request)


def unlock_all(descriptor: int) -> None:
    """Release all locks of an open file, even if a forked child has a copy of it."""
    request = _FLOCK.pack(fcntl.F_UNLCK, os.SEEK_SET, 0, 0, 0)  # a length of 0 has no end
    fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, request)


def open_file(path: Path, mode: int, *, create: bool = True) -> int:
    """Open a file, or create it with exactly this mode. Return its descriptor."""
    flags = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW
    while True:
        # Try without O_CREAT first: it fails on another user's file (proc(5), protected_regular).
        try:
            return os.open(path, flags)
        except FileNotFoundError:
            if not create:
                raise
        with suppress(FileExistsError):
            descriptor = os.open(path, flags | os.O_CREAT | os.O_EXCL, mode)
            os.fchmod(descriptor, mode)  # override the umask
            return descriptor


def open_existing[Opened](constructor: Callable[[Path], Opened], path: Path) -> Opened:
    """Open an unpickled object by its path. If the file is gone, do not create a new one."""
    return constructor(path.resolve(strict=True))


def reopen(descriptor: int) -> int:
    """Open the file again, with the same access and without locks. Return the new descriptor."""
    access = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE
    return os.open(f"/proc/self/fd/{descriptor}", access | os.O_CLOEXEC)


_PRIVATE: Final = mmap.MAP_PRIVATE | 0x4000  # MAP_NORESERVE, as nobody writes to it


def map_file(descriptor: int) -> mmap.mmap:
    """Map the file through a separately opened descriptor.

    `mmap` duplicates the descriptor it is given. A duplicate of `descriptor` would keep the locks
    held after the original is closed, even in forked children.

    If the file is open for reading only, the mapping is private. It shows the changes of other
    processes as long as you never write to the memory. Only the SIGBUS handler may do that.
    """
    is_read_only = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY
    new_descriptor = reopen(descriptor)
    try:
        return mmap.mmap(new_descriptor, 0, _PRIVATE if is_read_only else mmap.MAP_SHARED)
    finally:
        os.close(new_descriptor)


_fork_lock = signal_safe(threading.RLock())


def fork_lock() -> threading.RLock:
    """Return the lock to hold while an object opens or closes. `os.fork` waits for it."""
    notice_fork()
    return _fork_lock


class DescriptorOwner:
    """Base class of objects that own a file descriptor. `descriptor` is -1 if there is none.

    They are closed at exit, unless the process calls `os._exit`.
    """

    descriptor = -1

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        with fork_lock():
            _objects.add(self)

    def close(self) -> None:
        """Stop using the object. Safe to call more than once."""
        raise NotImplementedError

    def detach(self) -> int:
        """Give up ownership of the descriptor and return it. The caller must close it."""
        with fork_lock():
            _objects.discard(self)
        descriptor, self.descriptor = self.descriptor, -1
        return descriptor

    def after_fork(self) -> None:
        """Reset the object in a forked child. By default, it shares its parent's locks."""


_objects: Final = WeakSet[DescriptorOwner]()


@atexit.register
def _close_all() -> None:
    for shared in list(_objects):
        shared.close()


def _reset_objects() -> None:
    global _fork_lock  # noqa: PLW0603 (process-wide state)
    _fork_lock = signal_safe(threading.RLock())
    for shared in list(_objects):
        shared.after_fork()


on_fork(_reset_objects)
# Otherwise a child could inherit a lock that another thread holds only briefly.
os.register_at_fork(
    before=lambda: fork_lock().acquire(), after_in_parent=lambda: fork_lock().release()
)
