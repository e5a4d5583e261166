"""Corrupted or excess JSON and gRPC requests, which must not leak tasks, watches or memory."""

import asyncio
import random
from collections.abc import Callable, Iterator

import pytest
from h2.connection import H2Connection

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.service.kv_service import KvService
from kvstore.kvd.service.watches import Watches
from tests.kvstore.cluster import eventually
from tests.kvstore.kvd.api.etcd_compat.fake_api import serving_api
from tests.kvstore.kvd.api.etcd_compat.grpc_calls import GRPC, frame, receive, start_call
from tests.kvstore.kvd.api.etcd_compat.nodes import encode
from tests.kvstore.kvd.api.http.client import holds_nothing, send
from tests.kvstore.kvd.api.http.http2_client import connect_http2
from tests.kvstore.kvd.mvcc.state_machines import apply
from tests.kvstore.kvd.service.fake_node import ITEM, FakeNode

SEEDS = 400

PUT = {"request_put": {"key": b"k", "value": b"v"}}
COMPARE = {"key": b"k", "target": "VALUE", "value": b"v"}
JSON = [
    ("kv/range", {"key": b"k", "range_end": b"l", "limit": 5, "sort_order": "DESCEND"}),
    ("kv/put", {"key": b"k", "value": b"v", "lease": 7, "prev_kv": True}),
    ("kv/txn", {"compare": [COMPARE], "success": [PUT, {"request_txn": {"success": [PUT]}}]}),
    ("watch", {"create_request": {"key": b"k", "start_revision": 3, "filters": [0]}}),
    ("lease/keepalive", {"ID": 7}),
    ("lease/timetolive", {"ID": 7, "keys": True}),
    ("cluster/member/list", {}),
]
WATCH = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k"))
MESSAGES = [
    ("KV/Range", pb.RangeRequest(key=b"k", range_end=b"l", limit=5)),
    ("KV/Put", pb.PutRequest(key=b"k", value=b"v")),
    ("KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"k"))])),
    ("Watch/Watch", WATCH),
    ("Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=7)),
]


def http1() -> bytes:
    """Return JSON requests for one HTTP/1.1 connection."""
    requests = []
    for path, fields in JSON:
        body = encode(fields)
        head = f"POST /v3/{path} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
        requests.append(head + body)
    return "".join(requests).encode()


def http2() -> bytes:
    """Return gRPC requests for one HTTP/2 connection."""
    client = H2Connection()
    client.initiate_connection()
    for call, message in MESSAGES:
        stream_id = client.get_next_available_stream_id()
        path = f"/etcdserverpb.{call}"
        fields = {":method": "POST", ":path": path, ":scheme": "http", ":authority": "x", **GRPC}
        client.send_headers(stream_id, [*fields.items()])
        client.send_data(stream_id, frame(message), end_stream=call != "Watch/Watch")
    return client.data_to_send()


def damage(data: bytes, seed: int) -> Iterator[bytes]:
    """Yield the data in two parts, with a few bytes changed, removed or repeated."""
    rng = random.Random(seed)  # noqa: S311 (test data, not cryptography)
    damaged = bytearray(data)
    for _ in range(rng.randint(0, 4)):
        position = rng.randrange(len(damaged))
        match rng.randrange(4):
            case 0:
                damaged[position] = rng.randrange(256)
            case 1:
                del damaged[position : position + rng.randrange(40)]
            case 2:
                damaged[position:position] = damaged[position : position + rng.randrange(400)]
            case 3:
                damaged[position:position] = rng.randbytes(rng.randrange(9))
    cut = rng.randrange(len(damaged) + 1)
    yield bytes(damaged[:cut])
    yield bytes(damaged[cut:])


@pytest.mark.deep
@pytest.mark.parametrize("make_requests", [http1, http2])
async def test_damaged_requests_leave_nothing_behind(
    make_requests: Callable[[], bytes], caplog: pytest.LogCaptureFixture
) -> None:
    node = FakeNode()
    state_machine = StateMachine()
    node.result = lambda command: apply(state_machine, command.change)
    service = KvService(node)

    async def send_damaged(port: int, seed: int) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            for part in damage(make_requests(), seed):
                writer.write(part)
                await asyncio.sleep(0)
            async with asyncio.timeout(0.05):
                while await reader.read(1 << 16):
                    pass
        except OSError, TimeoutError:
            pass
        finally:
            writer.close()

    before = asyncio.all_tasks()
    async with serving_api(service) as server:
        port = server.port
        for seed in range(0, SEEDS, 20):
            await asyncio.gather(*(send_damaged(port, seed + i) for i in range(20)))
        assert (await send(port, b"GET / HTTP/1.0\r\n\r\n")).startswith(b"HTTP/1.1 404 ")
        await eventually(lambda: holds_nothing(server))
    if tasks := asyncio.all_tasks() - before:
        _, unfinished_tasks = await asyncio.wait(tasks, timeout=30)
        assert not unfinished_tasks
    assert (service.watches.count, service.requests.under_way) == (0, 0)
    assert [record.getMessage() for record in caplog.records if record.levelname == "ERROR"] == []


async def test_excess_watch_is_cancelled_alone() -> None:
    node = FakeNode()
    service = KvService(node)
    service.watches = Watches(node, max_watches=1)
    async with serving_api(service) as server, connect_http2(server.port) as client:
        stream_id = start_call(client, "Watch/Watch", frame(WATCH) * 2)
        first, cancelled = [await receive(client, stream_id, pb.WatchResponse) for _ in range(2)]
        assert (cancelled.created, cancelled.canceled) == (True, True)
        assert "reached its limit of 1;" in cancelled.cancel_reason
        node.change(kv.kv_event(kv.KV_EVENT_PUT, ITEM, None))
        assert (await receive(client, stream_id, pb.WatchResponse)).watch_id == first.watch_id
