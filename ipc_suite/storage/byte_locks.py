"""Exclusive locks on the bytes of a file, for threads and processes.

The kernel's locks belong to the open file, and not to a thread. So only one thread of a process
holds locks at a time, which is its *turn*. It can hold several, and acquire the same one again.

A signal handler may raise at any call, as that of Ctrl-C does. So a `_Hold` records how far it got,
and releasing it is safe at any stage, and a second time.
"""

import os
import threading
import time
from collections.abc import Callable, Iterator
from typing import Final

from _sunrpc_stdlib.forks import notice_fork, on_fork
from ipc_suite.base.ofd_locks import DescriptorOwner, lock_byte, unlock_byte
from ipc_suite.base.timeouts import normalize_timeout
from ipc_suite.errors import IpcTimeout

_POLL_INTERVAL: Final = 0.001
"""Seconds between attempts to acquire a lock, since the kernel's locks have no timeout."""


class _Hold:
    """One attempt of a thread to lock a byte."""

    __slots__ = ("byte", "file", "has_turn", "needs_byte")

    def __init__(self, file: DescriptorOwner, byte: int) -> None:
        self.file = file
        self.byte = byte
        self.has_turn: list[bool] = []  # `extend` can store a result before any handler runs
        self.needs_byte = False


class _ThreadLocalState(threading.local):
    """The holds of this thread, on all files."""

    def __init__(self) -> None:
        self.holds: list[_Hold] = []


_this_thread = _ThreadLocalState()


def _forget_holds() -> None:
    global _this_thread  # noqa: PLW0603 (the thread that forked may not be this one)
    _this_thread = _ThreadLocalState()


on_fork(_forget_holds)


class ByteLocks:
    """The locks of one process on a file. `check_writable` runs before each is acquired.

    Acquiring one raises `RuntimeError` if this thread holds it through another object.
    """

    def __init__(self, file: DescriptorOwner, check_writable: Callable[[], None]) -> None:
        self._file = file
        self._check_writable = check_writable
        self._turn = threading.RLock()

    def run[*Arguments, T](
        self, byte: int, function: Callable[[*Arguments], T], *arguments: *Arguments
    ) -> T:
        """Call `function` while the byte is locked, and return its result."""
        hold = _Hold(self._file, byte)
        try:
            self._acquire(hold, None)
            return function(*arguments)
        finally:
            try:
                self._release(hold)
            except BaseException:  # finish what a signal handler may have interrupted
                self._release(hold)
                raise

    def hold[T](self, byte: int, timeout: float | None, value: T) -> Iterator[T]:
        """Yield `value` once, while the byte is locked. Raises `IpcTimeout` after `timeout`."""
        hold = _Hold(self._file, byte)
        try:
            self._acquire(hold, normalize_timeout(timeout))
            yield value
        finally:
            try:
                self._release(hold)
            except BaseException:  # as in `run`
                self._release(hold)
                raise

    def is_owned(self) -> bool:
        """Return whether this thread holds a lock, or is acquiring or releasing one."""
        return any(hold.file is self._file and any(hold.has_turn) for hold in _this_thread.holds)

    def wait(self, byte: int, deadline: float | None = None) -> None:
        """Lock a byte for a hold that has its turn, in the file that is open now."""
        descriptor = self._file.descriptor
        if lock_byte(descriptor, byte):
            return
        for hold in _this_thread.holds:
            is_other_object = hold.needs_byte and hold.byte == byte and hold.file is not self._file
            if is_other_object and os.path.sameopenfile(descriptor, hold.file.descriptor):
                raise RuntimeError("this thread holds the lock through another object; use that")
        while not lock_byte(descriptor, byte, wait=deadline is None):
            if deadline is not None and time.monotonic() >= deadline:
                raise IpcTimeout("another process holds the lock")
            time.sleep(_POLL_INTERVAL)

    def _acquire(self, hold: _Hold, timeout: float | None) -> None:
        self._check_writable()
        deadline = None if timeout is None else time.monotonic() + timeout
        _this_thread.holds.append(hold)
        hold.has_turn += map(self._turn.acquire, [True], [-1 if timeout is None else timeout])  # noqa: B912 (one call)
        if not hold.has_turn[0]:
            raise IpcTimeout("another thread holds a lock on this file")
        hold.needs_byte = True
        self.wait(hold.byte, deadline)

    def _release(self, hold: _Hold) -> None:
        notice_fork()
        holds = _this_thread.holds
        if hold not in holds:  # it is released, or belongs to the parent of this process
            return
        if True in hold.has_turn:
            hold.needs_byte = False
            for other in holds:
                if other.needs_byte and other.byte == hold.byte and other.file is self._file:
                    break
            else:
                if self._file.descriptor >= 0:  # closing the file has released all its locks
                    unlock_byte(self._file.descriptor, hold.byte)
            hold.has_turn = []
            self._turn.release()
        holds.remove(hold)
