"""Sleeping until another process changes a word of shared memory (futex(2)).

The kernel keeps no state for a sleeper, so a killed one does not block others. A robust mutex is
such a word, too: it holds the id of its holder's thread, and the kernel marks it if that one dies.
"""

import ctypes
import errno
import os
import platform
import sys
from functools import lru_cache
from typing import Final

Word = ctypes.c_uint32
"""A word in shared memory: `Word.from_buffer(memory, offset)`. The offset is a multiple of 4."""

LOCK_SIZE: Final = 64
"""Size in bytes of a lock in shared memory: the mutex, the PID namespace, and `owner_died`."""

OWNER_DIED: Final = 1 << 30
_HAS_WAITERS: Final = 1 << 31
_MUTEX_WORD: Final = 0 if hasattr(ctypes.CDLL(None), "gnu_get_libc_version") else 1  # else musl


def _syscall_number() -> int:
    """Return the number of `futex`. A 32-bit Python may run on a 64-bit kernel."""
    machine = platform.machine()
    if machine.startswith("ppc"):
        return 221
    if machine.startswith("s390"):
        return 238
    if not sys.maxsize >> 32:
        return 240  # x86 and ARM
    return 202 if machine in {"x86_64", "i686"} else 98  # 98 on all newer architectures


_SYSCALL_NUMBER: Final = ctypes.c_long(_syscall_number())
_WAIT: Final = ctypes.c_int(0)
_WAKE: Final = ctypes.c_int(1)
_syscall: Final = ctypes.CDLL(None, use_errno=True).syscall

_quick_syscall: Final = ctypes.PyDLL(None, use_errno=True).syscall
"""Like `_syscall`, but keeps the GIL. For calls that never block."""

_EXPECTED_ERRORS: Final = {errno.EAGAIN, errno.EINTR, errno.ETIMEDOUT}


def wait(word: Word, value: int, seconds: float | None = None) -> None:
    """Sleep while `word` holds `value`, for up to `seconds`.

    This can also return early, for example after a signal. So call it in a loop that checks `word`.
    """
    limit = None if seconds is None else timespec(seconds)
    if _syscall(_SYSCALL_NUMBER, ctypes.byref(word), _WAIT, value, limit) < 0:
        _check_errno()


def wake(word: Word, count: int = 1) -> int:
    """Wake up to `count` threads waiting on `word`. Return the number woken."""
    woken: int = _quick_syscall(_SYSCALL_NUMBER, ctypes.byref(word), _WAKE, count)
    if woken < 0:
        _check_errno()
    return woken


def lock_holder(lock: memoryview) -> int:
    """Return the id of the thread that holds a lock, or 0, without acquiring it.

    Return `OWNER_DIED` from the death of a holder until another one releases the lock normally.
    """
    return OWNER_DIED if lock[LOCK_SIZE - 1] else lock.cast("I")[_MUTEX_WORD] & ~_HAS_WAITERS


def _check_errno() -> None:
    """Raise an OSError, unless the last call failed for an expected reason, such as a timeout."""
    error = ctypes.get_errno()
    if error not in _EXPECTED_ERRORS:
        raise OSError(error, os.strerror(error))


class _Timespec(ctypes.Structure):
    _fields_ = (("seconds", ctypes.c_long), ("nanoseconds", ctypes.c_long))


@lru_cache(16)  # most waits use the same timeout, and creating a `_Timespec` is slow
def timespec(seconds: float) -> object:
    """Return a pointer to a `struct timespec`. Negative values are clamped to 0."""
    full_seconds, fraction = divmod(max(seconds, 0), 1)
    return ctypes.byref(_Timespec(int(full_seconds), int(fraction * 1e9)))
