"""HTTP/1.1 over real sockets: persistent connections, streams, limits and hostile clients."""

import asyncio
import socket
import ssl
import struct
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection

import pytest

from kvstore.kvd.api.http import server
from kvstore.kvd.api.http.messages import HttpError, HttpResponse
from kvstore.kvd.api.http.requests import HttpRequest
from rpcgen_py.lowlevel import TIME_SLICE
from rpcgen_py.runtime.tls.session import TlsContexts
from tests.kvstore.kvd.api.http.client import LoopbackServer, exchange, send, serving
from tests.kvstore.kvd.api.http.handlers import Endless, Gate, echo
from tests.support.environment.certificates import authority

pytestmark = pytest.mark.core

HOST = b"Host: x\r\n"


async def status_of(port: int, request: bytes) -> bytes:
    """Send a request that makes the server close the connection, and return the status line."""
    return (await send(port, request)).partition(b"\r\n")[0].removeprefix(b"HTTP/1.1 ")


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"GET /livez\r\n\r\n", b"400"),
        (b"GET /livez HTTP/1.1\r\n\r\n", b"400"),  # no Host
        (b"\x80\0\0\x04abcd\r\n\r\n", b"400"),
        (b"GET / HTTP/1.1\r\n" + HOST + b"X: " + b"x" * 99000 + b"\r\n\r\n", b"431"),
        (b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: x\r\n\r\n", b"400"),
        (b"POST / HTTP/1.1\r\n" + HOST + b"Transfer-Encoding: chunked\r\n\r\nx\r\n", b"400"),
        (
            b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: 9999999\r\n\r\n" + bytes(7 << 20),
            b"413",
        ),
        (
            b"POST / HTTP/1.1\r\n"
            + HOST
            + b"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
            b"400",
        ),
        (b"HEAD / HTTP/1.1\r\n" + HOST + b"Transfer-Encoding: chunked\r\n\r\nx\r\n", b"400"),
        (b"CONNECT / HTTP/1.1\r\n" + HOST + b"\r\n", b"501"),
        (b"GET / HTTP/1.0\r\n" + b"X:\r\n" * 129 + b"\r\n", b"431"),
        (b"GET /livez HTTP/1.0\r\n\r\n", b"200"),
    ],
    ids=[
        "no-version",
        "no-host",
        "binary",
        "long-header",
        "invalid-length",
        "invalid-chunk",
        "long-body",
        "two-lengths",
        "invalid-head",
        "connect",
        "many-headers",
        "http-1.0",
    ],
)
async def test_status_of_unusual_request(request_: bytes, status: bytes) -> None:
    async with serving(echo) as port:
        assert (await status_of(port, request_)).startswith(status)


async def test_connection_serves_several_requests() -> None:
    chunks = b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n"
    requests = [
        b"GET /a?b HTTP/1.1\r\n" + HOST + b"\r\n",
        b"HEAD /c HTTP/1.1\r\n" + HOST + b"\r\n",
        b"POST /d HTTP/1.1\r\n" + HOST + chunks,
        b"GET /e HTTP/1.1\r\n" + HOST + b"Connection: close\r\n\r\n",
    ]
    async with serving(echo) as port:
        responses = (await send(port, b"".join(requests))).split(b"HTTP/1.1 200 ")[1:]
    bodies = [response.partition(b"\r\n\r\n")[2] for response in responses]
    assert bodies == [b"GET /a ", b"", b"POST /d abcde", b"GET /e "]


async def test_client_can_expect_100_continue() -> None:
    async with serving(echo) as port:
        reader, writer = await asyncio.open_connection("localhost", port)
        writer.write(
            b"POST / HTTP/1.1\r\n" + HOST + b"Expect: 100-continue\r\nContent-Length: 2\r\n\r\n"
        )
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 100 ")
        writer.write(b"ab")
        assert (await reader.readuntil(b"POST / ab")).startswith(b"HTTP/1.1 200 ")
        writer.close()


@pytest.mark.parametrize("junk", [b"", bytes(200_000)], ids=["silent", "talkative"])
async def test_stream_sends_chunks_until_client_disconnects(junk: bytes) -> None:
    stream = Endless(b"one", b"two")
    async with serving(stream.handle) as port:
        reader, writer = await asyncio.open_connection("localhost", port)
        writer.write(b"POST / HTTP/1.1\r\n" + HOST + b"\r\n" + junk)
        response = await reader.readuntil(b"two\r\n")
        assert response.endswith(b"\r\n\r\n3\r\none\r\n3\r\ntwo\r\n")
        assert b"\r\nX-Accel-Buffering: no\r\n" in response
        assert not stream.has_ended.is_set()
        writer.close()
        await stream.has_ended.wait()


