"""A watch of etcd that is read all the time, with its recent events.

A feed advances with each event. If the newest revisions have changed only other keys, it asks etcd
for its progress. Before 3.4.25 and 3.5.8, the answer can overtake events
(github.com/etcd-io/etcd/issues/15220). Exactly those members also answer on a stream that has no
watch yet. So each stream begins with that question, and a member that answers is not asked again.
The reports that etcd sends by itself, every ten minutes, are in order with the events.
"""

import asyncio
from bisect import bisect_left
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Iterator
from contextlib import aclosing, suppress
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd.client import RANGE, WATCH, EtcdClient, EtcdMethod
from kvstore.kvd.engine.etcd.errors import MemberUnavailableError, rejection

MAX_BYTES: Final = 16 << 20
"""Bytes of recent events to keep. This is also the limit for the events of one revision."""

PROGRESS_INTERVALS: Final = 1.0, 0.05
"""Seconds between requests for progress: normally, and while somebody waits for a revision."""

MAX_UNINDEXED: Final = 256
"""Maximum number of new changes that a search compares one by one."""

READ_TIMEOUT: Final = 5.0
"""Seconds that etcd has to tell what it has changed or compacted."""

_EVENT_OVERHEAD: Final = 400
_PROGRESS: Final = pb.WatchRequest(progress_request=pb.WatchProgressRequest())


class Scope(NamedTuple):
    """The keys of a feed, and whether its events have the previous values."""

    key: bytes
    range_end: bytes
    prev_kv: bool


class Change(NamedTuple):
    """An event of etcd. `converted` has it in terms of kv.x, once a watch has needed that.

    Without `key` and `event`, it stands for a whole revision that was too large to keep.
    """

    revision: int
    key: bytes
    event: pb.Event | None
    size: int
    converted: dict[bool, kv.kv_event]


