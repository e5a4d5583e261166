"""Ctrl-C, or a signal handler that closes a blocking client, at each point of each operation."""

import contextlib
import gc
import os
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from inspect import currentframe
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import _sunrpc_stdlib
import ipc_suite
import rpcgen_py
from rpcgen_py import ChannelConnection, ChannelServer, Hook, connect
from rpcgen_py.errors import ConnectionLostError, ReplyTimeout, RpcError
from rpcgen_py.runtime.transport.connection import CallFuture, Connection
from tests.rpcgen_py.runtime.transport.harness import (
    STEP_TIMEOUT,
    in_thread,
    invoke,
    listen_address,
    open_sockets,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, SILENT, Service
from tests.rpcgen_py.runtime.transport.signing import Signing, SigningServer
from tests.support.processes.breakpoints import run_with_breakpoint

# An exception in `contextlib` can leave a generator suspended, whose cleanup runs when it is freed.
CODE = (*rpcgen_py.__path__, *_sunrpc_stdlib.__path__, contextlib.__file__)

Connect = Callable[[], Connection]


@contextmanager
def over_socket(
    transport: str, wrapper: str, service: Service, directory: Path
) -> Iterator[Connect]:
    options: dict[str, Any] = {"timeout": STEP_TIMEOUT}
    server_options: dict[str, Any] = {}
    if wrapper == "hooks":
        options["hooks"] = [Hook()]
    if wrapper == "login":
        options["auth"], server_options["flavors"] = Signing(), [SigningServer()]
    if transport != "udp":
        options["on_connect"] = lambda client: invoke(client, ECHO)
    at = listen_address(transport, directory)
    with serving(at, service=service, **server_options) as (_, _, address):
        yield partial(connect, address, **options)


@contextmanager
def over_channel(wrapper: str, service: Service) -> Iterator[Connect]:
    name, is_over = f"signal-handlers-{os.getpid()}", threading.Event()

    def serve() -> None:
        while not is_over.is_set():
            with suppress(TimeoutError):
                server.serve_next(timeout=0.02)

    def open_channel() -> Connection:
        client = ChannelConnection(ipc_suite.connect("unix", name), timeout=STEP_TIMEOUT)
        return client.with_hooks([Hook()]) if wrapper == "hooks" else client

    with ipc_suite.listen("unix", name) as channel:
        server = ChannelServer(channel)
        server.add(service)
        server_future = in_thread(serve)
        try:
            yield open_channel
        finally:
            is_over.set()
            server_future.result(STEP_TIMEOUT)


def prepare(operation: str, client: Connection, arg: bytes) -> Callable[[], object]:
    """Return a function that does `operation` with a call of ECHO(`arg`)."""
    if operation != "first call":
        invoke(client, ECHO)
    if operation == "reconnect":  # the client gives up a link on which nothing arrives
        with pytest.raises(ReplyTimeout):
            client.submit(SILENT, b"").result(0)
    if operation == "result":
        return client.submit(ECHO, arg).result
    if operation in {"submit", "send"}:
        return partial(getattr(client, operation), ECHO, arg)
    return partial(invoke, client, ECHO, arg)


def cases() -> Iterator[Any]:
    for transport in ("tcp", "unix", "udp", "channel"):
        for wrapper in ("plain", "hooks", "login"):
            if (transport, wrapper) == ("channel", "login"):
                continue
            operations = ["call", "submit", "result", "send"]
            if transport in {"tcp", "unix"}:
                operations.append("reconnect")
            if transport == "udp":  # over streams, `on_connect` makes the first call
                operations.append("first call")
            is_quick = wrapper == "plain" and transport != "unix"
            for operation in operations:
                marks = () if is_quick else pytest.mark.deep
                yield pytest.param(transport, wrapper, operation, marks=marks)


in_each_case = pytest.mark.parametrize(("transport", "wrapper", "operation"), list(cases()))


@pytest.fixture
def service() -> Iterator[Service]:
    """Yield the server's handlers. At the end, check that no call was executed twice."""
    service = Service()
    yield service
    args = [arg for arg in service.seen if arg]
    assert len(args) == len(set(args))


@pytest.fixture
def new_client(transport: str, wrapper: str, service: Service, tmp_path: Path) -> Iterator[Connect]:
    with (
        over_channel(wrapper, service)
        if transport == "channel"
        else over_socket(transport, wrapper, service, tmp_path)
    ) as new_client:
        yield new_client


@dataclass
class SignalHandler:
    """A breakpoint's action, which remembers the `place` that it has interrupted."""

    action: Callable[[], object]
    place: str = ""

    def __call__(self) -> None:
        frame = currentframe().f_back.f_back  # the caller of the profile function
        self.place = f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}"
        self.action()


