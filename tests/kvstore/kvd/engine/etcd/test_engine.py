"""The engine on etcd, without a kvd around it."""

import asyncio
from functools import partial
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.hotcache.segments import boot_clock, open_reader
from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.config import EngineConfig
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd import EtcdOptions
from kvstore.kvd.engine.etcd.client import (
    LEASE_GRANT,
    PUT,
    EtcdClient,
    EtcdMethod,
)
from kvstore.kvd.engine.etcd.engine import EtcdEngine
from kvstore.kvd.engine.etcd.joined_gets import JoinedGet, JoinedGets
from kvstore.kvd.mvcc.command_results import CommandResult, LeaseKept, TxnDone
from tests.kvstore.changes import as_command, compare, grant, keepalive, put, revoke, single, txn
from tests.kvstore.cluster import eventually
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, StartEtcd
from tests.kvstore.kvd.engine.etcd.fake_client import FakeClient, response, soon
from tests.kvstore.kvd.service.plain_call import PlainCall

pytestmark = pytest.mark.core


def new_engine(client: Any) -> EtcdEngine:
    return EtcdEngine(client, "/kv/", EngineConfig(node_id=1), address="")


async def renew(client: EtcdClient, lease: int) -> CommandResult:
    """Renew a lease with an engine that is not started, and therefore makes no health checks."""
    return (await new_engine(client).propose(as_command(keepalive(lease)), soon())).result


@pytest.mark.slow
async def test_renewal_passes_frozen_follower(etcd_cluster: StartEtcd) -> None:
    etcd = await asyncio.to_thread(partial(etcd_cluster, members=3))
    follower, _ = await asyncio.to_thread(etcd.followers)
    endpoints = etcd.endpoints[follower:] + etcd.endpoints[:follower]
    client = EtcdClient(replace(etcd.options, endpoints=endpoints))
    await client.call(LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=600), soon())
    with etcd.frozen(follower):
        assert await renew(client, 7) == LeaseKept(600_000)


@pytest.mark.slow
async def test_reads_at_lagging_member_are_current(etcd_cluster: StartEtcd) -> None:
    """On its own, a member answers a bare comparison and a list of leases before it catches up."""
    etcd = await asyncio.to_thread(partial(etcd_cluster, members=3))
    lagging, other = await asyncio.to_thread(etcd.followers)
    writer = EtcdClient(replace(etcd.options, endpoints=(etcd.endpoints[other],)))
    engine = new_engine(EtcdClient(replace(etcd.options, endpoints=(etcd.endpoints[lagging],))))
    for lease in range(1, 6):
        check = txn(compares=[compare(single(b"k"), kv.KV_TARGET_LEASE, number=lease)])
        with etcd.frozen(lagging):
            await writer.call(LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=600), soon())
            await writer.call(PUT, pb.PutRequest(key=b"/kv/k", lease=lease), soon())
            commit = asyncio.create_task(engine.propose(as_command(check), soon()))
            listing = asyncio.create_task(
                engine.lease_list(PlainCall(wait_deadline=soon()), 0, None)
            )
            await asyncio.sleep(0.05)  # until both are sent
        result, leases = (await commit).result, (await listing).leases
        assert isinstance(result, TxnDone)
        assert (result.succeeded, result.results, len(leases)) == (True, (), lease)


async def test_unknown_lease_comes_with_current_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    """The member applies an earlier revocation only after it has listed the lease's keys."""

    async def call(_method: object, request: object, _deadline: float) -> Any:
        if isinstance(request, pb.LeaseTimeToLiveRequest):
            return pb.LeaseTimeToLiveResponse(header={"revision": 4}, TTL=5, keys=[b"/kv/k"])
        if isinstance(request, pb.LeaseRevokeRequest):
            raise NodeError(kv.KV_LEASE_UNKNOWN, "etcd: requested lease not found")
        return pb.RangeResponse(header={"revision": 5})

    client = EtcdClient(EtcdOptions(endpoints=("a:1",)))
    monkeypatch.setattr(client, "call", call)
    engine = new_engine(client)
    with pytest.raises(NodeError, match="lease not found"):
        await engine.propose(as_command(revoke(7)), soon())
    assert engine.revision == 5


