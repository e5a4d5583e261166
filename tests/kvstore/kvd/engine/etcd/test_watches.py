"""Watches of etcd that clients continue poll by poll."""

import asyncio
import random
import re
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest

from kvstore import Store, connect, errors
from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd.change_feed import Change, ChangeFeed, Scope
from kvstore.kvd.engine.etcd.client import PUT, RANGE, TXN, EtcdClient, _cut_fragment, _frame
from kvstore.kvd.engine.etcd.key_space import KeySpace
from kvstore.kvd.engine.etcd.watches import MAX_CATCHING_UP, EtcdWatches
from tests.kvstore.changes import interval, prefix, single
from tests.kvstore.cluster import eventually, kvctl
from tests.kvstore.kvd.api.etcd_compat.against_etcd.stores import NO_ETCD, find_etcd
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd, StartEtcd
from tests.kvstore.kvd.engine.etcd.fake_client import DELETE_RANGE, FakeClient, response, soon
from tests.kvstore.kvd.service.calls import arguments

pytestmark = pytest.mark.core


def put_event(key: bytes, revision: int) -> pb.Event:
    return pb.Event(kv=pb.KeyValue(key=b"/kv/" + key, mod_revision=revision, version=1))


@asynccontextmanager
async def running(client: Any) -> AsyncIterator[EtcdWatches]:
    """Yield the watches of a node. A fake etcd has revision 4 when they begin."""

    async def read_revision() -> int:
        if isinstance(client, FakeClient):
            return 4
        return int((await client.call(RANGE, pb.RangeRequest(key=b"k"), soon())).header.revision)

    watches = EtcdWatches(client, "/kv/", read_revision, lambda _: None)
    task = asyncio.create_task(watches.run())
    try:
        yield watches
    finally:
        task.cancel()
        await asyncio.wait([task])


async def poll(
    watches: EtcdWatches,
    revision: int,
    offset: int = 0,
    end: asyncio.Future[None] | None = None,
    **fields: Any,
) -> kv.kv_watch_ok:
    """Poll once, until there are events or `end` is done. `fields` are those of the arguments."""
    position = kv.kv_watch_position(revision, offset)
    arg = arguments("KV_WATCH", position=position, **{"flags": 0} | fields)
    return await watches.poll(KeySpace("/kv/"), arg, position, end or asyncio.Future())


async def reach(watches: EtcdWatches, revision: int) -> None:
    watches.use()
    await eventually(lambda: watches.feed and watches.feed.revision >= revision)


async def test_quiet_watch_advances() -> None:
    """Otherwise, its position would be compacted some day."""
    client = FakeClient(response(4, created=True), response(7, put_event(b"a", 7)), response(900))
    async with running(client) as watches:
        end: asyncio.Future[None] = asyncio.Future()
        task = asyncio.create_task(poll(watches, 5, end=end, ranges=(single(b"quiet"),)))
        await reach(watches, 900)
        end.set_result(None)
        assert await task == kv.kv_watch_ok((), kv.kv_watch_position(901, offset=0))


async def test_poll_fails_if_only_reads_reach_etcd(monkeypatch: pytest.MonkeyPatch) -> None:
    """Behind a proxy that refuses streams, the health check finds nothing wrong."""

    def refuse(*_: object) -> None:
        raise NodeError(kv.KV_NO_QUORUM, "HTTP status 502")

    client = FakeClient()
    monkeypatch.setattr(client, "stream", refuse)
    async with running(client) as watches:
        with pytest.raises(NodeError, match="502"):
            await asyncio.wait_for(poll(watches, 5), 10)


async def test_old_member_is_not_asked_for_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    """Such a member answers before the watch exists, and its answers can overtake events."""
    monkeypatch.setattr("kvstore.kvd.engine.etcd.change_feed.PROGRESS_INTERVALS", (0.001, 0.001))
    old = FakeClient(response(900), response(4, created=True))
    new = FakeClient(response(4, created=True))
    async with running(old) as old_watches, running(new) as new_watches:
        await reach(old_watches, 4)
        await reach(new_watches, 4)
        await eventually(lambda: new.progress_requests > 10)
        assert old.progress_requests == 0
        assert old_watches.feed is not None
        assert old_watches.feed.revision == 4
        assert old_watches.limitation
        assert not new_watches.limitation


