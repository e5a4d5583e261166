"""Calls wait while a node starts or has no leader, as etcd's clients expect."""

import asyncio
import http.client
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from h2.events import RemoteSettingsChanged

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.api.etcd_compat import callers, locks, startup
from kvstore.kvd.api.etcd_compat.callers import ApiRequestContext
from kvstore.kvd.api.etcd_compat.calls import CALLS, check_health
from kvstore.kvd.api.etcd_compat.keys import put
from kvstore.kvd.api.etcd_compat.leases import MAX_RENEWALS
from kvstore.kvd.api.etcd_compat.startup import StartupGate
from kvstore.kvd.api.etcd_compat.translation import ApiError
from kvstore.kvd.api.http.quotas import RequestQuota
from kvstore.kvd.api.http.requests import HttpRequest
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.service.health import ProcessHealth
from kvstore.kvd.service.kv_service import KvService
from kvstore.kvd.service.requests import reply_header
from rpcgen_py.runtime.programs.context import Identity, Peer
from tests.kvstore.cluster import eventually, fetch, started, within
from tests.kvstore.kvd.api.etcd_compat.fake_api import access_to, serving_api
from tests.kvstore.kvd.api.etcd_compat.grpc_calls import GRPC, frame, receive, send, start_call
from tests.kvstore.kvd.api.etcd_compat.lock_callers import Caller, queue
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster, ApiNode, encode, metric, post
from tests.kvstore.kvd.api.http.client import holds_nothing, serving
from tests.kvstore.kvd.api.http.http2_client import Http2Client, connect_http2
from tests.kvstore.kvd.service.fake_node import FakeNode, outage_of
from tests.support.environment.ports import free_ports

PUT = frame(pb.PutRequest(key=b"k"))
RENEWAL = frame(pb.LeaseKeepAliveRequest(ID=1))
NO_LEADER = {"grpc-status": "14", "grpc-message": "etcdserver: no leader"}


async def trailers(client: Http2Client, stream_id: int) -> dict[str, str]:
    _, _, trailers = await client.response(stream_id)
    return trailers


def http_port(cluster: ApiCluster, node: int) -> int:
    return int(cluster.endpoints[node - 1].rpartition(":")[2])


def client_urls(port: int) -> list[list[str]]:
    members = post(port, "cluster/member/list", "").value["members"]
    return [member.get("clientURLs", []) for member in members]


# ---------------------------------------------------------------------- a node that starts


async def test_starting_node_holds_calls_until_it_stops(tmp_path: Path) -> None:
    node = ApiNode(tmp_path, f"--peers=localhost:{free_ports(1)[0]}")
    json_client = http.client.HTTPConnection("localhost", node.http_port, timeout=60)
    with node.launched(), closing(json_client):
        node.wait_for("waiting for")
        json_client.request("POST", "/v3/kv/put", encode({"key": b"k"}))
        async with connect_http2(node.http_port) as client:
            held = start_call(client, "KV/Put", PUT)
            impatient = client.request("/etcdserverpb.KV/Put", PUT, **GRPC, hasleader="true")
            assert await trailers(client, impatient) == NO_LEADER
            paths = "/livez", "/readyz", "/health", "/health?serializable=true"
            assert [fetch(node.http_port, path)[0] for path in paths] == [200, 503, 503, 503]
            assert '"reason":"waiting for' in fetch(node.http_port, "/health")[1]
            assert node.stop() == ""
            assert (await trailers(client, held))["grpc-message"] == "etcdserver: server stopped"
        with json_client.getresponse() as response:
            assert (response.status, b"server stopped" in response.read()) == (503, True)


@pytest.mark.deep
async def test_starting_node_answers_once_it_serves(tmp_path: Path) -> None:
    cluster = ApiCluster(tmp_path)
    first, port = cluster.nodes[1], http_port(cluster, 1)
    with cluster.killed_at_end():
        first.launch()
        first.wait_for("waiting for")
        async with connect_http2(port) as client, connect_http2(port) as polite_client:
            held = start_call(client, "KV/Put", PUT)
            # gRPC libraries wait for the server's settings, and call other nodes meanwhile.
            polite_client.flush()
            greeting = asyncio.ensure_future(polite_client.wait_for(RemoteSettingsChanged))
            await client.response(client.request("/livez", method="GET"))
            assert not (await asyncio.wait([greeting], timeout=0.2))[0]
            cluster.start(2, 3)
            await greeting
            assert await trailers(client, held) == {"grpc-status": "0"}


async def test_held_calls_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(startup, "MAX_HELD_CALLS", 1)
    gate = StartupGate(ProcessHealth())

    def check(client: Http2Client) -> int:
        return client.request(
            "/grpc.health.v1.Health/Check", frame(pb.HealthCheckRequest()), **GRPC
        )

    async with serving(gate.handle_request) as port, connect_http2(port) as client:
        with monkeypatch.context() as patch:
            patch.setattr(startup, "HOLD_TIMEOUT", 0.0)
            assert "still starting" in (await trailers(client, check(client)))["grpc-message"]
        first, second = check(client), check(client)
        assert "still starting" in (await trailers(client, second))["grpc-message"]
        gate.open(access_to(KvService(FakeNode())))
        assert await trailers(client, first) == {"grpc-status": "0"}


