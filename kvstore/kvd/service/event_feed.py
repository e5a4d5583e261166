"""Events for watches that stay open, as those of etcd's API do, and so need no polls of their own.

    one poll of all keys ──► batch ──► index of the ranges ──► `push` to each current subscription
                                                                          │ it cannot take them
                                            │ `join`                      ▼
                                          `read` the history  ◄───────  behind

A change costs the same however many subscriptions there are to other keys. The feed works in time
slices, so that thousands of subscriptions to one key do not hold up heartbeats and other calls.
"""

import asyncio
import secrets
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator
from time import monotonic
from typing import Final, NamedTuple

from kvstore._generated import kv
from kvstore.kvd.engine.interface import Engine, future_callback, start_background_task
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.keyspace import Bounds, bounds
from kvstore.kvd.mvcc.range_index import RangeIndex
from kvstore.kvd.service.in_process_calls import HEADER
from rpcgen_py import rate_limited_logger

log = rate_limited_logger(__name__)

MAX_EVENTS: Final = 256
"""Maximum number of events that are read in one step."""

_EVENT_SIZE: Final = 80
"""Bytes of memory that an event takes. Its items are the store's."""

SLICE: Final = 0.005
"""Seconds for which the feed works before other work gets a turn."""

MAX_SLICES: Final = 20
"""Maximum number of slices for a batch. The subscriptions that have not got it by then fall behind.

Otherwise one client with many costly subscriptions would delay the events of all others.
"""


def revision_of(event: kv.kv_event) -> int:
    """Return the revision of an event."""
    return event.item.mod_revision


class EventBatch(NamedTuple):
    """The next events of a range: all of them up to `revision`.

    All subscriptions to the range get the same batch, and can share its encodings in `packed`.
    """

    events: list[kv.kv_event]
    revision: int
    packed: dict[int, bytes | None]


class Subscription(ABC):
    """A watch of `keys` in the default namespace, which needs the events after `revision`."""

    def __init__(self, keys: kv.kv_key_range, revision: int) -> None:
        self.keys = keys
        self.revision = revision
        self.is_current = False
        """True between `EventFeed.join` and `leave`. `revision` then advances only with events."""

    @abstractmethod
    def push(self, batch: EventBatch) -> bool:
        """Take a batch, whose events have their previous items. Return False to fall behind."""

    @abstractmethod
    def on_behind(self) -> None:
        """Arrange to read the history, and to join the feed again."""