class ChangeFeed:
    """All changes in a scope, from the revision `first` up to `revision`."""

    def __init__(self, client: EtcdClient, scope: Scope, first: int) -> None:
        self.scope, self.first, self.revision = scope, first, first - 1
        self.compacted_revision = 0
        self.has_progress = False
        """True if the member can be asked for its progress."""
        self._client = client
        self._changes: list[Change] = []
        self._index: list[tuple[bytes, int]] = []
        """The sorted keys of the first changes, with their positions."""
        self._unfinished: list[Change] = []
        """The changes of a revision whose last event may not have arrived yet."""
        self._size = self._unfinished_size = self._wanted_revision = 0
        self._is_wanted = asyncio.Event()

    def find(self, spans: Collection[tuple[bytes, bytes]], revision: int) -> Iterator[Change]:
        """Yield the changes from a revision on that may have a key in one of the spans."""
        changes, index = self._changes, self._index
        start = bisect_left(changes, (revision,))
        if len(changes) - max(start, len(index)) > MAX_UNINDEXED:
            new = enumerate(changes[len(index) :], len(index))
            index += [(change.key, position) for position, change in new]
            index.sort()
        positions: Iterable[int] = range(start, len(changes))
        if start < len(index):
            parts = [
                [bisect_left(index, (key,)) for key in span] for span in (*spans, (b"", b"\0"))
            ]
            if sum(max(stop - first, 0) for first, stop in parts) < len(index) - start:
                matches = {i for first, stop in parts for _, i in index[first:stop] if i >= start}
                positions = chain(sorted(matches), range(len(index), len(changes)))
        for change in map(changes.__getitem__, positions):
            if not change.key or any(first <= change.key < stop for first, stop in spans):
                yield change

    def forget(self, revision: int) -> None:
        """Drop the changes up to a revision."""
        self.first = max(self.first, min(revision, self.revision) + 1)
        self._changes, self._index = self._changes[bisect_left(self._changes, (self.first,)) :], []
        self._size = sum(change.size for change in self._changes)

    def want(self, revision: int) -> None:
        """Reach a revision that exists soon, even if it has changed only other keys."""
        if revision > max(self._wanted_revision, self.revision):
            self._wanted_revision = revision
            self._is_wanted.set()

    async def follow(self, on_changes: Callable[[list[Change]], object]) -> None:
        """Call `on_changes` after each response, until it returns True. Raises `NodeError`.

        A response of over 8 MiB is an error (KV_TOO_LARGE).
        """
        async with aclosing(self._responses(WATCH._replace(is_limited=True))) as responses:
            async for response in responses:
                if on_changes([] if response.created else self._receive(response)):
                    return

    async def steps(
        self, last: int, *, is_limited: bool = False, fragment: bool = False
    ) -> AsyncGenerator[None]:
        """Read up to the revision `last`, and yield whenever there are enough changes for a reply.

        Each step may forget the changes of earlier ones. etcd sends batches of 1,000 revisions.
        Raises `NodeError`; with `is_limited`, also for a response of over 8 MiB (KV_TOO_LARGE).
        """
        self.want(last)
        method = WATCH._replace(is_limited=is_limited, is_paced=True)
        old_size, is_between_batches = self._size, False
        key, now = self.scope.key, asyncio.get_running_loop().time
        async with aclosing(self._responses(method, fragment=fragment)) as responses:
            async for response in responses:
                if response.created:
                    continue
                if is_between_batches:  # fail if etcd was compacted: this one may lack deletes
                    probe = pb.RangeRequest(key=key, revision=self.revision, count_only=True)
                    await self._client.call(RANGE, probe, now() + READ_TIMEOUT)
                is_skipped = any(change.event is None for change in self._receive(response))
                is_between_batches = not response.fragment
                if is_between_batches or is_skipped or self._size - old_size > MAX_BYTES // 16:
                    if self.revision >= last:
                        return
                    yield
                    while self._size > MAX_BYTES // 4:  # the rest stays for slower watches
                        self.forget(self._changes[len(self._changes) // 2].revision)
                    old_size = self._size

    async def _responses(
        self, method: EtcdMethod[pb.WatchResponse], *, fragment: bool = False
    ) -> AsyncGenerator[pb.WatchResponse]:
        """Yield the responses of a watch of the next revisions, from its creation on."""
        # etcd may leave out the deletes of the revision up to which it was compacted. So if the
        # next revision exists already, begin with the one before, which fails if it is compacted.
        for start in (self.revision + 1, self.revision):
            stream = self._client.stream(
                method, _PROGRESS, partial(self._requests, start, fragment)
            )
            is_created = has_answered_early = False
            async with aclosing(stream) as responses:
                async for response in responses:
                    self._check(response)
                    if response.created:
                        if 1 < start == self.revision + 1 <= response.header.revision:
                            break
                        is_created, self.has_progress = True, not has_answered_early
                    if is_created:
                        yield response
                    else:
                        has_answered_early = True
                else:
                    raise MemberUnavailableError("etcd has ended the watch")

    async def _requests(self, start: int, fragment: bool) -> AsyncGenerator[pb.WatchRequest]:
        create = pb.WatchCreateRequest(
            **self.scope._asdict(), start_revision=start, progress_notify=True, fragment=fragment
        )
        yield pb.WatchRequest(create_request=create)
        while True:  # etcd ignores a request while it still sends older events
            with suppress(TimeoutError):
                is_urgent = self.revision < self._wanted_revision
                async with asyncio.timeout(PROGRESS_INTERVALS[is_urgent]):
                    await self._is_wanted.wait()
            self._is_wanted.clear()
            if self.has_progress:
                yield _PROGRESS

    def _check(self, response: pb.WatchResponse) -> None:
        if compacted := response.compact_revision:
            self.compacted_revision = compacted
            text = f"the changes up to revision {compacted} were compacted away"
            raise NodeError(kv.KV_COMPACTED, f"{text}; you can watch later ones")
        if response.canceled:
            raise rejection(response.cancel_reason)

    def _receive(self, response: pb.WatchResponse) -> list[Change]:
        """Add the revisions that a response completes, and return their changes."""
        if self._size > MAX_BYTES:  # first, so that the new changes are there for those who wait
            self.forget(self._changes[len(self._changes) // 2].revision)
        count = len(self._changes)
        for event in response.events:
            revision, key = event.kv.mod_revision, event.kv.key
            if self._unfinished and revision > self._unfinished[0].revision:
                self._finish_revision()
            if revision > self.revision:
                self._add(Change(revision, key, event, event.ByteSize() + _EVENT_OVERHEAD, {}))
        if self._unfinished and not response.fragment:
            self._finish_revision()
        if not response.events:
            self.revision = max(self.revision, response.header.revision)
        return self._changes[count:]

    def _add(self, change: Change) -> None:
        self._unfinished.append(change)
        self._unfinished_size += change.size
        if self._unfinished_size > MAX_BYTES:
            self._unfinished = [Change(change.revision, b"", None, _EVENT_OVERHEAD, {})]
            self._finish_revision()

    def _finish_revision(self) -> None:
        self.revision = self._unfinished[0].revision
        self._changes += self._unfinished
        self._size += sum(change.size for change in self._unfinished)
        self._unfinished, self._unfinished_size = [], 0