async def test_handler_of_lost_connection_may_use_up_its_turn() -> None:
    has_started, has_ended = asyncio.Event(), asyncio.Event()

    async def handle(request: HttpRequest) -> HttpResponse:
        has_started.set()
        try:
            await asyncio.Event().wait()
        finally:
            time.sleep(2 * TIME_SLICE)  # noqa: ASYNC251 (it stands for computation)
            has_ended.set()
        return await echo(request)

    async with serving(handle) as port:
        _, writer = await asyncio.open_connection("localhost", port)
        writer.write(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
        await has_started.wait()
        linger = struct.pack("ii", 1, 0)  # so that closing resets the connection
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        writer.close()
        await has_ended.wait()
        assert await status_of(port, b"?\r\n\r\n") == b"400 "


async def test_client_that_stops_sending_gets_its_responses() -> None:
    gate = Gate()
    async with serving(gate.handle) as port:
        reader, writer = await asyncio.open_connection("localhost", port)
        writer.write((b"GET /wait HTTP/1.1\r\n" + HOST + b"\r\n") * 2)
        writer.write_eof()
        await gate.wait_for(1)
        gate.open()
        assert (await reader.read()).count(b"HTTP/1.1 200 ") == 2
        writer.close()


@pytest.mark.parametrize("size", [10, 10_000, 70_000, 900_000])
async def test_body_is_read_after_client_has_stopped_sending(size: int) -> None:
    async with serving(echo) as port:
        reader, writer = await asyncio.open_connection("localhost", port)
        head = b"POST / HTTP/1.1\r\n%bExpect: 100-continue\r\nContent-Length: %d\r\n\r\n"
        writer.write(head % (HOST, size))
        await reader.readuntil(b"\r\n\r\n")
        writer.write(bytes(size))
        writer.write_eof()
        assert (await reader.read()).endswith(b"POST / " + bytes(size))
        writer.close()


@pytest.mark.logs_traceback("ZeroDivisionError")
async def test_handler_failure_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def handler(_: HttpRequest) -> HttpResponse:
        raise ZeroDivisionError

    async with serving(handler) as port:
        assert (await exchange(port, "GET / HTTP/1.1", "Connection: close")).status == 500
    assert "GET / from tcp " in caplog.text


@pytest.mark.timed
@pytest.mark.parametrize(
    "start",
    [b"", b"GET /", b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: 9\r\n\r\n", b"\x16\x03\x01"],
    ids=["nothing", "head", "body", "handshake"],
)
async def test_silent_connections_are_closed(start: bytes) -> None:
    tls = TlsContexts(authority().server, server_side=True) if start.startswith(b"\x16") else None
    async with serving(
        echo, tls, idle_timeout=0.1, send_timeout=0.1, handshake_timeout=0.1
    ) as port:
        assert await send(port, start) == b""


@pytest.mark.timed
async def test_trickle_of_bytes_is_no_progress() -> None:
    async with serving(echo, send_timeout=0.1) as port:
        reader, writer = await asyncio.open_connection("localhost", port)
        writer.write(b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: 99999\r\n\r\n")
        while not reader.at_eof():
            writer.write(b"x")
            await asyncio.sleep(0.01)
        writer.close()


@pytest.mark.parametrize("encrypted", [False, True])
async def test_early_response_survives_rest_of_body(encrypted: bool) -> None:
    async def handler(_: HttpRequest) -> HttpResponse:
        raise HttpError(403, "no")

    tls = TlsContexts(authority().server, server_side=True) if encrypted else None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(authority().server.ca)
    context.load_cert_chain(str(authority().server.cert), authority().server.key)

    def post(port: int) -> int:
        with closing(
            HTTPSConnection("localhost", port, context=context)
            if encrypted
            else HTTPConnection("localhost", port)
        ) as connection:
            connection.request("POST", "/", bytes(5 << 20))
            with connection.getresponse() as response:
                return response.status

    async with serving(handler, tls) as port:
        assert await asyncio.to_thread(post, port) == 403


async def test_server_without_http2_rejects_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "HAS_HTTP2", False)
    async with serving(echo) as port:
        assert (await status_of(port, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")).startswith(b"505")


async def test_stopping_server_finishes_current_request() -> None:
    gate = Gate()
    async with LoopbackServer(gate.handle) as http:
        reader, idle = await asyncio.open_connection("127.0.0.1", http.port)
        response = asyncio.ensure_future(exchange(http.port, "GET /wait HTTP/1.1"))
        await gate.wait_for(1)
        stopping = asyncio.ensure_future(http.stop(grace=30))
        assert await reader.read() == b""
        gate.open()
        assert "Connection: close" in (await response).head
        await stopping
        idle.close()
