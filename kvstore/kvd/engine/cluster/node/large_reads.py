"""Range reads and large replies, spread over iterations of the event loop to delay no calls.

All ranges are read in the event loop's thread, and share a budget of keys per iteration.
Unfinished ranges wait in a queue. In each iteration, the oldest of the next connection continues:

    range ──► is the budget already spent?  ──no──► first step ──done──► reply
                      │ yes                             │ not done
                      ▼                                 │
                    queue ◄─────────────────────────────┘
                     │  ▲
                     ▼  │ not done
               one step in each iteration ──done──► reply

Thousands of other calls can finish at the same moment, because they share a round of heartbeats or
a sync of the log. A result only refers to the stored values, but its reply is a copy of them. So
large replies share a budget of a few megabytes per iteration.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore._generated import kv
from kvstore.kvd.engine.errors import deadline_error, disconnect_error
from kvstore.kvd.engine.interface import ReadCall, future_callback
from kvstore.kvd.engine.queues import IterationBudget
from kvstore.kvd.engine.results import Commit
from kvstore.kvd.mvcc.command_results import RequestError, items_of, items_size
from kvstore.kvd.mvcc.ranges import RangeRead

LARGE_REPLY: Final = 16 << 10
"""Bytes above which a reply may have to wait."""

BYTES_PER_ITERATION: Final = 4 << 20

_BYTES_PER_KEY: Final = 2048
"""Bytes of a reply that take about as long to send as a key takes to read."""


class RangeScheduler:
    """The range reads of one event loop, which together read `max_keys` in each iteration."""

    def __init__(self, max_keys: int) -> None:
        self._budget = IterationBudget(max_keys, min_spent=1)  # one waiting range per iteration

    async def run[Result](
        self, function: Callable[[], Result], key_count: int, call: ReadCall
    ) -> Result:
        """Call a function that reads up to `key_count` keys or leases, once the budget allows.

        The function must not return None.
        """

        def step() -> Result:
            self._charge_step(key_count)
            return function()

        return await self._run_steps(step, call)

    async def read(self, read: RangeRead, call: ReadCall) -> kv.kv_range_ok:
        """Read a range, and return the result.

        Raises `RequestError`: KV_DEADLINE, and KV_TOO_LARGE as `RangeRead.step` does.
        """

        def step() -> kv.kv_range_ok | None:
            keys_before = read.keys_read
            try:
                if not read.step(self._budget.remaining):
                    return None
            finally:
                self._charge_step(read.keys_read - keys_before)
            result = read.result()
            self._budget.spend(read.size // _BYTES_PER_KEY)  # for the reply, which will copy it
            return result

        return await self._run_steps(step, call)

    def _charge_step(self, key_count: int) -> None:
        self._budget.spend(max(key_count, 1))  # even an empty step takes time

    async def _run_steps[Result](self, step: Callable[[], Result | None], call: ReadCall) -> Result:
        """Call `step`, at most once per iteration, until it returns a result."""
        if self._budget.remaining and (result := step()) is not None:
            return result
        future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self._budget.wait(call.peer, partial(_continue_read, step, call, future))
        return await future


def _continue_read[Result](
    step: Callable[[], Result | None], call: ReadCall, future: asyncio.Future[Result]
) -> bool:
    """Take the next step of a read if its caller still waits. Return True if it needs more."""
    if future.cancelled():
        return False
    if call.cancelled():
        future.set_exception(disconnect_error())
    elif call.wait_deadline <= future.get_loop().time():
        activity = "reading the range; ask for fewer keys"
        future.set_exception(deadline_error(activity))
    else:
        try:
            if (result := step()) is not None:
                future.set_result(result)
        except Exception as error:  # noqa: BLE001 (passed to the caller, who is waiting)
            future.set_exception(error)
    return not future.done()


class LargeReplies:
    """The replies that wait for the budget. They have no deadline, as their calls are done."""

    def __init__(self) -> None:
        self._budget = IterationBudget(BYTES_PER_ITERATION, min_spent=BYTES_PER_ITERATION)

    def add(self, peer: object, size: int, send: Callable[[], object]) -> None:
        """Call `send` now or in a later iteration. `peer` identifies the caller's connection."""
        if size <= LARGE_REPLY:
            send()
        elif self._budget.remaining:
            self._send(size, send)
        else:
            self._budget.wait(peer, partial(self._send, size, send))

    async def wait(self, peer: object, size: int) -> None:
        """Return when a reply of this size may be sent."""
        ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.add(peer, size, partial(future_callback(ready), None))
        await ready

    def add_change(
        self,
        peer: object,
        callback: Callable[[Commit | RequestError], None],
        outcome: Commit | RequestError,
    ) -> None:
        """Pass the result or the error of a change to `callback`, now or in a later iteration."""
        size = 0 if isinstance(outcome, RequestError) else items_size(items_of(outcome.result))
        self.add(peer, size, partial(callback, outcome))

    def _send(self, size: int, send: Callable[[], object]) -> None:
        self._budget.spend(size)
        send()
