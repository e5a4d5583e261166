"""Each step from a call to its reply hangs in turn. The timeout, `close` and Ctrl-C must end it.

A client that is forgotten in such a step must leave nothing behind.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import signal
import socket
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from itertools import product
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

import pytest

from rpcgen_py import TlsOptions, connect, connect_async
from rpcgen_py.errors import RpcError
from rpcgen_py.runtime.transport.sockets.waiting import result_of, run_blocking
from rpcgen_py.runtime.wire.address import FoundAddress, parse_address
from tests.rpcgen_py.runtime.transport.harness import (
    LOOPS,
    STEP_TIMEOUT,
    open_sockets,
    serving,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, SILENT, AsyncService
from tests.rpcgen_py.runtime.transport.signing import Signing, SigningServer
from tests.support.environment.certificates import authority
from tests.support.environment.ports import free_ports

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

STEPS = {
    "turn": ("tcp", "udp"),  # another call occupies the connection
    "name": ("tcp", "udp"),
    "rpcbind": ("tcp", "udp", "unix"),
    "connect": ("tcp", "unix"),
    "pause": ("tcp", "udp", "unix"),  # between two attempts of `wait_for_ready`
    "probe": ("tcp", "unix"),
    "tls": ("tcp",),
    "ticket": ("tcp", "udp"),  # the login waits for a third party, such as a KDC
    "login": ("tcp", "udp"),
    "on_connect": ("tcp", "unix"),
    "reply": ("tcp", "udp", "unix"),
}

DELAY = 0.15
"""Seconds from the start of the call to the interruption."""

MAX_LATENESS = 2.0
"""Seconds that the call may go on. Clients need 0.2, and a probe ends by itself after 3."""

TICK = 0.05


@contextmanager
def counting_ticks() -> Iterator[list[float]]:
    """Yield a growing list with the time of each tick. A stall of any length counts as one tick."""

    def count() -> None:
        while not is_over.wait(TICK):
            ticks.append(time.monotonic())

    ticks, is_over = list[float](), threading.Event()
    thread = threading.Thread(target=count)
    thread.start()
    try:
        yield ticks
    finally:
        is_over.set()
        thread.join()


class Obstacle:
    """A server and a client's options. After `raise_up`, the next call hangs in `step`."""

    def __init__(self, step: str, transport: str, directory: Path, patch: Callable[..., None]):
        self.stack, self._server = ExitStack(), ExitStack()
        self._step, self._is_up, self._is_over = step, False, threading.Event()
        self.stack.callback(self._is_over.set)
        self.stack.enter_context(self._server)
        host = "127.0.0.2" if step == "tls" else "127.0.0.1"  # the harness enables TLS there
        self._address = f"{transport}://{host}:{free_ports(1)[0]}"
        if transport == "unix":
            self._address = f"unix://{directory}/socket"
        self._server.enter_context(serving(self._address))
        self.address = {
            "name": self._address.replace(host, "slow.test"),
            "rpcbind": FoundAddress(parse_address(self._address), "localhost", self._ask_rpcbind),
        }.get(step, self._address)
        self.options: dict[str, Any] = {
            "timeout": STEP_TIMEOUT,
            "max_pending": 2 if transport == "udp" else 1,  # over UDP, asyncio has no queue
            "wait_for_ready": step in {"pause", "probe"},
            "tls": TlsOptions(ca=authority().file) if step == "tls" else None,
            "on_connect": self._on_connect if step == "on_connect" else None,
            "auth": Signing() if self._logs_in else None,
        }
        getaddrinfo, establish = socket.getaddrinfo, Signing.establish

        def look_up(name: Any, *args: Any, **options: Any) -> Any:
            if name == b"slow.test" and not options["flags"] & socket.AI_NUMERICHOST:
                name = self._hang(host)
            return getaddrinfo(name, *args, **options)

        def get_ticket(session: Signing) -> Any:
            yield from self._hang(establish(session))

        patch(socket, "getaddrinfo", look_up)
        if step == "ticket":
            patch(Signing, "establish", get_ticket)

    @property
    def _logs_in(self) -> bool:
        return self._step in {"ticket", "login"}

    def _hang(self, result: Any) -> Any:
        if self._is_up:
            self._is_over.wait(STEP_TIMEOUT)
        return result

    def _ask_rpcbind(self, timeout: float) -> Any:
        return self._hang(self._address)

    def _on_connect(self, connection: Any) -> Any:
        return connection.call(ECHO, ECHO.pack_args(b""))

    def raise_up(self) -> None:
        """Stop the server. Unless the step follows a refusal, put a silent socket in its place."""
        self._is_up = True
        self._server.close()
        if self._step in {"name", "rpcbind", "pause"}:
            return
        address = parse_address(self._address)
        family = socket.AF_UNIX if address.path else socket.AF_INET
        kind = socket.SOCK_DGRAM if address.transport == "udp" else socket.SOCK_STREAM
        sockaddr = address.path or (address.host, address.port)
        silent = self._server.enter_context(socket.socket(family, kind))
        silent.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        silent.bind(sockaddr)
        if kind == socket.SOCK_STREAM:
            silent.listen(0 if self._step == "connect" else 8)
        for _ in range(3 * (self._step == "connect")):  # a full backlog takes no connections
            filler = self._server.enter_context(socket.socket(family, kind))
            filler.setblocking(False)
            with suppress(BlockingIOError):
                filler.connect(sockaddr)

    def take_down(self) -> set[str]:
        """Start the server again, and let the step go on. Return the server's sockets."""
        self._server.close()
        sockets = open_sockets()
        options = {"flavors": [SigningServer()]} if self._logs_in else {}
        self._server.enter_context(serving(self._address, **options))
        sockets = open_sockets() - sockets
        self._is_over.set()
        return sockets


