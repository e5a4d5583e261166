"""Watches: all those of a node share one `ChangeFeed`, which runs only while somebody uses it.

If a poll needs older revisions, it opens another feed. For each new watch, etcd loads all later
revisions, so that feed stays open, and reads on whenever a poll has taken all its events.
"""

import asyncio
import logging
import secrets
from asyncio import FIRST_COMPLETED
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing, suppress
from functools import partial
from time import monotonic
from typing import Any, Final

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd.change_feed import MAX_BYTES, READ_TIMEOUT, Change, ChangeFeed, Scope
from kvstore.kvd.engine.etcd.client import READ_TXN, EtcdClient
from kvstore.kvd.engine.etcd.health import RetryLog
from kvstore.kvd.engine.etcd.key_space import MAX, KeySpace
from kvstore.kvd.mvcc.keyspace import bounds
from kvstore.kvd.mvcc.range_index import RangeIndex

log = logging.getLogger(__name__)

IDLE_TIMEOUT: Final = 10.0
"""Seconds for which the feed runs without a use: at least this long, and at most twice that."""

RETRY_PAUSE: Final = 0.1
"""Seconds before a broken feed is opened again."""

CATCH_UP_TIMEOUT: Final = 0.5
"""Seconds that a poll with KV_WATCH_NO_WAIT waits for a member that cannot report its progress."""

MAX_CATCHING_UP: Final = 8
"""Maximum number of open feeds for older revisions, and of those kept between two polls."""

MAX_OLD_EVENTS: Final = 2000
"""Maximum number of events in a reply from such a feed. Encoding them holds up other calls."""

MAX_STEPS: Final = 16
"""Steps that such a feed may make while others wait to be opened. Each reads about 1 MiB."""

MIN_PAUSE: Final = 0.05
MAX_PAUSE: Final = 1.0
"""Seconds for which it may wait for the next poll while others wait to be opened. Within these
bounds, it waits as long as its first step took, which is what opening it again would cost."""

MAX_SHARED_GAP: Final = 10_000
"""Polls that are at most this many revisions behind catch up together, with a feed of all keys.

The first one gets a feed of its own keys instead, because it may well remain the only one.
"""

NO_PROGRESS: Final = (
    "this etcd cannot report the progress of a watch, so changes outside of --prefix delay quiet "
    "watches and hot keys; upgrade to 3.4.31, 3.5.13 or later"
)


