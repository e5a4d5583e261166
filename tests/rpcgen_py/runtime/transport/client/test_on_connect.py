"""`on_connect`, and asyncio clients that subscribe in it and reconnect in the background."""

import asyncio
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from queue import SimpleQueue
from typing import Any

import pytest

from rpcgen_py import Hook, Server, connect, connect_async
from rpcgen_py.errors import ConnectError, ProgramUnavailableError, RpcError
from rpcgen_py.runtime.transport.client.aio import callbacks
from rpcgen_py.runtime.transport.client.dialer import Backoff
from rpcgen_py.runtime.wire.address import FoundAddress
from sunrpc_calc._generated.calc import CALC_V2, CALC_V1AsyncServer, operands
from tests.rpcgen_py.runtime.transport.callbacks import publishing
from tests.rpcgen_py.runtime.transport.harness import (
    LOOPS,
    STEP_TIMEOUT,
    background,
    connecting,
    fake_server,
    hosting,
    receive_call,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import ECHO
from tests.rpcgen_py.runtime.wire.messages import SUCCESS, accepted, record
from tests.support.environment.ports import free_ports

pytestmark = pytest.mark.core

SUBSCRIBE, PING = CALC_V2.SUBTRACT, CALC_V2.ADD
NOTHING = operands(0, 0)


class Subscriber(CALC_V1AsyncServer):
    """The client's handler, which gets the published numbers."""

    def __init__(self, events: SimpleQueue[int]) -> None:
        self.events = events

    async def ADD(self, arg: operands, context: Any) -> int:
        self.events.put(arg.a)
        return 0


@contextmanager
def subscribing(kind: str, address: str, events: SimpleQueue[int], **options: Any) -> Iterator[Any]:
    """Connect a client that subscribes. Yield a function that calls PING.

    Only an asyncio client gets `events`.
    """
    if kind == "blocking":

        def subscribe(connection: Any) -> None:
            connection.call(SUBSCRIBE, SUBSCRIBE.pack_args(NOTHING))

        with connect(address, on_connect=subscribe, **options) as client:
            yield lambda: client.call(PING, PING.pack_args(NOTHING))
        return

    async def subscribe_async(connection: Any) -> None:
        connection.serve(Subscriber(events))
        await connection.call(SUBSCRIBE, SUBSCRIBE.pack_args(NOTHING))

    with background(kind) as loop:
        client = loop.run(connect_async(address, on_connect=subscribe_async, **options))
        yield lambda: loop.run(client.call(PING, PING.pack_args(NOTHING)))
        loop.run(client.close())


KINDS = ["blocking", *LOOPS]


@pytest.fixture
def address() -> str:
    return f"tcp://127.0.0.1:{free_ports(1)[0]}"


@pytest.mark.parametrize("kind", LOOPS)
@pytest.mark.parametrize("hooks", [(), (Hook(),)])
def test_listening_client_reconnects(kind: str, address: str, hooks: tuple[Hook, ...]) -> None:
    events = SimpleQueue[int]()
    with ExitStack() as stack:
        for number in range(3):
            with publishing(address) as publisher:
                if number == 0:
                    stack.enter_context(subscribing(kind, address, events, hooks=hooks))
                wait_until(lambda publisher=publisher: publisher.subscribers)
                publisher.publish(number)
                assert events.get(timeout=STEP_TIMEOUT) == number
                assert publisher.calls == ["subscribe"]


@pytest.mark.timed
def test_task_from_on_connect_waits_for_subscription(address: str) -> None:
    """Start a task in `on_connect`. When the client reconnects, the task's call must wait."""
    connect_count = 0

    async def main() -> None:
        async def on_connect(connection: Any) -> None:
            nonlocal connect_count
            connect_count += 1
            if connect_count == 2:
                tasks.append(asyncio.create_task(ping_when_connecting(connection)))
            if connect_count == 3:
                connecting.set()
                await asyncio.sleep(0.1)
            await connection.call(SUBSCRIBE, SUBSCRIBE.pack_args(NOTHING))

        async def ping_when_connecting(connection: Any) -> None:
            await connecting.wait()
            await connection.call(PING, PING.pack_args(NOTHING))

        tasks: list[asyncio.Task[None]] = []
        connecting = asyncio.Event()
        with publishing(address):
            client = await connect_async(address, on_connect=on_connect)
        async with client:
            for _ in range(2):
                with publishing(address) as publisher:
                    await client.call(PING, PING.pack_args(NOTHING))
                    if connect_count == 3:
                        await tasks[0]
            assert publisher.calls == ["subscribe", "ping", "ping"]

    asyncio.run(main())


@pytest.mark.parametrize("kind", LOOPS)
def test_silent_network_is_detected(kind: str) -> None:
    """Lose the server without a trace, as when a cable is pulled."""

    def fall_silent(sock: socket.socket) -> None:
        xid = int.from_bytes(receive_call(sock)[:4])
        sock.sendall(record(accepted(SUCCESS, bytes(8), xid=xid)))
        subscribed.put(None)

    subscribed = SimpleQueue[None]()
    with (
        fake_server(fall_silent) as address,
        subscribing(kind, address, SimpleQueue(), keepalive=0.2),
    ):
        for _ in range(2):  # the client reconnects
            subscribed.get(timeout=STEP_TIMEOUT)


@pytest.mark.parametrize("kind", LOOPS)
def test_pauses_grow_if_server_drops_each_subscriber(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def throw_out(sock: socket.socket) -> None:
        xid = int.from_bytes(receive_call(sock)[:4])
        sock.sendall(record(accepted(SUCCESS, bytes(8), xid=xid)))
        time.sleep(0.01)
        sock.shutdown(socket.SHUT_WR)

    def record_pause(backoff: Backoff) -> float:
        pauses.append(next_pause(backoff))
        return 0.001

    pauses, next_pause = list[float](), Backoff.next
    monkeypatch.setattr(Backoff, "next", record_pause)
    monkeypatch.setattr(callbacks, "_STABLE_AFTER", STEP_TIMEOUT)
    with fake_server(throw_out) as address, subscribing(kind, address, SimpleQueue()):
        wait_until(lambda: len(pauses) >= 8)
    assert pauses[7] > 6


@pytest.mark.parametrize("kind", LOOPS)
def test_closing_during_reconnect_logs_no_retry(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def answer_only_first(sock: socket.socket) -> None:
        xids.append(int.from_bytes(receive_call(sock)[:4]))
        if len(xids) == 1:
            sock.sendall(record(accepted(SUCCESS, bytes(8), xid=xids[0])))
            sock.shutdown(socket.SHUT_WR)

    xids, warnings, threads = list[int](), list[object](), set(threading.enumerate())
    monkeypatch.setattr(callbacks, "_warn", lambda _, error: warnings.append(error))
    with fake_server(answer_only_first) as address, subscribing(kind, address, SimpleQueue()):
        wait_until(lambda: len(xids) == 2)
    wait_until(lambda: set(threading.enumerate()) <= threads)
    assert len(warnings) == 1  # for the lost connection


@pytest.mark.timed
@pytest.mark.parametrize("kind", KINDS)
def test_failed_subscription_is_retried(kind: str, address: str) -> None:
    events = SimpleQueue[int]()
    with ExitStack() as stack:
        with publishing(address):
            ping = stack.enter_context(subscribing(kind, address, events))
        time.sleep(0.05)  # the client notices that the old server has gone
        with Server() as empty_server:  # the subscription fails, as there is no program
            empty_server.listen(address)
            empty_server.start()
            with pytest.raises(ConnectError, match="on_connect failed"):
                ping()
            if kind != "blocking":
                time.sleep(1)  # meanwhile, the client retries several times
        with publishing(address) as publisher:
            wait_until(lambda: publisher.calls or kind == "blocking")
            ping()
            assert publisher.calls == ["subscribe", "ping"]


@pytest.mark.parametrize("hooks", [(), (Hook(),)])
def test_blocking_client_reconnects_only_for_a_call(address: str, hooks: tuple[Hook, ...]) -> None:
    threads = set(threading.enumerate())
    with ExitStack() as stack:
        with publishing(address):
            ping = stack.enter_context(subscribing("blocking", address, SimpleQueue(), hooks=hooks))
        wait_until(lambda: set(threading.enumerate()) <= threads)
        with publishing(address) as publisher:
            time.sleep(0.3)  # longer than a subscriber's first pause
            assert not publisher.calls
            ping()
            assert publisher.calls == ["subscribe", "ping"]


def test_first_subscription_error_is_raised(address: str) -> None:
    async def main() -> None:
        async with connect_async(address, on_connect=lambda _: 1 / 0):
            pass

    with publishing(address):
        with pytest.raises(ZeroDivisionError):
            connect(address, on_connect=lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            asyncio.run(main())
        with pytest.raises(TypeError, match="nothing would await"):
            connect(address, on_connect=lambda _: asyncio.sleep(0))


def test_on_connect_that_awaits_a_cancelled_task_fails(address: str) -> None:
    async def main() -> None:
        cancelled = asyncio.get_running_loop().create_future()
        cancelled.cancel()
        await connect_async(address, on_connect=lambda _: cancelled)

    with publishing(address), pytest.raises(RuntimeError, match="was cancelled"):
        asyncio.run(main())


@pytest.mark.timed
@pytest.mark.parametrize("kind", KINDS)
def test_on_connect_may_use_all_the_time_of_a_call(kind: str, address: str) -> None:
    delays = [1.2, 0]

    def log_in(connection: Any) -> Any:
        if kind != "blocking":
            return asyncio.sleep(delays.pop())
        time.sleep(delays.pop())
        return connection.call(SUBSCRIBE, SUBSCRIBE.pack_args(NOTHING))

    with ExitStack() as stack:
        with publishing(address):
            client = stack.enter_context(connecting(kind, address, timeout=1, on_connect=log_in))
        with publishing(address):
            time.sleep(0.05)  # the client notices that the old server has gone
            client.call(PING, PING.pack_args(NOTHING), STEP_TIMEOUT)


@pytest.mark.parametrize("hooks", [(), (Hook(),)])
async def test_on_connect_continues_after_close(address: str, hooks: tuple[Hook, ...]) -> None:
    steps: list[str] = []

    async def close_after_restart(connection: Any) -> None:
        steps.append("connected")
        if len(steps) > 1:
            await connection.close()
            await asyncio.sleep(0)  # a pending cancellation would arrive here
            steps.append("closed")

    with publishing(address):
        client = await connect_async(address, on_connect=close_after_restart, hooks=hooks)
    with publishing(address):
        while len(steps) == 1:  # the first call may still use the old link
            with pytest.raises(RpcError):
                await client.call(PING, PING.pack_args(NOTHING))
    assert steps == ["connected", "connected", "closed"]


def test_on_connect_is_rejected_for_udp() -> None:
    with pytest.raises(ValueError, match="on_connect needs TCP"):
        connect("udp://127.0.0.1:1", on_connect=print)


async def test_late_lookup_keeps_the_link_to_a_server_that_has_moved() -> None:
    """Two tasks ask rpcbind. The second gets its reply while `on_connect` runs for the first."""
    lookups: SimpleQueue[threading.Event] = SimpleQueue()
    unanswered: list[threading.Event] = []
    tasks, packed = [], ECHO.pack_args(b"x")

    def locate(timeout: float) -> str:
        lookups.put(is_answered := threading.Event())
        is_answered.wait(timeout)
        return new_address

    async def log_in(connection: Any) -> None:
        if unanswered:
            unanswered.pop().set()
            await asyncio.sleep(0.1)  # for the second task to go on
            await connection.call(ECHO, packed)

    with (
        hosting(Subscriber(SimpleQueue()), kind="asyncio") as old_address,  # another program
        serving() as (_, service, new_address),
    ):
        address = FoundAddress(old_address, "127.0.0.1", locate)
        async with connect_async(address, on_connect=log_in, timeout=STEP_TIMEOUT) as client:
            for _ in range(2):
                with pytest.raises(ProgramUnavailableError):
                    await client.call(ECHO, packed)
                tasks.append(asyncio.create_task(client.call(ECHO, packed)))
                unanswered.append(await asyncio.to_thread(lookups.get, timeout=STEP_TIMEOUT))
            unanswered.pop(0).set()
            assert await asyncio.gather(*tasks) == [b"x", b"x"]
    assert len({context.peer for context in service.contexts}) == 1


CALL_IN_FORKED_CHILD = """
import os, sys, warnings
from sunrpc_calc._generated.calc import CALC_V2, operands
from rpcgen_py import connect

def call(connection, procedure):
    connection.call(procedure, procedure.pack_args(operands(0, 0)))

def subscribe(connection):
    call(connection, CALC_V2.SUBTRACT)

warnings.simplefilter("ignore", DeprecationWarning)  # fork in a multi-threaded process
with connect(sys.argv[1], on_connect=subscribe) as connection:
    call(connection, CALC_V2.ADD)
    if not (child := os.fork()):
        call(connection, CALC_V2.ADD)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    call(connection, CALC_V2.ADD)
"""


def test_forked_child_subscribes_again(address: str) -> None:
    with publishing(address) as publisher:
        subprocess.run(
            [sys.executable, "-c", CALL_IN_FORKED_CHILD, address], check=True, timeout=STEP_TIMEOUT
        )
        assert publisher.calls == ["subscribe", "ping", "subscribe", "ping", "ping"]