# ---------------------------------------------------------------------- a node without a leader


def context_for(node: FakeNode) -> ApiRequestContext:
    context = ApiRequestContext(KvService(node), Identity(0, Peer("tcp")))
    context.request = Mock(HttpRequest, quota=AsyncMock(RequestQuota))
    return context


async def test_removed_node_is_not_serving() -> None:
    node = FakeNode()
    context = context_for(node)
    context.service.leave(outage_of(node, kv.KV_FAILED))
    assert not context.service.has_leader
    response = await check_health(pb.HealthCheckRequest(), context)
    assert response.status == pb.HealthCheckResponse.NOT_SERVING


@pytest.mark.parametrize(
    ("executed", "is_renewal", "is_repeated"),
    [
        (kv.KV_EXECUTED_NO, False, True),
        (kv.KV_EXECUTED_UNKNOWN, False, False),
        (kv.KV_EXECUTED_UNKNOWN, True, True),
    ],
)
async def test_call_is_repeated_only_if_harmless(
    executed: int, is_renewal: bool, is_repeated: bool
) -> None:
    node = FakeNode(leader=None)
    node.error = NodeError(kv.KV_NO_QUORUM, "", executed=executed)
    async with serving_api(KvService(node)) as server, connect_http2(server.port) as client:
        call = start_call(
            client, *("Lease/LeaseKeepAlive", RENEWAL) if is_renewal else ("KV/Put", PUT)
        )
        await eventually(lambda: node.proposals)
        node.leader_id, node.error = 1, NodeError(kv.KV_NO_SPACE, "")
        message = (await trailers(client, call))["grpc-message"]
    assert ("space exceeded" if is_repeated else "timed out") in message


async def test_wait_for_leader_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(callers, "LEADER_TIMEOUT", 0.1)
    node = FakeNode(leader=None)
    node.error = NodeError(kv.KV_NO_QUORUM, "")
    with pytest.raises(ApiError, match="no leader"):
        await put(pb.PutRequest(key=b"k"), context_for(node))
    assert len(node.proposals) == 1


@pytest.mark.deep
@pytest.mark.timed
async def test_stopping_node_finishes_put_with_next_leader(tmp_path: Path) -> None:
    with ApiCluster(tmp_path) as cluster:
        follower = cluster.followers()[0]
        async with connect_http2(http_port(cluster, follower)) as client:
            assert await trailers(client, start_call(client, "KV/Put", PUT)) == {"grpc-status": "0"}
            cluster.nodes[cluster.leader()].kill()
            cluster.nodes[follower].status()  # now it knows that the connection is lost
            call = start_call(client, "KV/Put", PUT)
            await client.response(client.request("/livez", method="GET"))  # the put has arrived
            stopped = asyncio.create_task(asyncio.to_thread(cluster.nodes[follower].stop))
            result = await trailers(client, call)
        await stopped
    assert result == {"grpc-status": "0"}


def start_lock(node: FakeNode) -> asyncio.Task[pb.LockResponse]:
    """Start a call that locks with the key `name/1`."""
    request = pb.LockRequest(name=b"name", lease=1)
    return asyncio.create_task(locks.lock(request, context_for(node)))


async def test_abandoned_lock_is_not_repeated_with_next_leader() -> None:
    node = FakeNode(leader=None)
    node.error = NodeError(kv.KV_NO_QUORUM, "")
    call = start_lock(node)
    await eventually(lambda: node.proposals)
    call.cancel()
    await asyncio.sleep(0)  # let the cancellation arrive before a retry that is already due
    node.leader_id, node.error = 1, NodeError(kv.KV_NO_SPACE, "")
    await asyncio.wait([call])
    assert len(node.proposals) == 1


@pytest.mark.parametrize("older_keys", [[], [b"name/2"]])
async def test_abandoned_lock_keeps_key_that_an_earlier_call_may_hold(
    monkeypatch: pytest.MonkeyPatch, older_keys: list[bytes]
) -> None:
    changes: list[str | None] = []

    async def txn(request: pb.TxnRequest, _: ApiRequestContext) -> pb.TxnResponse:
        if not changes:
            call.cancel()
        changes.append(request.success[0].WhichOneof("request"))
        return pb.TxnResponse(succeeded=False, responses=[pb.ResponseOp()])  # the key existed

    async def read_queue(key: bytes, *_: Any) -> tuple[list[bytes], pb.ResponseHeader]:
        return [key, *older_keys], pb.ResponseHeader()

    monkeypatch.setattr(locks, "txn", txn)
    monkeypatch.setattr(locks, "_read_queue", read_queue)
    call = start_lock(FakeNode())
    await asyncio.wait([call])
    assert ("request_delete_range" in changes) == bool(older_keys)


