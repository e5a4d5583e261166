"""The threaded server's threads: limits, fairness, and shutdown."""

import selectors
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

from rpcgen_py.runtime.errors import ConnectionLostError, RemoteSystemError
from rpcgen_py.runtime.programs.context import Peer
from rpcgen_py.runtime.programs.program import null_procedure
from rpcgen_py.runtime.transport.client.connect import connect
from rpcgen_py.runtime.transport.server.blocking import server as threaded_server
from rpcgen_py.runtime.transport.server.blocking.server import Server
from rpcgen_py.runtime.transport.server.blocking.stream import ThreadedServerStream
from rpcgen_py.runtime.transport.sockets.system import READABLE, await_events, peer_of
from tests.rpcgen_py.runtime.transport.harness import (
    STEP_TIMEOUT,
    in_thread,
    invoke,
    raw_socket,
    receive_xids,
    reset_at_close,
    serving,
    wait_until,
    wait_until_closed,
)
from tests.rpcgen_py.runtime.transport.service import (
    ECHO,
    FAIL,
    HOLD,
    PROGRAM,
    VERSION,
    AsyncService,
    Service,
    requests,
)

pytestmark = pytest.mark.core


def server_threads() -> list[str]:
    return [thread.name for thread in threading.enumerate() if thread.name.startswith("rpc-")]


def test_asyncio_handler_is_rejected() -> None:
    with Server() as server:
        with pytest.raises(TypeError, match="AsyncServer"):
            server.add(AsyncService())
        server.add(Service())
        with pytest.raises(ValueError, match="TEST_V1"):
            server.add(Service())


def test_busy_clients_do_not_starve_idle_one() -> None:
    """Share one worker between two busy clients and an occasional one."""
    with serving(max_workers=1) as (_, _, address), ExitStack() as stack:
        idle_client = stack.enter_context(connect(address))
        busy_clients = [stack.enter_context(connect(address)) for _ in range(2)]
        stop = threading.Event()

        def work(client: object) -> None:
            while not stop.is_set():
                invoke(client, ECHO)  # type: ignore[arg-type]  # a connection

        futures = [in_thread(lambda client=client: work(client)) for client in busy_clients]
        for _ in range(20):
            assert invoke(idle_client, ECHO, b"x", timeout=STEP_TIMEOUT / 2) == b"x"
        stop.set()
        for future in futures:
            future.result(STEP_TIMEOUT)


@pytest.mark.timed
def test_number_of_running_handlers_is_limited() -> None:
    with serving(max_workers=3) as (_, service, address), ExitStack() as stack:
        clients = [stack.enter_context(connect(address)) for _ in range(10)]
        pending = [client.submit(HOLD, b"") for client in clients]
        wait_until(lambda: service.held == 3)
        time.sleep(0.1)
        assert service.held == 3
        service.release_all()
        assert [call.result() for call in pending] == [b""] * 10
        assert service.max_held == 3


@pytest.mark.parametrize("exception", [b"error", b"exit", b"interrupt"])
@pytest.mark.logs_traceback("LookupError", "SystemExit", "KeyboardInterrupt")
def test_handler_exception_does_not_stop_server(exception: bytes) -> None:
    with serving(max_workers=2) as (_, _, address), connect(address) as client:
        for _ in range(5):
            with pytest.raises(RemoteSystemError):
                invoke(client, FAIL, exception)
            assert invoke(client, ECHO, b"x") == b"x"


@pytest.mark.logs_traceback("LookupError: late", "CancelledError")
def test_failed_future_is_an_error_reply() -> None:
    with serving() as (_, service, address), connect(address) as client:
        service.defer_replies()
        calls = [client.submit(HOLD, b"") for _ in range(3)]
        wait_until(lambda: len(service.futures) == 3)
        service.futures[0].set_exception(LookupError("late"))
        service.futures[1].cancel()
        service.futures[2].set_result(b"ok")
        for failed in calls[:2]:
            with pytest.raises(RemoteSystemError):
                failed.result()
        assert calls[2].result() == b"ok"


