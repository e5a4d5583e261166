"""Slow networks, which clients and servers must not mistake for dead ones.

The networks here transfer some data whenever a client or server checks for progress, so that no
test depends on the speed of the machine.
"""

import socket
from collections import deque
from contextlib import suppress
from threading import Thread
from time import monotonic, sleep
from typing import Any

import pytest

from rpcgen_py.runtime.errors import ReplyTimeout
from rpcgen_py.runtime.transport.client.aio import protocol as aio_protocol
from rpcgen_py.runtime.transport.client.blocking import link as blocking_link
from rpcgen_py.runtime.transport.client.keepalive import Keepalive
from rpcgen_py.runtime.transport.server.aio import stream as asyncio_server_stream
from rpcgen_py.runtime.transport.server.aio.stream import ServerStream
from rpcgen_py.runtime.transport.server.blocking.stream import ThreadedServerStream
from rpcgen_py.runtime.transport.sockets import system as sockets
from rpcgen_py.runtime.transport.sockets.system import (
    MIN_PROGRESS,
    READABLE,
    await_events,
    unacknowledged_bytes,
)
from rpcgen_py.runtime.wire.record_marking import RecordParser
from tests.rpcgen_py.runtime.transport.harness import (
    SECURE_HOST,
    STEP_TIMEOUT,
    Connecting,
    Serving,
    fake_server,
    invoke,
    raw_socket,
    receive_call,
    receive_xids,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import BIG, ECHO, HOLD, echo_of, request

KIB = 1 << 10


class SlowNetwork:
    """A proxy that forwards `PART_SIZE` bytes each time the client checks for progress.

    Tests patch the client's `unacknowledged_bytes` with `transfer_part`.
    """

    PART_SIZE = 100 * KIB

    def __init__(self, address: str) -> None:
        host, _, port = address.removeprefix("tcp://").rpartition(":")
        self._target = host, int(port)
        self._allowed = 16 * KIB  # bytes to forward now; at first, enough for a TLS handshake
        self.part_count = 0
        self._listener = socket.create_server((host, 0))
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * KIB)
        self.address = f"tcp://{host}:{self._listener.getsockname()[1]}"
        self.thread = Thread(target=self._serve, daemon=True)
        self.thread.start()

    def _serve(self) -> None:
        with (
            self._listener,
            self._listener.accept()[0] as client_side,
            socket.create_connection(self._target) as server_side,
        ):
            replies = Thread(
                target=self._transfer,
                args=(server_side, client_side),
                kwargs={"is_slow": False},
                daemon=True,
            )
            replies.start()
            self._transfer(client_side, server_side, is_slow=True)
            replies.join()

    def _transfer(self, source: socket.socket, sink: socket.socket, *, is_slow: bool) -> None:
        with suppress(OSError):
            while data := source.recv(16 * KIB):
                sink.sendall(data)
                if is_slow:
                    self._allowed -= len(data)
                    wait_until(lambda: self._allowed > 0)
        for sock in (source, sink):
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def transfer_part(self, sock: Any) -> int:
        """Forward another part, then return `unacknowledged_bytes(sock)`.

        After the last part, also wait for the reply.
        """
        self.part_count += 1
        remaining = unacknowledged_bytes(sock)
        self._allowed += self.PART_SIZE
        wait_until(lambda: not remaining or unacknowledged_bytes(sock) < remaining)
        if remaining <= 2 * self.PART_SIZE:
            self._allowed = 1 << 30  # no limit any more
            wait_until(lambda: await_events(sock.fileno(), READABLE, 0))
        return unacknowledged_bytes(sock)


