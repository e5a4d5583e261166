"""The queues in which a node's calls wait for a limited resource.

`Slots` limits the calls in flight, and `IterationBudget` the work in one iteration of the event
loop. Both serve connections round-robin, so that one with many calls delays only itself. A `peer`
identifies a connection. No queue is ever full, because the server limits the calls in progress.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from math import inf
from time import monotonic
from typing import Any

import msgspec

from kvstore.kvd.engine.errors import deadline_error
from kvstore.kvd.mvcc.command_results import RequestError

type Callback = Callable[[Any], None]
"""A function that gets the result of a call, or its `RequestError`."""


class _FairQueue[Item]:
    """The waiting items of each connection, oldest first."""

    def __init__(self) -> None:
        self._items: OrderedDict[object, OrderedDict[Item, None]] = OrderedDict()
        self.peers = self._items.keys()
        """The connections that have items, in the order in which they are served."""

    def add(self, peer: object, item: Item) -> None:
        """Add an item after the others of its connection."""
        self._items.setdefault(peer, OrderedDict())[item] = None

    def remove(self, peer: object, item: Item) -> None:
        """Remove an item."""
        del self._items[peer][item]
        if not self._items[peer]:
            del self._items[peer]

    def rotate(self, peer: object) -> Item:
        """Move a connection to the back, and return its oldest item, which stays queued."""
        self._items.move_to_end(peer)
        return next(iter(self._items[peer]))


class _Call(msgspec.Struct, eq=False):
    """The arguments of `Slots.run`, and whether the call has had its outcome."""

    peer: object
    start: Callable[[Callback], object]
    callback: Callback
    is_finished: bool = False


class Slots:
    """Room for `max_calls` calls in flight, of which one connection may have `max_per_peer`.

    `activity` describes the wait in the error of a call that gets no slot in time.
    """

    def __init__(self, max_calls: int, activity: str, max_per_peer: float = inf) -> None:
        self._max_calls = max_calls
        self._max_per_peer = max_per_peer
        self._activity = activity
        self.count = 0
        """The number of calls that have a slot."""
        self._counts: dict[object, int] = {}  # by peer
        self._waiting: _FairQueue[_Call] = _FairQueue()
        self._timers: dict[_Call, asyncio.TimerHandle] = {}

    def run(
        self, peer: object, deadline: float, start: Callable[[Callback], object], callback: Callback
    ) -> bool:
        """Call `start` once there is a slot. Return False if the call has to wait for that.

        `start` gets a function that frees the slot and passes the outcome to `callback`. If it
        raises `RequestError` instead, so does this method, or `callback` gets the error if the call
        has waited. A call that still waits at `deadline`, in seconds of `monotonic`, never starts,
        and `callback` gets KV_DEADLINE.
        """
        call = _Call(peer, start, callback)
        if self._acquire(peer):
            self._start(call)
            return True
        loop = asyncio.get_running_loop()
        self._timers[call] = loop.call_later(deadline - monotonic(), self._expire, call)
        self._waiting.add(peer, call)
        return False

    def _acquire(self, peer: object) -> bool:
        own_count = self._counts.get(peer, 0)
        if own_count >= self._max_per_peer or self.count >= self._max_calls:
            return False
        self._counts[peer] = own_count + 1
        self.count += 1
        return True

    def _release(self, peer: object) -> None:
        """Hand a slot to the next connection that may have it, so that no newcomer overtakes."""
        self.count -= 1
        if own_count := self._counts.pop(peer) - 1:
            self._counts[peer] = own_count
        for next_peer in self._waiting.peers:  # only a few can have used up their share
            if self._acquire(next_peer):
                call = self._waiting.rotate(next_peer)
                self._leave_queue(call)
                # Later, because a series of calls that fail at once would overflow the stack.
                asyncio.get_running_loop().call_soon(self._resume, call)
                break

    def _start(self, call: _Call) -> None:
        try:
            call.start(partial(self._finish, call))
        except BaseException:
            if not call.is_finished:
                self._release(call.peer)
            raise

    def _resume(self, call: _Call) -> None:
        try:
            self._start(call)
        except RequestError as error:
            call.callback(error)

    def _finish(self, call: _Call, outcome: object) -> None:
        call.is_finished = True
        self._release(call.peer)
        call.callback(outcome)

    def _expire(self, call: _Call) -> None:
        self._leave_queue(call)
        call.callback(deadline_error(self._activity))

    def _leave_queue(self, call: _Call) -> None:
        self._waiting.remove(call.peer, call)
        self._timers.pop(call).cancel()


class IterationBudget:
    """An amount of work, `size`, that all calls share in each iteration of the event loop.

    An iteration begins with the waiting steps, and takes no further one once they have spent
    `min_spent`, which is at most `size`. What they leave is for calls that arrive meanwhile.
    """

    def __init__(self, size: int, min_spent: int) -> None:
        self._size = size
        self._min_spent = min_spent
        self._spent = 0
        """The work done in this iteration. Unless it is 0, the next one is scheduled."""
        self._waiting: _FairQueue[Callable[[], bool | None]] = _FairQueue()

    @property
    def remaining(self) -> int:
        """The amount that is left in this iteration."""
        return max(self._size - self._spent, 0)

    def spend(self, amount: int) -> None:
        """Charge work to this iteration. The last piece of work may exceed what is left."""
        if amount and not self._spent:
            asyncio.get_running_loop().call_soon(self._start_iteration)
        self._spent += amount

    def wait(self, peer: object, step: Callable[[], bool | None]) -> None:
        """Call `step` in a later iteration, and again while it returns True.

        `step` must `spend` its work. Call this only after something was spent in this iteration.
        """
        self._waiting.add(peer, step)

    def _start_iteration(self) -> None:
        self._spent = 0
        while self._waiting.peers and self._spent < self._min_spent:
            peer = next(iter(self._waiting.peers))
            step, has_more = self._waiting.rotate(peer), None
            try:
                has_more = step()
            finally:
                if not has_more:
                    self._waiting.remove(peer, step)
