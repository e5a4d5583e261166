"""The turns that the connections of an asyncio server take, so that none can stall the others."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from time import monotonic
from typing import Final

TIME_SLICE: Final = 0.002
"""Seconds that one connection may spend running calls before the next one gets its turn."""

ROUND_TIME: Final = 0.02
"""Seconds that a round of turns may last before the event loop gets to poll for I/O."""


class TurnScheduler:
    """The queue of connections that wait for a turn, with one round in each loop iteration.

    In its turn, a connection works for `time_slice` seconds. While the server `is_full`,
    connections can also wait for room. Call `schedule_round` after you have reset that flag. A
    callback that is already in a queue keeps its place.

    Connections may also work outside a round, as long as `check_time` allows it. However many
    they are, an iteration then takes at most three times `round_time`, plus the turns that overrun.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, round_time: float = ROUND_TIME) -> None:
        self.loop = loop
        self._round_time = round_time
        self.is_full = False
        self.time_slice = TIME_SLICE  # 0 if other connections have their turn first
        self._turn_queue: OrderedDict[Callable[[], None], None] = OrderedDict()
        self._room_queue: OrderedDict[Callable[[], None], None] = OrderedDict()
        self._is_round_scheduled = False
        self.deadline = 0.0
        """Until this time, `check_time` is true, so a caller in a hurry need not ask."""

    def wait_for_turn(self, callback: Callable[[], None]) -> None:
        """Call `callback` once, after the callbacks that are already queued."""
        self._turn_queue[callback] = None
        self.schedule_round()
        self.check_time()

    def wait_for_room(self, callback: Callable[[], None]) -> None:
        """Call `callback` once, when there may be room for another call."""
        self._room_queue[callback] = None

    def schedule_round(self) -> None:
        """Run a round in the next iteration of the event loop, if a connection can continue."""
        if not self._is_round_scheduled and (
            self._turn_queue or (self._room_queue and not self.is_full)
        ):
            self._start_clock()

    def _start_clock(self) -> None:
        """Allow `round_time` of work until the next iteration, which begins with a round."""
        self._is_round_scheduled = True
        self.deadline = monotonic() + self._round_time
        self.loop.call_soon(self._run_round)

    def _run_round(self) -> None:
        """Resume the connections that are waiting for their turn or for capacity."""
        self.time_slice = TIME_SLICE
        self.deadline = monotonic() + self._round_time
        try:
            while self.time_slice:
                if self._room_queue and not self.is_full:
                    callback, _ = self._room_queue.popitem(last=False)
                    self._turn_queue[callback] = None
                if not self._turn_queue:
                    break
                callback, _ = self._turn_queue.popitem(last=False)
                callback()
                self.check_time()
        finally:  # the others continue even if one of them raises an exception
            self._is_round_scheduled = False
            self.schedule_round()
            if not self._is_round_scheduled:
                self.time_slice = TIME_SLICE

    def check_time(self) -> bool:
        """Return whether this iteration has time left. If not, end the turns until the next round.

        A scheduled round that has not finished proves that the loop is still in the same iteration.
        Without one, the loop may have been idle, so the time starts now.
        """
        if monotonic() >= self.deadline:
            if self._is_round_scheduled:
                self.time_slice = 0.0
                return False
            self._start_clock()
        return True
