"""Queued calls, and calls that are interrupted or cancelled at an arbitrary point.

The interruption is an exception raised by a signal handler, as with Ctrl-C or a job queue timeout.
"""

import asyncio
import errno
import math
import os
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import _sunrpc_stdlib
import ipc_suite
import ipc_suite.errors
import rpcgen_py
from rpcgen_py import ChannelConnection, ChannelServer, TlsOptions, connect_async
from rpcgen_py.runtime._generated.rpcbind import RPCBVERS, RPCBVERSServer, rpcb
from rpcgen_py.runtime.errors import (
    ConnectError,
    ConnectionLostError,
    NotSentError,
    ReplyTimeout,
    RpcError,
    XdrError,
)
from rpcgen_py.runtime.programs.context import Context
from rpcgen_py.runtime.protocol.client_core import ClientCore
from rpcgen_py.runtime.protocol.hooks import Hook
from rpcgen_py.runtime.transport.client.aio.protocol import ClientProtocol
from rpcgen_py.runtime.transport.client.blocking import datagram as client_datagram
from rpcgen_py.runtime.transport.client.blocking import link
from rpcgen_py.runtime.transport.client.connect import connect
from rpcgen_py.runtime.transport.connection import Connection
from rpcgen_py.runtime.transport.server.blocking.server import Server
from tests.rpcgen_py.runtime.transport.harness import (
    LOOPS,
    STEP_TIMEOUT,
    TRANSPORTS,
    WITH_TLS,
    Connecting,
    connecting,
    fake_server,
    in_thread,
    invoke,
    listen_address,
    raw_socket,
    receive_call,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, HOLD, SILENT, Service, echo_of
from tests.rpcgen_py.runtime.transport.signing import Signing, SigningServer
from tests.support.environment.certificates import authority
from tests.support.processes.breakpoints import every_step, run_with_breakpoints
from tests.support.processes.interrupts import repeat_until_interrupted

MIB = 1 << 20


@pytest.mark.timed
def test_connect_to_full_queue_times_out(tmp_path: Path) -> None:
    path = str(tmp_path / "socket")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen(0)
        first = connect(f"unix://{path}", timeout=0.2)  # takes the only slot
        with first, pytest.raises(ConnectError, match="timed out"):
            connect(f"unix://{path}", timeout=0.2)


def test_interrupted_call_leaves_connection_usable() -> None:
    """Raise an exception in a signal handler, as Ctrl-C does, while a call waits for its reply."""

    class Interrupted(Exception):
        pass

    def interrupt(number: int, frame: object) -> None:
        raise Interrupted

    previous_handler = signal.signal(signal.SIGALRM, interrupt)
    try:
        with serving() as (_, service, address), connect(address) as client:
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            with pytest.raises(Interrupted) as excinfo:
                invoke(client, HOLD, b"unwanted")
            assert excinfo.value.__context__ is None  # the traceback shows no other error
            service.release_all()
            assert invoke(client, ECHO, b"wanted") == b"wanted"
    finally:
        signal.signal(signal.SIGALRM, previous_handler)


def test_pending_calls_are_limited() -> None:
    with (
        serving() as (_, service, address),
        connect(address, max_pending=8) as client,  # the default of 4096 would be slow
    ):
        calls = [client.submit(ECHO, b"%d" % n) for n in range(100)]
        assert [call.result() for call in calls] == [b"%d" % n for n in range(100)]
        client.timeout = 0.1
        held_calls = [client.submit(HOLD, b"") for _ in range(8)]
        with pytest.raises(NotSentError, match="8 calls"):
            client.submit(HOLD, b"")
        service.release_all()
        assert [call.result(20) for call in held_calls] == [b""] * 8


@pytest.mark.timed
@pytest.mark.parametrize("method", ["call", "result", "submit"])
def test_waiting_for_another_thread_times_out(method: str) -> None:
    with serving() as (_, service, address), connect(address) as client:
        submitted = client.submit(HOLD, b"")
        waiting = in_thread(lambda: invoke(client, HOLD, timeout=20))
        wait_until(lambda: len(service.seen) == 2 or service.held)
        time.sleep(0.05)
        actions: dict[str, tuple[Callable[[], object], type[RpcError]]] = {
            "call": (lambda: invoke(client, ECHO, timeout=0.1), NotSentError),
            "submit": (lambda: client.submit(ECHO, b""), NotSentError),
            "result": (lambda: submitted.result(0.1), ReplyTimeout),
        }
        client.timeout = 0.1
        action, error = actions[method]
        with pytest.raises(error):
            action()
        service.release_all()
        waiting.result(20)


def never_read(sock: socket.socket) -> None:
    """Accept a connection and never read from it."""


@pytest.mark.timed
def test_partly_sent_call_times_out() -> None:
    with fake_server(never_read) as address, connect(address) as client:
        with pytest.raises(ReplyTimeout):
            invoke(client, ECHO, bytes(12 * MIB), timeout=0.2)
        with pytest.raises(ReplyTimeout):  # on a new connection, which has room for the call
            invoke(client, ECHO, b"small", timeout=0.2)


@pytest.mark.deep
def test_call_without_buffer_space_is_not_sent() -> None:
    """Send small calls until the buffers are full. The error must match `executed`."""
    with fake_server(never_read) as address, connect(address, timeout=0.2) as client:
        last_error: RpcError | None = None
        for _ in range(1_000_000):
            try:
                client.send(SILENT, b"")
            except RpcError as error:
                last_error = error
                break
        assert isinstance(last_error, NotSentError | ReplyTimeout)
        assert last_error.executed == ("no" if isinstance(last_error, NotSentError) else "unknown")


@pytest.mark.timed
def test_failed_retransmission_ends_in_timeout() -> None:
    class FailingSocket(socket.socket):
        """A socket whose network fails after the first datagram."""

        sent = 0

        def send(self, data: Any, flags: int = 0) -> int:
            self.sent += 1
            if self.sent > 1:
                raise OSError(errno.ENETUNREACH, "Network is unreachable")
            return super().send(data, flags)

    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        sock = FailingSocket(socket.AF_INET, socket.SOCK_DGRAM)
        sock.connect(server.getsockname())
        with connect(sock=sock, retransmit_after=0.05) as client:
            waiting = in_thread(lambda: invoke(client, ECHO, timeout=0.5))
            assert server.recv(65536)
            with pytest.raises(ReplyTimeout):
                waiting.result(STEP_TIMEOUT)
        assert sock.sent > 2


class Rpcbind(RPCBVERSServer):
    """A handler that returns the netid of each request."""

    def RPCBPROC_GETADDR(self, arg: rpcb, context: Context) -> str:
        return arg.r_netid


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_max_length_applies_both_ways(transport: str, tmp_path: Path) -> None:
    """Set a lower limit on the server than on the client, and the other way round."""
    with Server(max_length=200) as server:
        server.add(Rpcbind())
        address = server.listen(listen_address(transport, tmp_path))
        server.start()
        procedure = RPCBVERS.RPCBPROC_GETADDR

        def look_up(length: int, max_length: int) -> str:
            arg = rpcb(1, 2, "x" * length, "", "")
            with connect(address, max_length=max_length) as connection:
                result = connection.submit(procedure, arg).result()
                packed = procedure.pack_args(arg, limit=connection.limit)  # as a stub does
                assert connection.call(procedure, packed) == result
                return str(result)

        assert look_up(100, max_length=100) == "x" * 100
        with pytest.raises(XdrError, match="r_netid"):
            look_up(101, max_length=100)
        with pytest.raises(Exception, match="cannot decode the arguments"):
            look_up(201, max_length=300)


PACKAGES = (*rpcgen_py.__path__, *_sunrpc_stdlib.__path__)


@contextmanager
def over_channel(transport: str) -> Iterator[Connection]:
    """Connect a client over an ipc_suite channel."""
    name = f"interrupted-{os.getpid()}"
    is_over = threading.Event()

    def serve() -> None:
        while not is_over.is_set():
            with suppress(ipc_suite.errors.IpcTimeout):
                server.serve_next(timeout=0.1)

    with ipc_suite.listen(transport, name) as channel:
        server = ChannelServer(channel)
        server.add(Service())
        server_future = in_thread(serve)
        with ChannelConnection(ipc_suite.connect(transport, name)) as connection:
            yield connection
        is_over.set()
        server_future.result(STEP_TIMEOUT)


@contextmanager
def new_client(kind: str, directory: Path) -> Iterator[Connection]:
    """Connect a client of the given kind to its own server."""
    if kind in ipc_suite.TRANSPORTS and kind not in WITH_TLS:
        with over_channel(kind) as connection:
            yield connection
        return
    options: dict[str, Any] = {"hooked": {"hooks": [Hook()]}, "signed": {"auth": Signing()}}.get(
        kind, {}
    )
    flavors = {"flavors": [SigningServer()]} if kind == "signed" else {}
    transport = kind if kind in WITH_TLS else "tcp"
    with (
        serving(listen_address(transport, directory), **flavors) as (_, _, address),
        connecting("blocking", address, **options) as client,
    ):
        yield client


KINDS = [*WITH_TLS, "signed", "hooked", "shm", "datagram"]

ACTIONS: dict[str, Callable[[Connection, bytes], object]] = {
    "call": lambda client, arg: invoke(client, ECHO, arg),
    "submit": lambda client, arg: client.submit(ECHO, arg).result(),
    "send": lambda client, arg: client.send(ECHO, arg),
}


@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize(
    ("kind", "error"),
    [
        *((kind, KeyboardInterrupt) for kind in KINDS),
        # Hooks may raise TimeoutError, and channels raise it themselves.
        *((kind, TimeoutError) for kind in [*WITH_TLS, "signed"]),
    ],
)
def test_client_survives_exception_at_any_step(
    kind: str, action: str, error: type[BaseException], tmp_path: Path
) -> None:
    """Raise an exception at every point where Python could run a signal handler."""

    def interrupt() -> None:
        raise error

    with new_client(kind, tmp_path) as client:
        for step in every_step("handler"):
            with suppress(error):
                _, steps = run_with_breakpoints(
                    lambda: ACTIONS[action](client, b"interrupted"),
                    {step: interrupt},
                    code=PACKAGES,
                    kind="handler",
                )
                assert step >= steps, f"the exception at step {step} was lost"
                break
            if action == "send":  # nothing can confirm a one-way call on the closed link
                with suppress(ConnectionLostError):
                    invoke(client, ECHO)
            assert invoke(client, ECHO, b"%d" % step) == b"%d" % step
            other_call = in_thread(lambda: invoke(client, ECHO, b"x", timeout=STEP_TIMEOUT / 2))
            assert other_call.result(STEP_TIMEOUT) == b"x"
        in_thread(client.close).result(STEP_TIMEOUT)


@pytest.mark.deep
@pytest.mark.parametrize("kind", ["tcp", "tls", "udp"])
def test_client_survives_real_signals(kind: str, tmp_path: Path) -> None:
    with new_client(kind, tmp_path) as client:
        for count in range(300):
            assert in_thread(lambda: invoke(client, ECHO, b"x")).result(STEP_TIMEOUT) == b"x"
            repeat_until_interrupted(lambda: invoke(client, ECHO), (100 + count) / 1e6)
        in_thread(client.close).result(STEP_TIMEOUT)


def test_client_survives_exception_while_it_retires_a_link() -> None:
    def time_out() -> None:
        with pytest.raises(ReplyTimeout):
            late.result(0)

    with serving() as (_, service, address):
        service.defer_replies()
        for step in every_step("handler"):
            with connect(address) as client:
                late = client.submit(HOLD, b"late")
                client.submit(HOLD, b"in flight")
                with suppress(KeyboardInterrupt):
                    run_with_breakpoints(
                        time_out, {step: press_ctrl_c}, code=PACKAGES, kind="handler"
                    )
                    break
                assert invoke(client, ECHO, b"%d" % step) == b"%d" % step
        service.release_all()


def press_ctrl_c() -> None:
    raise KeyboardInterrupt


@contextmanager
def over_own_socket(transport: str, address: str) -> Iterator[Connection]:
    """Connect a client that cannot reconnect. Its send buffer is too small for a large call."""
    tls = TlsOptions(ca=authority().file) if transport == "tls" else None
    with raw_socket(address) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 15)
        with connect(sock=sock, tls=tls, timeout=STEP_TIMEOUT) as client:
            yield client