class EtcdWatches:
    """The watches of a node.

    `read_revision` returns etcd's newest revision. `on_changes` is called when the shared feed has
    opened, advanced or closed.
    """

    def __init__(
        self,
        client: EtcdClient,
        prefix: str,
        read_revision: Callable[[], Awaitable[int]],
        on_changes: Callable[[list[Change]], None],
    ) -> None:
        self.feed: ChangeFeed | None = None
        """The shared feed, while it is open."""
        self.compacted_revision = 0
        """The revision up to which etcd was compacted, as far as this node knows."""
        self.limitation = ""
        """`NO_PROGRESS`, if that was true of the last feed."""
        self._client, self._read_revision, self._on_changes = client, read_revision, on_changes
        # From /kv/ to the end of /kv~, so that each revision that a node makes has an event.
        self._scope = Scope(prefix.encode(), prefix.encode()[:-1] + b"\x7f", prev_kv=False)
        """The shared feed has previous values only once a poll needs them: each costs a read."""
        self._is_used = asyncio.Event()
        self._error: NodeError | None = None
        self._opening_revision = 0
        """etcd's newest revision when the feed was opened."""
        self._large_until = 0
        """The end of the last revisions whose events were too large for a feed of all keys."""
        self._waiters: RangeIndex[asyncio.Future[int]] = RangeIndex(secrets.randbelow)
        """The waiting polls. Each gets the first revision that may have an event for it."""
        self._impatient: set[asyncio.Future[int]] = set()
        self._catch_ups: dict[ChangeFeed, _CatchUp] = {}
        self._timers: dict[ChangeFeed, asyncio.TimerHandle] = {}
        self._catch_up_slots, self._learning = asyncio.Semaphore(MAX_CATCHING_UP), asyncio.Lock()

    def use(self) -> None:
        """Let the feed run for a while."""
        self._is_used.set()

    def record_compaction(self, revision: int) -> None:
        """Note that etcd was compacted up to a revision."""
        self.compacted_revision = max(self.compacted_revision, revision)
        if self.feed is not None:
            self.feed.forget(revision)
        for feed in [feed for feed in self._catch_ups if feed.first <= revision]:
            self._drop(feed)

    async def run(self) -> None:
        """Run the feed whenever it is used, until you cancel this."""
        while await self._is_used.wait():
            async with asyncio.TaskGroup() as tasks:
                task = tasks.create_task(self._follow())
                while self._is_used.is_set() or self._catch_ups or not self._waiters.is_empty:
                    self._is_used.clear()
                    await asyncio.sleep(IDLE_TIMEOUT)
                task.cancel()
                self._scope = self._scope._replace(prev_kv=False)

    async def _follow(self) -> None:
        """Open one feed after another. None keeps old changes, as etcd may have been restored."""
        revision, retry_log = MAX, RetryLog("watch the keys")
        while True:
            feed = None
            try:
                self._opening_revision = await self._read_revision()
                first = min(revision, self._opening_revision) + 1
                feed = ChangeFeed(self._client, self._scope, first)
                await feed.follow(partial(self._advance, feed))
                revision = feed.revision
            except NodeError as error:
                is_stuck = error.code in {kv.KV_COMPACTED, kv.KV_TOO_LARGE}
                # The health check does not notice if etcd answers reads, but opens no watch.
                is_refused = feed is not None and self.feed is None and not is_stuck
                self._error = error if error.code == kv.KV_FAILED or is_refused else None
                if not is_stuck:
                    retry_log.record(error)
                if feed is not None:  # polls get skipped revisions from other feeds
                    revision = MAX if is_stuck else feed.revision
            finally:
                if self.feed is not None or self._error is not None:
                    _resume(self._waiters, self.feed.revision + 1 if self.feed else 0)
                    self.feed = None
                    for other_feed in list(self._catch_ups):
                        self._drop(other_feed)
                    self._on_changes([])
            await asyncio.sleep(RETRY_PAUSE)

    def _advance(self, feed: ChangeFeed, changes: list[Change]) -> bool:
        """Resume the polls that have events. Return True if they need another feed."""
        if self.feed is None:
            self.feed, self._error = feed, None
            _resume(self._waiters, 0)
            if not (feed.has_progress or self.limitation):
                log.info(NO_PROGRESS)
            self.limitation = "" if feed.has_progress else NO_PROGRESS
        if any(change.event is None for change in changes):
            _resume(self._waiters, changes[0].revision)
        for span in {span for change in changes for span in self._waiters.find_spans(change.key)}:
            _resume(self._waiters.values_of(span), changes[0].revision)
        _resume(self._impatient, feed.revision + 1)
        self._on_changes(changes)
        return feed.scope != self._scope

    async def poll(
        self,
        keys: KeySpace,
        arg: kv.kv_watch_args,
        position: kv.kv_watch_position,
        end: asyncio.Future[None],
    ) -> kv.kv_watch_ok:
        """Wait for events, as `Engine.start_watch` does. Raises `NodeError`."""
        poll, last = _Poll(keys, arg, position, end), MAX
        if poll.scope.prev_kv:
            self._scope = self._scope._replace(prev_kv=True)
        self.use()
        if arg.flags & kv.KV_WATCH_NO_WAIT:
            last = await self._read_revision() if arg.position.revision else 0
        while not (poll.events or poll.is_over) and poll.position.revision <= last:
            self.use()
            if (feed := self.feed) is None:
                await self._wait(poll, feed)
                # After a restore, the position may be in the future. The next poll is told so.
                poll.is_over |= poll.position.revision > self._opening_revision + 1
                continue
            if last < MAX:
                feed.want(last)
                poll.timeout = None if feed.has_progress else CATCH_UP_TIMEOUT
            is_usable = feed.scope.prev_kv >= poll.scope.prev_kv and not poll.is_blocked
            if poll.position.revision > feed.revision:
                await self._wait(poll, feed)
            elif poll.position.revision >= feed.first and is_usable:
                poll.take_events(feed)
            else:
                await self._catch_up(poll, feed)
        return kv.kv_watch_ok(tuple(poll.events), poll.position)

    async def _wait(self, poll: _Poll, feed: ChangeFeed | None) -> None:
        """Wait for the shared feed, and skip the revisions that have no events for a poll."""
        waiter: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._waiters.add(poll.spans, waiter)
        if poll.arg.flags & kv.KV_WATCH_NO_WAIT:
            self._impatient.add(waiter)
        try:
            await poll.wait(waiter)
        finally:
            self._waiters.remove(poll.spans, waiter)
            self._impatient.discard(waiter)
        if self._error is not None:
            raise NodeError(self._error.code, self._error.message)
        if feed is not None:
            poll.skip_to(waiter.result() if waiter.done() else feed.revision + 1)

    async def _catch_up(self, poll: _Poll, shared: ChangeFeed) -> None:
        """Advance a poll with another feed. Polls for the same events share one."""
        first, scope = poll.position.revision, poll.scope
        if poll.is_blocked and not await self._is_changed(scope, first):
            poll.skip_to(first + 1)
            return
        is_near = max(self._large_until, shared.first - MAX_SHARED_GAP - 1) < first
        scopes = {feed.scope for feed in self._catch_ups}
        may_share = is_near and bool(scopes) and scope not in scopes
        # Without reports of the progress, only events advance a feed.
        if not poll.is_blocked and (may_share or not shared.has_progress):
            scope = self._scope._replace(prev_kv=scope.prev_kv)
        feed = self._feed_for(scope, first, max(shared.first - 1, first))
        catch_up = self._catch_ups[feed]
        if first == feed.revision + 1:
            await self._read_on(poll, feed)
        elif first > feed.revision:
            await poll.wait(catch_up.step, catch_up.task)
        self.compacted_revision = max(self.compacted_revision, feed.compacted_revision)
        if feed.first <= first <= feed.revision:
            poll.take_events(feed, MAX_OLD_EVENTS)
        if catch_up.task.done() and first <= feed.revision + 1 == poll.position.revision:
            self._drop(feed)
            if first > feed.revision and not catch_up.task.cancelled():
                catch_up.task.result()

    def _feed_for(self, scope: Scope, first: int, last: int) -> ChangeFeed:
        """Return a feed that has the revision `first` or may reach it. A new one ends at `last`."""
        for feed in sorted(self._catch_ups, key=lambda feed: -feed.revision):
            may_reach = first <= feed.revision + 1 or self._catch_ups[feed].is_reading
            if feed.scope == scope and feed.first <= first and may_reach:
                return feed
        feed = ChangeFeed(self._client, scope, first)
        self._catch_ups[feed] = _CatchUp(asyncio.create_task(self._follow_until(feed, last)))
        return feed

    async def _read_on(self, poll: _Poll, feed: ChangeFeed) -> None:
        """Wait for the next step of a feed, and then keep the feed for a while.

        Otherwise a watch with short polls would never catch up. Only a step extends that time, so
        a slow watch cannot hold on to the feed.
        """
        catch_up, loop = self._catch_ups[feed], asyncio.get_running_loop()
        if timer := self._timers.pop(feed, None):
            timer.cancel()
        if catch_up.step.done():
            catch_up.step = loop.create_future()
            catch_up.wanted.set_result(None)
        try:
            await poll.wait(catch_up.step, catch_up.task)
        finally:
            if feed in self._catch_ups and feed not in self._timers:
                self._timers[feed] = loop.call_later(IDLE_TIMEOUT, self._drop, feed)
                if len(self._timers) > MAX_CATCHING_UP:
                    self._drop(feed if catch_up.is_reading else next(iter(self._timers)))

    async def _is_changed(self, scope: Scope, revision: int) -> bool:
        """Return True if a revision has put or deleted a key in a scope."""
        request, keys = pb.TxnRequest(), {"key": scope.key, "range_end": scope.range_end}
        request.success.add(request_range={**keys, "revision": revision - 1, "count_only": True})
        puts = {"revision": revision, "min_mod_revision": revision, "keys_only": True, "limit": 1}
        request.success.add(request_range=keys | puts)
        deadline = asyncio.get_running_loop().time() + READ_TIMEOUT
        before, after = (await self._client.call(READ_TXN, request, deadline)).responses
        is_put = bool(after.response_range.kvs)  # a count ignores the filter
        return is_put or before.response_range.count != after.response_range.count

    async def learn_compaction(self) -> None:
        """Find out up to which revision etcd was compacted. It tells that only to a watch."""
        feed = ChangeFeed(self._client, Scope(self._scope.key, b"", prev_kv=False), first=1)
        with suppress(NodeError, TimeoutError):
            async with asyncio.timeout(READ_TIMEOUT), self._learning:
                await feed.follow(lambda _: False)
        self.compacted_revision = max(self.compacted_revision, feed.compacted_revision)

    async def _follow_until(self, feed: ChangeFeed, last: int) -> None:
        # A watch of a few keys must not have to read many events of the others.
        is_limited = not self.limitation and feed.scope.range_end == self._scope.range_end
        async with self._catch_up_slots:
            try:
                await self._take_turn(feed, feed.steps(last, is_limited=is_limited))
            except NodeError as error:
                if error.code == kv.KV_TOO_LARGE and is_limited:
                    self._large_until = max(self._large_until, last)
                elif error.code == kv.KV_TOO_LARGE:  # gRPC cannot send over 2 GiB at once
                    await self._take_turn(feed, feed.steps(last, fragment=True))
                # Only a watch learns up to where etcd was compacted, so leave that to the next one.
                elif error.code != kv.KV_COMPACTED or feed.compacted_revision:
                    raise

    async def _take_turn(self, feed: ChangeFeed, steps: AsyncGenerator[None]) -> None:
        """Make steps as polls ask for them, until it is the turn of another feed."""
        catch_up, step_count, start_time = self._catch_ups[feed], 0, monotonic()
        async with aclosing(steps):
            async for _ in steps:
                if not step_count:
                    pause = min(max(monotonic() - start_time, MIN_PAUSE), MAX_PAUSE)
                catch_up.step.set_result(None)
                catch_up.wanted, step_count = asyncio.Future(), step_count + 1
                while not catch_up.wanted.done():
                    await asyncio.wait([catch_up.wanted], timeout=pause)
                    count = sum(not other.task.done() for other in self._catch_ups.values())
                    is_over = step_count >= MAX_STEPS or not catch_up.wanted.done()
                    if is_over and count > MAX_CATCHING_UP:
                        return

    def _drop(self, feed: ChangeFeed) -> None:
        if catch_up := self._catch_ups.pop(feed, None):
            catch_up.task.cancel()
        if timer := self._timers.pop(feed, None):
            timer.cancel()


