"""etcd's API over gRPC, at the wire level. For a real client, see `test_etcdctl.py`."""

import asyncio
from collections.abc import Iterator
from unittest.mock import Mock
from urllib.parse import unquote

import pytest
from h2.events import TrailersReceived

from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.api.etcd_compat.grpc_api import _GrpcStream
from kvstore.kvd.api.etcd_compat.translation import GrpcCode
from tests.kvstore.kvd.api.etcd_compat.grpc_calls import (
    GRPC,
    PREFIX_SIZE,
    frame,
    receive,
    send,
    start_call,
)
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiNode, metric
from tests.kvstore.kvd.api.http.http2_client import connect_http2, text


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiNode]:
    with ApiNode(tmp_path_factory.mktemp("node")) as node:
        yield node


async def test_response_has_message_and_status(node: ApiNode) -> None:
    async with connect_http2(node.http_port) as client:
        put = start_call(client, "KV/Put", frame(pb.PutRequest(key=b"k", value=b"v")))
        status, body, trailers = await client.response(put)
        assert (status, trailers) == ("200", {"grpc-status": "0"})
        revision = pb.PutResponse.FromString(body[PREFIX_SIZE:]).header.revision
        _, body, _ = await client.response(
            start_call(client, "KV/Range", frame(pb.RangeRequest(key=b"k")))
        )
        (item,) = pb.RangeResponse.FromString(body[PREFIX_SIZE:]).kvs
        assert (item.value, item.mod_revision) == (b"v", revision)


@pytest.mark.parametrize(
    ("call", "body", "code", "message"),
    [
        (
            "KV/Put",
            frame(pb.PutRequest()),
            GrpcCode.INVALID_ARGUMENT,
            "etcdserver: key is not provided",
        ),
        ("KV/Put", b"", GrpcCode.UNIMPLEMENTED, "expected exactly one"),
        (
            "KV/Put",
            b"\x01\0\0\0\0",
            GrpcCode.UNIMPLEMENTED,
            "expected exactly one uncompressed message",
        ),
        ("KV/Put", b"\0\0\0\0\x02\xff\xff", GrpcCode.INVALID_ARGUMENT, ""),
        ("KV/Nothing", b"", GrpcCode.UNIMPLEMENTED, "kvd: unknown method"),
        (
            "Watch/Watch",
            b"\0\xff\xff\xff\xff",
            GrpcCode.RESOURCE_EXHAUSTED,
            "the message is too long",
        ),
        ("Lease/LeaseKeepAlive", b"\0\0\0\0\x02\xff\xff", GrpcCode.INVALID_ARGUMENT, ""),
    ],
)
async def test_errors_are_in_the_trailers(
    node: ApiNode, call: str, body: bytes, code: GrpcCode, message: str
) -> None:
    async with connect_http2(node.http_port) as client:
        status, response, trailers = await client.response(start_call(client, call, body))
    assert (status, response, trailers["grpc-status"]) == ("200", b"", str(int(code)))
    assert trailers["grpc-message"].startswith(message)


async def test_stream_carries_several_watches(node: ApiNode) -> None:
    async with connect_http2(node.http_port) as client:
        stream_id = start_call(client, "Watch/Watch", body=None)
        for watch_id, key in enumerate((b"a", b"b")):
            create = pb.WatchCreateRequest(key=key)
            send(client, stream_id, pb.WatchRequest(create_request=create))
            created = await receive(client, stream_id, pb.WatchResponse)
            assert (created.watch_id, created.created) == (watch_id, True)
        node.call("kv/put", key=b"b")
        event = await receive(client, stream_id, pb.WatchResponse)
        assert (event.watch_id, event.events[0].kv.key) == (1, b"b")
        cancel = pb.WatchCancelRequest(watch_id=1)
        send(client, stream_id, pb.WatchRequest(cancel_request=cancel))
        assert (await receive(client, stream_id, pb.WatchResponse)).canceled
        node.call("kv/put", key=b"b")
        node.call("kv/put", key=b"a")
        event = await receive(client, stream_id, pb.WatchResponse)
        assert (event.watch_id, event.events[0].kv.key) == (0, b"a")


async def test_watch_gets_a_unique_id(node: ApiNode) -> None:
    async with connect_http2(node.http_port) as client:
        stream_id = start_call(client, "Watch/Watch", body=None)
        # 0 requests the next free id.
        for requested_id, expected in ((2**63 - 1, 2**63 - 1), (1, 1), (0, 0), (0, 2)):
            create = pb.WatchCreateRequest(key=b"a", watch_id=requested_id)
            send(client, stream_id, pb.WatchRequest(create_request=create))
            assert (await receive(client, stream_id, pb.WatchResponse)).watch_id == expected


async def test_rejected_watch_frees_its_id(node: ApiNode) -> None:
    async with connect_http2(node.http_port) as client:
        stream_id = start_call(client, "Watch/Watch", body=None)
        for range_end, is_rejected in ((b"a", True), (b"c", False)):
            create = pb.WatchCreateRequest(key=b"b", range_end=range_end, watch_id=5)
            send(client, stream_id, pb.WatchRequest(create_request=create))
            response = await receive(client, stream_id, pb.WatchResponse)
            assert (response.created, response.canceled) == (True, is_rejected)


