"""Every client over every transport: concurrent calls, timeouts, and closing."""

import errno
import socket
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import rpcgen_py
from rpcgen_py import AUTH_NONE, AUTH_SYS, Hook, broadcast
from rpcgen_py.errors import RpcError, XdrError
from rpcgen_py.runtime.auth.flavor import AuthSys
from rpcgen_py.runtime.errors import ConnectError, ConnectionLostError, NotSentError, ReplyTimeout
from rpcgen_py.runtime.wire.address import parse_address
from sunrpc_calc._generated.calc import CALC_V1, operands
from tests.rpcgen_py.runtime.transport.client.udp_peer import echo_of, silent_server
from tests.rpcgen_py.runtime.transport.harness import (
    SECURE_HOST,
    STEP_TIMEOUT,
    UDP,
    WITH_TLS,
    Connecting,
    connecting,
    in_thread,
    invoke,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.harness import listen_address as address_for
from tests.rpcgen_py.runtime.transport.service import ECHO, HOLD, SILENT
from tests.rpcgen_py.runtime.wire.messages import PROG_UNAVAIL, SUCCESS, accepted, opaque


@pytest.fixture(params=WITH_TLS)
def listen_address(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """Return an address to listen on, for each transport."""
    return address_for(request.param, tmp_path)


def test_server_sees_credentials(connect: Connecting, listen_address: str) -> None:
    with serving(listen_address) as (_, service, address):
        with connect(address) as client:
            invoke(client, ECHO)
        user = AuthSys(7, 8, (9, 10), machine_name="here")
        with connect(parse_address(address), auth=user) as client:
            invoke(client, ECHO)
    anonymous, identity = (context.identity for context in service.contexts)
    assert (anonymous.flavor, anonymous.uid) == (0, None)
    credentials = (
        identity.flavor,
        identity.uid,
        identity.gid,
        identity.gids,
        identity.machine_name,
    )
    assert credentials == (1, 7, 8, (9, 10), "here")
    assert anonymous.flavor is AUTH_NONE
    assert identity.flavor is AUTH_SYS
    assert identity.peer.transport == listen_address.partition(":")[0]


def test_calls_run_concurrently(connect: Connecting, listen_address: str) -> None:
    with serving(listen_address) as (_, service, address), connect(address) as client:
        service.defer_replies()
        calls = [client.submit(HOLD, b"%d" % n) for n in range(50)]
        wait_until(lambda: len(service.futures) == 50)
        assert not any(call.done() for call in calls)
        for future in reversed(service.futures):
            future.set_result(future.arg)
        assert invoke(client, ECHO, b"between") == b"between"
        for n in (7, 3, 49, *range(50)):
            assert calls[n].result() == b"%d" % n


def test_threads_share_connection(connect: Connecting, listen_address: str) -> None:
    with serving(listen_address) as (_, _, address), connect(address) as client:

        def make_calls(thread: int) -> None:
            for n in range(50):
                text = b"%d/%d" % (thread, n)
                submitted = client.submit(ECHO, text * 2)
                assert invoke(client, ECHO, text) == text
                assert submitted.result() == text * 2

        for future in [in_thread(lambda thread=thread: make_calls(thread)) for thread in range(8)]:
            future.result(20)


def test_one_way_calls_arrive_in_order(connect: Connecting, listen_address: str) -> None:
    with serving(listen_address) as (_, service, address), connect(address) as client:
        args = [b"%d" % n for n in range(50)]
        for arg in args:
            client.send(SILENT, arg)
        assert invoke(client, ECHO, b"last") == b"last"
        wait_until(lambda: len(service.seen) == 51)
        if not listen_address.startswith("udp"):
            assert service.seen == [*args, b"last"]


# Timeouts
def test_late_reply_is_dropped(connect: Connecting, listen_address: str) -> None:
    seconds = 1.0 if SECURE_HOST in listen_address else 0.1  # a TLS handshake takes time, too
    with (
        serving(listen_address) as (_, service, address),
        connect(address, timeout=seconds) as client,
    ):
        with pytest.raises(ReplyTimeout, match="HOLD") as excinfo:
            invoke(client, HOLD, b"late")
        assert excinfo.value.executed == "unknown"
        service.release_all()
        assert client.timeout == seconds
        for n in range(3):
            assert invoke(client, ECHO, b"%d" % n, timeout=10) == b"%d" % n
        assert len(service.contexts) == 4


@pytest.mark.parametrize("hooks", [(), (Hook(),)])
def test_result_of_timed_out_call_times_out_again(
    listen_address: str, hooks: tuple[Hook, ...]
) -> None:
    with (
        serving(listen_address) as (_, _, address),
        connecting("blocking", address, hooks=hooks) as client,
    ):
        future = client.submit(SILENT, b"")
        for _ in range(3):
            with pytest.raises(ReplyTimeout, match="SILENT"):
                future.result(0.02)
            assert invoke(client, ECHO, b"x") == b"x"


def test_zero_timeout_sends_nothing(connect: Connecting, listen_address: str) -> None:
    with serving(listen_address) as (_, service, address), connect(address) as client:
        for seconds in (0, -1):
            with pytest.raises(NotSentError):
                invoke(client, ECHO, timeout=seconds)
        assert service.seen == []


# Closing
def test_close_ends_pending_calls(connect: Connecting, listen_address: str) -> None:
    with serving(listen_address) as (_, service, address), connect(address) as client:
        submitted = client.submit(HOLD, b"")
        waiting = in_thread(submitted.result)
        wait_until(lambda: service.held == 1)
        client.close()
        with pytest.raises(ConnectionLostError):
            waiting.result(5)
        client.close()
        for action in (
            lambda: invoke(client, ECHO),
            lambda: client.submit(ECHO, b"").result(),
            lambda: client.send(ECHO, b""),
        ):
            with pytest.raises(NotSentError, match="closed"):
                action()


def test_client_reconnects_to_restarted_server(connect: Connecting, listen_address: str) -> None:
    with serving(listen_address) as (server, _, address), connect(address, timeout=5) as client:
        assert invoke(client, ECHO, b"before") == b"before"
        server.stop()
        for _ in range(2):
            with pytest.raises((ConnectError, ConnectionLostError)):
                invoke(client, ECHO)
        with serving(address):
            assert invoke(client, ECHO, b"back") == b"back"


def test_calls_are_repeated_at_growing_intervals(connect: Connecting) -> None:
    with silent_server() as (server, address), connect(address, retransmit_after=0.05) as client:
        start = time.monotonic()
        submitted = client.submit(ECHO, b"again")
        future = in_thread(submitted.result)
        datagrams, times = [], []
        for _ in range(4):
            data, client_address = server.recvfrom(65536)
            datagrams.append(data)
            times.append(time.monotonic())
        server.sendto(echo_of(datagrams[0]), client_address)
        assert future.result(STEP_TIMEOUT) == b"again"
    assert len(set(datagrams)) == 1, "the server cannot recognize the repeated calls"
    for received_at, min_delay in zip(times, (0.0, 0.05, 0.15, 0.35), strict=True):
        assert received_at - start >= min_delay * 0.8


def test_replies_to_other_calls_are_ignored(connect: Connecting) -> None:
    with silent_server() as (server, address), connect(address, retransmit_after=5) as client:
        waiting = in_thread(lambda: invoke(client, ECHO, b"mine"))
        call, client_address = server.recvfrom(65536)
        xid = int.from_bytes(call[:4])
        for datagram in (
            b"", b"\0", call, call[:4],
            echo_of(call, (xid + 1) & 0xFFFFFFFF),
            echo_of(call, (xid - 1) & 0xFFFFFFFF),
        ):  # fmt: skip
            server.sendto(datagram, client_address)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
            stranger.sendto(accepted(SUCCESS, opaque(b"evil"), xid=xid), client_address)
        time.sleep(0.05)
        assert not waiting.done()
        server.sendto(echo_of(call), client_address)
        assert waiting.result(STEP_TIMEOUT) == b"mine"


def test_reply_to_earlier_call_is_ignored(connect: Connecting) -> None:
    with silent_server() as (server, address), connect(address, retransmit_after=5) as client:
        with pytest.raises(ReplyTimeout):
            invoke(client, ECHO, b"first", timeout=0.1)
        first, client_address = server.recvfrom(65536)
        second = in_thread(lambda: invoke(client, ECHO, b"second"))
        call, _ = server.recvfrom(65536)
        server.sendto(echo_of(first), client_address)
        server.sendto(echo_of(call), client_address)
        assert second.result(STEP_TIMEOUT) == b"second"


def test_closed_port_is_a_connect_error(connect: Connecting) -> None:
    with silent_server() as (_, address):
        pass
    with connect(address) as client:
        start_time = time.monotonic()
        for _ in range(2):
            with pytest.raises(ConnectError) as excinfo:
                invoke(client, ECHO)
            assert excinfo.value.executed == "no"
        assert time.monotonic() - start_time < 10, "the client did not notice the closed port"


def test_unanswered_call_to_closed_server_is_lost(connect: Connecting) -> None:
    with silent_server() as (server, address), connect(address, retransmit_after=0.3) as client:
        waiting = in_thread(lambda: invoke(client, ECHO))
        server.recvfrom(65536)
        server.recvfrom(65536)
        server.close()
        with pytest.raises(ConnectionLostError):
            waiting.result(STEP_TIMEOUT)


def test_reply_before_server_closes_is_received(connect: Connecting) -> None:
    """Close the server after it replies. The failed retransmission must not hide the reply."""
    with silent_server() as (server, address), connect(address, retransmit_after=0.05) as client:
        waiting = client.submit(ECHO, b"answered")
        call, client_address = server.recvfrom(65536)
        server.sendto(echo_of(call), client_address)
        server.close()
        time.sleep(0.1)
        assert waiting.result() == b"answered"


def test_reply_after_error_is_received(connect: Connecting) -> None:
    """Cause an ICMP error before the client reads the reply."""
    with silent_server() as (server, address), connect(address, retransmit_after=0.05) as client:
        waiting = client.submit(ECHO, b"answered")
        call, client_address = server.recvfrom(65536)
        server.sendto(call, client_address)  # the client's reply reaches a closed port
        server.sendto(echo_of(call), client_address)
        server.close()
        time.sleep(0.1)
        assert waiting.result() == b"answered"


def test_undelivered_reply_leaves_outcome_unknown(connect: Connecting) -> None:
    with silent_server() as (server, address), connect(address, retransmit_after=1) as client:
        submitted = client.submit(ECHO, b"taken")
        call, client_address = server.recvfrom(65536)
        server.sendto(call, client_address)  # the client's reply reaches a closed port
        server.close()
        with pytest.raises(ConnectionLostError) as excinfo:
            submitted.result()
        assert excinfo.value.executed == "unknown"


@pytest.mark.parametrize("later", ["call", "one-way call"])
def test_refused_call_leaves_earlier_outcome_unknown(connect: Connecting, later: str) -> None:
    with silent_server() as (server, address), connect(address, retransmit_after=5) as client:
        submitted = client.submit(ECHO, b"taken")
        server.recvfrom(65536)
        server.close()
        if later == "call":
            client.submit(ECHO, b"refused")
        else:
            client.send(ECHO, b"refused")
        with pytest.raises(ConnectionLostError) as excinfo:
            submitted.result()
        assert excinfo.value.executed == "unknown"


def test_slow_call_is_executed_once(connect: Connecting) -> None:
    """Retransmit a call while it is running. The server must detect the duplicates."""
    with serving(UDP) as (_, service, address), connect(address, retransmit_after=0.02) as client:
        waiting = in_thread(lambda: invoke(client, HOLD, b"once"))
        wait_until(lambda: service.held)
        time.sleep(0.3)
        service.release_all()
        assert waiting.result(STEP_TIMEOUT) == b"once"
        assert service.seen == [b"once"]


def test_too_large_call_is_not_sent(connect: Connecting) -> None:
    with serving(UDP) as (_, service, address), connect(address) as client:
        # A call is limited to 8800 bytes, including its header.
        assert invoke(client, ECHO, bytes(8700)) == bytes(8700)
        for action in (
            lambda: invoke(client, ECHO, bytes(8800)),
            lambda: client.submit(ECHO, bytes(8800)).result(),
            lambda: client.send(ECHO, bytes(8800)),
        ):
            with pytest.raises(NotSentError, match="TCP"):
                action()
        assert len(service.seen) == 1


BROADCAST_TIMEOUT = 60.0


def test_broadcast_yields_each_server_once() -> None:
    with ExitStack() as stack:
        first, second, failing, receiver = (
            stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) for _ in range(4)
        )
        for server in (first, second, failing, receiver):
            server.bind(("127.0.0.1", 0))
        port = receiver.getsockname()[1]
        results = broadcast(
            ECHO, b"all", port=port, to="127.0.0.1", timeout=BROADCAST_TIMEOUT, max_replies=3
        )
        call, client_address = receiver.recvfrom(65536)
        xid = int.from_bytes(call[:4])
        for server, reply in (
            (receiver, call),  # a host may receive its own broadcast
            (failing, accepted(PROG_UNAVAIL, b"", xid=xid)),
            (first, accepted(SUCCESS, opaque(b"other call"), xid=xid ^ 1)),
            (first, accepted(SUCCESS, opaque(b"first"), xid=xid)),
            (first, accepted(SUCCESS, opaque(b"again"), xid=xid)),
            (second, accepted(SUCCESS, opaque(b"second"), xid=xid)),
        ):
            server.sendto(reply, client_address)
        pairs = [(str(address), result) for address, result in results]
        assert pairs == [
            (f"udp://127.0.0.1:{server.getsockname()[1]}", result)
            for server, result in ((first, b"first"), (second, b"second"))
        ]


def test_broadcast_rejects_invalid_argument() -> None:
    with pytest.raises(XdrError):
        broadcast(CALC_V1.ADD, operands(1 << 40, 0), port=4000, to="127.0.0.1")


def test_max_datagram_allows_larger_calls(connect: Connecting) -> None:
    large = bytes(20_000)
    with serving("udp://127.0.0.1:0", max_datagram=32_768) as (_, _, address):
        with connect(address) as client, pytest.raises(NotSentError, match="raise max_datagram"):
            invoke(client, ECHO, large)
        with connect(address, max_datagram=32_768) as client:
            assert invoke(client, ECHO, large) == large


def test_udp_call_is_not_reported_as_unsent_if_the_route_goes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def have_no_route(*_: object) -> None:
        raise OSError(errno.ENETUNREACH, "Network is unreachable")

    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        address = f"udp://127.0.0.1:{server.getsockname()[1]}"
        with rpcgen_py.connect(address, retransmit_after=0.01) as client:
            future = client.submit(ECHO, b"x")
            assert server.recv(100)
            for method in ("sendto", "connect"):
                monkeypatch.setattr(socket.socket, method, have_no_route)
            with pytest.raises(RpcError) as caught:
                future.result(0.2)
    assert caught.value.executed == "unknown"