def test_stop_does_not_wait_for_hanging_handler(caplog: pytest.LogCaptureFixture) -> None:
    is_running, release = threading.Event(), threading.Event()

    class HangingService(Service):
        def ECHO(self, arg: bytes, context: object) -> bytes:
            is_running.set()
            release.wait(STEP_TIMEOUT)
            return arg

    with serving(service=HangingService()) as (server, _, address), connect(address) as client:
        pending = client.submit(ECHO, b"")
        assert is_running.wait(STEP_TIMEOUT)
        start = time.monotonic()
        server.stop(grace=0.1)
        assert time.monotonic() - start < STEP_TIMEOUT / 2
        assert "did not return" in caplog.text
        with pytest.raises(ConnectionLostError):
            pending.result()
    release.set()
    wait_until(lambda: not server_threads())


@pytest.mark.timed
def test_stop_closes_connection_just_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    accepted = threading.Event()

    def slow_peer_of(*args: Any) -> Peer:
        accepted.set()
        time.sleep(0.1)
        return peer_of(*args)

    monkeypatch.setattr(threaded_server, "peer_of", slow_peer_of)
    with serving() as (server, _, address), raw_socket(address) as peer:
        assert accepted.wait(STEP_TIMEOUT)
        server.stop()
        assert not server.connections
        assert wait_until_closed(peer)


def test_handler_can_stop_server() -> None:
    class StoppingService(Service):
        def ECHO(self, arg: bytes, context: object) -> bytes:
            threading.Thread(target=server.stop).start()
            return arg

    server = Server()
    server.add(StoppingService())
    with connect(server.listen("tcp://127.0.0.1:0")) as client:
        running = in_thread(server.serve_forever)
        assert invoke(client, ECHO, b"bye") == b"bye"
        running.result(20)
    with pytest.raises(RuntimeError, match="already been started"):
        server.start()


def test_stop_ends_all_threads() -> None:
    wait_until(lambda: not server_threads())
    with serving() as (server, _, address), connect(address) as client:
        server.listen("udp://localhost:0")
        invoke(client, ECHO)
        assert server_threads()
    assert not server_threads()


@pytest.mark.parametrize("deferred", [False, True])
def test_health_check_works_while_handlers_are_busy(deferred: bool) -> None:
    with serving(max_workers=2) as (_, service, address), ExitStack() as stack:
        if deferred:
            service.defer_replies()
        clients = [stack.enter_context(connect(address)) for _ in range(5)]
        pending = [client.submit(HOLD, b"") for client in clients]
        wait_until(lambda: service.held >= 2)
        with connect(address, timeout=STEP_TIMEOUT / 2) as client:
            client.call(null_procedure(PROGRAM, VERSION), b"")
        service.release_all()
        assert [call.result() for call in pending] == [b""] * 5


@pytest.mark.deep
def test_flooding_clients_do_not_starve_others() -> None:
    """Flood more connections than `max_workers` with pipelined calls."""
    calls = requests(ECHO, 1000)
    stop = threading.Event()

    def flood(sock: socket.socket) -> None:
        in_thread(lambda: read_all(sock))
        with suppress(OSError):
            while not stop.is_set():
                sock.sendall(calls)

    def read_all(sock: socket.socket) -> None:
        with suppress(OSError):
            while sock.recv(1 << 20):
                pass

    class Busy(Service):
        def ECHO(self, arg: bytes, context: object) -> bytes:
            time.sleep(0.0005)
            return arg

    with serving(service=Busy(), max_workers=4) as (_, _, address), ExitStack() as stack:
        socks = [stack.enter_context(raw_socket(address)) for _ in range(8)]
        floods = [in_thread(lambda sock=sock: flood(sock)) for sock in socks]
        with connect(address, timeout=10) as client:
            for number in range(20):
                assert invoke(client, ECHO, b"%d" % number) == b"%d" % number
        stop.set()
        stack.close()
        for future in floods:
            future.result(STEP_TIMEOUT)


def test_deferred_reply_does_not_block_thread_that_sets_it() -> None:
    """Set the result of a future while the client reads nothing. This must not block."""
    with serving() as (_, service, address), raw_socket(address) as peer:
        service.defer_replies()
        peer.sendall(requests(HOLD, 2))
        wait_until(lambda: service.held == 2)
        for future in service.futures:  # if this blocked, the server would drop the client
            future.set_result(bytes(8 << 20))
        assert sorted(receive_xids(peer, 2)) == [1, 2]