async def test_each_get_sees_revision_of_its_reply() -> None:
    replies = [pb.RangeResponse(header={"revision": revision}) for revision in (9, 4)]
    engine = new_engine(Mock(call=AsyncMock(side_effect=replies)))
    revisions = asyncio.Queue[int]()
    for _ in replies:
        engine.start_get(PlainCall(), b"k", 1, lambda _: revisions.put_nowait(engine.revision))
    assert [await revisions.get() for _ in replies] == [9, 4]


async def test_late_or_empty_reply_does_not_replace_policy() -> None:
    texts = [b"old", b"new", b""]

    async def call(_method: object, request: pb.RangeRequest, _deadline: float) -> Any:
        text = texts.pop(0)
        if text == b"old":
            await asyncio.sleep(0)  # the other reads could overtake this one
        return pb.RangeResponse(kvs=[{"key": request.key, "value": text}] if text else [])

    engine = new_engine(Mock(call=call))
    await asyncio.gather(*[engine._read_policy(soon()) for _ in texts])  # noqa: SLF001
    policies: list[kv.kv_item] = []
    engine.watch_policy(policies.append)
    assert [policy.value for policy in policies] == [b"new"]


async def test_renewal_waits_for_slow_member(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first member answers only after all others were asked."""
    endpoints: list[str] = []
    all_asked = asyncio.Event()

    async def call(_method: object, request: object, _deadline: float, endpoint: str = "") -> Any:
        if isinstance(request, pb.RangeRequest):
            return pb.RangeResponse()
        endpoints.append(endpoint)
        if endpoint == "c:1":
            all_asked.set()
        await (asyncio.Event() if endpoint else all_asked).wait()
        return pb.LeaseKeepAliveResponse(TTL=5)

    client = EtcdClient(EtcdOptions(endpoints=("a:1", "b:1", "c:1")))
    monkeypatch.setattr(client, "call", call)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.client.HEDGE_DELAY", 0.0)
    assert await renew(client, 7) == LeaseKept(5000)
    assert endpoints == ["", "b:1", "c:1"]


@pytest.mark.parametrize("ttl", [5, 0])
@pytest.mark.parametrize("reason", ["leader changed", "no reply"])
async def test_renewal_by_deposed_leader_fails(
    reason: str, ttl: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Such a member cannot tell whether the lease exists, so neither answer counts."""

    async def call(_method: object, request: object, _deadline: float) -> Any:
        if isinstance(request, pb.RangeRequest):
            assert not request.serializable
            if reason == "no reply":
                raise NodeError(kv.KV_DEADLINE, reason)
            return pb.RangeResponse(header=pb.ResponseHeader(raft_term=3))
        return pb.LeaseKeepAliveResponse(header=pb.ResponseHeader(raft_term=2), TTL=ttl)

    client = EtcdClient(EtcdOptions(endpoints=("a:1",)))
    monkeypatch.setattr(client, "call", call)
    with pytest.raises(NodeError, match=reason):
        await renew(client, 7)


async def test_joined_gets_read_each_key_once() -> None:
    read_keys: list[bytes] = []
    replies: list[Any] = []

    async def call(_method: object, request: pb.TxnRequest, _deadline: float) -> pb.TxnResponse:
        read_keys.extend(op.request_range.key for op in request.success)
        ranges = (pb.RangeResponse(kvs=[pb.KeyValue(key=key)]) for key in read_keys)
        return pb.TxnResponse(responses=[pb.ResponseOp(response_range=r) for r in ranges])

    gets = JoinedGets(call)
    for key in (b"a", b"b", b"a"):
        gets.add(JoinedGet(key, soon(), replies.append))
    assert gets.task is not None
    await gets.task
    assert read_keys == [b"a", b"b"]
    assert [reply.kvs[0].key for reply in replies] == [b"a", b"b", b"a"]


async def test_canceled_policy_watch_is_reopened(monkeypatch: pytest.MonkeyPatch) -> None:
    is_reopened = asyncio.Event()

    class CancelingClient(FakeClient):
        async def call(self, method: EtcdMethod[Any], *_: object) -> Any:
            if len(self.requests) > 1:
                is_reopened.set()
            return method.reply(header=pb.ResponseHeader())

        is_status_denied = False

        async def status(self, _deadline: float) -> pb.StatusResponse:
            return pb.StatusResponse()

        async def metrics(self, _deadline: float) -> dict[str, str]:
            return {}

        async def check(self) -> None:
            await asyncio.Event().wait()

    monkeypatch.setattr("kvstore.kvd.engine.etcd.engine.CHECK_INTERVAL", 0.0)
    client = CancelingClient(response(4, created=True), response(9, canceled=True))
    engine = new_engine(client)
    await engine.start()
    try:
        await asyncio.wait_for(is_reopened.wait(), 30)
    finally:
        await engine.stop()


async def test_crashed_task_fails_the_node(
    etcd: EtcdCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, watches would stay silent for ever."""

    async def crash(_: object) -> None:
        raise KeyError("bug")

    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.EtcdWatches.run", crash)
    engine = new_engine(EtcdClient(etcd.options))
    await engine.start()
    try:
        assert await engine.wait_for_failure() == "KeyError('bug')"
    finally:
        await engine.stop()


async def test_background_loops_log_lasting_errors_once(
    etcd: EtcdCluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(*_: object) -> Any:
        raise NodeError(kv.KV_FAILED, "on purpose")

    client, lease = EtcdClient(etcd.options), LEASE_OF_KEYS
    monkeypatch.setattr(client, "stream", refuse)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.health.METRICS_INTERVAL", 0.3)
    engine = EtcdEngine(client, "/kv/", EngineConfig(node_id=1, cache_size=1 << 20), address="")
    for change in grant(lease, 600_000), put(b"leased", lease=lease):
        await engine.propose(as_command(change), soon())
    await engine.start()
    try:
        monkeypatch.setattr(client, "call", refuse)
        client.is_status_denied = True
        assert engine.segment is not None
        open_reader(engine.segment.name).read_serializable(b"k", 1)
        with pytest.raises(NodeError):
            await engine.propose(as_command(put(b"k"), session=1, sequence=1), soon())
        topics = "access policy", "unused leases", "hot keys", "the keys", "alarms", "sessions"
        await eventually(lambda: all(f"{topic}: on purpose" in caplog.text for topic in topics))
        assert [caplog.text.count(f"{topic}: on purpose") for topic in topics] == [1] * len(topics)
    finally:
        await engine.stop()


@pytest.mark.needs("hot keys")
async def test_hot_key_stays_current_while_nobody_reads(
    etcd: EtcdCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise an outage would take the key from applications that read it only once a minute."""
    monkeypatch.setattr("kvstore.kvd.engine.etcd.watches.IDLE_TIMEOUT", 0.05)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.hot_keys.TICK", 0.005)
    config = EngineConfig(node_id=1, cache_size=1 << 20)
    engine = EtcdEngine(EtcdClient(etcd.options), "/kv/", config, address="")
    await engine.start()
    try:
        assert engine.segment is not None
        reader, publisher = open_reader(engine.segment.name), engine.segment.publisher
        while not reader.read_serializable(b"\0rare", 1 << 60):
            await engine.get_later(PlainCall(wait_deadline=soon()), b"rare", 0)
        monkeypatch.setattr("kvstore.kvd.cache_writer.key_publisher.WANTED_NS", 0)
        reader.read_serializable(b"\0rare")
        await eventually(lambda: not publisher.age_wanted)
        await asyncio.sleep(0.2)  # an unused feed would end
        write_time = boot_clock()
        done = await engine.propose(as_command(put(b"rare", b"new")), soon())
        await eventually(lambda: reader.applied_revision() == done.result.revision)
        await eventually(lambda: boot_clock() - reader.age() > write_time)
        assert reader.read_serializable(b"\0rare").item.value == b"new"
    finally:
        await engine.stop()


async def test_get_with_max_age_is_refused_during_an_outage(
    etcd: EtcdCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.kvd.engine.etcd.client.CHECK_TIMEOUT", 0.5)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.engine.CHECK_INTERVAL", 0.01)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.engine.LEADERLESS_TIMEOUT", 0.0)
    engine, results = new_engine(EtcdClient(etcd.options)), list[Any]()
    header = replace(PlainCall().header, consistency=kv.KV_SERIALIZABLE, max_age_ms=1000)
    await engine.start()
    try:
        with etcd.frozen(0):
            await eventually(lambda: engine.is_leaderless)
            engine.start_get(
                PlainCall(header=header, wait_deadline=soon()), b"k", 0, results.append
            )
            assert [error.code for error in results] == [kv.KV_STALE]
    finally:
        await engine.stop()
