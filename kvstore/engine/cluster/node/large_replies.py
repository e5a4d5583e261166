"""The queue of replies with large values.

Thousands of calls can finish at the same moment, because they share a round of heartbeats or a sync
of the log. A result only refers to the stored values, but its reply is a copy of them. So only a
few megabytes of large replies are sent in each turn of the event loop, and connections take turns.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from kvstore.engine.cluster.node.fair_queue import FairQueue
from kvstore.engine.interface import future_callback
from kvstore.mvcc.command_results import RequestError, items_of, items_size

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.engine.results import Commit

LARGE_REPLY: Final = 16 << 10
"""Bytes above which a reply may have to wait."""

BYTES_PER_TURN: Final = 4 << 20


@dataclass(eq=False, slots=True)
class _WaitingReply:
    peer: object
    size: int
    send: Callable[[], object]


class LargeReplies:
    """The replies that wait for their turn. The limit on calls in progress also limits them."""

    def __init__(self) -> None:
        self._sent_bytes = 0
        """The size of the replies in this turn. Unless it is 0, the next turn is scheduled."""
        self._waiting: FairQueue[_WaitingReply] = FairQueue()

    def add(self, peer: object, size: int, send: Callable[[], object]) -> None:
        """Call `send` now or in a later turn. `peer` identifies the caller's connection."""
        if size <= LARGE_REPLY:
            send()
        elif self._sent_bytes < BYTES_PER_TURN:
            self._send(size, send)
        else:
            self._waiting.add(peer, _WaitingReply(peer, size, send))

    async def wait(self, peer: object, size: int) -> None:
        """Return when a reply of this size may be sent."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.add(peer, size, partial(future_callback(turn), None))
        await turn

    def add_change(
        self,
        peer: object,
        callback: Callable[[Commit | RequestError], None],
        outcome: Commit | RequestError,
    ) -> None:
        """Pass the result or the error of a change to `callback`, now or in a later turn."""
        size = 0 if isinstance(outcome, RequestError) else items_size(items_of(outcome.result))
        self.add(peer, size, partial(callback, outcome))

    def _send(self, size: int, send: Callable[[], object]) -> None:
        if not self._sent_bytes:
            asyncio.get_running_loop().call_soon(self._start_turn)
        self._sent_bytes += size
        send()

    def _start_turn(self) -> None:
        self._sent_bytes = 0
        while self._waiting and self._sent_bytes < BYTES_PER_TURN:
            reply = self._waiting.take_turn()
            self._waiting.remove(reply.peer, reply)
            self._send(reply.size, reply.send)
