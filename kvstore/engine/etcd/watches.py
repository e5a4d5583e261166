"""Watches: each poll of a client continues a watch of etcd, which stays open for the next poll.

An event that happened before a watch was opened arrives up to 0.1 s later, because etcd looks for
such events ten times a second. So a watch that is opened again for each poll would be slow.
"""

from __future__ import annotations

import asyncio
from asyncio import FIRST_COMPLETED
from collections import deque
from typing import TYPE_CHECKING, Final

from kvstore._generated import etcd_pb2 as pb
from kvstore._generated import kv
from kvstore.config import MAX_WATCHES
from kvstore.engine.errors import NodeError
from kvstore.engine.etcd.client import WATCH, MemberUnavailableError, rejection
from kvstore.engine.etcd.key_space import MAX
from kvstore.mvcc.keyspace import bounds, covers

if TYPE_CHECKING:
    from collections.abc import Hashable

    from kvstore.engine.etcd.client import EtcdClient
    from kvstore.engine.etcd.key_space import KeySpace

IDLE_TIMEOUT: Final = 5.0
"""Seconds for which a watch stays open without a poll."""

MAX_OPEN: Final = MAX_WATCHES
"""Maximum number of open watches, idle or not."""

CATCH_UP_TIMEOUT: Final = 0.5
"""Seconds that a poll with KV_WATCH_NO_WAIT waits for the events that exist already."""


class EtcdWatches:
    """The open watches of a node."""

    def __init__(self, client: EtcdClient) -> None:
        self._client = client
        self.compacted_revision = 0
        """The revision up to which etcd was compacted, as far as this node knows."""
        self._idle: dict[Hashable, list[_Watch]] = {}
        """The watches between two polls, by the arguments of the next poll."""
        self._timers: dict[_Watch, tuple[Hashable, asyncio.TimerHandle]] = {}
        """The key in `_idle` of each idle watch, and the timer that closes it. Oldest first."""
        self._open_count = 0
        self._tasks: set[asyncio.Task[None]] = set()

    async def poll(
        self,
        keys: KeySpace,
        arg: kv.kv_watch_args,
        position: kv.kv_watch_position,
        end: asyncio.Future[None],
    ) -> kv.kv_watch_ok:
        """Wait for events, as `Engine.start_watch` does. Raises `NodeError`."""
        # A watch that was idle while its connection broke would not notice that.
        options = self._client.connection_number, keys.root, arg.ranges, arg.flags
        if watches := self._idle.get((*options, position)):
            watch = self._take_idle(watches[0])
        else:
            if self._open_count >= MAX_OPEN and self._timers:
                self._close_idle(next(iter(self._timers)))
            watch = _Watch(self._client, keys, arg, position)
            self._open_count += 1
        try:
            ok = await watch.poll(arg.limit or kv.KV_EVENTS_MAX, end)
        except BaseException:
            self.compacted_revision = max(self.compacted_revision, watch.compacted_revision)
            self._close(watch)
            raise
        # With KV_WATCH_NO_WAIT, open another one next time: only that says which revisions exist.
        if arg.flags & kv.KV_WATCH_NO_WAIT:
            self._close(watch)
            return ok
        key = (*options, ok.next)
        self._idle.setdefault(key, []).append(watch)
        timer = asyncio.get_running_loop().call_later(IDLE_TIMEOUT, self._close_idle, watch)
        self._timers[watch] = key, timer
        return ok

    async def stop(self) -> None:
        """Close all watches."""
        for watch in list(self._timers):
            self._close_idle(watch)
        await asyncio.gather(*self._tasks)

    def _take_idle(self, watch: _Watch) -> _Watch:
        key, timer = self._timers.pop(watch)
        timer.cancel()
        self._idle[key].remove(watch)
        if not self._idle[key]:
            del self._idle[key]
        return watch

    def _close_idle(self, watch: _Watch) -> None:
        self._close(self._take_idle(watch))

    def _close(self, watch: _Watch) -> None:
        self._open_count -= 1
        task = asyncio.ensure_future(watch.close())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


