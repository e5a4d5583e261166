"""Watches as long polls: what makes them return, and the limit on their number."""

import asyncio
import time
from typing import Any

import pytest
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd.service import requests, watch_quota, watches
from kvstore.kvd.service.kv_service import KvService
from tests.kvstore.changes import single
from tests.kvstore.cluster import eventually
from tests.kvstore.kvd.service.calls import Calls, arguments, header
from tests.kvstore.kvd.service.fake_node import ITEM, FakeNode, call_service, client_of

pytestmark = pytest.mark.core

EVENT = kv.kv_event(kind=kv.KV_EVENT_PUT, item=ITEM, previous=None)


def watch(revision: int = 0, wait_ms: int = 5000, flags: int = 0, **head: Any) -> kv.kv_watch_args:
    return arguments(
        "KV_WATCH",
        head=header(**head),
        position=kv.kv_watch_position(revision=revision, offset=0),
        wait_ms=wait_ms,
        flags=flags,
    )


async def test_new_watch_skips_acknowledged_changes() -> None:
    node = FakeNode()
    async with client_of(KvService(node)) as client:
        pending = asyncio.ensure_future(client.KV_WATCH(watch()))
        await eventually(lambda: node.state_machine.store.on_change is not None)
        # One read of the newest state: it has no maximum age and no minimum revision.
        assert node.reads == [(kv.KV_LINEARIZABLE, 0, 0)]
        node.change()
        node.change()
        node.change(EVENT)
        ok = (await pending).result.ok
        assert (ok.events, ok.next.revision) == ((EVENT,), 13)  # revision 9, three changes, plus 1


async def test_stopping_node_returns_next_position() -> None:
    node = FakeNode()
    service = KvService(node)
    async with client_of(service) as client:
        pending = [asyncio.ensure_future(client.KV_WATCH(watch(revision=20))) for _ in range(3)]
        await eventually(lambda: service.watches.count == 3)
        service.stop()
        for reply in await asyncio.gather(*pending):
            assert reply.result.ok.next.revision == 20
        assert (await client.KV_WATCH(watch(revision=20))).result.ok.next.revision == 20


@pytest.mark.parametrize("has_event", [True, False])
async def test_wait_for_events_is_not_latency(
    monkeypatch: pytest.MonkeyPatch, has_event: bool
) -> None:
    node = FakeNode()
    service = KvService(node)
    async with client_of(service) as client:
        pending = start(client)
        await eventually(lambda: service.watches.count == 1)
        for module in requests, watches:
            monkeypatch.setattr(module, "monotonic", lambda: time.monotonic() + 3600)
        if has_event:
            node.change(EVENT)
        else:
            service.watches.stop()
        await pending
    latencies = service.requests.latencies["KV_WATCH"]
    assert latencies.count == 1
    assert 0 < latencies.seconds < 3600


def limited_service(max_watches: int) -> tuple[KvService, FakeNode]:
    node = FakeNode()
    service = KvService(node)
    service.watches = watches.Watches(node, max_watches)
    return service, node


def start(client: Calls, key: bytes = b"k", revision: int = 10) -> asyncio.Future[Any]:
    """Start a poll that waits for the next change of a fake node."""
    arg = replace(watch(revision, wait_ms=50_000), ranges=(single(key),))
    return asyncio.ensure_future(client.KV_WATCH(arg))


async def test_full_node_rejects_only_new_watches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_quota, "KEEP_TIME", 3600.0)
    service, node = limited_service(2)
    async with client_of(service) as client:
        old, idle = start(client), start(client, b"idle")
        await eventually(lambda: service.watches.count == 2)
        node.change(EVENT)
        revision = (await old).result.ok.next.revision
        result = (await start(client, b"new", revision)).result  # between two polls of the old one
        assert (result.code, result.error.retry_after_ms) == (kv.KV_BUSY, 2000)
        assert "limit of 2;" in result.error.message
        assert (await client.KV_WATCH(watch(4, flags=kv.KV_WATCH_NO_WAIT))).result.code == kv.KV_OK
        old = start(client, revision=revision)
        await eventually(lambda: service.watches.count == 2)
        service.stop()
        assert [(await poll).result.code for poll in (old, idle)] == [kv.KV_OK] * 2


async def test_place_of_watch_that_does_not_continue_is_freed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(watch_quota, "KEEP_TIME", 0.0)
    monkeypatch.setattr(watches, "CHECK_INTERVAL", 0.001)
    service, _ = limited_service(1)
    async with client_of(service) as client, asyncio.timeout(30):
        for key in (b"first", b"second"):
            arg = replace(watch(10, wait_ms=1), ranges=(single(key),))
            while (await client.KV_WATCH(arg)).result.code == kv.KV_BUSY:
                pass


async def test_watch_with_long_keys_counts_several_times() -> None:
    service, _ = limited_service(4)
    async with client_of(service) as client:
        long = start(client, bytes(3 * watch_quota.WATCH_SIZE))
        assert (await start(client)).result.code == kv.KV_BUSY
        service.stop()
        assert (await long).result.code == kv.KV_OK


@pytest.mark.parametrize(
    "fields",
    [
        {"flags": 1 << 9},
        {"position": kv.kv_watch_position(revision=0, offset=1)},
        {"ranges": (single(b""),)},
        {"ranges": (kv.kv_key_range(kind=7, key=b"k", end=b""),)},
    ],
)
async def test_invalid_watch_is_rejected(fields: dict[str, Any]) -> None:
    reply = await call_service(KvService(FakeNode()), "KV_WATCH", **fields)
    assert reply.result.code == kv.KV_INVALID


async def test_leaderless_node_ends_watches() -> None:
    node = FakeNode()
    node.state_machine.history[6] = (EVENT,)
    service = KvService(node)
    async with client_of(service) as client:
        pending = asyncio.ensure_future(client.KV_WATCH(watch(revision=20, wait_ms=20_000)))
        await eventually(lambda: service.watches.count == 1)
        node.is_leaderless = True
        assert (await pending).result.code == kv.KV_NO_QUORUM
        assert (await client.KV_WATCH(watch(revision=4))).result.ok.events == (EVENT,)
        flags = kv.KV_WATCH_NO_WAIT
        assert (
            await client.KV_WATCH(watch(revision=7, flags=flags))
        ).result.code == kv.KV_NO_QUORUM


async def test_watch_can_wait_without_leader() -> None:
    node = FakeNode()
    service = KvService(node)
    async with client_of(service) as client:
        patient, impatient = (
            asyncio.ensure_future(client.KV_WATCH(watch(revision=10, wait_ms=50_000, flags=flags)))
            for flags in (kv.KV_WATCH_WITHOUT_LEADER, 0)
        )
        await eventually(lambda: service.watches.count == 2)
        node.is_leaderless = True
        assert (await impatient).result.code == kv.KV_NO_QUORUM
        assert service.watches.count == 1
        node.stall_reason = "the disk hangs"
        assert (await patient).result.code == kv.KV_UNAVAILABLE


async def test_stalled_node_ends_watches() -> None:
    node = FakeNode()
    service = KvService(node)
    async with client_of(service) as client:
        pending = asyncio.ensure_future(client.KV_WATCH(watch(revision=20, wait_ms=20_000)))
        await eventually(lambda: service.watches.count == 1)
        node.stall_reason = "the disk hangs"
        assert (await pending).result.code == kv.KV_UNAVAILABLE
        reply = await client.KV_WATCH(watch(revision=7, flags=kv.KV_WATCH_NO_WAIT))
        assert reply.result.code == kv.KV_UNAVAILABLE
