"""Watches: long polls that end with the first events, after the wait time, or when the node stops.

A node that has had no leader for a long time receives no events. It ends its watches with
KV_NO_QUORUM, so that clients continue them on another node, unless they have the flag
KV_WATCH_WITHOUT_LEADER. A node whose disk keeps it from applying changes ends all of them with
KV_UNAVAILABLE.

Watches that stay open are subscriptions to the `EventFeed`. They count towards the same limits.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from time import monotonic
from typing import Final

import msgspec

from kvstore._generated import kv
from kvstore.kvd.config import MAX_WATCHES
from kvstore.kvd.engine.errors import no_leader_error, stalled_error
from kvstore.kvd.engine.interface import Engine
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.events import WATCH_FLAGS
from kvstore.kvd.mvcc.keyspace import bounds
from kvstore.kvd.service.event_feed import EventFeed, Subscription
from kvstore.kvd.service.requests import Request
from kvstore.kvd.service.watch_quota import WATCH_SIZE, WatchQuota

DEFAULT_WAIT: Final = 10.0
"""Default wait time in seconds: well below the 25 s timeout of rpcgen's client stubs."""

MARGIN: Final = 0.05
"""Seconds before the deadline at which an empty reply is sent, so that it arrives in time."""

CHECK_INTERVAL: Final = 0.25
"""Seconds between checks whether the node still has a leader and applies changes."""

_TIMER_STEP: Final = 0.001
"""Seconds by which uvloop's timers may be early."""

_MAX_UNSUBSCRIBED: Final = 250
"""Maximum number of subscriptions that `unsubscribe_soon` ends before other work gets a turn."""


class PendingWatch(msgspec.Struct, eq=False):
    """A call of KV_WATCH, from its arrival to its reply.

    `end_poll` is the engine's function that ends the poll, once that has started. `waiting_since`
    is the time at which the poll began to wait for events.
    """

    request: Request
    caller: str | None
    callback: Callable[[kv.kv_watch_ok | RequestError], None]
    has_ended: bool = False
    end_poll: Callable[[], None] | None = None
    waiting_since: float | None = None

    @property
    def needs_leader(self) -> bool:
        """True if the watch fails when the node has no leader."""
        return not self.request.arg.flags & kv.KV_WATCH_WITHOUT_LEADER

    def end(self) -> None:
        """Reply soon, even without events."""
        self.has_ended = True
        if self.end_poll is not None:
            self.end_poll()


