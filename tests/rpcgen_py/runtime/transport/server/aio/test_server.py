"""Handlers of every form, and connections passed from one asyncio server to another."""

import asyncio
import concurrent.futures
import subprocess
import sys
import threading
import time
import types
from collections.abc import Callable, Generator
from typing import Any

import pytest

from rpcgen_py.runtime.auth.flavor import default_flavors
from rpcgen_py.runtime.errors import (
    AuthError,
    AuthStat,
    ProcedureUnavailableError,
    RemoteSystemError,
    RpcError,
)
from rpcgen_py.runtime.generated import Context
from rpcgen_py.runtime.programs.context import Identity, Peer
from rpcgen_py.runtime.programs.program import NO_REPLY, Procedure
from rpcgen_py.runtime.protocol.hooks import CallDetails, Hook
from rpcgen_py.runtime.transport.client.connect import connect, connect_async
from rpcgen_py.runtime.transport.server.aio.handlers import DeferredReply
from rpcgen_py.runtime.transport.server.aio.server import AsyncServer
from tests.rpcgen_py.runtime.transport.harness import (
    LOOPS,
    TCP,
    Serving,
    in_thread,
    invoke,
    on_loops,
    raw_socket,
    receive_xids,
    run,
    wait_until,
    wait_until_closed,
)
from tests.rpcgen_py.runtime.transport.service import (
    BIG,
    ECHO,
    FAIL,
    HOLD,
    PROGRAM,
    SILENT,
    VERSION,
    AsyncService,
    echo_of,
    request,
    requests,
)
from tests.rpcgen_py.runtime.wire.messages import auth, call, opaque, record

pytestmark = pytest.mark.core


async def return_later(result: Any) -> Any:
    await asyncio.sleep(0.001)
    return result


def thread_future(result: Any) -> concurrent.futures.Future[Any]:
    future: concurrent.futures.Future[Any] = concurrent.futures.Future()
    threading.Timer(0.001, future.set_result, [result]).start()
    return future


@types.coroutine
def generator_coroutine(arg: bytes) -> Generator[Any, Any, bytes]:
    yield from asyncio.sleep(0).__await__()
    return arg


def failed_future() -> asyncio.Future[bytes]:
    future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    future.set_exception(LookupError("in a future"))
    return future


async def return_now(result: Any) -> Any:
    return result


async def fail_async(error: BaseException, *, wait: bool) -> Any:
    if wait:
        await asyncio.sleep(0)
    raise error


def deferred_reply(outcome: Any, *, later: bool = False) -> DeferredReply:
    reply = DeferredReply()
    set_outcome = reply.set_exception if isinstance(outcome, Exception) else reply.set_result
    if later:
        asyncio.get_running_loop().call_soon(set_outcome, outcome)
    else:
        set_outcome(outcome)
    return reply


HANDLERS: dict[str, tuple[Callable[[bytes], Any], bytes | type[RpcError]]] = {
    "coroutine": (return_now, b"arg"),
    "coroutine that waits": (return_later, b"arg"),
    "plain method": (lambda arg: arg, b"arg"),
    "asyncio future": (lambda arg: asyncio.ensure_future(return_later(arg)), b"arg"),
    "thread's future": (thread_future, b"arg"),
    "raises": (lambda arg: fail_async(LookupError("here"), wait=False), RemoteSystemError),
    "raises later": (lambda arg: fail_async(LookupError("there"), wait=True), RemoteSystemError),
    "plain method raises": (lambda arg: int("none"), RemoteSystemError),
    "future fails": (lambda arg: failed_future(), RemoteSystemError),
    "cancels itself": (
        lambda arg: fail_async(asyncio.CancelledError(), wait=False),
        RemoteSystemError,
    ),
    "cancels itself later": (
        lambda arg: fail_async(asyncio.CancelledError(), wait=True),
        RemoteSystemError,
    ),
    "unknown procedure": (
        lambda arg: fail_async(ProcedureUnavailableError(), wait=False),
        ProcedureUnavailableError,
    ),
    "unknown procedure later": (
        lambda arg: fail_async(ProcedureUnavailableError(), wait=True),
        ProcedureUnavailableError,
    ),
    "rejects the caller": (
        lambda arg: fail_async(AuthError(AuthStat.AUTH_TOOWEAK), wait=False),
        AuthError,
    ),
    "rejects the caller later": (
        lambda arg: fail_async(AuthError(AuthStat.AUTH_TOOWEAK), wait=True),
        AuthError,
    ),
    "deferred reply": (lambda arg: deferred_reply(arg, later=True), b"arg"),
    "early deferred reply": (deferred_reply, b"arg"),
    "deferred reply fails": (
        lambda arg: deferred_reply(LookupError("l"), later=True),
        RemoteSystemError,
    ),
    "early deferred reply fails": (
        lambda arg: deferred_reply(ProcedureUnavailableError()),
        ProcedureUnavailableError,
    ),
    "deferred reply has wrong type": (lambda arg: deferred_reply(5, later=True), RemoteSystemError),
    "generator-based coroutine": (generator_coroutine, b"arg"),
    "wrong result": (lambda arg: return_now(5), RemoteSystemError),
    "wrong result later": (lambda arg: return_later(5), RemoteSystemError),
}