class _Watch:
    """A watch of etcd.

    It covers the span from the first to the last key of all ranges, because etcd delivers the
    events of several watches in any order. The events of other keys in between are dropped here.
    """

    def __init__(
        self,
        client: EtcdClient,
        keys: KeySpace,
        arg: kv.kv_watch_args,
        position: kv.kv_watch_position,
    ) -> None:
        self.compacted_revision = 0
        self._client = client
        self._keys = keys
        self._flags = arg.flags
        self._spans = [bounds(key_range) for key_range in arg.ranges] or [(b"", None)]
        first_key = min(start for start, _ in self._spans) or b"\0"
        # etcd rejects an empty span, so watch at least one key.
        stops = [first_key + b"\0", *(stop for _, stop in self._spans)]
        self._next_revision = position.revision
        """The first revision that may have more events than those received."""
        self._last = position.revision, position.offset
        """The revision of the last delivered event, and the number of its delivered events."""
        self._skip_count = position.offset
        self._events: deque[kv.kv_event] = deque()
        self._reported_revision = 0
        self._created_revision = MAX
        """The newest revision when etcd created the watch, or `MAX` before that."""
        self._create = pb.WatchCreateRequest(
            **keys.span(first_key, None if None in stops else max(filter(None, stops))),
            start_revision=position.revision,
            prev_kv=bool(arg.flags & kv.KV_PREVIOUS),
            progress_notify=True,
            fragment=True,
        )
        self._reading: asyncio.Future[pb.WatchResponse | None] | None = None
        self._open()

    def _open(self) -> None:
        request = pb.WatchRequest(create_request=self._create)
        self._responses = self._client.stream(WATCH, request)

    async def poll(self, limit: int, end: asyncio.Future[None]) -> kv.kv_watch_ok:
        """Return the next events, at most `limit`, or none once `end` is done."""
        now, no_wait = asyncio.get_running_loop().time, self._flags & kv.KV_WATCH_NO_WAIT
        deadline = now() + CATCH_UP_TIMEOUT
        while not self._events:
            is_current = self._next_revision > self._created_revision
            if end.done() or (no_wait and (is_current or now() >= deadline)):
                break
            if self._reading is None:
                self._reading = asyncio.ensure_future(anext(self._responses, None))
            timeout = deadline - now() if no_wait else None
            await asyncio.wait((self._reading, end), timeout=timeout, return_when=FIRST_COMPLETED)
            if self._reading.done():
                response = self._reading.result()
                self._reading = None
                if response is None:
                    raise MemberUnavailableError("etcd has ended the watch")
                first, newest = self._create.start_revision, response.header.revision
                if response.created and 1 < first == self._next_revision <= newest:
                    # etcd may leave out the deletes of the revision up to which it was compacted.
                    # So begin with the one before, which fails if it is compacted.
                    await self._responses.aclose()
                    self._create.start_revision -= 1
                    self._open()
                else:
                    self._receive(response)
        return self._take_events(limit)

    async def close(self) -> None:
        """End the watch."""
        if self._reading is not None:
            self._reading.cancel()
            await asyncio.gather(self._reading, return_exceptions=True)
        await self._responses.aclose()

    def _receive(self, response: pb.WatchResponse) -> None:
        self.compacted_revision = response.compact_revision
        if response.compact_revision:
            raise NodeError(
                kv.KV_COMPACTED,
                f"the changes up to revision {response.compact_revision} were compacted away; you "
                "can watch later ones",
            )
        if response.canceled:
            raise rejection(response.cancel_reason)
        revision = response.header.revision
        if response.created:
            self._created_revision = revision
            return
        if response.events:
            for event in response.events:
                self._add(event)
            newest = response.events[-1].kv.mod_revision
            next_revision = newest if response.fragment else newest + 1
        else:
            # Without events for ten minutes, etcd reports its revision. Some versions may send the
            # report before the latest events (github.com/etcd-io/etcd/issues/15220), so rely on the
            # report before this one.
            next_revision, self._reported_revision = self._reported_revision + 1, revision
        self._next_revision = max(self._next_revision, next_revision)

    def _add(self, event: pb.Event) -> None:
        """Add an event if it belongs to the watch and was not delivered before."""
        key, revision = event.kv.key[len(self._keys.root) :], event.kv.mod_revision
        last_revision, _ = self._last
        kind = kv.KV_EVENT_DELETE if event.type == pb.Event.DELETE else kv.KV_EVENT_PUT
        unwanted = kv.KV_WATCH_NO_PUTS if kind == kv.KV_EVENT_PUT else kv.KV_WATCH_NO_DELETES
        is_covered = any(covers(span, key) for span in self._spans)
        if revision < last_revision or self._flags & unwanted or not is_covered:
            return
        if self._skip_count and revision == last_revision:
            self._skip_count -= 1
            return
        item, previous = self._keys.item(event.kv), self._keys.previous(event)
        self._events.append(kv.kv_event(kind, item, previous))

    def _take_events(self, limit: int) -> kv.kv_watch_ok:
        """Return the received events, as many as fit into a reply, and the next position."""
        events: list[kv.kv_event] = []
        size = 0
        while self._events and len(events) < limit:
            event = self._events[0]
            size += len(event.item.key) + len(event.item.value)
            size += len(event.previous.value) if event.previous is not None else 0
            if events and size > kv.KV_REPLY_MAX:
                break
            events.append(self._events.popleft())
            last_revision, count = self._last
            revision = event.item.mod_revision
            self._last = revision, count + 1 if revision == last_revision else 1
        next_revision = self._events[0].item.mod_revision if self._events else self._next_revision
        revision, count = self._last
        offset = count if revision == next_revision else 0
        return kv.kv_watch_ok(tuple(events), kv.kv_watch_position(next_revision, offset))
