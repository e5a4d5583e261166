"""The time, memory, calls and connections that the clients of an HTTP server share."""

import asyncio
import errno
import gc
import socket
import ssl
import time
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress

import pytest
from h2.events import ResponseReceived
from h2.settings import SettingCodes

from kvstore.kvd.api.http import memory_queue, quotas
from kvstore.kvd.api.http.messages import WINDOW, HttpResponse
from kvstore.kvd.api.http.quotas import MAX_LARGE_REQUESTS
from kvstore.kvd.api.http.requests import MAX_BACKLOG, HttpRequest, OpenRequests
from rpcgen_py.runtime.tls.session import TlsContexts
from rpcgen_py.runtime.transport.server.aio.turns import TIME_SLICE
from tests.kvstore.cluster import eventually
from tests.kvstore.kvd.api.http.client import LoopbackServer, exchange, holds_nothing, serving
from tests.kvstore.kvd.api.http.handlers import Endless, Gate, echo
from tests.kvstore.kvd.api.http.http2_client import Http2Client, connect_http2
from tests.rpcgen_py.runtime.transport.work_clock import MAX_STALL, WorkClock
from tests.support.environment.certificates import authority

MIB = 1 << 20


async def is_served(client: Http2Client, path: str = "/echo") -> bool:
    status, _, _ = await client.response(client.request(path))
    return status == "200"


@contextmanager
def traced_memory() -> Iterator[Callable[[], int]]:
    """Yield a function that returns the bytes that the block holds, garbage included."""
    gc.disable()
    tracemalloc.start()
    try:
        yield lambda: tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
        gc.enable()


async def probe(port: int) -> int:
    return (await exchange(port, "GET /echo?untrusted HTTP/1.1", "Connection: close")).status


# ---------------------------------------------------------------------- time


async def test_slow_decryption_does_not_stall_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = WorkClock(monkeypatch, quotas)
    clock.slow_down_decryption()
    context = ssl.create_default_context(cafile=authority().file)
    context.verify_flags = ssl.VERIFY_DEFAULT
    context.load_cert_chain(authority().client.cert, authority().client.key)
    request = b"HEAD /echo?untrusted HTTP/1.1\r\nHost: localhost\r\n\r\n"
    async with serving(echo, TlsContexts(authority().server, server_side=True)) as port:
        peers = [await asyncio.open_connection("localhost", port, ssl=context) for _ in range(30)]
        for reader, writer in peers:
            writer.write(request)
            await reader.readuntil(b"\r\n\r\n")
        for _, writer in peers:
            writer.write(request.replace(b"Host", b"X: slow\r\nHost"))
        stall = await clock.longest_iteration(len(peers))
        for reader, writer in peers:
            assert b" 200 " in await reader.readline()
            writer.transport.abort()
    assert stall <= MAX_STALL


@pytest.mark.timed
async def test_all_connections_share_the_time_of_an_iteration() -> None:
    iteration, iterations = 0, []

    async def handler(request: HttpRequest) -> HttpResponse:
        iterations.append(iteration)
        time.sleep(TIME_SLICE)  # noqa: ASYNC251 (it stands for work)
        return await echo(request)

    async with LoopbackServer(handler) as server, AsyncExitStack() as stack:
        for client in [
            await stack.enter_async_context(connect_http2(server.port)) for _ in range(30)
        ]:
            for _ in range(2):
                client.request("/")
        while len(iterations) < 60:
            iteration += 1
            await asyncio.sleep(0)
    assert max(map(iterations.count, iterations)) <= 11


@pytest.mark.timed
async def test_untrusted_clients_share_the_turns_of_one_connection() -> None:
    paths = []

    async def handler(request: HttpRequest) -> HttpResponse:
        paths.append(request.path)
        time.sleep(TIME_SLICE)  # noqa: ASYNC251 (it stands for work)
        return await echo(request)

    async with LoopbackServer(handler) as server, AsyncExitStack() as stack:
        *untrusted_clients, caller = [
            await stack.enter_async_context(connect_http2(server.port)) for _ in range(31)
        ]
        assert await is_served(caller)
        for untrusted_client in untrusted_clients:
            untrusted_client.request("/?untrusted")
        assert await is_served(caller, "/again")
    assert paths.index("/again") < 15