@pytest.mark.core(False)
@on_loops
@pytest.mark.parametrize("name", HANDLERS)
@pytest.mark.logs_traceback("LookupError", "CancelledError", "invalid literal", "'int' has no len")
def test_every_handler_gets_a_reply(serving: Serving, name: str) -> None:
    """The client gets the result or the error of each kind of handler."""
    handler, expected = HANDLERS[name]

    class CustomService(AsyncService):
        def HOLD(self, arg: bytes, context: Context) -> Any:
            return handler(arg)

    with serving(service=CustomService()) as (_, _, address), connect(address) as client:
        if isinstance(expected, bytes):
            assert invoke(client, HOLD, b"arg") == expected
        else:
            with pytest.raises(expected):
                invoke(client, HOLD, b"arg")
        assert invoke(client, ECHO, b"still there") == b"still there"


class CustomExit(BaseException):
    """An exception that `except Exception` does not catch."""


def raise_(error: BaseException) -> Any:
    raise error


def failed_thread_future(error: BaseException) -> concurrent.futures.Future[Any]:
    future: concurrent.futures.Future[Any] = concurrent.futures.Future()
    future.set_exception(error)
    return future


class Awaitable:
    """A custom awaitable that wraps a failing coroutine."""

    def __init__(self, error: BaseException) -> None:
        self.coroutine = fail_async(error, wait=True)

    def __await__(self) -> Any:
        return self.coroutine.__await__()


FAILURES: dict[str, Callable[[BaseException], Any]] = {
    "coroutine": lambda error: fail_async(error, wait=False),
    "coroutine that waits": lambda error: fail_async(error, wait=True),
    "plain method": raise_,
    "future of a thread": failed_thread_future,
    "awaitable": Awaitable,
}


class ExitingHook(Hook):
    """A hook that calls `sys.exit`: in `before` or `after` for ECHO, and in `error` for FAIL."""

    exits_before = False

    def before(self, call: CallDetails) -> None:
        if self.exits_before:
            self._run("before", call)

    def after(self, call: CallDetails, result: object) -> None:
        self._run("after", call)

    def error(self, call: CallDetails, error: BaseException) -> None:
        self._run("error", call)

    def _run(self, method: str, call: CallDetails) -> None:
        if call.procedure.name == {"before": "ECHO", "after": "ECHO", "error": "FAIL"}[method]:
            sys.exit(f"in {method}")