def press_ctrl_c() -> None:
    raise KeyboardInterrupt


@in_each_case
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # a new socket may have no owner yet
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # nor may a new coroutine
def test_kept_ctrl_c_does_not_disturb_later_call(
    new_client: Connect, operation: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An interactive interpreter keeps an exception, and its frames, until the next one."""
    # Python itself drops an exception in a finalizer, such as that of a generator.
    dropped: list[type[BaseException]] = []
    monkeypatch.setattr(sys, "unraisablehook", lambda event: dropped.append(event.exc_type))
    for step in count():
        handler, kept = SignalHandler(press_ctrl_c), []
        with new_client() as client:
            work = prepare(operation, client, b"%d" % step)
            try:
                run_with_breakpoint(work, step, handler, code=CODE, kind="handler")
            except KeyboardInterrupt as error:
                kept.append(error)
            if not handler.place:  # the operation has fewer steps
                break
            assert kept or KeyboardInterrupt in dropped, f"Ctrl-C at {handler.place} was lost"
            try:
                later = client.submit(ECHO, b"after %d" % step)
            except ConnectionLostError:  # nothing can confirm a one-way call on the closed link
                assert operation == "send", handler.place
                later = client.submit(ECHO, b"after %d" % step)
            kept.clear()
            gc.collect(1)
            assert later.result() == b"after %d" % step, handler.place
            assert set(dropped) <= {KeyboardInterrupt}, handler.place
            dropped.clear()
    assert step > 0


@pytest.fixture
def client_sockets(monkeypatch: pytest.MonkeyPatch) -> list[socket.socket]:
    """Return a list that gets each socket that this thread creates, and so keeps it alive."""

    def create(sock: socket.socket, *args: Any, **options: Any) -> None:
        initialize(sock, *args, **options)
        if threading.get_ident() == thread:
            sockets.append(sock)

    sockets: list[socket.socket] = []
    initialize, thread = socket.socket.__init__, threading.get_ident()
    monkeypatch.setattr(socket.socket, "__init__", create)
    return sockets


@in_each_case
def test_handler_closes_client(
    new_client: Connect, operation: str, service: Service, client_sockets: list[socket.socket]
) -> None:
    server_sockets, not_executed, problems = open_sockets(), dict[bytes, str](), set[str]()
    for step in count():
        client, arg = new_client(), b"%d" % step
        work, handler = prepare(operation, client, arg), SignalHandler(client.close)
        try:
            result, _ = run_with_breakpoint(work, step, handler, code=CODE, kind="handler")
            if isinstance(result, CallFuture):
                result = result.result()
            assert result == (None if operation == "send" else arg)
        except Exception as error:  # noqa: BLE001 (all problems are reported together)
            if isinstance(error, ReplyTimeout | TimeoutError) or not isinstance(error, RpcError):
                problems.add(f"{handler.place}: the call raises {type(error).__name__}")
            elif error.executed == "no":
                not_executed[arg] = handler.place
        if not handler.place:  # the operation has fewer steps
            with client:
                invoke(client, ECHO)  # a server over UDP has now read all earlier calls
            break
        while client_sockets:
            if (sock := client_sockets.pop()).fileno() != -1:
                problems.add(f"{handler.place}: a socket stays open")
                sock.close()
    assert step > 0
    wait_until(lambda: open_sockets() <= server_sockets)  # the server has read all calls
    for arg in not_executed.keys() & service.seen:
        problems.add(f'{not_executed[arg]}: an executed call has executed == "no"')
    assert not problems, f"after close() at {'; at '.join(sorted(problems))}"
