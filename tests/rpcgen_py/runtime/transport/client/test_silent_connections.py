"""Clients abandon unresponsive servers and connections, but wait for slow ones."""

import asyncio
import itertools
import socket
import threading
import time
from contextlib import suppress

import pytest

from rpcgen_py.runtime.errors import ConnectionLostError, NotSentError, ReplyTimeout
from rpcgen_py.runtime.transport.client.blocking import link
from rpcgen_py.runtime.transport.client.blocking.stream import MAX_RETIRED_LINKS
from rpcgen_py.runtime.transport.client.connect import connect as connect_blocking
from rpcgen_py.runtime.transport.client.connect import connect_async
from rpcgen_py.runtime.transport.client.keepalive import Keepalive
from tests.rpcgen_py.runtime.transport.harness import (
    LOOPS,
    STEP_TIMEOUT,
    Connecting,
    background,
    connecting,
    fake_server,
    in_thread,
    invoke,
    raw_socket,
    receive_call,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, HOLD, echo_of
from tests.rpcgen_py.runtime.wire.messages import SUCCESS, accepted, record

SHORT_TIMEOUT = 0.1


def test_other_calls_keep_their_connection(connect: Connecting) -> None:
    with serving() as (server, service, address), connect(address, timeout=STEP_TIMEOUT) as client:
        service.defer_replies()
        slow = [client.submit(HOLD, arg) for arg in (b"1", b"2")]
        wait_until(lambda: service.held == 2)
        for count in (3, 4):  # each timeout makes the client switch connections
            with pytest.raises(ReplyTimeout):
                invoke(client, HOLD, b"late", SHORT_TIMEOUT)
            slow.append(client.submit(HOLD, b"%d" % count))
            held = len(slow) + count - 2  # including the calls that timed out
            wait_until(lambda: service.held == held)  # noqa: B023 (called at once)
        service.release_all()
        assert [call.result() for call in slow] == [b"1", b"2", b"3", b"4"]
        assert invoke(client, ECHO, b"x") == b"x"
        wait_until(lambda: server.connections == 1)
    assert sorted(service.seen) == sorted([b"1", b"2", b"3", b"4", b"late", b"late", b"x"])


@pytest.mark.timed
def test_connection_is_kept_while_server_replies() -> None:
    """Let a call time out after the server has replied to a later one."""
    with serving() as (_, service, address), connecting("blocking", address) as client:
        service.defer_replies()
        late = client.submit(HOLD, b"late")
        assert invoke(client, ECHO, b"x") == b"x"
        with pytest.raises(ReplyTimeout):
            late.result(0.01)
        assert invoke(client, ECHO, b"x") == b"x"
        assert len({context.peer for context in service.contexts}) == 1


@pytest.mark.timed
def test_silence_counts_from_the_end_of_the_wait_for_a_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The connection dies after a reply that arrived while the next call waited for its turn."""
    monkeypatch.setattr(link, "CHECK_AFTER", STEP_TIMEOUT)  # the fast path, on any machine
    connections, is_called = itertools.count(), threading.Event()

    def serve(sock: socket.socket) -> None:
        is_first = next(connections) == 0
        reply = echo_of(receive_call(sock))
        is_called.set()
        for part in (reply[:8], reply[8:]):  # a reply in parts has its time of arrival recorded
            time.sleep(SHORT_TIMEOUT / 2)
            sock.sendall(part)
        while is_first:
            receive_call(sock)

    with fake_server(serve) as address, connect_blocking(address, timeout=STEP_TIMEOUT) as client:
        first = in_thread(lambda: invoke(client, ECHO, b"first"))
        assert is_called.wait(STEP_TIMEOUT)
        with pytest.raises(ReplyTimeout):
            invoke(client, ECHO, b"second", 5 * SHORT_TIMEOUT)
        assert first.result() == b"first"
        assert invoke(client, ECHO, b"third") == b"third"


@pytest.mark.parametrize("loop", LOOPS)
async def test_asyncio_connection_is_kept_while_server_replies(loop: str) -> None:
    """Let a call time out after the server has replied to a later one.

    The timeout starts with the call. If a busy host lets it expire too early, try a longer one.
    """
    for attempt in itertools.count():
        with serving() as (_, service, address):
            service.defer_replies()
            async with connect_async(address, timeout=STEP_TIMEOUT) as client:
                timeout = 0.02 * 2**attempt
                late = asyncio.create_task(client.call(HOLD, HOLD.pack_args(b"late"), timeout))
                assert await client.submit(ECHO, b"x") == b"x"
                if late.done():
                    assert isinstance(late.exception(), ReplyTimeout | NotSentError)
                    continue
                with pytest.raises(ReplyTimeout):
                    await late
                assert await client.submit(ECHO, b"x") == b"x"
                assert len({context.peer for context in service.contexts}) == 1
                return


@pytest.mark.timed
def test_number_of_old_connections_is_limited() -> None:
    with serving() as (server, service, address), connecting("blocking", address) as client:
        service.defer_replies()
        for _ in range(MAX_RETIRED_LINKS + 5):
            client.submit(HOLD, b"")
            with pytest.raises(ReplyTimeout):
                invoke(client, HOLD, b"", timeout=0.01)
        wait_until(lambda: server.connections <= MAX_RETIRED_LINKS)


def test_close_wakes_a_thread_on_an_old_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link, "WAKE_TIMEOUT", 2 * STEP_TIMEOUT)
    with serving() as (_, service, address), connect_blocking(address) as client:
        service.defer_replies()
        held = client.submit(HOLD, b"")
        with pytest.raises(ReplyTimeout):
            client.submit(HOLD, b"").result(0.01)
        invoke(client, ECHO, b"over the next connection")
        waiting = in_thread(lambda: held.result(2 * STEP_TIMEOUT))
        time.sleep(SHORT_TIMEOUT)
        in_thread(client.close).result(STEP_TIMEOUT)
        assert isinstance(waiting.exception(STEP_TIMEOUT), ConnectionLostError)


def test_user_socket_without_address_is_not_replaced(connect: Connecting) -> None:
    with serving() as (_, service, address), raw_socket(address) as sock:
        service.defer_replies()
        with connect(None, sock=sock) as client:
            pending = client.submit(HOLD, b"held")
            wait_until(lambda: service.held == 1)
            with pytest.raises(ReplyTimeout):
                invoke(client, HOLD, b"", SHORT_TIMEOUT)
            service.release_all()
            assert pending.result() == b"held"
            assert invoke(client, ECHO, b"x") == b"x"


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("delay", [0.3, 0.01], ids=["late", "at once"])
async def test_dead_connection_is_abandoned_after_cancel(loop: str, delay: float) -> None:
    """Cancel a call after `delay` seconds. The next call must not use a dead connection.

    If the first call is cancelled at once, the missing reply does not prove the connection dead.
    Then a second call has to time out.
    """
    connections = itertools.count()
    large = ECHO.pack_args(bytes(15 << 20))  # more than the sockets can buffer

    def serve(sock: socket.socket) -> None:
        is_alive = next(connections) > 0  # the first connection is dead
        while is_alive:
            sock.sendall(echo_of(receive_call(sock)))

    with fake_server(serve) as address:
        async with await connect_async(address) as client:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(delay):
                    await client.call(ECHO, large)
            if delay < 0.3:
                # On a busy machine, the cancellation is late, and this call gets a new connection.
                with suppress(NotSentError, ReplyTimeout):
                    await client.call(ECHO, ECHO.pack_args(b"x"), timeout=0.5)
            assert await client.call(ECHO, ECHO.pack_args(b"x"), STEP_TIMEOUT) == b"x"


@pytest.mark.parametrize("loop", LOOPS)
async def test_keepalive_detects_dead_server_after_cancel(loop: str) -> None:
    connections = itertools.count()

    def serve(sock: socket.socket) -> None:
        if next(connections):  # the first connection is dead
            sock.sendall(echo_of(receive_call(sock)))

    with fake_server(serve) as address:
        async with await connect_async(address, keepalive=SHORT_TIMEOUT) as client:
            large = asyncio.create_task(client.call(ECHO, ECHO.pack_args(bytes(15 << 20))))
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            large.cancel()
            assert await client.call(ECHO, ECHO.pack_args(b"x"), STEP_TIMEOUT) == b"x"


@pytest.mark.parametrize("loop", LOOPS)
def test_old_connection_closes_when_its_call_is_cancelled(loop: str) -> None:
    async def cancel_older_call(address: str) -> None:
        async with await connect_async(address) as client:
            older = asyncio.create_task(client.call(HOLD, HOLD.pack_args(b"1"), 2 * STEP_TIMEOUT))
            await asyncio.to_thread(wait_until, lambda: service.held == 1)
            with pytest.raises(ReplyTimeout):
                await client.call(HOLD, HOLD.pack_args(b"2"), SHORT_TIMEOUT)
            older.cancel()
            await asyncio.to_thread(wait_until, lambda: server.connections == 0)

    with serving() as (server, service, address), background(loop) as thread_loop:
        service.defer_replies()
        thread_loop.run(cancel_older_call(address))


KEEPALIVE = 0.3
"""The interval in seconds, long enough for a busy machine."""

MIB = 1 << 20


def test_hanging_server_is_abandoned(connect: Connecting) -> None:
    with (
        fake_server(receive_call) as address,
        connect(address, keepalive=KEEPALIVE) as client,
        pytest.raises(ConnectionLostError, match="no reply to a keepalive call"),
    ):
        invoke(client, ECHO, b"x", STEP_TIMEOUT)


def test_server_that_reads_nothing_is_abandoned(connect: Connecting) -> None:
    start = time.monotonic()
    with (
        fake_server(lambda _: None) as address,
        connect(address, keepalive=KEEPALIVE) as client,
        pytest.raises((NotSentError, ConnectionLostError)),
    ):
        invoke(client, ECHO, bytes(15 * MIB), STEP_TIMEOUT)
    assert time.monotonic() - start < STEP_TIMEOUT / 2


def reply_late(sock: socket.socket) -> int:
    """Reply to a call late; return the number of keepalive calls that arrived meanwhile."""
    keepalive_calls = 0
    first_call = receive_call(sock)
    end = time.monotonic() + 8 * KEEPALIVE
    sock.settimeout(KEEPALIVE)
    while time.monotonic() < end:
        try:
            call = receive_call(sock)
        except TimeoutError:
            continue
        assert call[20:24] == bytes(4), "a keepalive call does not call procedure 0"
        keepalive_calls += 1
        sock.sendall(record(accepted(SUCCESS, xid=int.from_bytes(call[:4]))))
    sock.sendall(echo_of(first_call))
    return keepalive_calls


def test_slow_server_gets_few_keepalive_calls(connect: Connecting) -> None:
    counts: list[int] = []
    with (
        fake_server(lambda sock: counts.append(reply_late(sock))) as address,
        connect(address, keepalive=KEEPALIVE) as client,
    ):
        assert invoke(client, ECHO, b"late", STEP_TIMEOUT) == b"late"
    assert 1 <= counts[0] <= 5


def test_busy_client_does_not_abandon_server() -> None:
    async def compute() -> None:
        while True:
            time.sleep(1.2 * KEEPALIVE)  # noqa: ASYNC251 (no other task may run)
            await asyncio.sleep(0)

    async def call(address: str) -> bytes:
        async with await connect_async(address, keepalive=KEEPALIVE) as client:
            computing = asyncio.create_task(compute())
            try:
                return await client.call(ECHO, ECHO.pack_args(b"late"), STEP_TIMEOUT)
            finally:
                computing.cancel()

    with fake_server(reply_late) as address:
        assert asyncio.run(call(address)) == b"late"


def test_keepalive_interval_grows_while_server_responds() -> None:
    keepalive, reply_time, call_times = Keepalive(1.0), 0.0, []
    while reply_time < 20:
        now = keepalive.next_check(reply_time)
        assert keepalive.check(reply_time, now)
        call_times.append(now)
        reply_time = now + 0.25
    # The interval begins at the last reply, and doubles from 1 to 4 seconds.
    assert call_times == [1, 3.25, 7.5, 11.75, 16, 20.25]
    keepalive.reset()
    assert keepalive.next_check(reply_time) == reply_time + 1


def test_server_is_lost_after_second_interval() -> None:
    keepalive = Keepalive(1.0)
    assert keepalive.check(last_received=0.0, now=1.0)
    assert keepalive.next_check(last_received=0.0) == 2
    assert not keepalive.check(last_received=0.0, now=2.0)


def test_late_check_sends_another_keepalive_call() -> None:
    keepalive = Keepalive(1.0)
    assert keepalive.check(last_received=0.0, now=1.0)
    assert keepalive.check(last_received=0.0, now=9.0)
    assert not keepalive.check(last_received=0.0, now=10.0)
