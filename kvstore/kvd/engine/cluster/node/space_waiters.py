"""The changes that wait while the node frees disk space or memory.

A node that runs short drops its history and shortens its log. That takes a second or two, and is
usually enough. So at first changes wait for it. They are rejected only if the shortage lasts, which
means that the keys themselves do not fit, or that other programs have taken the space.

The limits on calls in progress also limit the waiting changes.
"""

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from kvstore.kvd.engine.errors import SpaceShortageError
from kvstore.kvd.mvcc.command_results import RequestError

_SHARE_OF_TIMEOUT: Final = 3 / 4
"""The part of its remaining time that a change may wait, so that its caller learns the reason."""


class _Waiter(NamedTuple):
    propose: Callable[[], object]
    on_error: Callable[[RequestError], None]
    deadline: float


class SpaceWaiters:
    """The waiting changes of one node. Times are in seconds, on the loop's clock."""

    def __init__(self, max_wait: float, is_short: Callable[[], bool]) -> None:
        """Let changes wait during the first `max_wait` seconds in which `is_short` returns True."""
        self._max_wait = max_wait
        self._is_short = is_short
        self._now = asyncio.get_running_loop().time
        self._wait_ends: float | None = None
        """When changes no longer wait in the current shortage, or None if there is none."""
        self._waiters: list[_Waiter] = []

    def add(
        self,
        propose: Callable[[], object],
        on_error: Callable[[RequestError], None],
        deadline: float,
    ) -> bool:
        """Call `propose` again later, or return False if the change should be rejected now.

        `on_error` gets the `RequestError` that the last attempt raises.
        """
        now = self._now()
        if not self._is_freeing(now):
            return False
        self._waiters.append(_Waiter(propose, on_error, now + (deadline - now) * _SHARE_OF_TIMEOUT))
        return True

    def tick(self, *, is_leader: bool) -> None:
        """Propose the changes again that need not wait any longer, oldest first."""
        now = self._now()
        self._is_freeing(now)
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            may_wait = is_leader and now < waiter.deadline
            if may_wait and self._is_freeing(now):
                self._waiters.append(waiter)
                continue
            try:
                waiter.propose()
            except RequestError as error:
                if may_wait and isinstance(error, SpaceShortageError) and self._is_freeing(now):
                    self._waiters.append(waiter)
                else:
                    # The traceback leads to the value, and `on_error` to whatever keeps the error.
                    waiter.on_error(error.with_traceback(None))

    def _is_freeing(self, now: float) -> bool:
        """Return True in the first seconds of a shortage, and record when it begins and ends."""
        if not self._is_short():
            self._wait_ends = None
            return False
        if self._wait_ends is None:
            self._wait_ends = now + self._max_wait
        return now < self._wait_ends
