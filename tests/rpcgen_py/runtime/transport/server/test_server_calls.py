"""Calls to every server: batched and large ones, immediate and late replies, repeated calls."""

import os
import socket
import threading
import time
from contextlib import suppress
from pathlib import Path

import pytest

from rpcgen_py.runtime.errors import RemoteSystemError
from rpcgen_py.runtime.generated import Context
from rpcgen_py.runtime.programs.context import Peer
from rpcgen_py.runtime.protocol import hooked_server_core
from rpcgen_py.runtime.transport.client.connect import connect
from rpcgen_py.runtime.transport.server.aio import server as asyncio_server
from rpcgen_py.runtime.transport.server.blocking.stream import RECEIVE_SIZE
from rpcgen_py.runtime.transport.server.datagram import Endpoint, Source
from rpcgen_py.runtime.transport.server.listeners import bind
from rpcgen_py.runtime.transport.sockets.system import DatagramPeer
from rpcgen_py.runtime.wire.address import parse_address
from tests.rpcgen_py.runtime.transport.harness import (
    CONCURRENT_SERVERS,
    STEP_TIMEOUT,
    TCP,
    UDP,
    Serving,
    in_thread,
    invoke,
    listen_address,
    on_concurrent_loops,
    on_concurrent_servers,
    on_loops,
    over_streams,
    raw_socket,
    receive_call,
    receive_xids,
    reset_at_close,
    wait_until,
    wait_until_closed,
)
from tests.rpcgen_py.runtime.transport.harness import serving as serving_by_threads
from tests.rpcgen_py.runtime.transport.service import (
    BIG,
    ECHO,
    FAIL,
    HOLD,
    SILENT,
    AsyncService,
    Service,
    procedure,
    request,
    requests,
)
from tests.rpcgen_py.runtime.wire.messages import (
    PROC_UNAVAIL,
    SUCCESS,
    SYSTEM_ERR,
    accepted,
    opaque,
)

pytestmark = pytest.mark.core

MIB = 1 << 20


@over_streams
def test_batched_calls_get_replies_in_order(
    serving: Serving, transport: str, tmp_path: Path
) -> None:
    with (
        serving(listen_address(transport, tmp_path)) as (_, _, address),
        raw_socket(address) as peer,
    ):
        peer.sendall(b"".join(request(ECHO, bytes(xid % 50), xid=xid) for xid in range(2000)))
        assert receive_xids(peer, 2000) == list(range(2000))