# ---------------------------------------------------------------------- calls


async def test_cancelled_calls_count_until_they_end() -> None:
    gate = Gate()
    async with LoopbackServer(gate.handle, max_queued=3) as server:
        async with connect_http2(server.port) as client:
            for _ in range(10):
                stream_id = client.request("/wait")
                await client.ping()
                client.http.reset_stream(stream_id)
            last = client.request("/wait")
            await client.ping()
            assert (gate.call_count, set(server.reached)) == (3, {"calls_per_connection"})
            gate.open()
            await client.response(last)
            assert gate.call_count == 4
        await eventually(lambda: holds_nothing(server))


@pytest.mark.parametrize(("limit", "size"), [("calls", 0), ("call_bytes", 16_000)])
async def test_full_server_gives_each_connection_one_call(limit: str, size: int) -> None:
    gate = Gate()
    server = LoopbackServer(gate.handle, max_calls=9 if size else 4, max_buffered=80_000)
    async with server, connect_http2(server.port) as first, connect_http2(server.port) as second:
        assert await is_served(first)
        calls = [first.request("/wait", bytes(size)) for _ in range(6)]
        await eventually(lambda: server.reached)
        other_calls = [second.request("/wait") for _ in range(2)]
        await gate.wait_for(5)
        assert await probe(server.port) == 200
        assert (gate.call_count, set(server.reached)) == (5, {limit})
        gate.open()
        for call in calls:
            await first.read(call, size + len("POST /wait "))
        for call in other_calls:
            await second.response(call)