@pytest.mark.parametrize("host", ["127.0.0.1", SECURE_HOST], ids=["tcp", "tls"])
@pytest.mark.parametrize("option", ["keepalive", "stall_timeout"])
def test_large_call_arrives_despite_short_timeout(
    connect: Connecting, host: str, option: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with serving(f"tcp://{host}:0") as (_, service, address):
        network = SlowNetwork(address)
        with connect(network.address, **{option: 0.2}) as client:
            for module in (aio_protocol, blocking_link):
                monkeypatch.setattr(module, "unacknowledged_bytes", network.transfer_part)
            assert invoke(client, ECHO, bytes(900 * KIB), STEP_TIMEOUT) == bytes(900 * KIB)
            monkeypatch.undo()
        network.thread.join()
        assert network.part_count > 2
        assert len(service.seen) == 1


def test_large_reply_may_exceed_stall_timeout(connect: Connecting) -> None:
    def serve(sock: socket.socket) -> None:
        reply = echo_of(receive_call(sock))
        for start in range(0, len(reply), 10 * KIB):
            sock.sendall(reply[start : start + 10 * KIB])
            sleep(0.03)

    start = monotonic()
    with fake_server(serve) as address, connect(address, stall_timeout=1.5) as client:
        assert invoke(client, ECHO, bytes(600 * KIB), STEP_TIMEOUT) == bytes(600 * KIB)
    assert monotonic() - start > 1.5


def test_stall_timeout_ends_call(
    connect: Connecting,
) -> None:
    with (
        serving() as (_, _, address),
        connect(address, stall_timeout=0.05) as client,
        pytest.raises(ReplyTimeout),
    ):
        invoke(client, HOLD, b"x", STEP_TIMEOUT)


def test_server_that_receives_earlier_calls_is_alive() -> None:
    keepalive = Keepalive(1.0)
    assert keepalive.check(last_received=0.0, now=1.0, sent=1000, undelivered=900)
    assert keepalive.check(last_received=0.0, now=2.0, sent=1100, undelivered=500)
    assert keepalive.check(last_received=0.0, now=3.0, sent=5000, undelivered=4100)
    assert keepalive.check(last_received=0.0, now=4.0, sent=5000, undelivered=3000)
    # The server has had a keepalive call for a second, but has not replied.
    assert not keepalive.check(last_received=0.0, now=5.0, sent=5000, undelivered=100)


def test_network_without_progress_is_dead() -> None:
    keepalive = Keepalive(1.0)
    assert keepalive.check(last_received=0.0, now=1.0, sent=1000, undelivered=900)
    assert not keepalive.check(last_received=0.0, now=2.0, sent=2000, undelivered=1900)


def test_connection_is_not_idle_while_call_arrives(
    serving: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Send another part of the call before each of the server's checks for idle clients."""
    received_sizes: list[int] = []
    check_times = deque[float]()  # one timestamp for each idle check the server may run
    feed, sweep, sweep_async = RecordParser.feed, ThreadedServerStream.sweep, ServerStream.sweep

    def feed_and_count(parser: RecordParser, data: bytes) -> None:
        feed(parser, data)
        received_sizes.append(len(data))

    def sweep_once(stream: ThreadedServerStream, _now: float, interval: float) -> None:
        if check_times:
            sweep(stream, check_times.popleft(), interval)

    def sweep_async_once(stream: ServerStream, interval: float) -> None:
        if check_times:
            check_times.popleft()
            sweep_async(stream, interval)

    monkeypatch.setattr(RecordParser, "feed", feed_and_count)
    monkeypatch.setattr(ThreadedServerStream, "sweep", sweep_once)
    monkeypatch.setattr(ServerStream, "sweep", sweep_async_once)
    call = memoryview(request(ECHO, bytes(900 * KIB), xid=7))
    with serving(idle_timeout=0.1) as (_, _, address), raw_socket(address) as client:
        now = monotonic()
        while len(call) > 50 * KIB:
            received_sizes.clear()
            client.sendall(call[: 50 * KIB])
            call = call[50 * KIB :]
            wait_until(lambda: sum(received_sizes) == 50 * KIB)
            now += 0.06  # two such steps are longer than `idle_timeout`
            check_times.append(now)
            wait_until(lambda: not check_times)
        client.sendall(call)
        assert receive_xids(client, 1) == [7]


def test_slow_reply_is_sent_completely(serving: Serving, monkeypatch: pytest.MonkeyPatch) -> None:
    """Read so slowly that sending the whole reply takes longer than `send_timeout`."""
    size = 12 << 20
    received_sizes: list[int] = []
    check_count = 0

    def receive() -> None:
        await_events(client, READABLE, 0.01)
        with suppress(BlockingIOError):
            received_sizes.append(len(client.recv(64 * KIB)))

    def receive_and_check(sock: Any) -> int:
        """Read just enough to count as progress, then return `unacknowledged_bytes(sock)`."""
        nonlocal check_count
        remaining = unacknowledged_bytes(sock)
        while unacknowledged_bytes(sock) > max(remaining - MIN_PROGRESS, 0):
            receive()
        check_count += 1
        return unacknowledged_bytes(sock)

    with serving(send_timeout=0.5) as (_, _, address), raw_socket(address) as client:
        for module in (asyncio_server_stream, sockets):
            monkeypatch.setattr(module, "unacknowledged_bytes", receive_and_check)
        client.setblocking(False)  # two threads read, and neither may wait for the other's data
        client.sendall(request(BIG, b"%d" % size))
        wait_until(lambda: check_count > 5)
        deadline = monotonic() + STEP_TIMEOUT
        while sum(received_sizes) < size:
            receive()
            assert received_sizes[-1:] != [0], "the server has closed the connection"
            assert monotonic() < deadline