def test_large_reply_does_not_wait_for_next_call(
    serving: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Send two calls together. The second blocks the server until the first reply has arrived."""
    has_reply = threading.Event()

    def await_reply(*_: object) -> bytes:
        return b"in time" if has_reply.wait(STEP_TIMEOUT) else b""

    for service_class in (Service, AsyncService):
        monkeypatch.setattr(service_class, "ECHO", await_reply)
    with serving() as (_, _, address), raw_socket(address) as peer:
        peer.sendall(request(BIG, b"20000", xid=1) + request(ECHO, xid=2))
        assert receive_xids(peer, 1) == [1]
        has_reply.set()
        assert b"in time" in receive_call(peer)


@pytest.mark.parametrize("size", [1, 100, 65535, 65537, 5 * MIB])
def test_large_call_among_small_ones(serving: Serving, size: int) -> None:
    sizes = [9, 9, size, 9, 9]
    with serving() as (_, service, address), raw_socket(address) as peer:
        calls = b"".join(request(ECHO, bytes(sizes[xid]), xid=xid) for xid in range(5))
        in_thread(lambda: peer.sendall(calls))
        assert receive_xids(peer, 5) == [0, 1, 2, 3, 4]
        assert [len(arg) for arg in service.seen] == sizes


@on_concurrent_servers
def test_replies_are_sent_as_handlers_finish(serving: Serving) -> None:
    with serving() as (_, service, address), raw_socket(address) as peer:
        peer.sendall(request(HOLD, xid=1) + request(HOLD, xid=2) + request(ECHO, xid=3))
        assert receive_xids(peer, 1) == [3]
        service.release_all()
        assert sorted(receive_xids(peer, 2)) == [1, 2]


def test_unread_late_replies_stay_in_order(serving: Serving) -> None:
    with serving() as (_, service, address), raw_socket(address) as peer:
        service.defer_replies()
        peer.sendall(b"".join(request(HOLD, xid=xid) for xid in range(8)))
        wait_until(lambda: len(service.futures) == 8)
        for number, future in enumerate(service.futures):
            future.set_result(bytes([number]) * (2 * MIB))
        assert receive_xids(peer, 8) == list(range(8))


def test_half_closed_connection_gets_replies(serving: Serving) -> None:
    """Half-close the connection after the calls, as `nc` does. The server must still reply."""
    with serving() as (_, _, address), raw_socket(address) as peer:
        peer.sendall(request(ECHO, xid=1) + request(BIG, b"3000000", xid=2))
        peer.shutdown(socket.SHUT_WR)
        assert receive_xids(peer, 2) == [1, 2]
        assert peer.recv(1) == b""


@on_concurrent_loops
def test_half_close_cancels_running_calls(serving: Serving) -> None:
    with serving() as (_, service, address), raw_socket(address) as peer:
        peer.sendall(request(HOLD, xid=1) + request(ECHO, xid=2) + request(HOLD, xid=3))
        peer.shutdown(socket.SHUT_WR)
        assert receive_xids(peer, 1) == [2]
        wait_until(service.contexts[0].cancelled)  # the client may have disconnected completely
        service.release_all()
        assert sorted(receive_xids(peer, 2)) == [1, 3]
        assert wait_until_closed(peer)


@pytest.mark.timed
@on_concurrent_servers
@pytest.mark.parametrize("call_count", [3, 5])
def test_disconnect_cancels_running_calls(serving: Serving, call_count: int) -> None:
    """Disconnect while 3 calls are running. If more are queued, the server has paused reading."""
    with serving(max_queued=3, evict_after=0.1) as (_, service, address):
        notified: list[int] = []
        with raw_socket(address) as peer:
            peer.sendall(requests(HOLD, call_count))
            wait_until(lambda: service.held == 3)
            assert not service.contexts[0].cancelled()
            for number, context in enumerate(service.contexts):
                context.on_cancel(lambda number=number: notified.append(number))
        wait_until(lambda: sorted(notified) == [0, 1, 2])
        assert all(context.cancelled() for context in service.contexts)


def test_connection_reset_before_accept_is_harmless(serving: Serving) -> None:
    with serving() as (_, _, address):
        for _ in range(20):  # some must be reset before the server accepts them
            with raw_socket(address) as peer:
                reset_at_close(peer)
        with connect(address) as client:
            assert invoke(client, ECHO, b"hello") == b"hello"


@pytest.mark.timed
def test_call_timeout_sets_deadline(serving: Serving) -> None:
    with serving(call_timeout=7) as (_, service, address), connect(address) as client:
        start = time.monotonic()
        invoke(client, ECHO)
        deadline = service.contexts[0].deadline
        assert deadline is not None
        assert start + 7 <= deadline <= time.monotonic() + 7


def test_unix_socket_identifies_client_process(serving: Serving, tmp_path: Path) -> None:
    path = tmp_path / "socket"
    with serving(f"unix://{path}") as (_, service, address), connect(address) as client:
        invoke(client, ECHO)
        peer = service.contexts[0].peer
        assert peer == Peer("unix", process=(os.getpid(), os.geteuid(), os.getegid()))
        assert str(os.getpid()) in str(peer)
        assert path.exists()
    assert not path.exists()


def test_busy_udp_caller_does_not_evict_a_reply(serving: Serving) -> None:
    payment = request(ECHO, b"pay")[4:]
    with (
        serving(UDP, max_datagram=64000) as (_, service, address),
        raw_socket(address) as payer,
        connect(address) as other,
    ):
        payer.send(payment)
        reply = payer.recv(100)
        for _ in range(600):  # more than the cache holds
            invoke(other, BIG, b"60000")
        payer.send(payment)
        assert payer.recv(100) == reply
        assert service.seen.count(b"pay") == 1


RETRANSMIT_AFTER = 0.1
"""Seconds after which clients retransmit a call."""


def receive_sorted_xids(sock: socket.socket, count: int) -> list[int]:
    """Receive `count` replies; return their xids, sorted."""
    return sorted(receive_xids(sock, count))


@pytest.mark.parametrize(
    "serving", ["threads", "threads deferred", *CONCURRENT_SERVERS], indirect=True
)
@pytest.mark.parametrize("in_one_write", [True, False])
def test_calls_repeated_while_running(serving: Serving, in_one_write: bool) -> None:
    calls = [request(HOLD, b"1", xid=1), request(ECHO, b"2", xid=2), request(HOLD, b"3", xid=3)]
    with serving() as (_, service, address), raw_socket(address) as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for data in [b"".join(calls)] if in_one_write else calls:
            sock.sendall(data)
            wait_until(lambda: b"1" in service.seen)
        sock.sendall(calls[0])
        sock.sendall(calls[2] + calls[0] + request(ECHO, b"4", xid=4))
        if isinstance(service, Service) and service.futures is None:
            time.sleep(RETRANSMIT_AFTER)  # it looks for retransmissions only after a slow call
        else:
            wait_until(lambda: b"4" in service.seen)  # so it has read the retransmissions
        service.release_all()
        assert receive_sorted_xids(sock, 4) == [1, 2, 3, 4]
        sock.sendall(request(ECHO, b"5", xid=5))
        assert receive_sorted_xids(sock, 1) == [5]
        assert sorted(service.seen) == [b"1", b"2", b"3", b"4", b"5"]


@pytest.mark.parametrize("xids", [(1, 1, 1), (1, 2, 1)])
def test_xid_can_be_reused_after_reply(serving: Serving, xids: tuple[int, ...]) -> None:
    """Use the same xid again after the reply, as simple clients do."""
    with serving() as (_, service, address), raw_socket(address) as sock:
        service.release_all()
        for xid in xids:
            time.sleep(RETRANSMIT_AFTER)
            for method in (ECHO, HOLD):
                sock.sendall(request(method, b"x", xid=xid))
                assert receive_sorted_xids(sock, 1) == [xid]
        assert len(service.seen) == 6


@pytest.mark.parametrize("serving", ["threads", *CONCURRENT_SERVERS], indirect=True)
@pytest.mark.parametrize("is_replayed", [True, False])
def test_calls_repeated_over_new_connections(serving: Serving, is_replayed: bool) -> None:
    """Retransmit a call over a new connection, both while it is running and after the reply."""
    call = request(HOLD, b"x", xid=7)
    with serving(replay_across_connections=is_replayed) as (_, service, address):
        with raw_socket(address) as first, raw_socket(address) as second:
            first.sendall(call)
            wait_until(lambda: service.held == 1)
            second.sendall(call)
            if not is_replayed:
                wait_until(lambda: service.held == 2)
            service.release_all()
            assert receive_sorted_xids(first, 1) == receive_sorted_xids(second, 1) == [7]
        with raw_socket(address) as third:
            third.sendall(call)
            assert receive_sorted_xids(third, 1) == [7]
            third.sendall(request(HOLD, b"y", xid=7))
            assert receive_sorted_xids(third, 1) == [7]
        assert len(service.seen) == (2 if is_replayed else 4)


@pytest.mark.logs_traceback("LookupError")
def test_error_is_replayed_over_new_connection(serving: Serving) -> None:
    with serving(replay_across_connections=True) as (_, service, address):
        for _ in range(2):
            with raw_socket(address) as peer:
                peer.sendall(request(FAIL, xid=7))
                assert receive_call(peer) == accepted(SYSTEM_ERR, xid=7)
        assert len(service.seen) == 1


@on_concurrent_servers
def test_stop_ends_call_and_its_waiting_duplicate(
    serving: Serving, caplog: pytest.LogCaptureFixture
) -> None:
    call = request(HOLD, b"x", xid=7)
    with (
        serving(replay_across_connections=True) as (server, service, address),
        raw_socket(address) as first,
        raw_socket(address) as second,
    ):
        first.sendall(call)
        wait_until(lambda: service.held == 1)
        second.sendall(call + request(ECHO, b"after the duplicate", xid=8))
        assert receive_xids(second, 1) == [8]
        server.stop(grace=0)
        assert wait_until_closed(first)
        assert wait_until_closed(second)
    assert service.seen == [b"x", b"after the duplicate"]
    assert not [record for record in caplog.records if record.exc_info]


def test_running_call_does_not_expire_from_reply_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    elapsed = 0.0
    monkeypatch.setattr(hooked_server_core, "monotonic", lambda: time.monotonic() + elapsed)
    call = request(HOLD, b"x", xid=7)
    with serving_by_threads(replay_across_connections=True) as (_, service, address):
        with (
            raw_socket(address) as first,
            raw_socket(address) as second,
            raw_socket(address) as third,
        ):
            for sock in (first, second, third):
                sock.sendall(call)
                wait_until(lambda: service.held == 1)
                time.sleep(RETRANSMIT_AFTER)
                elapsed += 100.0  # in total, longer than replies stay cached
            service.release_all()
            assert (
                receive_sorted_xids(first, 1)
                == receive_sorted_xids(second, 1)
                == receive_sorted_xids(third, 1)
                == [7]
            )
        assert len(service.seen) == 1


class Slow(Service):
    """A handler so slow that the client may have retransmitted the call."""

    def ECHO(self, arg: bytes, context: Context) -> bytes:
        self.record_call(arg, context)
        self.release.wait(RETRANSMIT_AFTER)
        return arg


def test_slow_server_does_not_read_ahead() -> None:
    calls = b"".join(request(ECHO, bytes(956), xid=xid) for xid in range(1 << 10))  # 1 MB
    sent_size = 0
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        with (
            serving_by_threads(listener, service=Slow()) as (_, service, address),
            raw_socket(address) as sock,
        ):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)
            sock.setblocking(False)
            while len(service.seen) < 15:
                with suppress(BlockingIOError):
                    sent_size += sock.send(calls[sent_size % len(calls) :])
                time.sleep(0.001)
    assert sent_size < 10 * RECEIVE_SIZE


def datagram(*args: object, **options: int) -> bytes:
    """Return the call that `request` returns, without its record mark."""
    return request(*args, **options)[4:]  # type: ignore[arg-type]  # the same arguments


def test_repeated_call_gets_cached_reply(serving: Serving) -> None:
    with serving(UDP) as (_, service, address), raw_socket(address) as peer:
        for _ in range(5):
            peer.send(datagram(ECHO, b"once"))
            assert peer.recv(65536) == accepted(SUCCESS, opaque(b"once"), xid=1)
        assert service.seen == [b"once"]


@pytest.mark.parametrize("serving", ["threads", *CONCURRENT_SERVERS], indirect=True)
def test_running_call_is_not_started_again(serving: Serving) -> None:
    with serving(UDP) as (_, service, address), raw_socket(address) as peer:
        for _ in range(5):
            peer.send(datagram(HOLD, b"once"))
        wait_until(lambda: service.seen)
        peer.send(datagram(ECHO, b"meanwhile", xid=2))
        assert peer.recv(65536) == accepted(SUCCESS, opaque(b"meanwhile"), xid=2)
        service.release_all()
        assert peer.recv(65536) == accepted(SUCCESS, opaque(b"once"), xid=1)
        peer.send(datagram(HOLD, b"once"))
        assert peer.recv(65536) == accepted(SUCCESS, opaque(b"once"), xid=1)
        assert service.seen.count(b"once") == 1


def test_same_xid_from_another_client(serving: Serving) -> None:
    with (
        serving(UDP) as (_, service, address),
        raw_socket(address) as peer,
        raw_socket(address) as other,
    ):
        for sock, arg in ((peer, b"a"), (other, b"a"), (peer, b"b")):
            sock.send(datagram(ECHO, arg))
            assert sock.recv(65536) == accepted(SUCCESS, opaque(arg), xid=1)
        assert service.seen == [b"a", b"a", b"b"]


@pytest.mark.logs_traceback("LookupError")
def test_error_reply_is_cached(serving: Serving) -> None:
    with serving(UDP) as (_, service, address), raw_socket(address) as peer:
        for _ in range(2):
            peer.send(datagram(FAIL))
            assert peer.recv(65536) == accepted(SYSTEM_ERR, xid=1)
            peer.send(datagram(procedure(99, "UNKNOWN"), xid=2))
            assert peer.recv(65536) == accepted(PROC_UNAVAIL, xid=2)
        assert len(service.seen) == 1


def test_repeated_one_way_call_is_executed_once(serving: Serving) -> None:
    with serving(UDP) as (_, service, address), raw_socket(address) as peer:
        for _ in range(3):
            peer.send(datagram(SILENT, b"once"))
        peer.send(datagram(ECHO, b"next", xid=2))
        assert peer.recv(65536) == accepted(SUCCESS, opaque(b"next"), xid=2)
        wait_until(lambda: service.seen.count(b"once") == 1)


def test_too_large_reply_over_udp_is_error(
    serving: Serving, caplog: pytest.LogCaptureFixture
) -> None:
    with serving(UDP) as (_, _, address), connect(address) as client:
        # A reply is limited to 8800 bytes, including its header.
        assert len(invoke(client, BIG, b"8700")) == 8700
        with pytest.raises(RemoteSystemError, match="TCP"):
            invoke(client, BIG, b"8800")
    assert "too large for UDP" in caplog.text


@on_loops
def test_excess_datagrams_are_dropped(serving: Serving, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asyncio_server, "RESERVED_CALLS", 2)
    receive = Endpoint.receive
    received: list[tuple[bytes, Source]] = []

    def receive_and_record(endpoint: Endpoint) -> tuple[bytes, Source]:
        received.append(receive(endpoint))
        return received[-1]

    monkeypatch.setattr(Endpoint, "receive", receive_and_record)
    with (
        serving(TCP, max_queued_total=3) as (server, service, address),
        raw_socket(address) as other,
    ):
        other.sendall(request(HOLD))
        wait_until(lambda: service.held == 1)
        with raw_socket(str(server.listen(UDP))) as peer:
            # The TCP call and two datagrams reach the limit, so the other two are dropped.
            for xid in range(1, 5):
                peer.send(datagram(HOLD, b"%d" % xid, xid=xid))
            wait_until(lambda: len(received) == 4)
            service.release_all()
            assert {peer.recv(65536)[:4] for _ in range(2)} == {(1).to_bytes(4), (2).to_bytes(4)}
            peer.send(datagram(HOLD, b"3", xid=3))
            assert peer.recv(65536)[:4] == (3).to_bytes(4)
    assert service.seen == [b"", b"1", b"2", b"3"]  # only the retransmitted one has run


@pytest.mark.timed
@pytest.mark.parametrize(
    ("host", "called_host"),
    [
        ("127.0.0.1", "127.0.0.1"),
        ("0.0.0.0", "127.0.0.1"),
        ("0.0.0.0", "127.0.0.77"),
        pytest.param("[::1]", "::1", marks=pytest.mark.needs("::1")),
        pytest.param("[::]", "::1", marks=pytest.mark.needs("::1")),
    ],
)
def test_reply_comes_from_called_address(host: str, called_host: str) -> None:
    (listener,) = bind(parse_address(f"udp://{host}:0"))
    family = socket.AF_INET6 if ":" in called_host else socket.AF_INET
    try:
        endpoint = Endpoint(listener)
        with socket.socket(family, socket.SOCK_DGRAM) as client:
            client.settimeout(10)
            client.connect((called_host, listener.address.port))  # the kernel drops other replies
            client.send(b"call")
            data, source = endpoint.receive()
            assert data == b"call"
            client_host, client_port = client.getsockname()[:2]
            assert source.peer == DatagramPeer(
                "udp", client_host, client_port, called_host, local_port=listener.address.port
            )
            endpoint.reply(bytes(4) + b"reply", source)  # `reply` removes the record mark
            assert client.recv(100) == b"reply"
    finally:
        listener.close()


def test_each_datagram_has_its_own_state(serving: Serving) -> None:
    with serving(UDP) as (_, service, address), connect(address) as client:
        for _ in range(2):
            invoke(client, ECHO)
        first, second = service.contexts
        first.state["seen"] = 1
        assert second.state == {}