def exiting_policy(identity: object, procedure: Procedure[..., Any]) -> bool:
    if procedure.name == "BIG":
        sys.exit("in a policy")
    return True


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("failure", FAILURES)
@pytest.mark.logs_traceback("Exit", "KeyboardInterrupt", "CancelledError", "LookupError")
def test_server_survives_exits_in_user_code(
    loop: str, failure: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Exit in handlers, hooks, callbacks and a policy of a server outside the main thread."""
    errors = [
        SystemExit(2), KeyboardInterrupt(), GeneratorExit(), CustomExit(), asyncio.CancelledError()
    ]  # fmt: skip

    class ExitingService(AsyncService):
        def HOLD(self, arg: bytes, context: Context) -> Any:
            context.on_disconnect(sys.exit)
            return FAILURES[failure](errors[int(arg)])

    async def main() -> None:
        hook = ExitingHook()
        async with AsyncServer(hooks=[hook], policy=exiting_policy) as server:
            server.add(ExitingService())
            address = await server.listen(TCP)
            for number, error in enumerate(errors):
                async with await connect_async(address) as client:
                    caplog.clear()
                    with pytest.raises(RemoteSystemError):
                        await client.call(HOLD, HOLD.pack_args(b"%d" % number))
                    (info,) = [
                        log_record.exc_info
                        for log_record in caplog.records
                        if "HOLD" in log_record.message
                    ]
                    assert info is not None
                    assert info[0] is type(error)
                    hook.exits_before = True
                    with pytest.raises(RemoteSystemError):
                        await client.call(ECHO, ECHO.pack_args(b"x"))
                    hook.exits_before = False
                    assert await client.call(ECHO, ECHO.pack_args(b"x")) == b"x"
                    with pytest.raises(RemoteSystemError):
                        await client.call(FAIL, FAIL.pack_args(b""))
                    with pytest.raises(AuthError):
                        await client.call(BIG, BIG.pack_args(b"1"))

    in_thread(lambda: run(loop, main())).result(60)


SIGNAL_DURING_CALL = """
import asyncio, signal, sys
from rpcgen_py import AsyncServer, Hook, connect_async
from tests.rpcgen_py.runtime.transport.harness import LOOPS
from tests.rpcgen_py.runtime.transport.service import HOLD, AsyncService

loop, place, signal_name = sys.argv[1:]


def reach(current_place):
    if current_place == place:
        signal.raise_signal(signal.Signals[signal_name])
    return True


class Interrupted(AsyncService, Hook):
    def before(self, call):
        reach("before")

    def after(self, call, result):
        reach("after")

    async def HOLD(self, arg, context):
        reach("handler")
        await asyncio.sleep(0)
        reach("resumed handler")
        return arg


async def main():
    service = Interrupted()
    async with AsyncServer(hooks=[service], policy=lambda *_: reach("policy")) as server:
        server.add(service)
        address = await server.listen("tcp://127.0.0.1:0")
        async with connect_async(address, timeout=20) as client:
            await client.call(HOLD, HOLD.pack_args(b""))


signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))  # the exit code that the test expects
try:
    LOOPS[loop]().run_until_complete(main())
except KeyboardInterrupt:
    sys.exit(7)
