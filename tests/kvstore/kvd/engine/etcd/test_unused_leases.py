"""Leases that end with their last key, in a real etcd."""

import asyncio
from typing import Any
from unittest.mock import patch

import pytest

import kvstore
from kvstore._generated import kv
from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.config import EngineConfig
from kvstore.kvd.engine.etcd import unused_leases
from kvstore.kvd.engine.etcd.client import TIME_TO_LIVE, EtcdClient, EtcdMethod
from kvstore.kvd.engine.etcd.engine import EtcdEngine
from kvstore.kvd.mvcc.command_results import LeaseRevoked, RequestError
from tests.kvstore.changes import as_command, delete, grant, put, put_op, revoke, single, txn
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.kvstore.kvd.engine.etcd.fake_client import soon

STEPS = ("read", "first check", "seal", "second check", "revocation")
"""The calls of etcd that end a lease."""


def new_engine(client: EtcdClient) -> EtcdEngine:
    return EtcdEngine(client, "/kv/", EngineConfig(node_id=1), address="")


@pytest.mark.parametrize("step", range(len(STEPS)), ids=STEPS)
@pytest.mark.parametrize("in_txn", [False, True])
async def test_put_at_other_node_is_refused_or_kept(
    etcd: EtcdCluster, step: int, in_txn: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another node puts a key with an empty lease, just before one of the steps."""
    lease = LEASE_OF_KEYS + 2 * step + in_txn
    client, other_client = EtcdClient(etcd.options), EtcdClient(etcd.options)
    engine, other = new_engine(client), new_engine(other_client)
    for change in grant(lease, 600_000), put(b"old", lease=lease), delete(single(b"old")):
        await engine.propose(as_command(change), soon())
    change = txn(put_op(b"new", lease=lease)) if in_txn else put(b"new", lease=lease)
    calls, errors = [], []

    async def call(method: EtcdMethod[Any], request: Any, deadline: float) -> Any:
        calls.append(method)
        if len(calls) == step + 1:
            try:
                await other.propose(as_command(change, session=lease * in_txn, sequence=1), soon())
            except RequestError as error:
                errors.append(error.code)
        return await other_client.call(method, request, deadline)

    monkeypatch.setattr(client, "call", call)
    monkeypatch.setattr(unused_leases, "STEP_TIMEOUT", 60.0)
    await engine._unused_leases._check({lease: b"/kv/old"})  # noqa: SLF001 (or else wait a second)
    if step > STEPS.index("seal"):
        assert errors == [kv.KV_LEASE_UNKNOWN]
        request = pb.LeaseTimeToLiveRequest(ID=lease)
        assert (await other_client.call(TIME_TO_LIVE, request, soon())).TTL < 0
    else:  # a seal is not a client's key
        revoked = (await other.propose(as_command(revoke(lease)), soon())).result
        assert isinstance(revoked, LeaseRevoked)
        assert (errors, revoked.count) == ([], 1)


async def test_lease_granted_again_during_check_is_kept(
    etcd: EtcdCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is empty only because its first put is still to come."""
    client, other_client = EtcdClient(etcd.options), EtcdClient(etcd.options)
    engine, reused, unused = new_engine(client), LEASE_OF_KEYS + 40, LEASE_OF_KEYS + 41
    for lease in reused, unused:
        for change in grant(lease, 600_000), put(b"old", lease=lease), delete(single(b"old")):
            await engine.propose(as_command(change), soon())
    regrant, is_checked = [revoke(reused), grant(reused, 600_000)], asyncio.Event()

    async def call(method: EtcdMethod[Any], request: Any, *arguments: Any) -> Any:
        if request == pb.LeaseTimeToLiveRequest(ID=reused, keys=True):
            pending, regrant[:] = regrant[:], []
            for change in pending:
                await engine.propose(as_command(change), soon())
        reply = await other_client.call(method, request, *arguments)
        if request == pb.LeaseRevokeRequest(ID=unused):
            is_checked.set()
        return reply

    monkeypatch.setattr(client, "call", call)
    monkeypatch.setattr(unused_leases, "STEP_TIMEOUT", 60.0)
    await engine.start()
    try:
        await is_checked.wait()
        assert not regrant
        await engine.propose(as_command(put(b"new", lease=reused)), soon())
    finally:
        await engine.stop()
    await engine.propose(as_command(revoke(reused)), soon())  # another test counts the leases


async def test_lease_in_use_is_recognized_by_one_read(etcd: EtcdCluster) -> None:
    """A keys-only read of etcd 3.7 has no leases, unless it sorts by value."""
    client, lease = EtcdClient(etcd.options), LEASE_OF_KEYS + 50
    engine = new_engine(client)
    for change in grant(lease, 600_000), put(b"used", lease=lease):
        await engine.propose(as_command(change), soon())
    with patch.object(client, "call", wraps=client.call) as call:
        await engine._unused_leases._check({lease: b"/kv/used"})  # noqa: SLF001 (or else wait)
    await engine.propose(as_command(revoke(lease)), soon())
    call.assert_called_once()
    read = call.call_args.args[1].success[0].request_range
    assert (read.keys_only, read.sort_target) == (True, pb.RangeRequest.VALUE)


@pytest.mark.deep
async def test_overwrites_leave_few_leases(etcd: EtcdCluster) -> None:
    async def overwrite(store: kvstore.AsyncStore, key: str) -> None:
        for _ in range(50):
            await store.put(key, "", ttl=3600)

    def count_leases() -> int:
        return int(etcd.ctl("lease", "list").split()[1])

    with EtcdKvd(etcd) as node:
        async with kvstore.connect_async(node.server, timeout=60) as store, asyncio.timeout(120):
            await asyncio.gather(*(overwrite(store, f"ttl/{number}") for number in range(30)))
            while await asyncio.to_thread(count_leases) > 30:  # noqa: ASYNC110 (they are etcd's)
                await asyncio.sleep(0.2)
            assert await store.count(prefix="ttl/") == 30


async def test_grants_wait_while_checks_are_behind(
    etcd: EtcdCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unused_leases, "MAX_DUE", 1)
    engine, lease = new_engine(EtcdClient(etcd.options)), LEASE_OF_KEYS + 100
    for change in grant(lease, 600_000), put(b"behind", lease=lease), grant(100):
        await engine.propose(as_command(change), soon())
    next_grant = asyncio.create_task(engine.propose(as_command(grant(lease + 1)), soon(600)))
    await asyncio.wait([next_grant], timeout=0.2)
    assert not next_grant.done()
    await engine.start()
    try:
        await asyncio.wait_for(next_grant, 60)
    finally:
        await engine.stop()


@pytest.mark.parametrize(("limit", "forgotten"), [("MAX_NEW", 0), ("MAX_USED", 1)])
async def test_lease_beyond_limit_lasts_its_time(
    etcd: EtcdCluster, limit: str, forgotten: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Of two empty leases, a node with room for one revokes one, and does not seal the other."""
    monkeypatch.setattr(unused_leases, limit, 1)
    client = EtcdClient(etcd.options)
    engine = new_engine(client)
    leases = [LEASE_OF_KEYS + 200 + 2 * forgotten + number for number in range(2)]
    grants = [grant(lease, 600_000) for lease in leases]
    puts = [put(b"limit", lease=lease) for lease in leases]
    for change in *grants, *puts, delete(single(b"limit")):
        await engine.propose(as_command(change), soon())

    async def read(lease: int) -> pb.LeaseTimeToLiveResponse:
        return await client.call(
            TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease, keys=True), soon()
        )

    await engine.start()
    try:
        async with asyncio.timeout(60):
            while (await read(leases[1 - forgotten])).TTL >= 0:  # noqa: ASYNC110 (it is etcd's)
                await asyncio.sleep(0.05)
    finally:
        await engine.stop()
    reply = await read(leases[forgotten])
    assert reply.TTL > 0
    assert not reply.keys