async def test_calls_of_a_client_that_does_not_read_block_nobody() -> None:
    gate, responses = Gate(), LargeResponses()

    async def handler(request: HttpRequest) -> HttpResponse:
        return await (responses if request.path == "/large" else gate).handle(request)

    async with LoopbackServer(handler, max_calls=3) as server:
        async with connect_http2(server.port) as hog, connect_http2(server.port) as client:
            for path in ["/wait"] * 3 + ["/large"] * 10:
                hog.request(path)
            await eventually(lambda: responses.count > MAX_BACKLOG // MIB)
            for _ in range(3):
                client.request("/wait")
            await gate.wait_for(6)
            gate.open()
        await eventually(lambda: holds_nothing(server))


async def test_calls_of_closed_connections_are_limited() -> None:
    gate = Gate()
    async with LoopbackServer(gate.handle, max_calls=2, max_connections=3) as server:
        for _ in range(8):
            async with connect_http2(server.port) as client:
                client.request("/wait")
                await client.ping()
        assert gate.call_count == 2 + 3
        gate.open()
        await eventually(lambda: holds_nothing(server))


# ---------------------------------------------------------------------- memory


async def test_largest_holder_of_unfinished_bodies_is_evicted() -> None:
    async with LoopbackServer(echo, max_buffered=MIB) as server:
        async with connect_http2(server.port) as hog, connect_http2(server.port) as client:
            await hog.upload(hog.request("/", body=None), bytes(MIB), is_last=False)
            await hog.ping()
            stream_id = client.request("/", body=None)
            await client.upload(stream_id, bytes(MIB // 2))
            await client.read(stream_id, MIB // 2)
            await hog.wait_closed()
        assert server.reached == {"incomplete_call_bytes": 1}
        await eventually(lambda: holds_nothing(server))


async def test_answered_request_holds_no_memory() -> None:
    requests = []

    async def handler(request: HttpRequest) -> HttpResponse:
        requests.append(request)
        await request.read_exactly(1)
        return HttpResponse("text/plain", b"")

    async with LoopbackServer(handler) as server, connect_http2(server.port) as client:
        await client.response(client.request("/", b"mostly unread"))
        (request,) = requests
        request.quota.hold(MIB)  # as the callback of a late reply does
        request.send(b"late")
        await client.ping()
        free_size = server.quotas.untrusted_memory.free_size
        assert free_size == server.quotas.limits.max_buffered // quotas.UNTRUSTED_DIVISOR


async def test_untrusted_clients_evict_only_each_other() -> None:
    async with LoopbackServer(echo, max_buffered=MIB) as server, AsyncExitStack() as stack:
        client = await stack.enter_async_context(connect_http2(server.port))
        stream_id = client.request("/", body=None)
        await client.upload(stream_id, bytes(MIB // 2), is_last=False)
        for _ in range(30):
            untrusted_client = await stack.enter_async_context(connect_http2(server.port))
            for _ in range(20):
                untrusted_client.request("/?untrusted", body=None)
            with suppress(ConnectionError):
                await untrusted_client.ping()
        assert server.reached["incomplete_call_bytes"] >= 25
        assert await probe(server.port) == 200
        await client.upload(stream_id, b"end")
        assert (await client.read(stream_id, MIB // 2 + 10)).endswith(b"end")


@pytest.mark.parametrize(("path", "header_count"), [("/stream", 0), ("/", 120)])
async def test_untrusted_clients_pay_for_streams_and_short_headers(
    path: str, header_count: int
) -> None:
    async def handler(request: HttpRequest) -> HttpResponse:
        if request.path == "/stream":
            request.start_stream("text/plain")
        return HttpResponse("text/plain", bytes(await request.read(1)))

    headers = {f"h{i}": "" for i in range(header_count)}
    async with (
        LoopbackServer(handler, max_buffered=MIB) as server,
        connect_http2(server.port) as client,
    ):
        for _ in range(30):
            client.request(path, None, "POST", **headers)
        with suppress(ConnectionError):
            for _ in range(30):  # each ping gives the handlers a turn
                await client.ping()
        assert "incomplete_call_bytes" in server.reached


class LargeResponses:
    """Answers with a mebibyte, which it first reserves if the query says so."""

    count = 0

    async def handle(self, request: HttpRequest) -> HttpResponse:
        request.quota.admit()
        if request.query == "reserve":
            await request.quota.reserve(MIB)
            self.count += 1
            await asyncio.Event().wait()
        self.count += 1
        return HttpResponse("text/plain", bytes(MIB))


async def test_unread_responses_stop_further_ones() -> None:
    responses = LargeResponses()
    async with LoopbackServer(responses.handle) as server, connect_http2(server.port) as client:
        client.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 0})
        stream_ids = [client.request("/") for _ in range(12)]
        await eventually(lambda: responses.count > MAX_BACKLOG // MIB)
        await client.ping()
        assert responses.count == MAX_BACKLOG // MIB + 1
        client.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: MIB})
        client.http.increment_flow_control_window(1 << 30)
        client.flush()
        await client.wait_for(ResponseReceived, stream_ids[-1])
        assert not server.reached


async def test_many_unsent_responses_leave_time_for_input(monkeypatch: pytest.MonkeyPatch) -> None:
    update_backlog, update_count = OpenRequests.update_backlog, 0

    def update_slowly(requests: OpenRequests) -> None:
        nonlocal update_count
        if len(requests.backlog) == 300:
            update_count += 1
            time.sleep(0.02)
        update_backlog(requests)

    monkeypatch.setattr(OpenRequests, "update_backlog", update_slowly)
    async with LoopbackServer(echo) as server, connect_http2(server.port) as client:
        client.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 0})
        await client.ping()
        stream_ids = [client.request("/") for _ in range(300)]
        await client.wait_for(ResponseReceived, stream_ids[-1])
        for _ in range(50):
            await client.ping()
        assert update_count < 50
        client.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: MIB})
        client.flush()
        assert await client.response(stream_ids[0]) == ("200", b"POST / ", {})


async def test_connection_builds_few_large_responses_at_a_time() -> None:
    responses = LargeResponses()
    async with LoopbackServer(responses.handle) as server, connect_http2(server.port) as client:
        first, *_ = [client.request("/?reserve") for _ in range(10)]
        await eventually(lambda: responses.count >= MAX_LARGE_REQUESTS)
        client.http.reset_stream(first)
        client.flush()
        await eventually(lambda: responses.count > MAX_LARGE_REQUESTS)
        await client.ping()
        assert responses.count == MAX_LARGE_REQUESTS + 1


async def test_large_bodies_and_large_responses_do_not_wait_for_each_other() -> None:
    async def handler(request: HttpRequest) -> HttpResponse:
        request.quota.admit()
        await request.read(MIB)
        await request.quota.start_call()
        if request.path == "/get":
            await request.quota.reserve(MIB)
        return HttpResponse("text/plain", b"")

    async with LoopbackServer(handler, max_queued=1) as server:
        async with connect_http2(server.port) as client:
            puts = [client.request("/put", None) for _ in range(MAX_LARGE_REQUESTS)]
            for stream_id in puts:
                await client.upload(stream_id, bytes(100_000), is_last=False)
            get = client.request("/get")  # it takes the only slot for a call
            await client.ping()
            for stream_id in puts:
                await client.upload(stream_id, b"x")
            for stream_id in get, *puts:
                await asyncio.wait_for(client.response(stream_id), 10)
        await eventually(lambda: holds_nothing(server))


async def send_in_turns(client: Http2Client, unsent_sizes: dict[int, int]) -> None:
    """Send a frame of each body in turn, as Go does, until the windows allow no more."""
    old_sizes = None
    while unsent_sizes != old_sizes:
        old_sizes = dict(unsent_sizes)
        for stream_id, unsent_size in old_sizes.items():
            size = min(client.http.local_flow_control_window(stream_id), 4096, unsent_size)
            if size > 0:
                unsent_sizes[stream_id] -= size
                client.http.send_data(stream_id, bytes(size), end_stream=size == unsent_size)
        await client.ping()


@pytest.mark.parametrize("size", [60_000, 70_000])
async def test_many_bodies_wait_in_their_client(size: int) -> None:
    is_open = asyncio.Event()

    async def handler(request: HttpRequest) -> HttpResponse:
        request.quota.admit()
        if request.path == "/stream":
            return HttpResponse("text/plain", bytes(await request.read_exactly(5000)))
        body = await request.read(MIB)
        if request.path == "/put":
            await request.quota.start_call()
            await is_open.wait()
        return HttpResponse("text/plain", b"%d" % len(body))

    async with LoopbackServer(handler, max_queued=1, max_buffered=8 * MIB) as server:
        async with connect_http2(server.port) as client:
            stream = client.request("/stream", None)
            await client.ping()
            unsent_sizes = {client.request("/put", None): size for _ in range(150)}
            await send_in_turns(client, unsent_sizes)
            assert any(unsent_sizes.values())
            # Streams and small requests pass meanwhile.
            await client.upload(stream, bytes(5000))
            assert await client.response(stream) == ("200", bytes(5000), {})
            assert await is_served(client)
            is_open.set()
            while any(unsent_sizes.values()):
                await send_in_turns(client, unsent_sizes)
            for stream_id in unsent_sizes:
                assert await client.response(stream_id) == ("200", b"%d" % size, {})
            for _ in "acknowledge the last settings", "get new ones":
                await client.ping()
            assert client.http.remote_settings.initial_window_size == WINDOW
        assert "incomplete_call_bytes" not in server.reached
        await eventually(lambda: holds_nothing(server))


@pytest.mark.parametrize("ending", ["read most", "disconnect"])
async def test_memory_is_free_once_it_is_not_charged(ending: str) -> None:
    async def handler(request: HttpRequest) -> HttpResponse:
        request.quota.admit()
        return HttpResponse("text/plain", bytes(2 * MIB))

    async with LoopbackServer(handler) as server, connect_http2(server.port) as client:
        with traced_memory() as memory_size:
            stream_id = client.request("/")
            await client.read(stream_id, 1)
            assert memory_size() > MIB
            if ending == "disconnect":
                client.close()
                await eventually(lambda: holds_nothing(server))
            else:
                for _ in range(28):
                    await client.read(stream_id, MIB // 16)
            assert memory_size() < MIB


async def test_large_responses_wait_for_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    async def handler(request: HttpRequest) -> HttpResponse:
        request.quota.admit()
        for _ in range(4):  # together, the first parts of all responses fill the quota
            await request.quota.reserve(MIB // 4)
            await asyncio.sleep(0.002)
        return HttpResponse("text/plain", bytes(MIB))

    monkeypatch.setattr(memory_queue, "TIMEOUT", 100.0)
    async with LoopbackServer(handler, max_buffered=2 * MIB) as server, AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connect_http2(server.port)) for _ in range(8)]
        await asyncio.gather(*(client.read(client.request("/"), MIB) for client in clients))
        assert not server.reached


@pytest.mark.parametrize("path", ["/", "/?reserve"])
async def test_largest_holder_of_responses_is_evicted(
    monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    monkeypatch.setattr(memory_queue, "TIMEOUT", 0.02)
    responses = LargeResponses()
    async with LoopbackServer(responses.handle, max_buffered=3 * MIB) as server:
        async with connect_http2(server.port) as hog, connect_http2(server.port) as client:
            for _ in range(3):
                hog.request(path)
            await eventually(lambda: responses.count == 3)
            client.request(path)
            await eventually(lambda: responses.count == 4)
            await hog.wait_closed()
        assert server.reached == {"unread_reply_bytes": 1}
        await eventually(lambda: holds_nothing(server))


# ---------------------------------------------------------------------- connections


async def test_flood_of_connections_evicts_no_caller() -> None:
    stream = Endless(b"one")
    async with (
        LoopbackServer(stream.handle, max_connections=8) as server,
        AsyncExitStack() as stack,
    ):
        callers = [await stack.enter_async_context(connect_http2(server.port)) for _ in range(5)]
        assert await is_served(callers[0])  # it is idle afterwards
        for caller in callers[1:]:
            await caller.read(caller.request("/"), 3)
        for _ in range(20):
            untrusted_client = await stack.enter_async_context(connect_http2(server.port))
            untrusted_client.request("/echo?untrusted", body=None)
            await untrusted_client.ping()
        assert await probe(server.port) == 200
        assert server.reached == {"connections": 18}
        for caller in callers:
            assert await is_served(caller)


async def test_callers_leave_room_for_a_probe() -> None:
    stream = Endless(b"one")
    async with (
        LoopbackServer(stream.handle, max_connections=4) as server,
        AsyncExitStack() as stack,
    ):
        callers = [await stack.enter_async_context(connect_http2(server.port)) for _ in range(4)]
        for caller in callers:
            await caller.read(caller.request("/"), 3)
        assert await probe(server.port) == 200
        await callers[0].wait_closed()
        assert await is_served(callers[1])


async def test_failed_accept_is_logged_and_retried_later(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    accept, attempts = socket.socket.accept, []

    def fail_once(listener: socket.socket) -> object:
        attempts.append(time.monotonic())
        if len(attempts) == 1:
            raise OSError(errno.EMFILE, "Too many open files")
        return accept(listener)

    monkeypatch.setattr(socket.socket, "accept", fail_once)
    async with serving(echo) as port:
        assert await probe(port) == 200
    assert f":{port}: [Errno {errno.EMFILE}] Too many open files" in caplog.text
    assert attempts[1] - attempts[0] > 0.05  # an immediate retry would be a busy loop