class Watches:
    """The watches of a node."""

    def __init__(self, engine: Engine, max_watches: int = MAX_WATCHES) -> None:
        """Hold at most `max_watches` watches at a time."""
        self._engine = engine
        self._quota = WatchQuota(max_watches)
        self._pending: dict[PendingWatch, asyncio.TimerHandle] = {}
        """The watches, each with the timer that ends it after its wait time."""
        self._tasks: set[asyncio.Task[None]] = set()
        self.feed = EventFeed(engine)
        self._subscriptions: dict[Subscription, tuple[str | None, int]] = {}
        """The subscriptions, each with its caller and the number of watches it counts as."""
        self._ending: list[Subscription] = []
        self.listeners: set[Callable[[], object]] = set()
        """Called after each new policy, and repeatedly while there may be a `node_error`."""
        self.stopping = asyncio.Event()
        """Set when the node is about to stop, so that all watches end immediately."""
        self._loop: asyncio.AbstractEventLoop | None = None
        """The event loop, while `_check` is scheduled in it."""

    @property
    def count(self) -> int:
        """The number of watches that wait for events."""
        return len(self._pending) + len(self._subscriptions)

    def stop(self) -> None:
        """End all watches now, so that their clients can continue on another node."""
        self.stopping.set()
        self._end_all()

    def _end_all(self) -> None:
        for watch in tuple(self._pending):
            watch.end()

    def node_error(self, *, needs_leader: bool) -> RequestError | None:
        """Return the error for a watch if this node gets no changes, or else None."""
        engine = self._engine
        if needs_leader and engine.is_leaderless:
            return no_leader_error(engine.node_id, engine.members(), problem="")
        return stalled_error(engine.node_id, engine.stall_reason) if engine.stall_reason else None

    def notify_listeners(self) -> None:
        """Tell the owners of subscriptions to check their rights and `node_error`."""
        for listener in self.listeners:
            listener()

    def _start_checks(self) -> asyncio.AbstractEventLoop:
        """Schedule `_check` unless it is scheduled, and return the event loop."""
        if self._loop is None:
            self._loop = asyncio.get_running_loop()
            self._loop.call_later(CHECK_INTERVAL, self._check)
        return self._loop

    def _check(self) -> None:
        """End watches if the node gets no changes. Repeat the check while there are watches."""
        if self._engine.stall_reason:
            self._end_all()
        elif self._engine.is_leaderless:
            for watch in [watch for watch in self._pending if watch.needs_leader]:
                watch.end()
        if self._engine.stall_reason or self._engine.is_leaderless:
            self.notify_listeners()
        self.feed.advance()
        self._quota.expire(monotonic())
        if self._pending or not self._quota.is_empty:
            asyncio.get_running_loop().call_later(CHECK_INTERVAL, self._check)
        else:
            self._loop = None

    # ------------------------------------------------------------------ subscriptions

    def subscribe(self, subscription: Subscription, caller: str | None) -> None:
        """Count a subscription, which may then use `feed`. Raises `RequestError` (KV_BUSY)."""
        weight = 1 + (len(subscription.keys.key) + len(subscription.keys.end)) // WATCH_SIZE
        self._quota.take(caller, weight)
        if not self._subscriptions:
            self.feed.start()
        self._subscriptions[subscription] = caller, weight
        self._start_checks()

    def unsubscribe(self, subscription: Subscription) -> None:
        """Undo `subscribe`."""
        self.feed.leave(subscription)
        self._quota.give_back(*self._subscriptions.pop(subscription))
        if not self._subscriptions:
            self.feed.stop()

    def unsubscribe_soon(self, subscriptions: Iterable[Subscription]) -> None:
        """End any number of subscriptions, in steps. They may still get events meanwhile."""
        is_scheduled = bool(self._ending)
        self._ending += subscriptions
        if self._ending and not is_scheduled:
            asyncio.get_running_loop().call_soon(self._unsubscribe_some)

    def _unsubscribe_some(self) -> None:
        for _ in range(min(len(self._ending), _MAX_UNSUBSCRIBED)):
            self.unsubscribe(self._ending.pop())
        if self._ending:
            asyncio.get_running_loop().call_soon(self._unsubscribe_some)

    # ------------------------------------------------------------------ polls

    def start(
        self,
        request: Request,
        caller: str | None,
        callback: Callable[[kv.kv_watch_ok | RequestError], None],
    ) -> None:
        """Call `callback` with events, with none after the wait time, or with the error.

        `caller` names the caller if it may have only a share of the watches. Errors: KV_COMPACTED,
        KV_NO_QUORUM, KV_UNAVAILABLE, and those of `Engine.wait_until_current`. Raises
        `RequestError`: KV_INVALID, KV_BUSY.
        """
        arg: kv.kv_watch_args = request.arg
        check_watch(arg)
        watch = PendingWatch(request, caller, callback, has_ended=self.stopping.is_set())
        loop = self._start_checks()
        if not arg.flags & kv.KV_WATCH_NO_WAIT:
            self._quota.acquire(request, caller)
        self._pending[watch] = loop.call_later(self._wait_time(arg), watch.end)
        request.on_cancel(watch.end)
        if 0 < arg.position.revision <= self._engine.state_machine.revision + 1:
            self._poll(watch, arg.position)
        else:
            task = loop.create_task(self._poll_when_current(watch))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def _wait_time(self, arg: kv.kv_watch_args) -> float:
        wait_time = arg.wait_ms / 1000 if arg.wait_ms else DEFAULT_WAIT
        max_wait = self._engine.config.max_deadline
        if arg.header.deadline_ms:
            max_wait = min(max_wait, arg.header.deadline_ms / 1000)
        return min(wait_time + _TIMER_STEP, max(max_wait - MARGIN, 0.0))

    async def _poll_when_current(self, watch: PendingWatch) -> None:
        """Start a watch that has no position, or one that this node has not reached yet."""
        engine, request = self._engine, watch.request
        position = request.arg.position
        try:
            if position.revision:
                await _catch_up(engine, position.revision, request)
            else:  # the watch starts after all changes that were acknowledged before this call
                await engine.wait_until_current(request)
                position = kv.kv_watch_position(engine.state_machine.revision + 1, offset=0)
        except RequestError as error:
            self._finish(watch, error.with_traceback(None))  # or it is in a cycle with its future
        else:
            self._poll(watch, position)

    def _poll(self, watch: PendingWatch, position: kv.kv_watch_position) -> None:
        try:
            end = self._engine.start_watch(
                watch.request.arg, position, partial(self._finish, watch)
            )
        except RequestError as error:
            self._finish(watch, error)
            return
        if watch in self._pending:
            watch.end_poll = end
            watch.waiting_since = monotonic()
            if watch.has_ended:
                end()

    def _finish(self, watch: PendingWatch, result: kv.kv_watch_ok | RequestError) -> None:
        self._pending.pop(watch).cancel()
        watch.end_poll = None  # the poll refers to `watch`, so neither would be freed
        if isinstance(result, kv.kv_watch_ok) and not (result.events or self.stopping.is_set()):
            result = self.node_error(needs_leader=watch.needs_leader) or result
        if not watch.request.arg.flags & kv.KV_WATCH_NO_WAIT:
            if watch.waiting_since is not None:  # the client asked for this wait; it isn't latency
                watch.request.start_time += monotonic() - watch.waiting_since
            if isinstance(result, RequestError) or watch.request.cancelled():
                self._quota.release(watch.request, watch.caller)
            else:
                self._quota.keep(watch.request, watch.caller, result.next)
        watch.callback(result)


async def _catch_up(engine: Engine, revision: int, request: Request) -> None:
    """Wait until this node has all revisions before `revision`.

    The client may have got `revision` from a node that is further ahead. Raises `RequestError`:
    KV_FUTURE_REVISION if no node can have that revision.
    """
    try:
        await engine.wait_until_current(request, revision - 1)
    except RequestError as error:
        if error.code != kv.KV_FUTURE_REVISION:
            raise
        newest = engine.state_machine.revision
        raise RequestError(
            error.code,
            f"revision {revision} does not exist yet, the newest is {newest}; to see the next "
            f"changes, watch from {newest + 1}",
        ) from None


def check_watch(arg: kv.kv_watch_args) -> None:
    """Raise `RequestError` (KV_INVALID) if a watch is invalid."""
    if arg.flags & ~WATCH_FLAGS:
        raise RequestError(kv.KV_INVALID, f"unknown watch flags: {arg.flags & ~WATCH_FLAGS:#x}")
    if arg.position.offset and not arg.position.revision:
        raise RequestError(kv.KV_INVALID, "a watch position with an offset needs a revision")
    for keys in arg.ranges:
        bounds(keys)  # raises the error if the range is invalid