class _CatchUp:
    """The task that fills a feed for older revisions. After each `step`, it awaits `wanted`."""

    def __init__(self, task: asyncio.Task[None]) -> None:
        self.task, loop = task, task.get_loop()
        self.step, self.wanted = loop.create_future(), loop.create_future()

    @property
    def is_reading(self) -> bool:
        return not (self.step.done() or self.task.done())


class _Poll:
    """A call of KV_WATCH. An offset in its position counts only its own events."""

    def __init__(
        self,
        keys: KeySpace,
        arg: kv.kv_watch_args,
        position: kv.kv_watch_position,
        end: asyncio.Future[None],
    ) -> None:
        self._keys, self.arg, self.position, self._end = keys, arg, position, end
        ranges = [keys.span(*span) for span in [*map(bounds, arg.ranges)] or [(b"", None)]]
        self.spans = {(span["key"], span.get("range_end", span["key"] + b"\0")) for span in ranges}
        start, stop = min(self.spans)[0], max(stop for _, stop in self.spans)
        self.scope = Scope(start, max(start + b"\0", stop), bool(arg.flags & kv.KV_PREVIOUS))
        self.events: list[kv.kv_event] = []
        self.timeout: float | None = None
        self.is_over = self.is_blocked = False
        """`is_blocked` is True at a revision that was too large for a feed."""

    async def wait(self, *works: asyncio.Future[Any]) -> None:
        await asyncio.wait((*works, self._end), timeout=self.timeout, return_when=FIRST_COMPLETED)
        self.is_over = not any(work.done() for work in works)

    def skip_to(self, revision: int) -> None:
        if revision > self.position.revision:
            self.position, self.is_blocked = kv.kv_watch_position(revision, offset=0), False

    def take_events(self, feed: ChangeFeed, limit: int = kv.KV_EVENTS_MAX) -> None:
        """Take as many events as fit into a reply. An error waits until it comes first."""
        try:
            self._take_events(feed, min(self.arg.limit or limit, limit))
        except NodeError:
            if not self.events:
                raise

    def _take_events(self, feed: ChangeFeed, limit: int) -> None:
        size, revision, offset, has_previous = 0, 0, 0, self.scope.prev_kv
        for change in feed.find(self.spans, self.position.revision):
            self.skip_to(change.revision)
            if (event := change.event) is None:
                self.is_blocked = True
                if feed.scope == self.scope:
                    text = f"revision {change.revision} has over {MAX_BYTES >> 20} MiB of events"
                    raise NodeError(kv.KV_COMPACTED, f"{text}; read the keys, and watch later ones")
                return
            is_delete = event.type == pb.Event.DELETE
            if self.arg.flags & (kv.KV_WATCH_NO_DELETES if is_delete else kv.KV_WATCH_NO_PUTS):
                continue
            revision, offset = change.revision, offset + 1 if change.revision == revision else 1
            if offset <= self.position.offset:
                continue
            if has_previous not in change.converted:
                kind = kv.KV_EVENT_DELETE if is_delete else kv.KV_EVENT_PUT
                previous = self._keys.previous(event) if has_previous else None
                if has_previous and previous is None and (is_delete or event.kv.version > 1):
                    text = f"the values before revision {revision} were compacted away"
                    raise NodeError(kv.KV_COMPACTED, f"{text}; read the keys, and watch later ones")
                item = self._keys.item(event.kv)
                change.converted[has_previous] = kv.kv_event(kind, item, previous)
            size += change.size if has_previous else event.kv.ByteSize()
            if self.events and (len(self.events) == limit or size > kv.KV_REPLY_MAX):
                return
            self.events.append(change.converted[has_previous])
            self.position = kv.kv_watch_position(revision, offset)
        self.skip_to(feed.revision + 1)


def _resume(waiters: Iterable[asyncio.Future[int]], revision: int) -> None:
    for waiter in waiters:
        if not waiter.done():
            waiter.set_result(revision)