@pytest.mark.parametrize("transport", WITH_TLS)
def test_ctrl_c_ends_own_socket_unless_it_is_udp(
    transport: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (
        serving(listen_address(transport, tmp_path)) as (_, service, address),
        over_own_socket(transport, address) as client,
    ):
        service.defer_replies()
        other_call = client.submit(HOLD, b"other")
        with monkeypatch.context() as patch:
            patch.setattr(link, "await_events", lambda *_: press_ctrl_c())
            patch.setattr(client_datagram, "await_events", lambda *_: press_ctrl_c())
            with pytest.raises(KeyboardInterrupt):
                invoke(client, HOLD, b"late")
        wait_until(lambda: service.held == 2)
        service.release_all()
        if transport.startswith("udp"):
            assert invoke(client, ECHO, b"next") == b"next"
            return
        with pytest.raises(ConnectError, match="pass an address"):
            invoke(client, ECHO, b"next")
        with pytest.raises(ConnectionLostError, match="interrupted"):
            other_call.result()


@pytest.mark.parametrize(
    ("transport", "size"), [("tcp", 1), ("tcp", 150_000), ("unix", 150_000), ("tls", 1)]
)
def test_own_socket_is_never_used_after_a_torn_record(
    transport: str, size: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Interrupt a call at every step. The next one must get its own reply, or not be sent."""
    monkeypatch.setattr(link, "CHECK_AFTER", math.inf)  # the same steps on any machine
    survivals = []
    with serving(listen_address(transport, tmp_path)) as (_, _, address):
        for step in every_step("handler", even_with_quick=size == 1):
            with over_own_socket(transport, address) as client:
                with suppress(KeyboardInterrupt):
                    call = partial(invoke, client, ECHO, bytes(size))
                    run_with_breakpoints(call, {step: press_ctrl_c}, code=PACKAGES, kind="handler")
                    break
                try:
                    assert invoke(client, ECHO, b"next") == b"next"
                    survivals.append(True)
                except ConnectError:
                    survivals.append(False)
    assert not all(survivals)


@pytest.fixture
def run_in_signal_handler() -> Iterator[Callable[[Callable[[], object]], None]]:
    """Yield a function that schedules an action to run in a signal handler 50 ms later."""

    def schedule(action: Callable[[], object]) -> None:
        signal.signal(signal.SIGALRM, lambda *_: action())
        signal.setitimer(signal.ITIMER_REAL, 0.05)

    previous_handler = signal.getsignal(signal.SIGALRM)
    yield schedule
    signal.signal(signal.SIGALRM, previous_handler)


@pytest.mark.parametrize("kind", WITH_TLS)
def test_signal_handler_can_close_connection(
    kind: str, tmp_path: Path, run_in_signal_handler: Callable[[Callable[[], object]], None]
) -> None:
    with (
        serving(listen_address(kind, tmp_path)) as (_, _, address),
        connecting("blocking", address) as client,
    ):
        run_in_signal_handler(client.close)
        with pytest.raises(ConnectionLostError):
            invoke(client, HOLD)


def test_signal_handler_cannot_make_calls(
    run_in_signal_handler: Callable[[Callable[[], object]], None],
) -> None:
    with serving() as (_, service, address), connecting("blocking", address) as client:
        errors: list[str] = []

        def call() -> None:
            try:
                invoke(client, ECHO)
            except RuntimeError as error:
                errors.append(str(error))
            service.release_all()

        run_in_signal_handler(call)
        assert invoke(client, HOLD, b"held") == b"held"
        assert "use another connection" in errors[0]


on_asyncio_clients = pytest.mark.parametrize("connect", LOOPS, indirect=True)

on_each_loop = pytest.mark.parametrize("loop", LOOPS)


async def test_connect_async_returns_an_awaitable() -> None:
    with serving() as (_, _, address):
        async with connect_async(address) as client:
            assert await client.call(ECHO, ECHO.pack_args(b"entered")) == b"entered"
        with pytest.raises(NotSentError):
            await client.call(ECHO, ECHO.pack_args(b"closed"))
        task = asyncio.create_task(connect_async(address))
        with_timeout = asyncio.wait_for(connect_async(address), 60)
        for pending in (connect_async(address), task, with_timeout):
            async with await pending as connection:
                assert await connection.call(ECHO, ECHO.pack_args(b"awaited")) == b"awaited"
    with pytest.raises(ConnectError):
        async with connect_async(address):
            pass


@pytest.mark.timed
@on_asyncio_clients
def test_calls_above_max_pending_wait(connect: Connecting) -> None:
    with serving() as (_, service, address), connect(address, max_pending=4) as client:
        service.defer_replies()
        calls = [client.submit(HOLD, b"%d" % n) for n in range(50)]
        wait_until(lambda: service.held == 4)
        time.sleep(0.02)
        with pytest.raises(NotSentError, match="accepted no more calls in time"):
            invoke(client, ECHO, b"no turn", timeout=0.05)
        service.release_all()
        assert [call.result() for call in calls] == [b"%d" % n for n in range(50)]
        assert service.max_held <= 4
        assert b"no turn" not in service.seen


@pytest.mark.timed
@on_asyncio_clients
def test_timed_out_call_frees_its_slot(connect: Connecting) -> None:
    with serving() as (_, service, address), connect(address, max_pending=1) as client:
        service.defer_replies()
        future = in_thread(lambda: invoke(client, HOLD, b"late", timeout=0.1))
        wait_until(lambda: service.held == 1)
        assert invoke(client, ECHO, b"its turn", timeout=10) == b"its turn"
        with pytest.raises(ReplyTimeout):
            future.result(20)


@on_asyncio_clients
@pytest.mark.parametrize("transport", ["tcp", "unix", "udp"])
def test_cancelled_call_frees_its_slot(connect: Connecting, transport: str, tmp_path: Path) -> None:
    with (
        serving(listen_address(transport, tmp_path)) as (_, service, address),
        connect(address, max_pending=1) as client,
    ):
        service.defer_replies()
        for count in range(1, 4):  # each takes the only slot
            call = client.submit(HOLD, b"given up")
            wait_until(lambda: len(service.seen) == count)  # noqa: B023 (called at once)
            call.cancel()
            with pytest.raises(CancelledError):
                call.result()
        assert invoke(client, ECHO, b"next") == b"next"


async def test_one_way_calls_are_batched_while_server_does_not_read() -> None:
    """In Python 3.14, the time for thousands of single writes grows with their square."""
    transport = Mock(is_closing=lambda: False)
    protocol = ClientProtocol(ClientCore(), 1000, lambda: None, lambda *_: None)
    protocol.connection_made(transport)
    protocol.pause_writing()
    for number in range(1000):
        protocol.send(number.to_bytes(4))
    await asyncio.sleep(0)
    transport.write.assert_called_once_with(b"".join(n.to_bytes(4) for n in range(1000)))


def send_one_way_calls(client: Any, count: int) -> None:
    for _ in range(count):
        client.send(SILENT, bytes(MIB))


@pytest.mark.timed
@on_asyncio_clients
def test_unread_one_way_calls_time_out(connect: Connecting) -> None:
    with (
        fake_server(never_read) as address,
        connect(address, timeout=0.2) as client,
        pytest.raises(NotSentError),
    ):
        send_one_way_calls(client, 100)


@on_asyncio_clients
def test_partly_sent_calls_are_not_executed(connect: Connecting) -> None:
    def close_without_reading(sock: socket.socket) -> None:
        time.sleep(0.1)
        sock.close()

    with fake_server(close_without_reading) as address, connect(address) as client:
        for call in [client.submit(ECHO, bytes(8 * MIB)) for _ in range(4)]:
            with pytest.raises((NotSentError, ConnectError)):
                call.result()


# Clients in the test's own event loop, where the test controls each iteration
@on_each_loop
async def test_close_drops_unsent_call(loop: str) -> None:
    with serving() as (_, service, address):
        client = await connect_async(address)
        call = client.submit(ECHO, b"never")
        closing = asyncio.create_task(client.close())  # before the call is written
        with pytest.raises(NotSentError):
            await call
        await closing
        async with await connect_async(address) as client:
            await client.submit(ECHO, b"later")
        assert service.seen == [b"later"]


@on_each_loop
async def test_reply_to_cancelled_call_is_ignored(loop: str) -> None:
    with serving() as (_, _, address):
        async with await connect_async(address) as client:
            for _ in range(50):
                calls = [client.submit(ECHO, b"%d" % n) for n in range(10)]
                while not any(call.done() for call in calls[5:]):
                    await asyncio.sleep(0)
                    calls[0].cancel()
                    calls[7].cancel()
                remaining = [n for n in range(10) if n not in (0, 7)]
                assert [await calls[n] for n in remaining] == [b"%d" % n for n in remaining]
            assert await client.submit(ECHO, b"still there") == b"still there"


@pytest.mark.timed
@on_each_loop
async def test_reply_during_cancellation_is_ignored(loop: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"tcp://127.0.0.1:{listener.getsockname()[1]}"
        async with await connect_async(address) as client:
            server, _ = listener.accept()
            with server:
                cancelled = client.submit(ECHO, b"1")
                await asyncio.sleep(0.01)
                server.send(echo_of(receive_call(server)))
                asyncio.get_running_loop().call_soon(cancelled.cancel)  # before the reply is read
                await asyncio.wait([cancelled])
                other = client.submit(ECHO, b"2")
                await asyncio.sleep(0.01)
                server.send(echo_of(receive_call(server)))
                assert await other == b"2"


@pytest.mark.timed
@on_each_loop
async def test_cancelled_connect_leaves_no_connection(loop: str) -> None:
    """Cancel a task while it connects. A leaked connection would fail the test at teardown."""
    with fake_server(never_read) as address:
        for iterations in range(20):
            connect_task = asyncio.create_task(connect_async(address))
            for _ in range(iterations):
                await asyncio.sleep(0)
            connect_task.cancel()
            await asyncio.wait([connect_task])
            if not connect_task.cancelled():
                await connect_task.result().close()
            await asyncio.sleep(0.01)
