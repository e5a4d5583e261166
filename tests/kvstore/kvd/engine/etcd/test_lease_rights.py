"""The rights that a caller needs on the keys of a lease, on a fake etcd."""

from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.access.lease_rights import LeaseRights
from kvstore.kvd.access.policy import Operation, parse_policy
from kvstore.kvd.config import EngineConfig
from kvstore.kvd.engine.etcd.engine import EtcdEngine
from kvstore.kvd.engine.etcd.leases import EtcdLeases
from kvstore.kvd.mvcc.command_results import RequestError
from tests.kvstore.changes import Change, as_command, keepalive, put, put_op, revoke, txn
from tests.kvstore.kvd.engine.etcd.fake_client import soon
from tests.kvstore.kvd.service.calls import arguments, header
from tests.kvstore.kvd.service.plain_call import PlainCall

POLICY = """
[[allow]]
operations = ["write"]
namespaces = [""]
prefixes = ["own/", "zone/"]

[[allow]]
operations = ["write"]
namespaces = ["a/b"]
prefixes = ["named/"]

[[allow]]
operations = ["write"]
prefixes = ["anywhere/"]
"""
RIGHTS = LeaseRights(parse_policy(POLICY)).rights(bytes([0b111]), Operation.WRITE)
OWN, FOREIGN = 1, 2
KEYS = {OWN: [b"/kv/own/a"], FOREIGN: [b"/kv/own/b", b"/kv/other", b"/kv~/a%2Fb/named/c"]}


def fake_client(keys_by_lease: dict[int, list[bytes]]) -> Mock:
    """Return a client of an etcd with these leases. Any request but to read one fails the test."""

    async def call(_method: object, request: Any, _deadline: float) -> Any:
        assert isinstance(request, pb.LeaseTimeToLiveRequest)
        keys = keys_by_lease[request.ID] if request.keys else []
        return pb.LeaseTimeToLiveResponse(ID=request.ID, TTL=5, grantedTTL=9, keys=keys)

    return Mock(call=call, call_urgently=call)


def fake_leases(keys_by_lease: dict[int, list[bytes]]) -> EtcdLeases:
    client = fake_client(keys_by_lease)
    return EtcdLeases(client, client.call, AsyncMock(), "/kv/")


def denied() -> pytest.RaisesExc[RequestError]:
    return pytest.RaisesExc(RequestError, check=lambda error: error.code == kv.KV_DENIED)


@pytest.mark.parametrize(
    "keys",
    [
        [],
        [b"/kv/zone/a", b"/kv/own/a"],
        [b"/kv/own/a", b"/kv~/a%2Fb/named/a", b"/kv~/c/anywhere/a"],
        [b"/kv/own/a", b"/kv~~/sealed/1"],
    ],
    ids=["no keys", "unsorted", "namespaces", "sealed"],
)
async def test_lease_with_own_keys_is_allowed(keys: list[bytes]) -> None:
    await fake_leases({1: keys}).authorize([1], RIGHTS, soon())


@pytest.mark.parametrize("position", range(3))
@pytest.mark.parametrize(
    "key", [b"/kv/other", b"/kv/named/a", b"/kv~/a%2Fb/own/a", b"another-app/anywhere/a"]
)
async def test_lease_with_one_foreign_key_is_denied(key: bytes, position: int) -> None:
    keys = [b"/kv/own/a", b"/kv/own/b"]
    keys.insert(position, key)
    with denied():
        await fake_leases({1: keys}).authorize([1], RIGHTS, soon())


async def test_lease_with_too_many_keys_is_denied(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.kvd.engine.etcd.leases.LEASE_KEYS_MAX", 2)
    keys = [b"/kv/own/a", b"/kv/own/b", b"/kv/own/c"]
    await fake_leases({1: keys[:2]}).authorize([1], RIGHTS, soon())
    with denied():
        await fake_leases({1: keys}).authorize([1], RIGHTS, soon())


@pytest.mark.parametrize(
    "change",
    [
        revoke(FOREIGN),
        keepalive(FOREIGN),
        put(b"own/new", lease=FOREIGN),
        txn(put_op(b"own/x", lease=OWN), put_op(b"own/y", lease=FOREIGN)),
        txn(failure=[put_op(b"own/new", lease=FOREIGN)]),
    ],
    ids=["revoke", "renew", "attach", "second lease", "failure branch"],
)
async def test_change_of_foreign_lease_never_reaches_etcd(change: Change) -> None:
    engine = EtcdEngine(fake_client(KEYS), "/kv/", EngineConfig(node_id=1), address="")
    with denied():
        await engine.propose(as_command(change, lease_rights=RIGHTS), soon())


async def test_keys_of_foreign_lease_are_not_shown() -> None:
    leases = fake_leases(KEYS)
    ok = await leases.ttl(PlainCall(), arguments("KV_LEASE_TTL", lease=OWN, keys=True), RIGHTS)
    assert ok.keys == (kv.kv_lease_key(b"own/a"),)
    with denied():
        await leases.ttl(PlainCall(), arguments("KV_LEASE_TTL", lease=FOREIGN, keys=True), RIGHTS)


async def test_only_keys_in_callers_namespace_are_shown() -> None:
    call, leases = PlainCall(header=header(name_space=b"a/b")), fake_leases(KEYS)
    ok = await leases.ttl(call, arguments("KV_LEASE_TTL", lease=FOREIGN, keys=True), None)
    assert ok.keys == (kv.kv_lease_key(b"named/c"),)
    leases = fake_leases({1: [b"/kv~/a%2Fb/named/c"]})
    ok = await leases.ttl(PlainCall(), arguments("KV_LEASE_TTL", lease=1, keys=True), None)
    assert ok.keys == ()


async def test_lease_of_another_application_is_not_revoked() -> None:
    with denied():
        await fake_leases({1: [b"/kv/own/a", b"another-app/a"]}).revoke(1, soon())
