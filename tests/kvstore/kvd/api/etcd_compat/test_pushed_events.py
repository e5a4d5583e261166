"""Watches that get their events pushed, fall behind, and catch up, in the test's own event loop."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.access.policy import parse_policy
from kvstore.kvd.api.etcd_compat import event_packing, watches
from kvstore.kvd.api.etcd_compat.translation import ApiError, fill_item
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.service import event_feed
from kvstore.kvd.service.kv_service import KvService
from kvstore.kvd.service.watches import Watches
from rpcgen_py.runtime.programs.context import Identity, Peer
from tests.kvstore import changes
from tests.kvstore.cluster import eventually
from tests.kvstore.kvd.service.fake_node import FakeNode, watch_polls

pytestmark = pytest.mark.core

ALL_WATCHES = -1


class Store:
    """A service with a real state machine. `read_count` counts the reads of ranges' histories."""

    def __init__(self, max_watches: int = 1000) -> None:
        self.node: Any = FakeNode()
        self.node.state_machine = StateMachine()
        self.node.start_watch = self._start_watch
        self.polls = watch_polls(self.node.state_machine, asyncio.get_running_loop())
        self.service = KvService(self.node)
        self.service.watches = Watches(self.node, max_watches)
        self.read_count = 0

    def _start_watch(self, arg: Any, *arguments: Any) -> Callable[[], None]:
        self.read_count += bool(arg.ranges)
        return self.polls.start(arg, *arguments)

    def apply(self, change: Any, namespace: bytes = b"") -> int:
        self.node.state_machine.store.apply(changes.as_command(change, namespace=namespace))
        return int(self.node.state_machine.revision)

    def put(self, key: bytes, value: bytes = b"") -> int:
        return self.apply(changes.put(key, value))


class Client:
    """One stream. It stands in for the `ResponseStream`, the context, the request and its quota."""

    identity = Identity(0, Peer("tcp", "192.0.2.1"))
    needs_leader = False
    has_room = True

    def __init__(self, store: Store) -> None:
        self.service = store.service
        self.request = self.quota = self
        self.responses: list[pb.WatchResponse] = []
        self.round_count = self.charged_size = self.max_charged_size = 0
        self.tasks: list[asyncio.Task[None]] = []
        self.on_write: Callable[[], object] = lambda: None
        self.requests: asyncio.Queue[pb.WatchRequest] = asyncio.Queue()
        stand_in: Any = self
        self.spawn(watches.watch(stand_in, stand_in, stand_in))

    def __aiter__(self) -> Client:
        return self

    async def __anext__(self) -> pb.WatchRequest:
        return await self.requests.get()

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self.tasks.append(asyncio.create_task(coroutine))

    async def catch_up(self) -> None:
        self.round_count += 1

    catch_up_with_forwarded = catch_up

    def check_token(self) -> None:
        pass

    async def reserve(self, size: int) -> None:
        self.hold(self.charged_size + size)

    def hold(self, size: int) -> None:
        self.charged_size = size
        self.max_charged_size = max(self.max_charged_size, self.charged_size)

    def send(self, packed: bytes) -> None:
        assert len(packed) < event_packing.MAX_SMALL + 100
        self.responses.append(pb.WatchResponse.FromString(packed))

    def push(self, packed: bytes) -> None:
        self.send(packed)

    async def write(self, packed: bytes) -> None:
        self.responses.append(pb.WatchResponse.FromString(packed))
        self.on_write()
        await asyncio.sleep(0.001)

    async def drain(self) -> None:
        if not self.has_room:
            await eventually(lambda: self.has_room)

    def ask(self, **fields: Any) -> None:
        self.requests.put_nowait(pb.WatchRequest(**fields))

    async def create(self, *requests: dict[str, Any]) -> list[pb.WatchResponse]:
        for request in requests:
            self.ask(create_request=request)
        await eventually(lambda: len(self.responses) >= len(requests))
        created, self.responses = self.responses[: len(requests)], self.responses[len(requests) :]
        return created

    async def receive_all(self) -> list[pb.WatchResponse]:
        """Return the responses up to the newest revision."""
        self.ask(progress_request={})
        await eventually(lambda: any(r.watch_id == ALL_WATCHES for r in self.responses))
        responses, self.responses = self.responses, []
        return responses[:-1]


@asynccontextmanager
async def connect(store: Store) -> AsyncIterator[Client]:
    client = Client(store)
    try:
        yield client
    finally:
        for task in client.tasks:
            task.cancel()
        await asyncio.wait(client.tasks)


def revisions(responses: list[pb.WatchResponse], watch_id: int = 0) -> list[int]:
    return [e.kv.mod_revision for r in responses if r.watch_id == watch_id for e in r.events]


