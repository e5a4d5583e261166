"""A scheduler that splits range reads into steps, so that they do not delay other calls.

All ranges are read in the event loop's thread. To keep other calls fast, all ranges share a budget
of keys per turn (iteration) of the loop. Unfinished ranges wait in a queue. In each turn, the
oldest one of the next connection continues:

    range ──► is this turn's limit reached? ──no──► first step ──done──► reply
                      │ yes                             │ not done
                      ▼                                 │
                    queue ◄─────────────────────────────┘
                     │  ▲
                     ▼  │ not done
               one step in each turn ──done──► reply
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Generic, Protocol, TypeVar

from kvstore.engine.cluster.node.fair_queue import FairQueue
from kvstore.engine.errors import deadline_error, disconnect_error

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from kvstore.engine.interface import ReadCall

_BYTES_PER_KEY: Final = 2048
"""Bytes of a reply that take about as long to send as a key takes to read."""

Result_co = TypeVar("Result_co", covariant=True)
Result = TypeVar("Result")


class SteppedRead(Protocol[Result_co]):
    """A read in steps, as `RangeRead` describes it."""

    keys_read: int
    size: int

    def step(self, keys: int, /) -> bool:
        """Read up to `keys` more keys. Return True if the read is finished."""

    def result(self) -> Result_co:
        """Return the result of the finished read."""


class _WholeRead(Generic[Result]):
    """A read of `key_count` keys that has only one step."""

    def __init__(self, function: Callable[[], Result], key_count: int) -> None:
        self.keys_read = self.size = 0
        self._key_count = key_count
        self._function = function

    def step(self, _keys: int) -> bool:
        self.keys_read = self._key_count
        return True

    def result(self) -> Result:
        return self._function()


@dataclass(eq=False, slots=True)
class _Scan:
    """A range in the queue."""

    read: SteppedRead[Any]
    future: asyncio.Future[Any]
    call: ReadCall


class RangeScheduler:
    """The range reads of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, step: int) -> None:
        """Read up to `step` keys per turn."""
        self._loop = loop
        self._step = step
        self._remaining_keys = step
        """The number of keys that can still be read in this turn."""
        self._is_turn_scheduled = False
        self._queue: FairQueue[_Scan] = FairQueue()

    async def run(self, function: Callable[[], Result], key_count: int, call: ReadCall) -> Result:
        """Call a function that reads up to `key_count` keys or leases, once it has its turn."""
        return await self.read(_WholeRead(function, key_count), call)

    async def read(self, read: SteppedRead[Result], call: ReadCall) -> Result:
        """Read a range, and return the result.

        Raises `RequestError`: KV_DEADLINE, and KV_TOO_LARGE as `RangeRead.step` does.
        """
        if self._remaining_keys and self._read_step(read):
            return self._finish(read)
        future: asyncio.Future[Result] = self._loop.create_future()
        self._queue.add(call.peer, _Scan(read, future, call))
        self._schedule_turn()
        return await future

    def _read_step(self, read: SteppedRead[Any]) -> bool:
        """Read as many keys as this turn allows; return True if the range is finished."""
        keys_before = read.keys_read
        try:
            return read.step(self._remaining_keys)
        finally:
            # Charge at least one key, since even an empty step takes time.
            self._remaining_keys = max(
                self._remaining_keys - max(read.keys_read - keys_before, 1), 0
            )
            self._schedule_turn()

    def _finish(self, read: SteppedRead[Result]) -> Result:
        """Return the result of a read, and charge for the reply that will copy it."""
        result = read.result()
        self._remaining_keys = max(self._remaining_keys - read.size // _BYTES_PER_KEY, 0)
        return result

    def _schedule_turn(self) -> None:
        if not self._is_turn_scheduled:
            self._is_turn_scheduled = True
            self._loop.call_soon(self._start_turn)

    def _start_turn(self) -> None:
        """Continue the next range, in a new turn of the loop."""
        self._is_turn_scheduled = False
        self._remaining_keys = self._step
        while self._queue and self._remaining_keys == self._step:  # until a range has had a step
            scan = self._queue.take_turn()
            if not scan.future.done():
                self._advance(scan)
            if scan.future.done():
                self._queue.remove(scan.call.peer, scan)

    def _advance(self, scan: _Scan) -> None:
        if scan.call.cancelled():
            scan.future.set_exception(disconnect_error())
        elif scan.call.wait_deadline <= self._loop.time():
            activity = "the range was read; ask for fewer keys"
            scan.future.set_exception(deadline_error(activity, changes=False))
        else:
            try:
                if self._read_step(scan.read):
                    scan.future.set_result(self._finish(scan.read))
            except Exception as error:  # noqa: BLE001 (passed to the caller, who is waiting)
                scan.future.set_exception(error)