async def test_renewals_in_flight_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNode()
    callbacks: list[Callable[[NodeError], None]] = []
    monkeypatch.setattr(node, "start_change", lambda *arguments: callbacks.append(arguments[3]))
    async with serving_api(KvService(node)) as server, connect_http2(server.port) as client:
        call = start_call(client, "Lease/LeaseKeepAlive", RENEWAL * 1000)
        await eventually(lambda: len(callbacks) >= MAX_RENEWALS)
        await client.ping()
        for callback in callbacks:
            callback(NodeError(kv.KV_NO_SPACE, ""))
        assert "space exceeded" in (await trailers(client, call))["grpc-message"]
    assert len(callbacks) == MAX_RENEWALS


async def test_renewals_without_room_have_no_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNode()
    callbacks: list[Callable[[NodeError], None]] = []
    monkeypatch.setattr(node, "start_change", lambda *arguments: callbacks.append(arguments[3]))
    async with serving_api(KvService(node), max_queued=10) as server:
        async with connect_http2(server.port) as client:
            start_call(client, "Lease/LeaseKeepAlive", RENEWAL * 100)
            await eventually(lambda: bool(server.reached))
            await client.ping()
            job_count = server.quotas.job_count
        await eventually(lambda: not server.quotas.busy)
        for callback in callbacks:
            callback(NodeError(kv.KV_NO_SPACE, ""))
        await eventually(lambda: holds_nothing(server))
    assert job_count < 20


@pytest.mark.parametrize("method", ["LeaseLeases", "LeaseTimeToLive"])
async def test_lists_of_leases_reserve_memory(method: str) -> None:
    page = Mock(more=False, ttl_ms=0, granted_ttl_ms=0)
    page.leases, page.keys = [kv.kv_lease_info(1, 0, 0)] * 1000, [kv.kv_lease_key(b"k")] * 1000
    reply = Mock(header=reply_header(FakeNode(), age_ms=0), result=Mock(code=kv.KV_OK, ok=page))
    context = Mock(call=AsyncMock(return_value=reply), request=AsyncMock())
    call = CALLS[f"Lease/{method}"]
    await call.handler(call.request_type(), context)
    reservations = context.request.quota.reserve.await_args_list
    assert sum(reservation.args[0] for reservation in reservations) > 50_000


@pytest.mark.deep
async def test_calls_wait_through_loss_of_quorum(cluster: ApiCluster) -> None:
    # Each node asks the two others for their addresses, before anybody wants a member list.
    status_calls = 'kvd_requests_total{code="ok",procedure="KV_STATUS"}'
    assert within(60, lambda: metric(http_port(cluster, 1), status_calls) >= 2)
    survivor = cluster.followers()[0]
    port, others = http_port(cluster, survivor), cluster.others(survivor)
    post(port, "kv/put", encode({"key": b"quorum/holder"}))
    urls = [[f"http://{endpoint}"] for endpoint in cluster.endpoints]
    assert within(60, lambda: client_urls(port) == urls)
    async with connect_http2(port) as client:
        with closing(Caller(port, b"quorum")) as waiter:
            path = "/etcdserverpb.Lease/LeaseKeepAlive"
            patient = client.request(path, None, **GRPC)
            impatient = client.request(path, None, **GRPC, hasleader="true")
            for node in others:
                cluster.nodes[node].kill()
            assert await trailers(client, impatient) == NO_LEADER
            impatient = client.request("/etcdserverpb.KV/Put", PUT, **GRPC, hasleader="true")
            assert await trailers(client, impatient) == NO_LEADER
            status = post(port, "maintenance/status", "", **{"Grpc-Metadata-hasleader": "true"})
            assert status.value["message"] == NO_LEADER["grpc-message"]
            assert fetch(port, "/health")[0] == 503
            assert fetch(port, "/health?serializable=true")[0] == 200
            assert client_urls(port) == urls

            cluster.start(*others)
            cluster.nodes[survivor].ctl("--timeout=60", "del", "quorum/holder")
            assert waiter.response()["key"] == waiter.key
            send(client, patient, pb.LeaseKeepAliveRequest(ID=waiter.lease))
            assert (await receive(client, patient, pb.LeaseKeepAliveResponse)).TTL == 600


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")
def test_lock_service_and_etcdctl_exclude_each_other(cluster: ApiCluster) -> None:
    port = http_port(cluster, 1)
    with closing(Caller(port, b"shared")) as first:
        first.response()
        with started("etcdctl", "lock", "shared", env=cluster.environment) as etcdctl:
            assert within(60, lambda: len(queue(port, b"shared")) == 2)
            with closing(Caller(port, b"shared")) as last:
                post(port, "lock/unlock", encode({"key": first.key}))
                key = etcdctl.stdout.readline().strip().encode()
                unlocked = post(port, "lock/unlock", encode({"key": key})).value
                assert last.response()["header"]["revision"] == unlocked["header"]["revision"]
