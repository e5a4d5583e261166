"""Hot keys in shared memory, for reads that accept an age, as at a follower of our own cluster.

    a get from etcd ──► add the key, if it was the same at the revision of the feed
    the feed ──► hide the changed keys, and show the new values of those that were read
    at time T, ask for etcd's revision ──► the feed reaches it ──► the memory is as new as T

This holds whoever changes the keys. There is no lease, so `lease` reads go to etcd.

While etcd is down, the memory keeps its keys and grows older. Each new feed clears it, because etcd
may have been restored from a backup meanwhile.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final
from urllib.parse import unquote_to_bytes

from kvstore._generated import kv
from kvstore.hotcache.interfaces import SegmentError
from kvstore.hotcache.layout import Hit, cache_key_prefix
from kvstore.hotcache.reader import SegmentReader
from kvstore.hotcache.segments import boot_clock, open_reader
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.cache_writer.segment_lifecycle import SegmentKeeper
from kvstore.kvd.engine.etcd.change_feed import Change, ChangeFeed
from kvstore.kvd.engine.etcd.health import RetryLog
from kvstore.kvd.engine.etcd.key_space import KeySpace, ResultTooLargeError, namespaces_root
from kvstore.kvd.engine.etcd.watches import EtcdWatches
from kvstore.kvd.engine.interface import ReadCall
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.keyspace import CLUSTER, POLICY

TICK: Final = 0.1
"""Seconds between two requests for etcd's revision, while somebody reads the memory."""


class EtcdHotKeys:
    """The shared memory of a node."""

    def __init__(self, segment: SegmentKeeper, watches: EtcdWatches, prefix: str) -> None:
        self.revision = 0
        """The revision that the memory shows."""
        self._segment, self._publisher = segment, segment.publisher
        self._watches, self._prefix = watches, prefix
        self._policy_key = KeySpace(prefix, CLUSTER).root + POLICY
        self._retry_log = RetryLog("check the age of hot keys")
        self._feed: ChangeFeed | None = None
        self._reader: tuple[str, SegmentReader] | None = None
        self._pending: tuple[int, int] | None = None
        """A revision that the feed has not reached, and a time at which it was the newest."""
        self._checked_revision = self._cleared_revision = 0
        """No key is added until the policy was checked at the revision that cleared the memory."""

    async def run(self, check_policy: Callable[[], Awaitable[int]]) -> None:
        """Keep the memory alive and its age published, until you cancel this.

        `check_policy` applies the newest policy, and returns the newest revision.
        """
        check: asyncio.Task[None] | None = None
        self._segment.start()
        try:
            async with asyncio.TaskGroup() as tasks:  # the ticks go on while a request hangs
                while True:
                    self._publisher.tick(boot_clock())
                    is_read = self._publisher.age_wanted
                    if is_read or self._publisher.cache.slots:
                        self._watches.use()
                        # A writer needs a check after its write, even if it reads only rarely.
                        is_due = is_read or self.revision > self._checked_revision
                        if is_due and (check is None or check.done()):
                            check = tasks.create_task(self._check_age(check_policy))
                    await asyncio.sleep(TICK)
        finally:
            await self._segment.stop()

    async def _check_age(self, check_policy: Callable[[], Awaitable[int]]) -> None:
        """Ask for etcd's revision, and publish the current time once the feed has reached it."""
        feed, now = self._feed, boot_clock()
        try:
            revision = await check_policy()
        except RequestError as error:
            self._retry_log.record(error)
            return
        if feed is not None and feed is self._feed:
            self._checked_revision = revision
            self._pending = self._pending or (revision, now)
            feed.want(revision)
            self.apply([])

    def apply(self, changes: list[Change]) -> None:
        """Show the state that the feed has reached with these changes."""
        feed, cache = self._watches.feed, self._publisher.cache
        is_new = feed is not self._feed
        if is_new:
            self._feed, self._pending, self._checked_revision = feed, None, 0
        if feed is None:
            return
        self.revision = feed.revision
        if is_new or any(c.event is None or c.key == self._policy_key for c in changes):
            self._cleared_revision = self.revision
            self._publisher.invalidate_all()
        read_keys = []
        for key, event in {c.key: c.event for c in changes if c.event and cache.slots}.items():
            namespace = self._namespace_of(key)
            keys = KeySpace(self._prefix, namespace)
            if cache.invalidate(cache_key := cache_key_prefix(namespace) + key[len(keys.root) :]):
                read_keys.append((cache_key, keys, event))
        cache.published.set_state((self.revision, 0, self.revision, 1))
        items = []
        for cache_key, keys, event in read_keys:
            if event.kv.key.startswith(keys.root):  # other programs may write similar keys
                with suppress(ResultTooLargeError):  # and larger values
                    is_delete = event.type == pb.Event.DELETE
                    items.append((cache_key, None if is_delete else keys.item(event.kv)))
        cache.put_many(items)
        if self._pending is not None and self._pending[0] <= self.revision:
            self._publisher.publish_fresh_time(self._pending[1])
            self._pending = None

    def _namespace_of(self, key: bytes) -> bytes:
        root = namespaces_root(self._prefix)
        name = key[len(root) :].partition(b"/")[0] if key.startswith(root) else b""
        return unquote_to_bytes(name)[: kv.KV_NAME_MAX]

    def record(self, namespace: bytes, key: bytes, item: kv.kv_item | None, revision: int) -> None:
        """Add a key if it is hot. `item` is its state at `revision`."""
        feed = self._feed
        if feed is not None and self._publisher.age_wanted:
            etcd_key = KeySpace(self._prefix, namespace).root + key
            is_settled = (
                self._checked_revision >= self._cleared_revision
                and (revision if item is None else item.mod_revision) <= feed.revision
                and revision + 1 >= feed.first
                and not any(feed.find([(etcd_key, etcd_key + b"\0")], revision + 1))
            )
            self._publisher.record_read(namespace, key, item, is_settled=is_settled)

    def find(self, call: ReadCall, key: bytes) -> Hit | None:
        """Return a key for a `serializable` call with a maximum age, or None for a miss."""
        header, name = call.header, self._segment.name
        if self._reader is None or self._reader[0] != name:
            try:
                self._reader = name, open_reader(name, memo_keys=0)
            except SegmentError:
                return None
        _, reader = self._reader
        cache_key = cache_key_prefix(header.name_space) + key
        max_age = header.max_age_ms * 1_000_000
        if header.min_revision:  # it may be that of a write which has just been acknowledged
            max_age = min(max_age, reader.MIN_RESTORE_NS)
        hit = reader.read_serializable(cache_key, max_age)
        if hit is None or self.revision < header.min_revision:
            return None
        call.age_ms = min((reader.age() or 0) // 1_000_000 + 1, header.max_age_ms)
        return hit