async def test_reply_may_end_within_revision() -> None:
    events = [put_event(b"%d" % number, 7) for number in range(5)]
    client = FakeClient(
        response(4, created=True),
        response(7, *events[:3], fragment=True),
        response(7, *events[3:]),
    )
    keys: list[bytes] = []
    position = kv.kv_watch_position(5, offset=0)
    for _ in range(3):
        async with running(client) as watches:  # another node continues
            ok = await poll(watches, position.revision, position.offset, limit=2)
            if not ok.events:  # the fake etcd does not have the revision until the feed is open
                ok = await poll(watches, position.revision, position.offset, limit=2)
        position = ok.next
        keys += [event.item.key for event in ok.events]
    assert keys == [b"0", b"1", b"2", b"3", b"4"]
    assert position == kv.kv_watch_position(8, offset=0)


async def test_feed_runs_only_while_it_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.IDLE_TIMEOUT", 0.01)
    client = FakeClient(response(4, created=True))
    async with running(client) as watches:
        for count in range(2):
            await asyncio.sleep(0.05)
            assert len(client.requests) == count
            end: asyncio.Future[None] = asyncio.Future()
            polls = asyncio.gather(*(poll(watches, 5, end=end) for _ in range(20)))
            await eventually(lambda: client.open_streams)
            await asyncio.sleep(0.05)
            assert (client.open_streams, len(client.requests)) == (1, count + 1)
            end.set_result(None)
            await polls
            await eventually(lambda: not client.open_streams)


