"""HTTP/2 over real sockets: concurrent requests, flow control, limits and hostile clients."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

import pytest
from h2.errors import ErrorCodes
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    PingAckReceived,
    StreamReset,
    WindowUpdated,
)
from h2.settings import SettingCodes

from kvstore.http_server import limits, messages, server
from kvstore.http_server.messages import MAX_BODY, HttpRequest, HttpResponse
from rpcgen_py.runtime.address import parse_address
from tests.kvstore.http_server.client import exchange, serving
from tests.kvstore.http_server.http2_client import connect_http2
from tests.kvstore.http_server.test_http1 import echo


async def test_requests_are_answered_concurrently() -> None:
    release = asyncio.Event()

    async def handler(request: HttpRequest) -> HttpResponse:
        if request.path == "/slow":
            await release.wait()
        return await echo(request)

    async with serving(handler) as port, connect_http2(port) as client:
        slow, quick = client.request("/slow"), client.request("/quick?x", b"body")
        assert await client.response(quick) == ("200", b"POST /quick body", {})
        release.set()
        _, body, _ = await client.response(slow)
        assert body == b"POST /slow "
        head = client.request("/head", method="HEAD")
        assert await client.response(head) == ("200", b"", {})


async def test_long_bodies_respect_flow_control() -> None:
    async with serving(echo) as port, connect_http2(port) as client:
        stream_id = client.request("/", body=None)
        body = b"".join(b"%08d" % i for i in range(40_000))
        unsent = memoryview(body)
        received = b""
        while not received.endswith(body[-9:]):
            size = min(client.http.local_flow_control_window(stream_id), 16384, len(unsent))
            if size:
                client.http.send_data(
                    stream_id, bytes(unsent[:size]), end_stream=size == len(unsent)
                )
                unsent = unsent[size:]
                client.flush()
                continue
            if unsent:
                await client.wait_for(WindowUpdated)
                continue
            part = await client.wait_for(DataReceived, stream_id)
            received += part.data
            client.http.acknowledge_received_data(part.flow_controlled_length, stream_id)
            client.flush()
        assert received == b"POST / " + body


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


async def test_oversized_body_is_rejected() -> None:
    async with serving(echo) as port, connect_http2(port) as client:
        stream_id = client.request("/", body=None)
        sent = 0
        while sent <= MAX_BODY:
            if size := min(client.http.local_flow_control_window(stream_id), 16384):
                client.http.send_data(stream_id, bytes(size))
                sent += size
                client.flush()
            else:
                await client.wait_for(WindowUpdated)
        status, _, _ = await client.response(stream_id)
        assert status == "413"


async def test_stream_ends_when_client_resets_it() -> None:
    has_ended = asyncio.Event()

    async def parts() -> AsyncGenerator[bytes, None]:
        try:
            yield b"one"
            await asyncio.Event().wait()
        finally:
            has_ended.set()

    async def handler(_: HttpRequest) -> HttpResponse:
        return HttpResponse("text/plain", parts())

    async with serving(handler) as port, connect_http2(port) as client:
        stream_id = client.request("/", body=None)
        assert (await client.wait_for(DataReceived, stream_id)).data == b"one"
        client.http.reset_stream(stream_id)
        client.flush()
        await has_ended.wait()


async def test_stalled_body_is_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(messages, "BODY_TIMEOUT", 0.2)
    async with serving(echo) as port, connect_http2(port) as client:
        stream_id = client.request("/", body=None)
        assert (await client.wait_for(StreamReset, stream_id)).error_code == ErrorCodes.CANCEL


async def test_response_is_reset_if_client_reads_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SEND_TIMEOUT", 0.2)
    async with serving(echo) as port, connect_http2(port) as client:
        client.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 5})
        stream_id = client.request("/")
        assert (await client.wait_for(StreamReset, stream_id)).error_code == ErrorCodes.CANCEL


async def test_many_resets_delay_only_their_client() -> None:
    async with serving(echo) as port, connect_http2(port) as client:
        for _ in range(600):  # each reset makes the server pause reading for 1 ms
            client.http.reset_stream(client.request("/"))
        client.http.ping(b"the last")
        client.flush()
        pong = asyncio.ensure_future(client.wait_for(PingAckReceived))
        assert (await exchange(port, "GET / HTTP/1.1", "Connection: close")).status == 200
        assert not pong.done()
        await pong


async def test_stopping_server_finishes_current_request() -> None:
    handler_started, release = asyncio.Event(), asyncio.Event()

    async def handler(request: HttpRequest) -> HttpResponse:
        handler_started.set()
        await release.wait()
        return await echo(request)

    http = server.HttpServer(handler)
    port = (await http.listen(parse_address("tcp://localhost:0"))).port
    async with connect_http2(port) as client:
        first = client.request("/")
        await handler_started.wait()
        stopping = asyncio.ensure_future(http.stop(30, refused_paths=frozenset({"/stream"})))
        await asyncio.sleep(0)
        reset = await client.wait_for(StreamReset, client.request("/stream"))
        assert reset.error_code == ErrorCodes.REFUSED_STREAM
        late = client.request("/late")
        client.http.ping(b"arrived?")
        client.flush()
        await client.wait_for(PingAckReceived)
        release.set()
        _, body, _ = await client.response(first)
        assert body == b"POST / "
        # The client may repeat the late request. A reset would use up gRPC's only retry.
        assert (await client.wait_for(ConnectionTerminated)).last_stream_id == first
        assert late not in [e.stream_id for e in client.events if isinstance(e, StreamReset)]
        await client.wait_closed()
        await stopping


async def test_idle_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "IDLE_TIMEOUT", 0.2)
    async with serving(echo) as port, connect_http2(port) as client:
        await client.response(client.request("/"))
        await client.wait_closed()
