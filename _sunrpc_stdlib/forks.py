"""Detection of forks, so that a process never uses what belongs to its parent.

A child shares its parent's sockets and file locks, and has none of its threads. `os.fork` runs the
hooks of `os.register_at_fork`, but servers that fork in C do not; uWSGI is one. So each use of such
a resource begins with `notice_fork`, which first resets the process if it is a new one.

redis-py compares `os.getpid()` for this. That system call can take longer than reading a hot key.
On Linux, we read a byte instead that the kernel clears in each child (MADV_WIPEONFORK, madvise(2)).
"""

import _thread
import mmap
import os
import signal
import sys
import time
from _thread import RLock
from collections.abc import Callable
from contextlib import suppress
from typing import ClassVar, Final, NoReturn
from weakref import WeakSet

from _sunrpc_stdlib.locks import signal_safe

_MADV_WIPEONFORK: Final = 18
"""The number in Linux's mman-common.h. The module `mmap` does not have it."""

_THREAD_DELAY: Final = 0.2
"""Seconds until a child's threads begin. A daemon forks again, and others call `exec` at once."""


class _PidFlag:
    """A substitute for memory that is cleared in a child, on systems that have none."""

    _pid = 0

    def __getitem__(self, _index: int) -> int:
        return self._pid == os.getpid()

    def __setitem__(self, _index: int, _value: int) -> None:
        self._pid = os.getpid()


def _make_flag() -> mmap.mmap | _PidFlag:
    """Return a byte that is 0 in each forked child."""
    if sys.platform == "linux":
        with suppress(OSError):  # before Linux 4.14, and in some sandboxes
            page = mmap.mmap(-1, 1, flags=mmap.MAP_PRIVATE)
            page.madvise(_MADV_WIPEONFORK)
            try:
                page.madvise(-1)  # older versions of QEMU accept any advice, and ignore it
            except OSError:
                return page
    return _PidFlag()


_is_reset: Final = _make_flag()
_is_reset[0] = 1

_callbacks: Final[list[Callable[[], object]]] = []
_deferred: Final[list[Callable[[], object]]] = []
_locks: Final[dict[int, RLock]] = {}
"""A lock for each process that is being reset. An inherited one may never be released."""


def notice_fork() -> None:
    """Reset all `ForkAware` objects and run the `on_fork` callbacks, if this is a new process.

    Call it before each use of something that a child must not share with its parent, which includes
    closing it. In any other process, it takes no system call on Linux.
    """
    if not _is_reset[0]:
        _reset()


def on_fork(callback: Callable[[], object]) -> None:
    """Call `callback` in each forked child, before its `ForkAware` objects are reset.

    It must not raise, nor affect the parent.
    """
    notice_fork()
    _callbacks.append(callback)


def run_in_child(function: Callable[[], object]) -> None:
    """Call `function` in a new thread, soon after the reset. Use this in `after_fork`.

    `Thread.start` must not be called there: it waits, so gevent would run the program's greenlets.
    """
    _deferred.append(function)


def _run_after_delay(function: Callable[[], object]) -> None:
    time.sleep(_THREAD_DELAY)
    function()


class ForkAware:
    """Base class of objects that reset themselves in a forked child, and cannot be pickled.

    Subclasses call `__init__` once they have set everything that `after_fork` uses, and begin each
    public method with `notice_fork`.
    """

    pickle_error: ClassVar[str]
    """The error message for an attempt to pickle an instance. It says what to do instead."""

    def __init__(self) -> None:
        notice_fork()
        _instances.add(self)

    def after_fork(self) -> None:
        """Reset the object in the child. Must not raise, nor affect the parent."""
        raise NotImplementedError

    def __reduce__(self) -> NoReturn:
        raise TypeError(self.pickle_error)


_instances: Final = WeakSet[ForkAware]()
_resetting_pid = 0


def _reset() -> None:
    """Reset the process, or wait for the thread that does."""
    global _resetting_pid  # noqa: PLW0603 (process-wide state)
    if sys.platform == "win32":  # it has no `fork`
        return
    pid = os.getpid()
    # A signal handler could otherwise use an object that has not had its turn yet.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    try:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        with _locks.setdefault(pid, signal_safe(RLock())):
            if _is_reset[0] or _resetting_pid == pid:  # `after_fork` may call `notice_fork`
                return
            _resetting_pid = pid
            try:
                for callback in _callbacks:
                    callback()
                for instance in list(_instances):
                    instance.after_fork()
                _is_reset[0] = 1
                _locks.clear()
            finally:
                _resetting_pid = 0
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    while _deferred:  # only now, because threads inherit the blocked signals
        with suppress(RuntimeError):  # there are too many threads
            _thread.start_new_thread(_run_after_delay, (_deferred.pop(),))


if hasattr(os, "register_at_fork"):
    # At once if possible: while a child has a copy of a socket or a lock, the parent's end of it
    # may go unnoticed.
    os.register_at_fork(after_in_child=notice_fork)