def test_handler_that_stops_server_still_replies() -> None:
    class StoppingService(Service):
        def ECHO(self, arg: bytes, context: object) -> bytes:
            server.stop(grace=60)
            return arg

    with (
        serving(service=StoppingService()) as (server, _, address),
        connect(address, timeout=30) as client,
    ):
        assert invoke(client, ECHO, b"bye") == b"bye"
        wait_until(lambda: not server.connections)


def test_connection_is_closed_if_thread_cannot_start(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def start(thread: threading.Thread) -> None:
        if thread.name == "rpc-connection":
            raise RuntimeError("can't start new thread")
        original_start(thread)

    original_start = threading.Thread.start
    with serving() as (server, _, address):
        with monkeypatch.context() as patched:
            patched.setattr(threading.Thread, "start", start)
            with raw_socket(address) as peer:
                assert wait_until_closed(peer)
        assert "can't start new thread" in caplog.text
        wait_until(lambda: not server.connections)
        with connect(address) as client:
            assert invoke(client, ECHO, b"x") == b"x"


def test_connection_ends_if_reply_thread_cannot_start(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def start(thread: threading.Thread) -> None:
        if thread.name == "rpc-replies":
            raise RuntimeError("can't start new thread")
        original_start(thread)

    original_start = threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", start)
    with serving() as (server, service, address), raw_socket(address) as peer:
        service.defer_replies()
        peer.sendall(requests(HOLD, 1))
        wait_until(lambda: service.futures)
        service.futures[0].set_result(bytes(32 << 20))
        wait_until(lambda: not server.connections)
        assert "can't start new thread" in caplog.text


@pytest.mark.timed
def test_idle_connection_frees_last_result() -> None:
    class SameResult(Service):
        result = bytes(1000)

        def ECHO(self, arg: bytes, context: object) -> bytes:
            return self.result

    before = sys.getrefcount(SameResult.result)
    with serving(service=SameResult()) as (_, _, address), connect(address) as client:
        invoke(client, ECHO)
        time.sleep(0.1)
        after = sys.getrefcount(SameResult.result)
    assert after == before


@pytest.mark.timed
def test_connection_limit_holds_after_clients_reset() -> None:
    limit = 10
    with (
        serving(max_connections=limit, evict_after=1) as (server, _, address),
        ExitStack() as stack,
    ):
        idle = [stack.enter_context(raw_socket(address)) for _ in range(limit)]
        time.sleep(1.3)  # longer than `evict_after`
        # One more connection makes the server cache its eviction candidates, which the resets
        # below make stale.
        idle.append(stack.enter_context(raw_socket(address)))
        time.sleep(0.02)
        for sock in idle:
            reset_at_close(sock)
            sock.close()
        wait_until(lambda: not server.connections)
        for _ in range(3 * limit):
            stack.enter_context(raw_socket(address))
        time.sleep(0.1)
        assert server.connections <= limit


@pytest.mark.parametrize("earlier_calls", [[], [b"earlier"]], ids=["first call", "later call"])
def test_call_during_idle_close_is_executed_once(
    earlier_calls: list[bytes], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Close a connection as idle after a call has arrived, but before its thread has read it."""
    streams: list[ThreadedServerStream] = []
    may_close, is_idle = threading.Event(), threading.Event()

    class SlowSocket(socket.socket):
        def recv(self, size: int, flags: int = 0, /) -> bytes:
            is_idle.set()
            await_events(self, READABLE, STEP_TIMEOUT)
            if may_close.is_set():
                may_close.clear()
                streams[0].sweep(now=time.monotonic() + 7200, interval=1.0)
            return super().recv(size, flags)

    def create_slow_stream(sock: socket.socket, *args: Any) -> ThreadedServerStream:
        streams.append(ThreadedServerStream(SlowSocket(fileno=sock.detach()), *args))
        return streams[-1]

    monkeypatch.setattr(threaded_server, "ThreadedServerStream", create_slow_stream)
    listen_address = f"unix://{tmp_path}/socket"
    with (
        serving(listen_address, idle_timeout=3600) as (server, service, address),
        connect(address, timeout=STEP_TIMEOUT) as client,
    ):
        assert is_idle.wait(STEP_TIMEOUT)
        for arg in earlier_calls:
            invoke(client, ECHO, arg)
        may_close.set()
        assert invoke(client, ECHO, b"once") == b"once"
        wait_until(lambda: server.connections == 0)
        assert service.seen == [*earlier_calls, b"once"]


@pytest.mark.parametrize("method", ["listen", "start"])
def test_signal_handler_can_stop_server(method: str) -> None:
    """Let a signal handler call `stop` in the middle of another method."""
    argv = [sys.executable, "-c", _STOP_DURING_METHOD, method]
    subprocess.run(argv, check=True, timeout=STEP_TIMEOUT)


_STOP_DURING_METHOD = """
import signal, socket, sys, threading
from contextlib import suppress
from rpcgen_py import Server

def signalling(function):
    def call(*args, **options):
        result = function(*args, **options)
        signal.raise_signal(signal.SIGTERM)
        return result
    return call

server = Server()
signal.signal(signal.SIGTERM, lambda *_: server.stop())
if sys.argv[1] == "start":
    server.listen("tcp://127.0.0.1:0")
    threading.Thread.start = signalling(threading.Thread.start)
    server.start()
else:
    socket.getaddrinfo = signalling(socket.getaddrinfo)
    with suppress(RuntimeError):  # it has been stopped
        server.listen("tcp://127.0.0.1:0")
"""


@pytest.mark.timed
def test_stop_waits_for_starting_connection_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    starting = threading.Event()

    def start(thread: threading.Thread) -> None:
        if thread.name == "rpc-connection":
            starting.set()
            time.sleep(1.5)  # longer than `stop` waits for the accepting thread
        original_start(thread)

    original_start = threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", start)
    with serving() as (server, _, address), raw_socket(address) as peer:
        assert starting.wait(STEP_TIMEOUT)
        server.stop()
        assert wait_until_closed(peer)


@pytest.mark.parametrize("step", ["register", "select"])
def test_late_accepting_thread_ends_quietly(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, step: str
) -> None:
    """`stop` closes the listeners first on a busy machine, or if Ctrl-C interrupts `start`."""
    threads: SimpleQueue[threading.Thread] = SimpleQueue()
    has_stopped = threading.Event()
    method = getattr(selectors.DefaultSelector, step)

    def return_late(*arguments: object) -> object:
        result = method(*arguments)
        if result and threading.current_thread() not in earlier_threads:
            threads.put(threading.current_thread())
            has_stopped.wait()
        return result

    def register_late(selector: object, sock: object, events: int, data: object = None) -> object:
        if data is not None:  # a listener
            threads.put(threading.current_thread())
            has_stopped.wait()
        return method(selector, sock, events, data)

    earlier_threads = threading.enumerate()
    late_step = return_late if step == "select" else register_late
    monkeypatch.setattr(selectors.DefaultSelector, step, late_step)
    with Server() as server, raw_socket(str(server.listen("tcp://127.0.0.1:0"))):
        server.start()
        thread = threads.get()
    has_stopped.set()
    thread.join()
    assert not caplog.records


def test_serve_forever_handles_signal_delivered_to_another_thread() -> None:
    """The kernel picks another thread if the main one already has a signal pending."""
    program = """if True:
        import os, signal, threading
        from rpcgen_py import Server

        with Server() as server:
            server.listen("tcp://127.0.0.1:0")
            signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
            threading.Timer(0.2, signal.raise_signal, [signal.SIGTERM]).start()
            server.serve_forever()
    """
    subprocess.run([sys.executable, "-c", program], check=True, timeout=STEP_TIMEOUT)


SERVER_IN_GENERATOR = """
import sys, threading, rpcgen_py

def serve():
    with rpcgen_py.Server() as server:
        server.listen("tcp://127.0.0.1:0")
        server.start()
        holder = threading.Thread(target=server._changed.acquire)
        holder.start()
        holder.join()  # like a thread that is frozen while it holds the lock
        yield

sys.excepthook = lambda *_: None
(lambda generator: next(generator) + 1)(serve())
"""


def test_server_stops_while_python_shuts_down() -> None:
    """The traceback keeps the generator open until no other thread runs any more."""
    command = sys.executable, "-c", SERVER_IN_GENERATOR
    assert subprocess.run(command, capture_output=True, timeout=60, check=False).stderr == b""
