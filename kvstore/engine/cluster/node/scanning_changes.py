"""The queue of changes that may read many keys, such as the deletion of a range.

Such a change may take milliseconds to apply, and all later entries of the log wait for it. So only
a few are proposed at a time. The others wait here, where they delay no other kind of change.

If the node stops or loses its leadership, the proposed changes end. That gives the waiting ones
their turn, and they get the same error as any new change.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, TypeAlias

from kvstore.engine.cluster.node.fair_queue import FairQueue
from kvstore.engine.errors import deadline_error
from kvstore.mvcc.command_results import RequestError

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.engine.results import Commit

Callback: TypeAlias = "Callable[[Commit | RequestError], None]"
Propose: TypeAlias = "Callable[[Callback], object]"


@dataclass(eq=False, slots=True)
class _WaitingChange:
    """A change in the queue. `timer` rejects it at its deadline."""

    propose: Propose
    callback: Callback
    peer: object
    timer: asyncio.TimerHandle = field(init=False)


class ScanningChanges:
    """At most `max_proposed` changes in flight, and those that wait for their turn."""

    def __init__(self, max_proposed: int) -> None:
        self._free_slots = max_proposed
        self._waiting: FairQueue[_WaitingChange] = FairQueue()

    def add(self, propose: Propose, callback: Callback, peer: object, deadline: float) -> None:
        """Call `propose` when it is the change's turn. `callback` gets the result or the error.

        `peer` identifies the caller's connection. `deadline` is on the loop's clock. If the change
        is rejected at once, this raises `RequestError` and does not call `callback`.
        """
        if self._free_slots and not self._waiting:
            self._propose(propose, callback)
            return
        change = _WaitingChange(propose, callback, peer)
        change.timer = asyncio.get_running_loop().call_at(deadline, self._expire, change)
        self._waiting.add(peer, change)

    def _expire(self, change: _WaitingChange) -> None:
        self._waiting.remove(change.peer, change)
        change.callback(deadline_error("the change waited for other changes to ranges of keys"))

    def _propose(self, propose: Propose, callback: Callback) -> None:
        propose(partial(self._finish, callback))
        self._free_slots -= 1

    def _finish(self, callback: Callback, result: Commit | RequestError) -> None:
        self._free_slots += 1
        if self._waiting:  # not at once, because the replica is in the middle of a round
            asyncio.get_running_loop().call_soon(self._propose_waiting)
        callback(result)

    def _propose_waiting(self) -> None:
        while self._free_slots and self._waiting:
            change = self._waiting.take_turn()
            self._waiting.remove(change.peer, change)
            change.timer.cancel()
            try:
                self._propose(change.propose, change.callback)
            except RequestError as error:
                change.callback(error)
