"""HTTP/2 over real sockets: concurrent requests, flow control, limits and hostile clients."""

import asyncio

import pytest
from h2.errors import ErrorCodes
from h2.events import ConnectionTerminated, DataReceived, ResponseReceived, StreamReset
from h2.settings import SettingCodes

from kvstore.kvd.api.http.messages import MAX_BODY, MAX_HEAD, HttpResponse
from kvstore.kvd.api.http.requests import MAX_BACKLOG, HttpRequest
from tests.kvstore.cluster import eventually
from tests.kvstore.kvd.api.http.client import LoopbackServer, holds_nothing, serving
from tests.kvstore.kvd.api.http.handlers import Endless, Gate, echo
from tests.kvstore.kvd.api.http.http2_client import connect_http2


async def test_requests_are_answered_concurrently() -> None:
    gate = Gate()
    async with serving(gate.handle) as port, connect_http2(port) as client:
        slow, quick = client.request("/wait"), client.request("/quick?x", b"body")
        assert await client.response(quick) == ("200", b"POST /quick body", {})
        gate.open()
        _, body, _ = await client.response(slow)
        assert body == b"POST /wait "
        head = client.request("/head", method="HEAD")
        assert await client.response(head) == ("200", b"", {})


@pytest.mark.timed
async def test_small_requests_need_no_task() -> None:
    async def handler(request: HttpRequest) -> HttpResponse:
        await asyncio.sleep(0.001)
        assert asyncio.current_task() is None
        return await echo(request)

    async with serving(handler) as port, connect_http2(port) as client:
        assert await client.response(client.request("/")) == ("200", b"POST / ", {})


async def test_long_bodies_respect_flow_control() -> None:
    body = b"".join(b"%08d" % i for i in range(40_000))
    async with LoopbackServer(echo) as server:
        async with connect_http2(server.port) as client:
            for _ in range(6):  # more than may be large at a time
                stream_id = client.request("/", body=None)
                await client.upload(stream_id, body)
                assert await client.read(stream_id, len(body) + 7) == b"POST / " + body
        await eventually(lambda: holds_nothing(server))


async def test_long_responses_share_the_window() -> None:
    async def handler(request: HttpRequest) -> HttpResponse:
        return HttpResponse("text/plain", request.path.encode() * 25_000)

    async with serving(handler) as port, connect_http2(port) as client:
        remaining = {client.request(f"/{i:03}"): 100_000 for i in range(20)}
        while any(remaining.values()):
            part = await client.wait_for(DataReceived)
            client.http.acknowledge_received_data(part.flow_controlled_length, part.stream_id)
            client.flush()
            remaining[part.stream_id] -= len(part.data)


async def test_oversized_request_is_rejected() -> None:
    async with serving(echo) as port, connect_http2(port) as client:
        stream_id = client.request("/", body=None)
        await client.upload(stream_id, bytes(MAX_BODY + 1), is_last=False)
        status, _, _ = await client.response(stream_id)
        assert status == "413"
        assert (await client.wait_for(StreamReset, stream_id)).error_code == ErrorCodes.NO_ERROR
        status, _, _ = await client.response(client.request("/", x="x" * MAX_HEAD))
        assert status == "431"


async def test_error_without_body_has_only_trailers() -> None:
    """Otherwise nginx ends the response at the headers, and clients get "Unknown"."""

    async def handler(_: HttpRequest) -> HttpResponse:
        return HttpResponse("application/grpc", b"", trailers=((b"grpc-status", b"5"),))

    async with serving(handler) as port, connect_http2(port) as client:
        response = await client.wait_for(ResponseReceived, client.request("/"))
    assert response.stream_ended
    assert [name for name, _ in response.headers] == [b":status", b"content-type", b"grpc-status"]


async def test_stream_ends_when_client_resets_it() -> None:
    stream = Endless(b"one")
    async with serving(stream.handle) as port, connect_http2(port) as client:
        stream_id = client.request("/", body=None)
        assert await client.read(stream_id, 3) == b"one"
        client.http.reset_stream(stream_id)
        client.flush()
        await stream.has_ended.wait()


async def test_many_streams_leave_room_for_a_call() -> None:
    stream = Endless(b"one")
    async with serving(stream.handle) as port, connect_http2(port) as client:
        await client.ping()  # for the server's settings
        for _ in range(150):
            client.request("/", body=None)
        assert await client.response(client.request("/echo")) == ("200", b"POST /echo ", {})


@pytest.mark.timed
async def test_slow_reader_keeps_its_stream_and_blocks_no_call() -> None:
    part = bytes(MAX_BACKLOG + 1)
    stream = Endless(part, b"end")
    async with serving(stream.handle, send_timeout=0.02) as port, connect_http2(port) as client:
        client.http.increment_flow_control_window(1 << 30)
        stream_id = client.request("/")
        await client.wait_for(ResponseReceived, stream_id)
        await asyncio.sleep(0.1)
        assert await client.response(client.request("/echo")) == ("200", b"POST /echo ", {})
        assert stream.sent_count == 1
        client.http.increment_flow_control_window(1 << 30, stream_id)
        assert await client.read(stream_id, len(part) + 3) == part + b"end"


@pytest.mark.timed
@pytest.mark.parametrize("body", [None, b""], ids=["body", "response"])
async def test_stalled_transfer_is_reset(body: bytes | None) -> None:
    async with serving(echo, send_timeout=0.05) as port, connect_http2(port) as client:
        client.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 5})
        stream_id = client.request("/", body)
        assert (await client.wait_for(StreamReset, stream_id)).error_code == ErrorCodes.CANCEL


async def test_stopping_server_finishes_current_request() -> None:
    gate = Gate()
    async with LoopbackServer(gate.handle) as http, connect_http2(http.port) as client:
        first = client.request("/wait")
        await gate.wait_for(1)
        stopping = asyncio.ensure_future(http.stop(30, refused_paths=frozenset({"/stream"})))
        await asyncio.sleep(0)
        reset = await client.wait_for(StreamReset, client.request("/stream"))
        assert reset.error_code == ErrorCodes.REFUSED_STREAM
        late = client.request("/late")
        await client.ping()
        gate.open()
        _, body, _ = await client.response(first)
        assert body == b"POST /wait "
        # The client may repeat the late request. A reset would use up gRPC's only retry.
        assert (await client.wait_for(ConnectionTerminated)).last_stream_id == first
        assert late not in [e.stream_id for e in client.events if isinstance(e, StreamReset)]
        await client.wait_closed()
        await stopping


@pytest.mark.timed
async def test_idle_connection_is_closed() -> None:
    async with serving(echo, idle_timeout=0.1) as port, connect_http2(port) as client:
        client.flush()
        await client.wait_closed()