@pytest.mark.parametrize(
    ("key_count", "gap", "feed_count"), [(1, 0, 1), (20, 0, MAX_CATCHING_UP), (20, 10, 2)]
)
async def test_feeds_for_old_revisions_are_limited(
    key_count: int, gap: int, feed_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So are those that are kept for the next polls."""
    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.IDLE_TIMEOUT", 3600.0)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.MAX_SHARED_GAP", gap)
    client = FakeClient(response(4, created=True))
    async with running(client) as watches:
        await reach(watches, 4)
        task_count = len(asyncio.all_tasks())
        end: asyncio.Future[None] = asyncio.Future()
        ranges = [(single(b"%d" % (number % key_count)),) for number in range(20)]
        polls = asyncio.gather(*(poll(watches, 2, end=end, ranges=keys) for keys in ranges))
        await eventually(lambda: client.progress_requests > feed_count)
        assert client.open_streams == 1 + feed_count
        end.set_result(None)
        assert {ok.next.revision for ok in await polls} == {2}
        await eventually(lambda: len(asyncio.all_tasks()) <= task_count + feed_count)
    await eventually(lambda: not client.open_streams)


async def test_poll_that_is_behind_alone_reads_only_its_keys() -> None:
    client = History()
    async with running(client) as watches:
        await poll(watches, 2, ranges=(single(b"2"),))
        assert (client.requests[-1].key, client.requests[-1].range_end) == (b"/kv/2", b"/kv/2\0")


async def test_slow_feed_for_old_revisions_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    """It outlasts the time for which an unused feed runs. A second poll joins it."""
    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.IDLE_TIMEOUT", 0.01)

    class SlowClient(FakeClient):
        async def stream(self, _method: Any, _request: Any, more: Any = None) -> Any:
            self.requests.append(request := (await anext(more())).create_request)
            yield response(4, created=True)
            if request.start_revision <= 4:
                await asyncio.sleep(0.1)
                yield response(4, put_event(b"a", 3))
            await asyncio.Event().wait()

    async with running(SlowClient()) as watches, asyncio.timeout(60):
        assert [
            len(ok.events) for ok in await asyncio.gather(poll(watches, 2), poll(watches, 3))
        ] == [1, 1]
        await eventually(lambda: watches.feed is None)


async def test_negative_lease_of_other_program_fits_kv_x() -> None:
    event = put_event(b"a", 5)
    event.kv.lease = -5
    async with running(FakeClient(response(4, created=True), response(5, event))) as watches:
        await reach(watches, 5)
        assert (await poll(watches, 5)).events[0].item.lease == 2**64 - 5


async def test_search_agrees_with_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.kvd.engine.etcd.change_feed.MAX_UNINDEXED", 4)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.change_feed.MAX_BYTES", 30_000)
    rng = random.Random(1)  # noqa: S311 (must be repeatable)
    keys = [b"%02d" % number for number in range(100)]
    sizes = [rng.choice((1, 1, 1, 5, 5, 80)) for _ in range(200)]
    responses = [
        response(revision, *(put_event(key, revision) for key in rng.sample(keys, size)))
        for revision, size in enumerate(sizes, 5)
    ]
    client: Any = FakeClient(response(4, created=True), *responses)
    feed = ChangeFeed(client, Scope(b"/kv/", b"/kv0", prev_kv=False), first=5)
    changes: list[Change] = []

    def search(new_changes: list[Change]) -> bool:
        changes.extend(new_changes)
        for _ in range(5):
            starts = [b"/kv/" + rng.choice(keys)[: rng.randint(1, 2)] for _ in range(2)]
            spans = [(start, start + rng.choice((b"\0", b"~"))) for start in starts]
            first = rng.randint(feed.first, feed.revision + 1)
            assert [*feed.find(spans, first)] == [
                change
                for change in changes
                if change.revision >= first
                and (not change.event or any(a <= change.key < b for a, b in spans))
            ]
        return feed.revision == 4 + len(sizes)

    await feed.follow(search)


async def test_reply_has_no_more_events_than_kv_x_allows() -> None:
    events = [put_event(b"%d" % number, 5) for number in range(kv.KV_EVENTS_MAX + 1)]
    async with running(FakeClient(response(4, created=True), response(5, *events))) as watches:
        await reach(watches, 5)
        assert len((await poll(watches, 5, limit=2**32 - 1)).events) == kv.KV_EVENTS_MAX


async def test_missing_previous_value_is_an_error_after_earlier_events() -> None:
    """etcd leaves it out if it is compacted before it sends the event."""
    second = put_event(b"a", 6)
    second.kv.version = 2
    client = FakeClient(response(4, created=True), response(6, put_event(b"a", 5), second))
    async with running(client) as watches:
        await reach(watches, 6)
        ok = await poll(watches, 5, flags=kv.KV_PREVIOUS)
        assert (len(ok.events), ok.next) == (1, kv.kv_watch_position(6, offset=0))
        with pytest.raises(NodeError, match="the values before revision 6 were compacted"):
            await poll(watches, 6, flags=kv.KV_PREVIOUS)


async def test_lost_permission_ends_watch() -> None:
    reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    async with running(FakeClient(response(4, canceled=True, cancel_reason=reason))) as watches:
        with pytest.raises(NodeError, match="permission denied"):
            await poll(watches, 5)


async def test_compaction_is_detected_by_node_that_is_behind() -> None:
    """At the revision up to which it was compacted, etcd would leave out a delete."""
    client = FakeClient(response(5, created=True), response(5, compact_revision=5))
    async with running(client) as watches:
        watches.use()
        await eventually(lambda: len(client.requests) > 1)
    assert [request.start_revision for request in client.requests[:2]] == [5, 4]


async def put(client: EtcdClient, key: bytes) -> int:
    request = pb.PutRequest(key=b"/kv/" + key, value=b"x" * 1000)
    return (await client.call(PUT, request, soon())).header.revision


async def test_slow_watch_misses_nothing(
    etcd: EtcdCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.kvd.engine.etcd.change_feed.MAX_BYTES", 5000)
    client = EtcdClient(etcd.options)
    async with running(client) as watches:
        await reach(watches, 0)
        revisions = []
        for _ in range(10):
            revisions.append(await put(client, b"slow"))
            await reach(watches, revisions[-1])
        assert watches.feed is not None
        assert len([*watches.feed.find([(b"/", b"0")], 0)]) < 5
        ok = await poll(watches, revisions[0])
        assert [event.item.mod_revision for event in ok.events] == revisions


async def test_short_polls_catch_up(etcd: EtcdCluster) -> None:
    client = EtcdClient(etcd.options)
    revision = await put(client, b"short")
    async with running(client) as watches, asyncio.timeout(60):
        end: asyncio.Future[None] = asyncio.Future()
        end.set_result(None)
        while not (await poll(watches, revision, end=end)).events:  # noqa: ASYNC110 (as a client)
            await asyncio.sleep(0.01)


async def test_too_large_revision_fails_only_watches_that_need_it(
    etcd: EtcdCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.kvd.engine.etcd.change_feed.MAX_BYTES", 5000)
    client, ranges = EtcdClient(etcd.options), (prefix(b"large/"),)
    for number in range(8):
        await put(client, b"large/%d" % number)
    async with running(client) as watches:
        await reach(watches, 0)
        request = pb.DeleteRangeRequest(key=b"/kv/large/", range_end=b"/kv/large0")
        revision = (await client.call(DELETE_RANGE, request, soon())).header.revision
        await reach(watches, await put(client, b"small"))
        assert len((await poll(watches, revision, ranges=(single(b"small"),))).events) == 1
        # This key is between the deleted ones, and no later event tells that it is unchanged.
        between = (single(b"large/33"),)
        ok = await poll(watches, revision, ranges=between, flags=kv.KV_WATCH_NO_WAIT)
        assert (ok.events, ok.next.revision > revision) == ((), True)
        assert len((await poll(watches, revision, offset=3, ranges=ranges)).events) == 5
        with pytest.raises(NodeError, match=f"revision {revision} has over .* read the keys"):
            await poll(watches, revision, ranges=ranges, flags=kv.KV_PREVIOUS)


async def read_keys(watches: EtcdWatches, revision: int, count: int, **fields: Any) -> list[bytes]:
    """Poll until there are `count` events, and return their keys."""
    keys: list[bytes] = []
    position = kv.kv_watch_position(revision, offset=0)
    while len(keys) < count:
        ok = await poll(watches, position.revision, position.offset, **fields)
        position = ok.next
        keys += [event.item.key for event in ok.events]
    return keys


@pytest.mark.core(False)
@pytest.mark.parametrize("batches", [1, 10])
async def test_only_deletes_that_fit_are_delivered(
    etcd: EtcdCluster, batches: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Here 100 deletes don't fit into a feed, but 10 do."""
    monkeypatch.setattr("kvstore.kvd.engine.etcd.change_feed.MAX_BYTES", 20_000)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.client.MAX_LIMITED_REPLY", 20_000)
    client, ranges = EtcdClient(etcd.options), (prefix(b"many/"),)
    request = pb.TxnRequest()
    for number in range(100):
        key = b"/kv/many/%d/%01000d" % (number % batches, number)
        request.success.add(request_put={"key": key})
    first = (await client.call(TXN, request, soon())).header.revision + 1
    for batch in range(batches):
        keys = pb.DeleteRangeRequest(key=b"/kv/many/", range_end=b"/kv/many/%d0" % batch)
        await client.call(DELETE_RANGE, keys, soon())
    async with running(client) as watches:
        if batches == 1:
            with pytest.raises(NodeError, match=f"revision {first} has over"):
                await poll(watches, first, ranges=ranges)
        else:
            assert len(set(await read_keys(watches, first, 100, ranges=ranges))) == 100
        other = await poll(watches, first, ranges=(single(b"z"),), flags=kv.KV_WATCH_NO_WAIT)
        assert (other.events, other.next.revision) == ((), first + batches)


async def put_many(
    client: EtcdClient, name: bytes, count: int, size: int
) -> tuple[int, list[bytes]]:
    """Put keys, ten in each revision. Return the first revision, and the keys."""
    keys = [b"%s/%05d" % (name, number) for number in range(count)]
    for start in range(0, count, 10):
        request = pb.TxnRequest()
        for key in keys[start : start + 10]:
            request.success.add(request_put={"key": b"/kv/" + key, "value": bytes(size)})
        last = (await client.call(TXN, request, soon())).header.revision
    return last - count // 10 + 1, keys


class CountingClient(EtcdClient):
    """A client that records the size and the number of events of each response of a watch."""

    def __init__(self, etcd: EtcdCluster) -> None:
        super().__init__(etcd.options)
        self.sizes: list[int] = []
        self.event_count = self.open_streams = 0

    async def stream(self, method: Any, request: Any, more: Any = None) -> Any:
        self.open_streams += 1
        try:
            async with aclosing(super().stream(method, request, more)) as replies:
                async for reply in replies:
                    self.sizes.append(reply.ByteSize())
                    self.event_count += len(reply.events)
                    yield reply
        finally:
            self.open_streams -= 1


@pytest.mark.deep
@pytest.mark.parametrize(("count", "size"), [(11_000, 10), (300, 40_000)])
async def test_etcd_sends_missed_events_once(
    etcd: EtcdCluster, count: int, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They come in two batches, or in one that the node must not hold as a whole."""
    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.IDLE_TIMEOUT", 3600.0)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.MAX_SHARED_GAP", 0)
    client, ranges = CountingClient(etcd), (prefix(b"missed/"),)
    first, keys = await put_many(client, b"missed", count, size)
    async with running(client) as watches:
        assert await read_keys(watches, first, count, ranges=ranges, limit=count // 20) == keys
        assert client.open_streams == 1
    assert client.event_count <= count + 10  # a feed begins one revision early
    assert max(client.sizes) < 3 << 20


@pytest.mark.deep
async def test_stopped_watches_hold_up_nobody(
    etcd_cluster: StartEtcd, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They have all the slots, and their unread data must not block the shared connection."""
    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.IDLE_TIMEOUT", 3600.0)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.MAX_SHARED_GAP", 0)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.MAX_PAUSE", 0.1)
    executable = find_etcd() or pytest.skip(NO_ETCD)  # on an old one, all would share a feed
    client = CountingClient(await asyncio.to_thread(etcd_cluster, executable=executable))
    first, keys = await put_many(client, b"k", 600, 20_000)
    async with running(client) as watches, asyncio.timeout(120):
        for number in range(MAX_CATCHING_UP):
            await poll(watches, first, ranges=(interval(b"k", b"l%d" % number),))
        await reach(watches, await put(client, b"other"))
        assert client.open_streams == 1 + MAX_CATCHING_UP
        assert sum(client.sizes) < MAX_CATCHING_UP * (4 << 20)
        assert await read_keys(watches, first, len(keys), ranges=(prefix(b"k"),)) == keys


class History(FakeClient):
    """An etcd whose revisions 2 to 4 each have an event, and come in a batch of their own."""

    async def stream(self, _method: Any, _request: Any, more: Any = None) -> Any:
        self.requests.append(request := (await anext(more())).create_request)
        yield response(4, created=True)
        for revision in range(max(request.start_revision, 2), 5):
            yield response(4, put_event(b"%d" % revision, revision))
        await asyncio.Event().wait()


async def test_compaction_between_batches_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd would continue at the revision up to which it was compacted, without its deletes."""
    client = History()
    async with running(client) as watches, asyncio.timeout(60):
        assert (await poll(watches, 2)).next.revision == 3
        compacted = FakeClient(response(4, compact_revision=3))
        monkeypatch.setattr(client, "stream", compacted.stream)
        monkeypatch.setattr(client, "call", AsyncMock(side_effect=NodeError(kv.KV_COMPACTED, "")))
        with pytest.raises(NodeError, match="up to revision 3 were compacted"):
            await poll(watches, 3)
        assert watches.compacted_revision == 3


async def test_feed_is_kept_only_for_a_while_after_its_last_step() -> None:
    """A watch that keeps reading the same events stands for a slow one."""
    client = History()
    with patch("kvstore.kvd.engine.etcd.watches.IDLE_TIMEOUT", 0.05):
        async with running(client) as watches, asyncio.timeout(60):
            while sum(request.start_revision == 1 for request in client.requests) < 2:
                await poll(watches, 2)
                await asyncio.sleep(0)


async def test_busy_feed_gives_way_after_its_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = {"MAX_CATCHING_UP": 1, "MAX_STEPS": 1, "MIN_PAUSE": 3600, "MAX_PAUSE": 3600}
    for name, value in limits.items():
        monkeypatch.setattr(f"kvstore.kvd.engine.etcd.watches.{name}", value)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.IDLE_TIMEOUT", 3600.0)
    async with running(History()) as watches, asyncio.timeout(60):
        await poll(watches, 2)
        other = asyncio.create_task(poll(watches, 2, flags=kv.KV_PREVIOUS))
        busy = asyncio.create_task(poll(watches, 3))
        assert (await other).events[0].item.key == b"2"
        busy.cancel()


async def test_compaction_drops_kept_events(monkeypatch: pytest.MonkeyPatch) -> None:
    client = History()
    async with running(client) as watches, asyncio.timeout(60):
        await poll(watches, 2)
        watches.record_compaction(2)
        monkeypatch.setattr(client, "stream", FakeClient(response(4, compact_revision=2)).stream)
        with pytest.raises(NodeError, match="up to revision 2 were compacted"):
            await poll(watches, 2)


async def test_watch_that_a_shared_feed_leaves_behind_misses_nothing() -> None:
    with patch("kvstore.kvd.engine.etcd.change_feed.MAX_BYTES", 1000):
        async with running(History()) as watches:
            assert await read_keys(watches, 2, 2) == [b"2", b"3"]
            assert await read_keys(watches, 2, 3) == [b"2", b"3", b"4"]


async def test_large_history_is_not_read_for_all_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """The second watch tries to catch up with a feed of all keys, and falls back to its own."""

    class LargeHistory(History):
        async def stream(self, method: Any, request: Any, more: Any = None) -> Any:
            async for reply in super().stream(method, request, more):
                if reply.events and method.is_limited:
                    raise NodeError(kv.KV_TOO_LARGE, "")
                yield reply

    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.IDLE_TIMEOUT", 3600.0)
    client = LargeHistory()
    async with running(client) as watches:
        for key in b"2", b"3":
            ok = await poll(watches, 2, ranges=(single(key),))
            assert [event.item.key for event in ok.events] == [key]
    keys = [request.key for request in client.requests if request.start_revision == 2]
    assert keys == [b"/kv/2", b"/kv/", b"/kv/3"]


async def test_waiting_poll_does_not_skip_too_large_revision(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The shared feed drops the revision, so it cannot tell whose keys were in it."""
    monkeypatch.setattr("kvstore.kvd.engine.etcd.change_feed.MAX_BYTES", 1000)
    events, is_waiting = [put_event(b"%d" % n, 5) for n in range(5)], asyncio.Event()

    class LargeRevision(FakeClient):
        async def call(self, *_: object) -> Any:
            return pb.TxnResponse(responses=[{"response_range": {"count": n}} for n in (0, 1)])

        async def stream(self, _method: Any, _request: Any, more: Any = None) -> Any:
            key = (await anext(more())).create_request.key
            yield response(4, created=True)
            await is_waiting.wait()
            yield response(5, *(event for event in events if event.kv.key.startswith(key)))
            await asyncio.Event().wait()

    async with running(LargeRevision()) as watches:
        await reach(watches, 4)
        task = asyncio.create_task(poll(watches, 5, ranges=(single(b"3"),)))
        await asyncio.sleep(0)
        is_waiting.set()
        assert [event.item.key for event in (await task).events] == [b"3"]


async def test_etcd_fragments_what_grpc_cannot_send() -> None:
    class HugeHistory(History):
        async def stream(self, method: Any, request: Any, more: Any = None) -> Any:
            async for reply in super().stream(method, request, more):
                if reply.events and not self.requests[-1].fragment:
                    raise NodeError(kv.KV_TOO_LARGE, "")
                yield reply

    async with running(HugeHistory()) as watches, asyncio.timeout(60):
        assert await read_keys(watches, 2, 3) == [b"2", b"3", b"4"]


@pytest.mark.parametrize("is_fragment", [False, True])
def test_response_can_be_cut_after_any_byte(is_fragment: bool) -> None:
    events = [put_event(b"Z" * size, 300) for size in (1, 200, 0, 90)]
    whole = response(300, *events, watch_id=90, fragment=is_fragment)
    frame = _frame(whole.SerializeToString())
    for length in range(len(frame)):
        received = bytearray(frame[:length])
        part = pb.WatchResponse.FromString(_cut_fragment(received))
        received += frame[length:]
        rest = pb.WatchResponse.FromString(bytes(received[5:]))
        assert received == _frame(rest.SerializeToString())
        assert [*part.events, *rest.events] == events
        assert (part.fragment, rest.fragment) == (bool(part.events), is_fragment)
        assert rest.events
    assert len(part.events) == 3


@pytest.fixture(scope="module")
def node(etcd: EtcdCluster) -> Any:
    with EtcdKvd(etcd) as node:
        yield node


@pytest.fixture
def store(node: EtcdKvd) -> Any:
    with connect(node.server) as store:
        yield store


def test_compacted_delete_is_reported(etcd: EtcdCluster, store: Store) -> None:
    """etcd itself would leave out the delete at the revision up to which it was compacted."""
    store.put("compacted", "1")
    deletion = store.delete("compacted").revision
    last = store.put("compacted", "2").revision
    store.compact(deletion)
    with pytest.raises(errors.CompactedError, match=f"up to revision {deletion} "):
        store.watch("compacted", revision=deletion).poll(5.0)
    with store.watch("compacted", revision=last) as watch:
        assert [event.item.value for event in watch.poll(5.0)] == [b"2"]


def test_history_begins_where_etcd_was_compacted(etcd: EtcdCluster, node: EtcdKvd) -> None:
    etcd.ctl("put", "/kv/history", "long gone")
    node.ctl("compact", str(etcd.revision()))  # the node knows only of this compaction
    for value in "gone", "oldest":
        etcd.ctl("put", "/kv/history", value)
    etcd.ctl("compact", str(etcd.revision()))
    etcd.ctl("put", "/kv/history", "newest")
    assert re.findall(rb"put +(\w+)", node.ctl("history", "history")) == [b"oldest", b"newest"]


@pytest.mark.parametrize(("start", "end"), [(b"z", b"a"), (b"z", b"z"), (b"", b"\0")])
def test_empty_interval_has_no_events(
    store: Store, node: EtcdKvd, start: bytes, end: bytes
) -> None:
    position = kv.kv_watch_position(store.put("z", "1").revision, offset=0)
    with node.calls() as client:
        arg = arguments("KV_WATCH", ranges=(interval(start, end),), position=position)
        result = client.KV_WATCH(arg).result
    assert result.code == kv.KV_OK
    assert not result.ok.events


def test_poll_without_wait_returns_existing_events(store: Store, node: EtcdKvd) -> None:
    revision = store.put("existing", "1").revision
    for first_revision, count in ((revision, 1), (revision + 1, 0)):
        position = kv.kv_watch_position(first_revision, offset=0)
        with node.calls() as client:
            arg = arguments("KV_WATCH", position=position, flags=kv.KV_WATCH_NO_WAIT)
            assert len(client.KV_WATCH(arg).result.ok.events) == count
    with store.watch("existing", revision=revision) as watch:
        for number in range(3):
            assert [event.item.mod_revision for event in watch.poll(0)] == [revision], number
            revision = store.put("existing", "2").revision


@pytest.mark.deep
def test_watch_continues_on_next_member(etcd_cluster: StartEtcd) -> None:
    etcd = etcd_cluster(members=3)
    with (
        EtcdKvd(etcd).launched() as node,
        connect(node.server, timeout=30.0) as store,
        store.watch("k") as watch,
    ):
        node.wait_until_ready()
        for member in range(2):
            with etcd.frozen(member):
                with suppress(errors.KvError):  # the change may happen twice, or not at all
                    store.put("k", "lost")
                revision = store.put("k", f"{member}").revision
                events = watch.poll(30.0)
                while events[-1].item.mod_revision < revision:
                    events += watch.poll(30.0)
                assert events[-1].item.value == b"%d" % member


def test_history_ends_after_a_write_outside_the_prefix(etcd: EtcdCluster, node: EtcdKvd) -> None:
    node.ctl("put", "present", "value")
    assert b"value" in node.ctl("history", "present")  # opens the node's feed
    etcd.ctl("put", "/other", "value")
    assert b"value" in node.ctl("history", "present")
    # Only a version of etcd that reports its progress can show that there are no more events.
    assert kvctl("--timeout=2", "history", "absent", server=node.server).returncode in {1, 3}
    node.ctl("put", "present", "again")
    assert kvctl("--timeout=60", "history", "absent", server=node.server).returncode == 1
