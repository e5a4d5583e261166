"""Blocking clients and servers have no callbacks, and a client rejects those of its server."""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import ipc_suite
from rpcgen_py import ChannelConnection, ChannelServer, Context, Hook, TlsOptions, connect
from rpcgen_py.errors import ConnectionLostError, ProgramUnavailableError
from rpcgen_py.runtime.transport.client.keepalive import CHECK_AFTER
from rpcgen_py.runtime.transport.connection import Connection
from rpcgen_py.testing import connect_to
from sunrpc_calc._generated.calc import CALC_V2Client, operands
from tests.rpcgen_py.runtime.transport import callbacks
from tests.rpcgen_py.runtime.transport.harness import (
    STEP_TIMEOUT,
    hosting,
    in_thread,
    invoke,
    listen_address,
    receive_call,
    receive_exactly,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, Service, echo_of, request, requests
from tests.rpcgen_py.runtime.wire.messages import PROG_UNAVAIL, accepted
from tests.support.environment.certificates import authority

MAX_UNSENT_REJECTIONS = 2048
BUFFER_SIZE = 4096

CALLS: dict[str, Callable[[Connection, bytes], bytes]] = {
    "call": lambda client, arg: invoke(client, ECHO, arg),
    "submit": lambda client, arg: client.submit(ECHO, arg).result(),
}


@pytest.mark.parametrize("hooks", [(), (Hook(),)])
@pytest.mark.parametrize("transport", ["tcp", "unix", "udp"])
def test_blocking_client_cannot_serve(
    transport: str, hooks: tuple[Hook, ...], tmp_path: Path
) -> None:
    with (
        hosting(Service(), at=listen_address(transport, tmp_path)) as address,
        connect(address, hooks=hooks) as client,
    ):
        with pytest.raises(RuntimeError, match="connect_async"):
            client.serve(Service())
        assert invoke(client, ECHO, b"x") == b"x"


class AskingForBackchannel(Service):
    """A service whose ECHO returns the error that it gets instead of a backchannel."""

    def ECHO(self, arg: bytes, context: Context) -> bytes:
        with pytest.raises(RuntimeError) as caught:
            _ = context.backchannel
        return str(caught.value).encode()


@pytest.mark.parametrize(
    ("kind", "transport"),
    [("threads", "tcp"), ("threads", "unix"), ("threads", "udp"), ("asyncio", "udp")],
)
def test_missing_backchannel_names_async_server(kind: str, transport: str, tmp_path: Path) -> None:
    at = listen_address(transport, tmp_path)
    with hosting(AskingForBackchannel(), at=at, kind=kind) as address, connect(address) as client:
        assert b"AsyncServer" in invoke(client, ECHO)


def test_channel_has_no_callbacks() -> None:
    with (
        ipc_suite.listen("unix", "no-callbacks") as channel,
        ChannelConnection(ipc_suite.connect("unix", "no-callbacks")) as client,
    ):
        with pytest.raises(RuntimeError, match="connect_async"):
            client.serve(Service())
        server = ChannelServer(channel)
        server.add(AskingForBackchannel())
        future = client.submit(ECHO, b"")
        server.serve_next(STEP_TIMEOUT)
        assert b"AsyncServer" in future.result()


def test_connection_without_network_has_no_callbacks() -> None:
    with connect_to(AskingForBackchannel()) as client:
        with pytest.raises(RuntimeError, match="connect_async"):
            client.serve(Service())
        assert b"AsyncServer" in invoke(client, ECHO)


@pytest.mark.parametrize("has_tls", [False, True])
def test_async_server_gets_program_unavailable(has_tls: bool) -> None:
    tls: TlsOptions | None = authority().server if has_tls else None
    with callbacks.serving(tls=tls) as service, connect(service.address, tls=tls) as client:
        CALC_V2Client(client).SUBTRACT(operands(0, 0))
        callback = in_thread(lambda: service.push(1, STEP_TIMEOUT))
        while not callback.done():
            CALC_V2Client(client).SUBTRACT(operands(0, 0))
        assert isinstance(callback.exception(), ProgramUnavailableError)


@contextmanager
def socket_pair() -> Iterator[tuple[Connection, socket.socket]]:
    """Yield a client with a small send buffer, and the socket of its server."""
    client_socket, server = socket.socketpair()
    client_socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_SIZE)
    server.settimeout(STEP_TIMEOUT)
    with server, connect(sock=client_socket, timeout=STEP_TIMEOUT) as client:
        yield client, server


def rejection(xid: int) -> bytes:
    return accepted(PROG_UNAVAIL, xid=xid)


