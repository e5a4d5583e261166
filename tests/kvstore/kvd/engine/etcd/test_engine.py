"""The engine on etcd, without a kvd around it."""

import asyncio
from functools import partial
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from google.protobuf.message import DecodeError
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
from kvstore.kvd.engine.etcd.engine import FIRST_PAGE_ITEMS, EtcdEngine
from kvstore.kvd.engine.etcd.joined_gets import JoinedGet, JoinedGets
from kvstore.kvd.engine.etcd.operations import EtcdOperations
from kvstore.kvd.mvcc.command_results import CommandResult, LeaseKept, TxnDone
from tests.kvstore.changes import (
    as_command,
    compare,
    grant,
    increment,
    keepalive,
    put,
    range_op,
    revoke,
    set_unix_time,
    single,
    txn,
    watch_args,
)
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


@pytest.mark.core(False)
async def test_renewal_passes_frozen_follower(etcd_cluster: StartEtcd) -> None:
    etcd = await asyncio.to_thread(partial(etcd_cluster, members=3))
    follower, _ = await asyncio.to_thread(etcd.followers)
    endpoints = etcd.endpoints[follower:] + etcd.endpoints[:follower]
    client = EtcdClient(replace(etcd.options, endpoints=endpoints))
    await client.call(LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=600), soon())
    with etcd.frozen(follower):
        assert await renew(client, 7) == LeaseKept(600_000)


@pytest.mark.core(False)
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


async def get(engine: EtcdEngine, key: bytes = b"k", revision: int = 0, **header: int) -> Any:
    """Return the item or the error of a get. `header` has the fields of its header."""
    result: asyncio.Future[Any] = asyncio.Future()
    call = PlainCall(header=replace(PlainCall().header, **header), wait_deadline=soon())
    engine.start_get(call, key, revision, result.set_result)
    return await result


async def hang(*_: object) -> None:
    await asyncio.Event().wait()


async def test_oversized_value_fails_only_its_own_get() -> None:
    """Another program can store a value that does not fit into kv.x."""
    values = bytes(kv.KV_VALUE_MAX + 1), b"v"
    ranges = [{"response_range": {"kvs": [{"key": b"/kv/k", "value": v}]}} for v in values]
    engine = new_engine(Mock(call=AsyncMock(return_value=pb.TxnResponse(responses=ranges))))
    error, item = await asyncio.gather(get(engine, b"large"), get(engine, b"k"))
    assert (error.code, item.value) == (kv.KV_TOO_LARGE, b"v")


async def test_serializable_get_does_not_fail_at_lagging_member() -> None:
    async def call(_method: object, request: pb.RangeRequest, _deadline: float) -> Any:
        revision = 4 if request.serializable else 9
        pair = {"key": request.key, "mod_revision": revision}
        return pb.RangeResponse(header={"revision": revision}, kvs=[pair])

    read = partial(get, new_engine(Mock(call=call)), consistency=kv.KV_SERIALIZABLE)
    assert [(await read(min_revision=oldest)).mod_revision for oldest in (4, 5)] == [4, 9]
    assert (await read(min_revision=10)).code == kv.KV_FUTURE_REVISION


@pytest.mark.logs_traceback("DecodeError: on purpose")
@pytest.mark.parametrize("revision", [0, 1], ids=["joined", "alone"])
async def test_malformed_reply_fails_only_its_own_get(revision: int) -> None:
    empty = pb.RangeResponse() if revision else pb.TxnResponse(responses=[{}])
    engine = new_engine(Mock(call=AsyncMock(side_effect=[DecodeError("on purpose"), empty])))
    error = await get(engine, revision=revision)
    assert error.code == kv.KV_FAILED
    assert error.message == "internal error: DecodeError('on purpose'); see the node's log"
    assert await get(engine, revision=revision) is None


async def test_internal_command_is_not_sent_to_etcd() -> None:
    with pytest.raises(TypeError, match="clients cannot send"):
        await new_engine(client=None).propose(as_command(set_unix_time(1)), soon())


