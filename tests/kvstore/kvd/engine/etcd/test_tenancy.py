"""Stores that share an etcd with other stores and applications."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock

import pytest

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.config import EngineConfig
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd.client import LEASE_GRANT, PUT, RANGE, TXN, EtcdClient
from kvstore.kvd.engine.etcd.engine import EtcdEngine
from kvstore.kvd.engine.etcd.errors import rejection
from kvstore.kvd.engine.etcd.tenancy import MAX_STRAY_KEYS, Tenancy
from tests.kvstore.changes import as_command, compact
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster
from tests.kvstore.kvd.engine.etcd.fake_client import DELETE_RANGE, soon


async def etcd_with(etcd: EtcdCluster, keys: str) -> EtcdClient:
    """Return a client of an etcd in which only `keys` were put, which spaces separate.

    A key that ends in "leased" gets a lease.
    """
    client = EtcdClient(etcd.options)
    await client.call(DELETE_RANGE, pb.DeleteRangeRequest(key=b"\0", range_end=b"\0"), soon())
    for key in keys.split():
        request = pb.PutRequest(key=key.encode())
        if key.endswith("leased"):
            request.lease = (
                await client.call(LEASE_GRANT, pb.LeaseGrantRequest(TTL=600), soon())
            ).ID
        await client.call(PUT, request, soon())
    return client


@pytest.mark.parametrize(
    ("keys", "prefix", "other"),
    [
        ("/kv~~/id", "/kv/team/", "/kv/"),
        ("/kv~~/sessions/1/a /kv/k", "/kv/a/b/", "/kv/"),
        ("~~/id", "/kv/", "/"),
        ("/kv/a/b~~/id", "/kv/", "/kv/a/b/"),
        ("/kv/a/k /kv/a~/n/k /kv/a~~/sessions/1/a /kv/b/k /kv/b~~/id", "/kv/", "/kv/a/"),
    ],
)
async def test_new_store_must_not_overlap(
    etcd: EtcdCluster, monkeypatch: pytest.MonkeyPatch, keys: str, prefix: str, other: str
) -> None:
    monkeypatch.setattr("kvstore.kvd.engine.etcd.tenancy.PAGE_KEYS", 2)
    client = await etcd_with(etcd, keys)
    for _ in range(2):  # a refusal leaves nothing that would let the next attempt pass
        with pytest.raises(NodeError, match=f"{prefix} overlaps with the store at {other},"):
            await EtcdEngine(client, prefix, EngineConfig(node_id=1), address="").start()


@pytest.mark.parametrize(
    ("keys", "prefix", "warns"),
    [
        ("/kv~~/id /kv/k", "/kv2/", False),
        ("/kv2~~/id /kv2/k", "/kv/", False),
        ("/kv/k /kv/notes~~/draft", "/kv/team/", False),
        ("/kv/notes~~/draft", "/kv/", False),
        ("/kv~~/id /kv/team/k", "/kv/team/", True),
        ("/kv~~/id /kv/team~/n/k", "/kv/team/", True),
        ("/kv~~/id /kv/team~~/sessions/1/a", "/kv/team/", True),
        ("/kv/team~~/id /kv/team2", "/kv/", True),
    ],
)
async def test_separate_or_existing_store_starts(
    etcd: EtcdCluster, caplog: pytest.LogCaptureFixture, keys: str, prefix: str, warns: bool
) -> None:
    client = await etcd_with(etcd, keys)
    await Tenancy(client.call, prefix).claim_prefix()
    assert ("overlaps" in caplog.text) == warns


async def test_store_without_writes_has_its_prefix(etcd: EtcdCluster) -> None:
    client = await etcd_with(etcd, "")
    await Tenancy(client.call, "/kv/").claim_prefix()
    with pytest.raises(NodeError, match="overlaps"):
        await Tenancy(client.call, "/kv/team/").claim_prefix()


async def test_racing_nodes_agree_on_the_id(etcd: EtcdCluster) -> None:
    all_have_read = asyncio.Barrier(3)

    async def call(method: Any, request: Any, deadline: float) -> Any:
        if method is TXN:
            await all_have_read.wait()
        return await client.call(method, request, deadline)

    client = await etcd_with(etcd, "")
    ids = await asyncio.gather(*(Tenancy(call, "/kv/").identify(soon()) for _ in range(3)))
    assert len(ids[0]) == 32
    assert set(ids) == {await Tenancy(client.call, "/kv/").identify(soon())}


async def test_account_that_cannot_look_for_stores_starts(caplog: pytest.LogCaptureFixture) -> None:
    call = AsyncMock(side_effect=rejection("etcdserver: permission denied"))
    await Tenancy(call, "/kv/team/").claim_prefix()
    assert caplog.messages == ["etcd's account cannot check whether /kv/team/ contains a store"]


async def test_restricted_account_reports_what_it_cannot_do(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def call(method: Any, request: Any, _deadline: float) -> pb.RangeResponse:
        if method is not RANGE or not request.key.startswith(b"/kv/team"):
            raise rejection("etcdserver: permission denied")
        return pb.RangeResponse()

    tenancy = Tenancy(call, "/kv/team/")
    await tenancy.claim_prefix()
    assert "cannot check whether /kv/ is a store" in caplog.text
    assert "cannot read or create the store's id" in caplog.text
    with pytest.raises(NodeError, match=r"needs the role root.*etcdctl compact 5"):
        await tenancy.check_compaction(5, soon())


@pytest.mark.parametrize(
    ("keys", "is_shared"),
    [
        ("/kv/k /kv/k /kv~/n/k /kv~/n/k /kv~~/id /kv~~/id", False),
        ("foo", False),
        ("/a /a", True),
        ("/kv2/k /kv2/k", True),
        ("/kv~a /kv~a", True),
        ("z z", True),
        ("/services/leased", True),
        ("/shop~~/id", True),
        (" ".join(f"/app/{n}" for n in range(MAX_STRAY_KEYS + 1)), True),
    ],
)
async def test_only_unshared_etcd_is_compacted(
    etcd: EtcdCluster, keys: str, is_shared: bool
) -> None:
    client = await etcd_with(etcd, f"{keys} /kv/last")
    engine = EtcdEngine(client, "/kv/", EngineConfig(node_id=1), address="")
    revision = (await client.status(soon())).header.revision
    old_state = pb.RangeRequest(key=b"k", revision=revision - 1)
    if is_shared:
        with pytest.raises(NodeError, match=f"etcdctl compact {revision}") as caught:
            await engine.propose(as_command(compact(0)), soon())
        assert caught.value.code == kv.KV_UNSUPPORTED
        await client.call(RANGE, old_state, soon())
    else:
        await engine.propose(as_command(compact(0)), soon())
        with pytest.raises(NodeError, match="compacted"):
            await client.call(RANGE, old_state, soon())


async def test_repeated_compaction_succeeds(etcd: EtcdCluster) -> None:
    client = await etcd_with(etcd, "/kv/k /kv/k")
    revision = (await client.status(soon())).header.revision
    for _ in range(2):  # the retry goes to another node
        engine = EtcdEngine(client, "/kv/", EngineConfig(node_id=1), address="")
        await engine.propose(as_command(compact(revision)), soon())
        assert engine.compacted_revision == revision