@pytest.mark.core
def test_callback_is_rejected_during_next_call() -> None:
    def serve() -> None:
        messages = [receive_call(server), receive_call(server)]
        messages.remove(rejection(7))
        assert set(threading.enumerate()) <= {*threads, threading.current_thread()}
        server.sendall(echo_of(messages[0]))

    threads = threading.enumerate()
    with socket_pair() as (client, server):
        server.sendall(request(ECHO, xid=7))
        server.settimeout(0.05)
        with pytest.raises(TimeoutError):
            server.recv(1)
        server.settimeout(STEP_TIMEOUT)
        serving = in_thread(serve)
        serving.add_done_callback(lambda _: server.close())
        try:
            assert invoke(client, ECHO, b"x") == b"x"
        finally:
            serving.result(STEP_TIMEOUT)


def test_submit_sends_rejections() -> None:
    with socket_pair() as (client, server):
        server.sendall(request(ECHO, xid=7))
        time.sleep(2 * CHECK_AFTER)  # so that the client reads before it sends
        client.submit(ECHO, b"x")
        assert rejection(7) in [receive_call(server), receive_call(server)]


@pytest.mark.parametrize("how", CALLS)
def test_rejections_wait_for_end_of_large_call(how: str) -> None:
    """The server replies only after it has the rejections, as libtirpc does."""
    content = bytes(range(256)) * 2000
    with socket_pair() as (client, server):
        result = in_thread(lambda: CALLS[how](client, content))
        size = int.from_bytes(receive_exactly(server, 4)) & 0x7FFFFFFF
        message = b""
        for xid in range(3):
            message += receive_exactly(server, size // 4)
            server.sendall(request(ECHO, xid=xid))
        message += receive_exactly(server, size - len(message))
        assert [receive_call(server) for _ in range(3)] == [rejection(xid) for xid in range(3)]
        server.sendall(echo_of(message))
        assert result.result(STEP_TIMEOUT) == content


@pytest.mark.parametrize("how", CALLS)
def test_rejections_that_overflow_the_buffer_are_sent_during_the_call(how: str) -> None:
    with socket_pair() as (client, server):
        result = in_thread(lambda: CALLS[how](client, b"x"))
        message = receive_call(server)
        count = 65536 // len(request(ECHO))  # as many as the client gets with one read
        server.sendall(requests(ECHO, count))
        for xid in range(1, count + 1):
            assert receive_call(server) == rejection(xid)
        server.sendall(echo_of(message))
        assert result.result(STEP_TIMEOUT) == b"x"


@pytest.mark.parametrize("how", CALLS)
def test_flood_of_callbacks_does_not_affect_calls(how: str) -> None:
    with socket_pair() as (client, server):
        result = in_thread(lambda: CALLS[how](client, b"first"))
        message = receive_call(server)
        server.sendall(requests(ECHO, 5 * MAX_UNSENT_REJECTIONS) + echo_of(message))
        assert result.result(STEP_TIMEOUT) == b"first"  # although the server has read nothing
        rejection_count = 0
        for arg in (b"second", b"third"):
            result = in_thread(lambda arg=arg: CALLS[how](client, arg))
            while (message := receive_call(server)) == rejection(int.from_bytes(message[:4])):
                rejection_count += 1
            server.sendall(echo_of(message))
            assert result.result(STEP_TIMEOUT) == arg
    in_buffer = 4 * BUFFER_SIZE // len(rejection(0))  # Linux takes more than was asked for
    assert 0 < rejection_count <= MAX_UNSENT_REJECTIONS + in_buffer


@pytest.mark.parametrize("how", CALLS)
@pytest.mark.parametrize("is_rejected_first", [False, True])
@pytest.mark.parametrize("transport", ["tcp", "unix"])
def test_unread_rejection_does_not_repeat_executed_call(
    transport: str, is_rejected_first: bool, how: str, tmp_path: Path
) -> None:
    """The server leaves only rejections unread, which must not pass for an unread call."""
    is_tcp, path = transport == "tcp", str(tmp_path / "socket")
    sockaddr: Any = ("127.0.0.1", 0) if is_tcp else path
    family = socket.AF_INET if is_tcp else socket.AF_UNIX
    with socket.create_server(sockaddr, family=family) as listener:
        address = f"tcp://127.0.0.1:{listener.getsockname()[1]}" if is_tcp else f"unix://{path}"
        with connect(address, timeout=STEP_TIMEOUT) as client:
            result = in_thread(lambda: CALLS[how](client, b""))
            with listener.accept()[0] as server:
                receive_call(server)
                server.sendall(requests(ECHO, 5))  # their rejections are longer than the call
                if is_rejected_first:
                    server.recv(1, socket.MSG_PEEK)
            with pytest.raises(ConnectionLostError):
                result.result(STEP_TIMEOUT)
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()