async def test_write_in_flight_has_unknown_result_after_stop() -> None:
    engine, results = new_engine(Mock(call=hang)), list[Any]()
    engine.start_change(as_command(put(b"k")), soon(), kv.KV_WAIT_QUORUM, results.append, None)
    await asyncio.sleep(0)
    await engine.stop()
    (error,) = results
    assert (error.code, error.executed) == (kv.KV_UNAVAILABLE, kv.KV_EXECUTED_UNKNOWN)


async def test_queued_increment_is_busy_at_its_deadline() -> None:
    engine, command = new_engine(Mock(call=hang)), as_command(increment(b"k"))
    engine.start_change(command, soon(), kv.KV_WAIT_QUORUM, lambda _: None, None)
    await asyncio.sleep(0)
    with pytest.raises(NodeError, match="queued behind") as caught:
        await engine.propose(command, soon(0))
    assert (caught.value.code, caught.value.executed) == (kv.KV_BUSY, kv.KV_EXECUTED_NO)
    await engine.stop()


async def test_page_size_of_abandoned_range_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.kvd.engine.etcd.engine.MAX_UNFINISHED_RANGES", 1)
    replies = [pb.RangeResponse(kvs=[{"key": b"/kv/%d" % n}], more=True) for n in range(4)]
    call = AsyncMock(side_effect=replies)
    read = partial(new_engine(Mock(call=call)).range, PlainCall())
    old, new = [await read(range_op()) for _ in range(2)]
    await read(range_op(page=new.next))
    assert call.call_args.args[1].limit > FIRST_PAGE_ITEMS
    await read(range_op(page=old.next))
    assert call.call_args.args[1].limit == FIRST_PAGE_ITEMS


async def test_hash_fails_if_members_differ() -> None:
    client = Mock(
        endpoints=("a:1", "b:1"),
        status=AsyncMock(return_value=pb.StatusResponse(header={"revision": 7})),
        is_status_denied=False,
        call=AsyncMock(side_effect=[pb.HashKVResponse(hash=1), pb.HashKVResponse(hash=2)]),
    )
    with pytest.raises(NodeError, match="different data at revision 7"):
        await EtcdOperations(client, "/kv/").hash(Mock(arg=Mock(revision=0), wait_deadline=soon()))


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


class EmptyEtcd(FakeClient):
    """A client with which an engine can start."""

    is_status_denied = False

    async def call(self, method: EtcdMethod[Any], *_: object) -> Any:
        return method.reply(header=pb.ResponseHeader())

    async def status(self, _deadline: float) -> pb.StatusResponse:
        return pb.StatusResponse()

    async def metrics(self, _deadline: float) -> dict[str, str]:
        return {}

    check = hang


async def test_new_policy_applies_before_events(monkeypatch: pytest.MonkeyPatch) -> None:
    """The watch of the policy is behind, and must not delay a revocation."""
    event = pb.Event(kv={"key": b"/kv/k", "mod_revision": 1})
    client = EmptyEtcd(response(0, created=True), response(1, event))
    stream, seen = client.stream, asyncio.Queue[Any]()

    def stream_only_keys(method: object, request: pb.WatchRequest, more: Any = None) -> Any:
        return stream(method, request, more) if more else FakeClient().stream(method, request)

    async def read_policy(_method: object, request: pb.RangeRequest, _deadline: float) -> Any:
        return pb.RangeResponse(kvs=[{"key": request.key, "value": b"new", "mod_revision": 1}])

    monkeypatch.setattr(client, "stream", stream_only_keys)
    engine = EtcdEngine(client, "/kv/", EngineConfig(node_id=1, cache_size=0), address="")
    engine.watch_policy(seen.put_nowait)
    await engine.start()
    try:
        monkeypatch.setattr(client, "call", read_policy)
        engine.start_watch(watch_args(), kv.kv_watch_position(1, 0), seen.put_nowait)
        policy, reply = await seen.get(), await seen.get()
        assert (policy.value, [event.item.key for event in reply.events]) == (b"new", [b"k"])
    finally:
        await engine.stop()


async def test_canceled_policy_watch_is_reopened(monkeypatch: pytest.MonkeyPatch) -> None:
    is_reopened = asyncio.Event()

    class CancelingClient(EmptyEtcd):
        async def call(self, method: EtcdMethod[Any], *_: object) -> Any:
            if len(self.requests) > 1:
                is_reopened.set()
            return await super().call(method)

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