async def test_events_are_packed_once_and_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    packed_keys = []

    def record(target: pb.KeyValue, item: Any) -> None:
        packed_keys.append(item.key)
        fill_item(target, item)

    monkeypatch.setattr(event_packing, "fill_item", record)
    store = Store()
    async with connect(store) as first, connect(store) as second:
        for client in first, second:
            await client.create(*[{"key": b"k"}] * 100)
        assert first.round_count <= 2
        store.put(b"other")
        revision = store.put(b"k")
        for client in first, second:
            responses = await client.receive_all()
            assert [revisions(responses, i) for i in range(100)] == [[revision]] * 100
    assert (packed_keys, store.read_count) == ([b"k"], 0)


async def test_slow_client_falls_behind_and_joins_again() -> None:
    store = Store()
    async with connect(store) as slow, connect(store) as fast:
        for client in slow, fast:
            await client.create({"key": b"k"})
        slow.has_room = False
        expected = [store.put(b"k", bytes(1000)) for _ in range(300)]
        assert revisions(await fast.receive_all()) == expected
        assert not slow.responses
        slow.has_room = True
        assert revisions(await slow.receive_all()) == expected
        store.read_count = 0
        revision = store.put(b"k")
        assert (revisions(await slow.receive_all()), store.read_count) == ([revision], 0)


@pytest.mark.logs_traceback("BrokenPipeError")
async def test_broken_stream_ends_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store()
    async with connect(store) as broken, connect(store) as client:
        for watcher in broken, client:
            await watcher.create({"key": b"k"})
        monkeypatch.setattr(broken, "send", Mock(side_effect=BrokenPipeError))
        revision = store.put(b"k")
        assert revisions(await client.receive_all()) == [revision]
        with pytest.raises(BrokenPipeError):
            await broken.tasks[0]


async def test_unread_responses_stop_new_watches() -> None:
    store = Store()
    async with connect(store) as client:
        client.has_room = False
        for _ in range(1000):
            client.ask(create_request={"key": b"k"})
        for _ in range(1000):
            await asyncio.sleep(0)
        assert (len(client.responses), store.service.watches.count) == (1, 1)
        assert client.requests.qsize() > 800


async def test_watch_gets_no_event_before_its_start() -> None:
    store = Store()
    async with connect(store) as client:
        await client.create({"key": b"k", "start_revision": 3})
        assert [store.put(b"k") for _ in range(3)] == [2, 3, 4]
        assert revisions(await client.receive_all()) == [3, 4]


async def test_history_is_not_read_ahead_of_the_feed() -> None:
    """Otherwise a watch would be ahead of the revision in the answer to a request for progress."""
    store = Store()
    async with connect(store) as client:
        await client.create({"key": b"k"})
        feed = store.service.watches.feed
        subscription: Any = SimpleNamespace(keys=changes.single(b"k"), revision=feed.revision)
        store.put(b"k")
        batch = await feed.read(subscription, 0, client.hold)
        assert (batch.events, batch.revision) == ([], subscription.revision)


async def test_compaction_cancels_only_watches_that_have_missed_events() -> None:
    store = Store()
    async with connect(store) as client:
        await client.create({"key": b"k"}, {"key": b"idle"})
        client.has_room = False
        store.put(b"k")
        revision = store.put(b"k")
        await eventually(lambda: store.service.watches.feed.pushed_revision == revision)
        store.node.state_machine.store.compact(revision)
        client.has_room = True
        (response,) = await client.receive_all()
        assert (response.watch_id, response.compact_revision) == (0, revision)
        assert store.service.watches.count == 1


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_snapshot_skips_no_event(is_compacted: bool) -> None:
    store = Store()
    async with connect(store) as client:
        await client.create({"key": b"k"})
        await client.receive_all()
        store.node.state_machine = StateMachine()
        expected = [store.put(b"k") for _ in range(3)]
        if is_compacted:
            store.node.state_machine.store.compact(expected[-1])
        store.polls.replace_state(store.node.state_machine)
        await eventually(lambda: client.responses)
        (response,) = client.responses
        assert revisions([response]) == ([] if is_compacted else expected)
        assert response.compact_revision == (expected[-1] if is_compacted else 0)


async def test_nothing_is_pushed_between_fragments() -> None:
    store = Store()
    async with connect(store) as client:
        await client.create({"key": b"a", "range_end": b"d", "fragment": True}, {"key": b"small"})
        client.on_write = lambda: store.put(b"small")
        store.apply(changes.put_all([b"a", b"b", b"c"], bytes(600_000)))
        await eventually(lambda: len(revisions(client.responses, 1)) == 3)
        shapes = [(response.watch_id, response.fragment) for response in client.responses]
        assert shapes[:3] == [(0, True), (0, True), (0, False)]