class EventFeed:
    """The current subscriptions of a node. It works between `start` and `stop`."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._index: RangeIndex[Subscription] = RangeIndex(secrets.randbelow)
        self._task: asyncio.Task[None] | None = None
        self.revision = 0
        """The last revision of the newest batch. No subscription has got later events."""
        self.pushed_revision = 0
        """The revision up to which all current subscriptions have got their events."""
        self.after_batch: set[Callable[[], None]] = set()
        """Callbacks that are called once, after the next batch, when both revisions are equal."""
        self._slice_count = 0
        """The number of slices that the current batch has used up."""
        self._end_poll: Callable[[], None] = lambda: None

    def start(self) -> None:
        """Begin with the next change."""
        self.revision = self.pushed_revision = self._engine.state_machine.revision
        self._task = start_background_task(self._follow())

    def stop(self) -> None:
        """Stop reading changes."""
        if self._task is not None:
            self._task.cancel()
        self._end_poll()

    def advance(self) -> None:
        """Reach the node's revision soon, even if only other namespaces have changed."""
        if self.revision < self._engine.state_machine.revision:
            self._end_poll()

    def join(self, subscription: Subscription) -> bool:
        """Push the next events to a subscription. Return False if it still lacks earlier ones."""
        if subscription.revision >= self.revision:
            subscription.is_current = True
            self._index.add((bounds(subscription.keys),), subscription)
        return subscription.is_current

    def leave(self, subscription: Subscription) -> None:
        """Push no more events to a subscription."""
        if subscription.is_current:
            subscription.is_current = False
            subscription.revision = max(subscription.revision, self.pushed_revision)
            self._index.remove((bounds(subscription.keys),), subscription)

    async def read(
        self, subscription: Subscription, flags: int, charge: Callable[[int], None]
    ) -> EventBatch:
        """Return the next events of a subscription that is behind, which may be none.

        `flags` are those of KV_WATCH. `charge` gets the bytes of memory that each step takes if a
        revision needs several. Raises `RequestError`, such as KV_COMPACTED.
        """
        flags |= kv.KV_WATCH_NO_WAIT
        events, revision = await self._read(
            (subscription.keys,), subscription.revision, flags, charge
        )
        revision = max(min(revision, self.revision), subscription.revision)
        return EventBatch(_up_to(revision, events), revision, {})

    async def _read(
        self,
        ranges: tuple[kv.kv_key_range, ...],
        revision: int,
        flags: int,
        charge: Callable[[int], None] = lambda _: None,
    ) -> tuple[list[kv.kv_event], int]:
        """Return the events of some whole revisions after `revision`, and the last of these."""
        position = kv.kv_watch_position(revision + 1, offset=0)
        arg = kv.kv_watch_args(HEADER, ranges, position, MAX_EVENTS, 0, flags)
        events: list[kv.kv_event] = []
        while True:
            future: asyncio.Future[kv.kv_watch_ok] = asyncio.get_running_loop().create_future()
            end_poll = self._engine.start_watch(arg, position, future_callback(future))
            if not flags & kv.KV_WATCH_NO_WAIT:
                self._end_poll = end_poll
            ok = await future
            events += ok.events
            position = ok.next
            if position.revision > revision + 1 or not position.offset:
                return _up_to(position.revision - 1, events), position.revision - 1
            charge(len(ok.events) * _EVENT_SIZE)
            await asyncio.sleep(0)

    async def _follow(self) -> None:
        """Push all changes, until the node fails or stops."""
        is_serving = True
        while is_serving:
            flags = kv.KV_PREVIOUS
            if self.revision < self._engine.state_machine.revision:
                flags |= kv.KV_WATCH_NO_WAIT
                await asyncio.sleep(0)
            try:
                events, self.revision = await self._read((), self.revision, flags)
                if events:
                    self.pushed_revision = revision_of(events[0]) - 1
                steps = self._push(events)
            except RequestError as error:
                # The subscriptions get this error when they read, if it concerns their keys.
                is_serving = error.code == kv.KV_COMPACTED
                self.revision = self._engine.state_machine.revision
                steps = map(self._leave_behind, list(self._index))
            self._slice_count, deadline = 0, monotonic() + SLICE
            for _ in steps:
                if monotonic() > deadline:
                    self._slice_count += 1
                    await asyncio.sleep(0)
                    deadline = monotonic() + SLICE
            self.pushed_revision = self.revision
            callbacks, self.after_batch = self.after_batch, set()
            for callback in callbacks:
                callback()

    def _push(self, events: list[kv.kv_event]) -> Iterator[None]:
        """Push events to their subscriptions. Subscriptions may join and leave at each `yield`."""
        events_by_span: defaultdict[Bounds, list[kv.kv_event]] = defaultdict(list)
        for event in events:
            for span in self._index.find_spans(event.item.key):
                if self._slice_count < MAX_SLICES:
                    events_by_span[span].append(event)
                else:
                    events_by_span.pop(span, None)
                    yield from map(self._leave_behind, self._index.values_of(span))
            yield
        revision = self.revision
        for span, span_events in events_by_span.items():
            batch = EventBatch(span_events, revision, {})
            for subscription in self._index.values_of(span):
                if subscription.is_current and subscription.revision < revision:
                    if self._try_push(subscription, batch):
                        subscription.revision = revision
                    else:
                        self._leave_behind(subscription)
                yield

    def _try_push(self, subscription: Subscription, batch: EventBatch) -> bool:
        wants_all = subscription.revision < batch.events[0].item.mod_revision
        try:
            return wants_all and self._slice_count < MAX_SLICES and subscription.push(batch)
        except Exception:  # it must not stop the events of all others
            log.exception("pushing events to a watch failed")
            return False

    def _leave_behind(self, subscription: Subscription) -> None:
        if subscription.is_current:
            self.leave(subscription)
            subscription.on_behind()


def _up_to(revision: int, events: list[kv.kv_event]) -> list[kv.kv_event]:
    return events[: bisect_right(events, revision, key=revision_of)]
