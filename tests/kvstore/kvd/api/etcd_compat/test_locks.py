"""etcd's lock service. The expected answers are those of etcd 3.5."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import pairwise

import pytest

from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.access.policy import Operation
from tests.kvstore.cluster import within
from tests.kvstore.kvd.api.etcd_compat.grpc_calls import GRPC, PREFIX_SIZE, frame
from tests.kvstore.kvd.api.etcd_compat.json_calls import error, log_in, policy
from tests.kvstore.kvd.api.etcd_compat.lock_callers import Caller, queue
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiNode, encode
from tests.kvstore.kvd.api.http.http2_client import connect_http2


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiNode]:
    with ApiNode(tmp_path_factory.mktemp("node")) as node:
        yield node


def test_lock_has_key_of_go_mutex(node: ApiNode) -> None:
    node.call("lease/grant", ID=-26, TTL=600)
    locked = node.call("lock/lock", name=b"first", lease=-26)
    (item,) = node.call("kv/range", key=locked["key"])["kvs"]
    assert (item["key"], item["lease"]) == (b"first/-1a", -26)
    assert locked["header"]["revision"] == item["create_revision"]
    assert node.call("lock/lock", name=b"first", lease=-26)["key"] == locked["key"]
    assert node.call("lock/lock", lease=-26)["key"] == b"/-1a"
    unlocked = node.call("lock/unlock", key=locked["key"])
    assert queue(node.http_port, b"first") == []
    assert node.call("lock/unlock", key=locked["key"]) == unlocked


def test_lock_without_lease_lasts_a_minute(node: ApiNode) -> None:
    lease = int(node.call("lock/lock", name=b"minute")["key"].removeprefix(b"minute/"), 16)
    assert node.call("lease/timetolive", ID=lease)["grantedTTL"] == 60


def test_errors_have_code_unknown(node: ApiNode) -> None:
    unknown_lease = node.post("lock/lock", encode({"name": b"error", "lease": 99}))
    assert unknown_lease == (500, error(2, "etcdserver: requested lease not found"))
    assert node.post("lock/unlock", "") == (500, error(2, "etcdserver: key is not provided"))


def test_release_wakes_only_next_waiter(node: ApiNode) -> None:
    with ExitStack() as stack:
        callers = [stack.enter_context(closing(Caller(node.http_port, b"turns"))) for _ in range(4)]
        assert callers[0].response()["key"] == callers[0].key
        assert within(60, lambda: node.counters()["watches"] == 3)
        range_count = node.counters()["calls_range"]
        for holder, waiter in pairwise(callers):
            node.call("lock/unlock", key=holder.key)
            assert waiter.response()["key"] == waiter.key
        assert node.counters()["calls_range"] == range_count + 3  # each has read the queue once


def test_waiter_fails_when_its_lease_ends(node: ApiNode) -> None:
    node.call("kv/put", key=b"expiry/holder")
    with (
        closing(Caller(node.http_port, b"expiry")) as first,
        closing(Caller(node.http_port, b"expiry")) as second,
    ):
        node.call("lease/revoke", ID=first.lease)
        assert first.response() == error(2, "mutex: session is expired")
        unlocked = node.call("lock/unlock", key=b"expiry/holder")
        assert second.response() == {"header": unlocked["header"], "key": second.key}


def test_json_waiter_that_disconnects_leaves_queue(node: ApiNode) -> None:
    node.call("kv/put", key=b"json/holder")
    Caller(node.http_port, b"json").close()
    assert within(60, lambda: queue(node.http_port, b"json") == [b"json/holder"])


def test_end_of_first_call_leaves_key_to_second_call(node: ApiNode) -> None:
    node.call("kv/put", key=b"again/holder")
    first = Caller(node.http_port, b"again")
    with closing(Caller(node.http_port, b"again", first.lease)) as second:
        assert within(60, lambda: node.counters()["watches"] == 2)
        txn_count = node.counters()["calls_txn"]
        first.close()
        assert within(60, lambda: node.counters()["calls_txn"] > txn_count)
        node.call("lock/unlock", key=b"again/holder")
        assert second.response()["key"] == second.key
    assert queue(node.http_port, b"again") == [second.key]


@pytest.mark.parametrize("closes_connection", [False, True])
async def test_grpc_waiter_that_gives_up_leaves_queue(
    node: ApiNode, closes_connection: bool
) -> None:
    name, port = b"grpc%d" % closes_connection, node.http_port
    async with connect_http2(port) as client:
        request = frame(pb.LockRequest(name=name))
        _, body, _ = await client.response(client.request("/v3lockpb.Lock/Lock", request, **GRPC))
        key = pb.LockResponse.FromString(body[PREFIX_SIZE:]).key
        waiter = client.request("/v3lockpb.Lock/Lock", request, **GRPC)
        assert within(60, lambda: len(queue(port, name)) == 2)
        if closes_connection:
            client.close()
            await asyncio.sleep(0)  # the event loop closes the socket
        else:
            client.http.reset_stream(waiter)
            client.flush()
        assert within(60, lambda: queue(port, name) == [key])
    async with connect_http2(port) as client:
        request = frame(pb.UnlockRequest(key=key))
        await client.response(client.request("/v3lockpb.Lock/Unlock", request, **GRPC))
    assert queue(port, name) == []


def test_policy_applies_to_locks(node: ApiNode) -> None:
    node.set_policy(policy("secret"))
    try:
        token = log_in(node).value["token"]
        assert node.post("lock/lock", encode({"name": b"app/a"}), Authorization=token).status == 200
        for path, fields in ("lock/lock", {"name": b"other"}), ("lock/unlock", {"key": b"other/1"}):
            response = node.post(path, encode(fields), Authorization=token)
            assert response == (500, error(2, "etcdserver: permission denied"))
    finally:
        node.set_policy(f"[[allow]]\noperations = {[*map(str, Operation)]}")