@pytest.fixture(params=[f"{step}-{transport}" for step in STEPS for transport in STEPS[step]])
def obstacle(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Obstacle]:
    step, transport = request.param.split("-")
    obstacle = Obstacle(step, transport, tmp_path, monkeypatch.setattr)
    with obstacle.stack:
        yield obstacle


@pytest.mark.parametrize(
    ("kind", "end"),
    [
        *product(["blocking", *LOOPS], ["timeout", "close", "ctrl_c"]),
        ("blocking", "close_in_handler"),
    ],
)
def test_step_is_ended(
    request: pytest.FixtureRequest, obstacle: Obstacle, kind: str, end: str
) -> None:
    is_blocking, start_times = kind == "blocking", list[float]()
    closing: list[Any] = []

    async def main() -> None:
        opening = connect if is_blocking else connect_async
        connection = await result_of(opening(obstacle.address, **obstacle.options))
        loop = None if is_blocking else asyncio.get_running_loop()

        def close(*_: object) -> None:
            closed = connection.close()
            if loop is not None:
                closing.append(asyncio.run_coroutine_threadsafe(closed, loop))

        def occupy() -> Any:
            with suppress(RpcError):
                return connection.call(SILENT, SILENT.pack_args(b""))

        interruptions: dict[str, Callable[[], object]] = {
            "timeout": lambda: None,
            "close": close,
            "close_in_handler": lambda: os.kill(os.getpid(), signal.SIGUSR1),
            "ctrl_c": lambda: os.kill(os.getpid(), signal.SIGINT),
        }
        signal.signal(signal.SIGUSR1, close)
        timer = threading.Timer(DELAY, interruptions[end])
        obstacle.raise_up()
        is_occupied = "turn" in request.node.name
        if is_occupied and loop is None:
            threading.Thread(target=occupy).start()
        elif is_occupied:
            closing.append(task := asyncio.ensure_future(occupy()))
            task.add_done_callback(lambda task: task.cancelled() or task.exception())
        # The client notices that the server has gone.
        time.sleep(0.05) if loop is None else await asyncio.sleep(0.05)  # noqa: ASYNC251
        start_times.append(time.monotonic())
        try:
            timer.start()
            timeout = DELAY if end == "timeout" else None
            await result_of(connection.call(ECHO, ECHO.pack_args(b""), timeout))
        finally:
            timer.cancel()
            timer.join()
            await result_of(connection.close())

    handlers = {
        signal.SIGINT: signal.signal(signal.SIGINT, signal.default_int_handler),
        signal.SIGUSR1: signal.getsignal(signal.SIGUSR1),
    }
    try:
        with counting_ticks() as ticks, pytest.raises((RpcError, KeyboardInterrupt)) as caught:  # noqa: PT012
            if is_blocking:
                run_blocking(main())
            with asyncio.Runner(loop_factory=LOOPS[kind]) as runner:  # its end counts, too
                runner.run(main())
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    seconds = time.monotonic() - start_times[0]
    assert TICK * sum(tick > start_times[0] for tick in ticks) < DELAY + MAX_LATENESS, caught.value
    if end != "timeout":  # a step may leave a part of the time to the next one, which fails at once
        assert seconds >= DELAY, caught.value
    assert (caught.type is KeyboardInterrupt) == (end == "ctrl_c")


class TimerTrackingLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self._timers = WeakSet[asyncio.TimerHandle]()  # a past timer must not keep a client alive
        super().__init__()

    def call_at(self, *args: Any, **options: Any) -> asyncio.TimerHandle:
        self._timers.add(timer := super().call_at(*args, **options))
        return timer

    def pending_timers(self) -> list[asyncio.TimerHandle]:
        now = self.time()
        return [timer for timer in self._timers if not timer.cancelled() and timer.when() > now]


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize(
    ("obstacle", "kind"),
    [
        (f"{step}-{transport}", kind)
        for step, transports in STEPS.items()
        for transport, kind in product(transports, ["blocking", "asyncio", "subscriber"])
        if step != "turn" and (transport, kind) != ("udp", "subscriber")
    ],
    indirect=["obstacle"],
)
def test_forgotten_client_leaves_nothing(
    obstacle: Obstacle, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    """A call gives up in the step, and the client is dropped. Then the server comes back."""
    caplog.set_level(logging.ERROR, "rpcgen_py")  # a captured warning would keep the client alive
    options = dict(obstacle.options)
    if kind == "subscriber":
        options["on_connect"] = options["on_connect"] or (lambda _: None)

    async def give_up() -> None:
        opening = connect if kind == "blocking" else connect_async
        connection = await result_of(opening(obstacle.address, **options))
        if kind == "subscriber":
            connection.serve(AsyncService())
        obstacle.raise_up()
        await asyncio.sleep(0.02)  # the client notices that the server has gone
        with suppress(RpcError):
            await result_of(connection.call(ECHO, ECHO.pack_args(b""), 0.05))

    async def main() -> None:
        loop, sockets = asyncio.get_running_loop(), open_sockets()
        await give_up()
        gc.collect()
        sockets |= obstacle.take_down()

        def leftovers() -> list[object]:
            gc.collect()
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            return [*(open_sockets() - sockets), *tasks, *loop.pending_timers()]

        deadline = time.monotonic() + STEP_TIMEOUT / 6  # long before the client's own timeout
        while leftovers() and time.monotonic() < deadline:  # noqa: ASYNC110 (there is no event)
            await asyncio.sleep(0.05)
        remaining = leftovers()
        assert not remaining, str(remaining)

    with asyncio.Runner(loop_factory=TimerTrackingLoop) as runner:
        runner.run(main())