async def test_large_response_is_charged_while_it_is_built() -> None:
    store = Store()
    async with connect(store) as client:
        await client.create({"key": b"a", "range_end": b"d"})
        revision = store.apply(changes.put_all([b"a", b"b", b"c"], bytes(600_000)))
        (response,) = await client.receive_all()
        assert revisions([response]) == [revision] * 3
        assert client.max_charged_size > 1_000_000
        assert client.charged_size == 0


async def test_progress_includes_changes_of_other_namespaces() -> None:
    store = Store()
    async with connect(store) as client:
        await client.create({"key": b"k"})
        await client.receive_all()
        revision = store.apply(changes.put(b"k"), namespace=b"other")
        client.ask(progress_request={})
        await eventually(lambda: client.responses)
        assert client.responses[0].header.revision == revision


async def test_quiet_watch_is_notified_of_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watches, "PROGRESS_INTERVAL", 0.005)
    store = Store()
    async with connect(store) as client:
        future = {"key": b"k", "progress_notify": True, "start_revision": 99}
        await client.create({"key": b"k"}, future, {"key": b"k", "progress_notify": True})
        revision = store.put(b"other")
        await eventually(lambda: any(r.header.revision == revision for r in client.responses))
        assert {response.watch_id for response in client.responses} == {2}


async def test_new_policy_cancels_watch_before_its_next_event() -> None:
    store = Store()
    async with connect(store) as client:
        await client.create({"key": b"secret"}, {"key": b"public"})
        rule = '[[allow]]\noperations = ["read"]\nprefixes = ["public"]'
        store.service.policy = parse_policy(rule)
        store.put(b"secret")
        revision = store.put(b"public")
        await eventually(lambda: len(client.responses) == 2)
        denial, response = client.responses
        assert (denial.watch_id, denial.canceled, len(denial.events)) == (0, True, 0)
        assert revisions([response], 1) == [revision]


async def test_watches_count_until_their_stream_ends() -> None:
    store = Store(max_watches=300)
    async with connect(store) as client:
        *_, last, rejected = await client.create(*[{"key": b"k"}] * 301)
        assert not last.canceled
        assert "limit of 300;" in rejected.cancel_reason
        assert store.service.watches.count == 300
    await eventually(lambda: not (store.service.watches.count or store.polls.sleeping))
    async with connect(store) as client:
        assert not (await client.create({"key": b"k"}))[0].canceled
        revision = store.put(b"k")
        assert revisions(await client.receive_all()) == [revision]


async def test_stalled_node_ends_the_stream() -> None:
    store = Store()
    async with connect(store) as client:
        await client.create({"key": b"k"})
        store.node.stall_reason = "its disk hangs"
        with pytest.raises(ApiError, match="its disk hangs"):
            await client.tasks[0]


@pytest.mark.parametrize("seed", range(3))
async def test_each_event_arrives_once(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Create watches, change keys and stop reading at random, with very small steps."""
    for name, limit in (
        ("MAX_EVENTS", 2 + 4 * seed),
        ("MAX_SLICES", 12 + 10 * seed),
        ("SLICE", -1.0),
    ):
        monkeypatch.setattr(event_feed, name, limit)
    rng, store = Random(seed), Store()  # noqa: S311 (repeatable)
    keys = [bytes([letter]) for letter in b"abcdef"]
    requests: list[dict[str, Any]] = []
    history: list[tuple[int, bytes]] = []
    async with connect(store) as client:
        for step in range(200):
            changed = sorted(rng.sample(keys, rng.randint(1, 4)))
            revision = store.apply(changes.put_all(changed))
            history += [(revision, key) for key in changed]
            if step < 150 and not step % 10:
                key, end = sorted(rng.sample(keys, 2))
                start = max(revision + rng.randint(-9, 9), 1)
                requests.append({"key": key, "range_end": end, "start_revision": start})
                client.ask(create_request=requests[-1])
            client.has_room = rng.random() < 0.95
            for _ in range(rng.choice((0, 0, 0, 5, 60))):
                await asyncio.sleep(0)
        client.has_room = True
        responses = await client.receive_all()
    for watch_id, request in enumerate(requests):
        events = [e for r in responses if r.watch_id == watch_id for e in r.events]
        assert [(event.kv.mod_revision, event.kv.key) for event in events] == [
            (revision, key)
            for revision, key in history
            if revision >= request["start_revision"]
            and request["key"] <= key < request["range_end"]
        ]
