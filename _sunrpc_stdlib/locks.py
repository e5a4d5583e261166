"""Thread locks whose `with` block always releases them, even if a signal handler raises.

Python 3.14 runs signal handlers whenever a built-in function returns, including a lock's
`__enter__`. An exception there, such as KeyboardInterrupt, arrives after the lock is acquired but
before the block is entered, so nothing releases it. Python 3.15 doesn't need this module.
"""

import sys
from _thread import LockType, RLock
from operator import methodcaller
from typing import cast


class _SignalSafeLock:
    """A wrapper, because `Lock` has no subclasses, and gevent replaces both kinds of lock."""

    # `__exit__` is the lock's own, because a handler could run at the start of a Python method.
    __slots__ = ("__exit__", "acquire", "release")

    _is_acquired = property(methodcaller("acquire"))

    def __init__(self, lock: LockType | RLock) -> None:
        self.__exit__, self.acquire, self.release = lock.__exit__, lock.acquire, lock.release

    def __enter__(self) -> object:
        # No handler runs after an attribute is read, or when a Python method returns.
        return self._is_acquired


def signal_safe[L: (LockType, RLock)](lock: L) -> L:
    """Return a lock to use in place of `lock`. It supports `with`, `acquire` and `release`."""
    return lock if sys.version_info >= (3, 15) else cast("L", _SignalSafeLock(lock))
