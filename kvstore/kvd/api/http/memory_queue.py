"""A queue in which large responses wait for memory, instead of evicting well-behaved clients.

Any response may grow until the quota is half full, but only one at a time may use the other half.
Otherwise partial responses could fill the quota, and none of them could finish.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from time import monotonic
from typing import Any, Final, NamedTuple

from rpcgen_py.lowlevel import MemoryQuota

TIMEOUT: Final = 1.0
"""Seconds without progress after which a response gets memory, even if that evicts a connection."""

_CHECK_INTERVAL: Final = 0.005


class _Waiter(NamedTuple):
    future: asyncio.Future[None]
    owner: object
    size: int
    charge: Callable[[], None]


class MemoryQueue:
    """The responses waiting for memory from `quota`, whose capacity is `max_size` bytes."""

    def __init__(self, quota: MemoryQuota[Any], max_size: int) -> None:
        self._quota = quota
        self._half_size = max_size // 2
        self._waiters: deque[_Waiter] = deque()
        self._priority_owner: object = None
        """The owner of the response that may use the second half."""
        self._deadline = 0.0

    async def wait(self, owner: object, size: int, charge: Callable[[], None]) -> None:
        """Wait until `owner` may use `size` more bytes, and call `charge` before granting more."""
        has_priority = owner is self._priority_owner
        if (has_priority or not self._waiters) and self._try_grant(owner, size):
            charge()
            return
        waiter = _Waiter(asyncio.get_running_loop().create_future(), owner, size, charge)
        if not self._waiters:
            self._deadline = monotonic() + TIMEOUT
            asyncio.get_running_loop().call_soon(self._serve_waiters)
        self._waiters.insert(0 if has_priority else len(self._waiters), waiter)
        await waiter.future

    def release(self, owner: object) -> None:
        """Give up the priority of `owner`, if any, because its response has stopped growing."""
        if owner is self._priority_owner:
            self._priority_owner = None

    def _try_grant(self, owner: object, size: int, *, has_timed_out: bool = False) -> bool:
        free_size = self._quota.free_size
        if size > free_size - self._half_size:
            if not (has_timed_out or (size <= free_size and self._priority_owner in (None, owner))):
                return False
            self._priority_owner = owner
        self._deadline = monotonic() + TIMEOUT
        return True

    def _serve_waiters(self) -> None:
        while self._waiters:
            future, owner, size, charge = self._waiters[0]
            if not future.cancelled():
                if not self._try_grant(owner, size, has_timed_out=monotonic() >= self._deadline):
                    future.get_loop().call_later(_CHECK_INTERVAL, self._serve_waiters)
                    return
                future.set_result(None)
                charge()
            self._waiters.popleft()
