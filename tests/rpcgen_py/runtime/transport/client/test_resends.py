"""A lost call is resent if the server has certainly not read it, and never otherwise."""

import asyncio
import ctypes
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from rpcgen_py import TlsOptions, connect_async
from rpcgen_py.errors import ConnectionLostError, NotSentError, RpcError
from rpcgen_py.runtime.transport.client.aio import link as async_link
from rpcgen_py.runtime.transport.client.aio import protocol
from rpcgen_py.runtime.transport.client.blocking import link
from rpcgen_py.runtime.transport.sockets.system import (
    READABLE,
    await_events,
    is_last_byte_unread,
)
from tests.rpcgen_py.runtime.transport.harness import (
    LOOPS,
    STEP_TIMEOUT,
    Connecting,
    in_thread,
    invoke,
    listen_address,
    receive_call,
    reset_at_close,
    run,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, HOLD, echo_of, request
from tests.support.environment.certificates import authority

SO_ATTACH_FILTER = 26

ARGUMENT = bytes(12_000)
"""More than the server's host acknowledges before the server reads, but one write for a client."""


@pytest.fixture(params=["tcp", "unix"])
def listener(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[socket.socket]:
    is_unix = request.param == "unix"
    with socket.socket(socket.AF_UNIX if is_unix else socket.AF_INET) as sock:
        sock.bind(str(tmp_path / "socket") if is_unix else ("127.0.0.1", 0))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.listen()
        sock.settimeout(STEP_TIMEOUT)
        yield sock


over_tcp = pytest.mark.parametrize("listener", ["tcp"], indirect=True)


def address_of(listener: socket.socket) -> str:
    name = listener.getsockname()
    return f"unix://{name}" if isinstance(name, str) else f"tcp://127.0.0.1:{name[1]}"


@contextmanager
def accepting(listener: socket.socket) -> Iterator[socket.socket]:
    with listener.accept()[0] as sock:
        sock.settimeout(STEP_TIMEOUT)
        yield sock


def assert_not_resent(result: Callable[[], object], listener: socket.socket) -> None:
    with pytest.raises(ConnectionLostError) as caught:
        result()
    assert caught.value.executed == "unknown"
    assert not await_events(listener, READABLE, 0)


@pytest.fixture
def verdicts(monkeypatch: pytest.MonkeyPatch) -> list[bool | None]:
    """Return the results of `is_last_byte_unread` so far. Blocking calls take the fast path."""
    results: list[bool | None] = []

    def record(*arguments: Any) -> bool | None:
        results.append(result := is_last_byte_unread(*arguments))
        return result

    for module in (link, protocol):
        monkeypatch.setattr(module, "is_last_byte_unread", record)
        monkeypatch.setattr(module, "RESET_TIMEOUT", STEP_TIMEOUT)
    monkeypatch.setattr(link, "CHECK_AFTER", STEP_TIMEOUT)
    return results


@contextmanager
def crossing(
    connect: Connecting, listener: socket.socket
) -> Iterator[tuple[socket.socket, Callable[[], bytes]]]:
    """Make a call that the server has not read, and its host has not acknowledged in full.

    Yield the server's socket, and a function that returns the result.
    """
    with connect(address_of(listener), timeout=20) as client, accepting(listener) as sock:
        future = in_thread(lambda: invoke(client, ECHO, ARGUMENT))
        assert sock.recv(1, socket.MSG_PEEK)
        yield sock, future.result


def test_call_that_is_read_after_eof_is_not_resent(
    connect: Connecting, listener: socket.socket, verdicts: list[bool | None]
) -> None:
    with crossing(connect, listener) as (sock, result):
        sock.shutdown(socket.SHUT_WR)
        wait_until(lambda: verdicts)
        assert receive_call(sock).endswith(ARGUMENT)
        assert_not_resent(result, listener)


def test_call_that_is_refused_after_eof_is_resent(
    connect: Connecting, listener: socket.socket, verdicts: list[bool | None]
) -> None:
    """The reset comes later than the EOF, as it does over any real network."""
    with crossing(connect, listener) as (sock, result):
        sock.shutdown(socket.SHUT_WR)
        wait_until(lambda: verdicts)
        sock.close()
        with accepting(listener) as second:
            second.sendall(echo_of(receive_call(second)))
            assert result() == ARGUMENT


def test_undecided_call_is_not_resent(
    connect: Connecting, listener: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (link, protocol):
        monkeypatch.setattr(module, "RESET_TIMEOUT", 0.01)
    with crossing(connect, listener) as (sock, result):
        sock.shutdown(socket.SHUT_WR)
        assert_not_resent(result, listener)


@pytest.mark.needs("namespaces")  # for CAP_NET_ADMIN, without which some kernels refuse the filter
@over_tcp
def test_retransmitted_call_is_not_resent(connect: Connecting, listener: socket.socket) -> None:
    """To the client, this looks like a host that has rebooted after it executed the call."""
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))  # BPF for "return 0"
    with (
        socket.create_connection(listener.getsockname()) as client_socket,
        client_socket.dup() as observer,
        accepting(listener) as sock,
        connect(address_of(listener), sock=client_socket, timeout=20) as client,
    ):
        program = struct.pack("HP", 1, ctypes.addressof(drop_all))
        sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)
        future = in_thread(lambda: invoke(client, ECHO, b"once"))
        wait_until(lambda: observer.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 3)[2])
        reset_at_close(sock)
        sock.close()
        assert_not_resent(future.result, listener)