"""


@pytest.mark.deep
@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize(
    ("place", "signal_name"),
    [
        ("handler", "SIGTERM"),
        ("handler", "SIGINT"),
        ("resumed handler", "SIGTERM"),
        ("resumed handler", "SIGINT"),
        ("policy", "SIGTERM"),
        ("before", "SIGINT"),
        ("after", "SIGTERM"),
    ],
)
def test_signal_during_call_ends_program(loop: str, place: str, signal_name: str) -> None:
    command = [sys.executable, "-c", SIGNAL_DURING_CALL, loop, place, signal_name]
    assert subprocess.run(command, timeout=60, check=False).returncode == 7


@on_loops
def test_repeated_pending_call_runs_once(serving: Serving) -> None:
    class Silent(AsyncService):
        async def SILENT(self, arg: bytes, context: Context) -> Any:
            return await return_later(NO_REPLY)

    held_request = request(HOLD, b"held", xid=1)
    with serving(service=Silent()) as (_, service, address), raw_socket(address) as sock:
        sock.sendall(held_request + request(SILENT, xid=2))
        for xid in (3, 4):
            time.sleep(0.01)  # the silent call has ended by then
            sock.sendall(held_request + request(ECHO, b"other", xid=xid))
            assert receive_xids(sock, 1) == [xid]
        service.release_all()
        assert receive_xids(sock, 1) == [1]
        assert service.seen.count(b"held") == 1


class HeldEchoes:
    """A `FastPath` that holds ECHO calls with a known header until `reply` is called.

    It declines calls whose argument is "declined", and passes "slow" ones to the slow path.
    """

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix
        self.calls: list[tuple[bytes, Any]] = []

    def take(self, data: bytes, stream: Any) -> bool:
        if b"declined" in data:
            return False
        self.calls.append((data, stream))
        return True

    def reply(self) -> None:
        for data, stream in self.calls:
            if b"slow" in data:
                stream.run_slow_path(data, lambda arg, _context: arg.upper())
            else:
                stream.finish(echo_of(data[4:]))


@on_loops
def test_fast_path_handles_similar_calls(serving: Serving) -> None:
    class FastPathService(AsyncService):
        async def ECHO(self, arg: bytes, context: Any) -> bytes:
            if context.connection.fast_path is None:
                fast_paths.append(HeldEchoes(context.connection.header_of(context)))
                context.connection.fast_path = fast_paths[0]
            return await super().ECHO(arg, context)

        async def BIG(self, arg: bytes, context: Context) -> bytes:
            fast_paths[0].reply()
            return arg

    fast_paths: list[HeldEchoes] = []
    with serving(service=FastPathService()) as (_, service, address), raw_socket(address) as sock:
        for arg in (b"first", b"declined"):
            sock.sendall(request(ECHO, arg))
            assert receive_xids(sock, 1) == [1]
        sock.sendall(request(ECHO, b"slow", xid=2))
        sock.sendall(requests(ECHO, 99))
        immediate_xids = receive_xids(sock, 36)
        # The fast path holds at most 64 calls per connection. The others are served as usual.
        assert immediate_xids == list(range(64, 100))
        sock.sendall(request(BIG, b"", xid=100))
        assert sorted(receive_xids(sock, 65)) == sorted([2, *range(1, 64), 100])
        assert service.seen == [b"first", b"declined", *[b""] * 36]


@on_loops
def test_goaway_names_a_call_on_the_fast_path(serving: Serving) -> None:
    class FastPathService(AsyncService):
        async def ECHO(self, arg: bytes, context: Any) -> bytes:
            context.connection.fast_path = HeldEchoes(context.connection.header_of(context))
            fast_paths.append(context.connection.fast_path)
            return arg

    fast_paths: list[HeldEchoes] = []
    with serving(service=FastPathService()) as (server, _, address), raw_socket(address) as sock:
        sock.sendall(request(ECHO, xid=0x6A7))  # this xid asks for GOAWAY
        assert receive_xids(sock, 1) == [0x6A7]
        sock.sendall(request(ECHO, xid=0x6A8))
        wait_until(lambda: fast_paths[0].calls)
        server.stop(0)
        assert receive_xids(sock, 1) == [0x800006A8]


class FaultyFlavor:
    """A custom authentication flavor that raises an unexpected error."""

    flavor = 77

    def identify(self, body: bytes, peer: Peer) -> Identity:
        raise LookupError("a fault")


MANY_CALLS = requests(BIG, 60)  # enough calls to make the server yield to other connections
FAULTS = {
    "invalid record": b"\x7f\xff\xff\xff",
    "faulty flavor": record(call(PROGRAM, VERSION, 1, opaque(b""), credential=auth(77))),
}


@pytest.mark.timed
@on_loops
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.logs_traceback("LookupError: a fault")
def test_fault_closes_only_its_connection(serving: Serving, fault: str) -> None:
    class Slow(AsyncService):
        async def BIG(self, arg: bytes, context: Context) -> bytes:
            time.sleep(0.001)  # noqa: ASYNC251 (so that others have to wait for their turn)
            return b""

    flavors = [*default_flavors(), FaultyFlavor()]
    with serving(service=Slow(), flavors=flavors) as (server, _, address):
        with raw_socket(address) as peer:
            peer.sendall(MANY_CALLS + FAULTS[fault] + request(ECHO))
            assert len(receive_xids(peer, 60)) == 60
            assert wait_until_closed(peer)
        with raw_socket(address) as peer:
            peer.sendall(MANY_CALLS)
            assert len(receive_xids(peer, 60)) == 60
        wait_until(lambda: not server.connections)