async def test_leases_are_renewed_while_the_stream_is_open(node: ApiNode) -> None:
    node.call("lease/grant", TTL=60, ID=7)
    async with connect_http2(node.http_port) as client:
        stream_id = start_call(client, "Lease/LeaseKeepAlive", body=None)
        for lease, ttl in ((7, 60), (8, 0), (7, 60)):
            send(client, stream_id, pb.LeaseKeepAliveRequest(ID=lease))
            assert ttl == (await receive(client, stream_id, pb.LeaseKeepAliveResponse)).TTL
        client.http.end_stream(stream_id)
        client.flush()
        last = await client.wait_for(TrailersReceived, stream_id)
        assert text(dict(last.headers)) == {"grpc-status": "0"}


async def test_renewals_share_syncs_and_keep_their_order(node: ApiNode) -> None:
    node.call("lease/grant", TTL=60, ID=1001)
    leases = [1001, 1002] * 150
    body = b"".join(frame(pb.LeaseKeepAliveRequest(ID=lease)) for lease in leases)
    sync_count = metric(node.http_port, "kvd_log_write_seconds_count")
    async with connect_http2(node.http_port) as client:
        stream_id = start_call(client, "Lease/LeaseKeepAlive", body)
        responses = [await receive(client, stream_id, pb.LeaseKeepAliveResponse) for _ in leases]
    assert [(response.ID, response.TTL) for response in responses] == [(1001, 60), (1002, 0)] * 150
    assert 0 < metric(node.http_port, "kvd_log_write_seconds_count") - sync_count < len(leases) / 2


@pytest.mark.parametrize(
    ("service", "code", "status"), [("", "0", "SERVING"), ("other", "5", "SERVICE_UNKNOWN")]
)
async def test_health_service(node: ApiNode, service: str, code: str, status: str) -> None:
    request = frame(pb.HealthCheckRequest(service=service))
    expected = pb.HealthCheckResponse(status=status)
    async with connect_http2(node.http_port) as client:
        check = client.request("/grpc.health.v1.Health/Check", request, **GRPC)
        _, body, trailers = await client.response(check)
        assert (body, trailers["grpc-status"]) == (b"" if service else frame(expected), code)
        watch = client.request("/grpc.health.v1.Health/Watch", request, **GRPC)
        assert await receive(client, watch, pb.HealthCheckResponse) == expected


@pytest.mark.parametrize(
    ("method", "path", "advice"),
    [
        ("etcdserverpb.Auth/AuthStatus", "auth/status", "kvctl policy"),
        ("etcdserverpb.Auth/RoleAdd", "auth/role/add", "kvctl policy"),
        ("etcdserverpb.Maintenance/Snapshot", "maintenance/snapshot", "kvctl snapshot save"),
        ("etcdserverpb.Maintenance/Defragment", "maintenance/defragment", "kvctl compact"),
        ("etcdserverpb.Maintenance/HashKV", "maintenance/hash", "kvctl hash"),
        ("etcdserverpb.Maintenance/MoveLeader", "maintenance/transfer-leadership", "move-leader"),
        ("etcdserverpb.Maintenance/Downgrade", "maintenance/downgrade", "older release"),
        ("etcdserverpb.Cluster/MemberAdd", "cluster/member/add", "kvctl member"),
        ("v3electionpb.Election/Campaign", "election/campaign", "etcdctl elect"),
    ],
)
async def test_refusal_says_what_to_use(node: ApiNode, method: str, path: str, advice: str) -> None:
    status, error = node.post(path, "")
    assert (status, error["code"]) == (501, GrpcCode.UNIMPLEMENTED)
    assert advice in error["message"]
    async with connect_http2(node.http_port) as client:
        _, _, trailers = await client.response(client.request(f"/{method}", b"", **GRPC))
    assert (trailers["grpc-status"], unquote(trailers["grpc-message"])) == ("12", error["message"])


async def test_stopping_node_ends_streams_as_unavailable(node: ApiNode) -> None:
    async with connect_http2(node.http_port) as client:
        idle = [
            start_call(client, call, body=None) for call in ("Lease/LeaseKeepAlive", "Watch/Watch")
        ]
        idle.append(client.request("/grpc.health.v1.Health/Watch", bytes(PREFIX_SIZE), **GRPC))
        watch_stream = start_call(client, "Watch/Watch", body=None)
        send(client, watch_stream, pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")))
        assert (await receive(client, watch_stream, pb.WatchResponse)).created
        errors = node.stop()
        assert errors == ""
        for stream_id in (watch_stream, *idle):
            last = await client.wait_for(TrailersReceived, stream_id)
            assert text(dict(last.headers))["grpc-status"] == str(int(GrpcCode.UNAVAILABLE))


async def test_pushed_messages_are_sent_together_and_in_order() -> None:
    sent: list[bytes] = []
    stream = _GrpcStream(Mock(send=sent.append))
    a, b, c = (pb.WatchResponse(watch_id=number) for number in (1, 2, 3))
    large = pb.WatchResponse(cancel_reason="x" * 20_000)
    stream.push(a.SerializeToString())
    stream.push(b.SerializeToString())
    stream.send(c.SerializeToString())
    stream.push(large.SerializeToString())
    stream.push(a.SerializeToString())
    assert sent == [frame(a) + frame(b), frame(c), frame(large)]
    await asyncio.sleep(0)
    assert sent[3:] == [frame(a)]