@pytest.mark.parametrize("listener", ["unix"], indirect=True)
def test_unread_reply_to_a_callback_is_not_taken_for_the_call(
    connect: Connecting, listener: socket.socket
) -> None:
    with connect(address_of(listener), timeout=20) as client:
        with accepting(listener) as sock:
            future = in_thread(lambda: invoke(client, ECHO, b"once"))
            receive_call(sock)
            sock.sendall(request(ECHO))
            assert sock.recv(1, socket.MSG_PEEK)
        assert_not_resent(future.result, listener)


@pytest.mark.parametrize(
    ("transport", "error"), [("tcp", NotSentError), ("tls", ConnectionLostError)]
)
def test_reset_proves_nothing_with_tls(
    connect: Connecting,
    transport: str,
    error: type[RpcError],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """TCP claims that a running call is unread, as it would after a forged reset."""
    for module in (link, protocol):
        monkeypatch.setattr(module, "is_last_byte_unread", lambda *_: True)
    monkeypatch.setattr(
        "rpcgen_py.runtime.transport.server.stream.pack_goaway", lambda *_, **__: b""
    )
    with (
        serving(listen_address(transport, tmp_path)) as (server, service, address),
        connect(address, timeout=STEP_TIMEOUT) as client,
    ):
        future = in_thread(lambda: invoke(client, HOLD))
        wait_until(lambda: service.held)
        server.stop(0)
        assert isinstance(future.exception(STEP_TIMEOUT), error)


@pytest.mark.parametrize("loop", LOOPS)
def test_failed_write_does_not_prove_earlier_call_unread(
    loop: str, listener: socket.socket
) -> None:
    async def main() -> None:
        async with connect_async(address_of(listener), timeout=5) as client:
            with accepting(listener) as sock:
                first = asyncio.ensure_future(client.submit(ECHO, b"once"))
                await asyncio.to_thread(receive_call, sock)
            with suppress(RpcError):  # it is so large that it is written before the EOF is read
                await client.call(ECHO, ECHO.pack_args(bytes(1 << 16)), 0.05)
            with pytest.raises(ConnectionLostError):
                await first

    run(loop, main())


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("transport", ["tcp", "unix", "tls"])
def test_calls_survive_a_restart_that_the_loop_has_missed(
    loop: str, transport: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(async_link, "CHECK_AFTER", 0)
    tls = TlsOptions(ca=authority().file) if transport == "tls" else None

    async def main() -> None:
        with serving(listen_address(transport, tmp_path)) as (_, _, address):
            client = await connect_async(address, tls=tls)
            await client.submit(ECHO, b"")
        with serving(address) as (_, service, _):
            async with client:
                others = [asyncio.ensure_future(client.submit(ECHO, b"x")) for _ in range(2)]
                assert await client.call(ECHO, ECHO.pack_args(b"x")) == b"x"
                assert await asyncio.gather(*others) == [b"x"] * 2
            assert service.seen == [b"x"] * 3

    run(loop, main())
