"""Ends that are shared by threads, tasks or forked children, or interrupted by signal handlers."""

import asyncio
import os
import random
import select
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import pytest

from ipc_suite import ClosedError, IpcTimeout, connect, listen, receive_async, send_async
from tests.ipc_suite.conftest import CODE
from tests.support.environment.ipc_packages import TRANSPORT_CASES
from tests.support.processes.breakpoints import every_step, fork, run_with_breakpoint

pytestmark = pytest.mark.parametrize("transport", TRANSPORT_CASES)
both_ways = pytest.mark.parametrize("to", ["server", "client"])
STREAMS = {"unix", "tcp"}


@contextmanager
def open_ends(transport: str, name: str, to: str) -> Iterator[tuple[Any, Any]]:
    """Yield a sending end and its receiving end."""
    with listen(transport, name) as server, connect(transport, name) as channel:
        channel.send(b"hello")
        client, _ = server.receive(30)
        assert client.is_connected()  # opens its mailbox
        yield (channel, server) if to == "server" else (client, channel)


def content(received: Any) -> bytes:
    return received[1] if isinstance(received, tuple) else received


def random_messages(max_size: int) -> list[bytes]:
    sizes = random.Random(0).choices([8, 100, 6000, 300_000], k=60)  # noqa: S311 (test data)
    return [bytes([number]) * min(size, max_size) for number, size in enumerate(sizes)]


def receive_until(end: Any, last: bytes) -> list[bytes]:
    return list(iter(lambda: content(end.receive(10)), last))


def interrupt(work: Callable[[], object], step: int, error: type[BaseException]) -> bool:
    """Raise `error` at one step of `work`. Return whether it has that many."""

    def handle_signal() -> None:
        raise error

    # The profiler also reports the steps of generators that are being finalized.
    hook, sys.unraisablehook = sys.unraisablehook, lambda _: None
    try:
        return run_with_breakpoint(work, step, handle_signal, code=CODE, kind="handler")[1]
    except error, ClosedError:
        return True
    finally:
        sys.unraisablehook = hook


@both_ways
def test_threads_share_both_ends(transport: str, name: str, to: str) -> None:
    with (
        open_ends(transport, name, to) as (sender, receiver),
        ThreadPoolExecutor(3) as senders,
        ThreadPoolExecutor(3) as receivers,
    ):
        messages = random_messages(receiver.max_message_size)
        sends = senders.map(partial(sender.send, timeout=30), messages)
        time.sleep(0.02)  # the buffer fills
        received = sorted(map(content, receivers.map(receiver.receive, [30] * len(messages))))
        list(sends)
    assert list(map(hash, received)) == list(map(hash, messages))


@both_ways
async def test_cancelled_tasks_share_both_ends(transport: str, name: str, to: str) -> None:
    async def receive() -> None:
        while len(received) < len(messages):
            with suppress(TimeoutError):
                async with asyncio.timeout(0.002):
                    received.append(content(await receive_async(receiver)))

    received: list[bytes] = []
    with open_ends(transport, name, to) as (sender, receiver):
        messages = random_messages(receiver.max_message_size)
        sends = [asyncio.create_task(send_async(sender, message)) for message in messages]
        await asyncio.sleep(0)
        for send in sends[::2]:
            send.cancel()  # it has begun, so its thread continues
        await asyncio.gather(*sends[1::2], receive(), receive(), receive())
    assert list(map(hash, sorted(received))) == list(map(hash, messages))


def test_sending_thread_keeps_order_of_replies(transport: str, name: str) -> None:
    """A sender on a full System V queue also receives."""

    def echo(_: object) -> None:
        client, message = server.receive(30)
        client.send(message, 30)

    messages = [bytes([number]) * 5000 for number in range(200)]
    with (
        listen(transport, name) as server,
        connect(transport, name) as channel,
        ThreadPoolExecutor(1) as serving,
        ThreadPoolExecutor(1) as sending,
    ):
        serving.map(echo, messages)
        sending.map(partial(channel.send, timeout=30), messages)
        assert [channel.receive(30)[0] for _ in messages] == list(range(200))


@both_ways
def test_timeout_includes_wait_for_turn(transport: str, name: str, to: str) -> None:
    with open_ends(transport, name, to) as (sender, receiver), ThreadPoolExecutor() as pool:
        waiting = pool.submit(receiver.receive, 30)
        for timeout in (0.01, 0.01, 0, -1):
            with pytest.raises(IpcTimeout):
                receiver.receive(timeout)
        sender.send(b"late")
        assert content(waiting.result()) == b"late"


@both_ways
def test_child_leaves_ends_to_parent(transport: str, name: str, to: str) -> None:
    def use_ends() -> None:
        for operation in (receiver.receive, partial(sender.send, b"child")):
            with pytest.raises((RuntimeError, ClosedError), match="belongs to the parent"):
                operation(timeout=5)

    with open_ends(transport, name, to) as (sender, receiver):
        sender.send(b"first")
        sender.send(b"read ahead")
        receiver.receive(30)
        assert os.waitpid(fork(use_ends), 0)[1] == 0
        assert content(receiver.receive(30)) == b"read ahead"


@both_ways
@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError])
def test_interrupted_receive_loses_no_other_message(
    transport: str, name: str, to: str, error: type[BaseException]
) -> None:
    first, second = os.urandom(70_000 if transport in STREAMS else 5000), os.urandom(5000)
    with open_ends(transport, name, to) as (sender, receiver):
        descriptor = receiver.fileno()
        for step in every_step("handler", even_with_quick=True):
            sender.send(first, 30)
            sender.send(second, 30)
            is_reached = interrupt(partial(receiver.receive, 30), step, error)
            if descriptor >= 0:
                poll = select.poll()
                poll.register(descriptor, select.POLLIN)
                assert poll.poll(10_000)
            assert receive_until(receiver, second) in ([], [first])
            if not is_reached:
                break


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # the socket that was just accepted
def test_interrupted_server_loses_no_client_silently(transport: str, name: str) -> None:
    for step in every_step("handler"):
        with listen(transport, name) as server, connect(transport, name) as channel:
            channel.send(b"first")
            channel.send(b"second")
            if not interrupt(partial(server.receive, 30), step, KeyboardInterrupt):
                break
            with suppress(ClosedError if transport in STREAMS else ()):
                assert receive_until(server, b"second") in ([], [b"first"])


@both_ways
@pytest.mark.parametrize("handler", ["raises", "sends"])
def test_interrupted_send_damages_no_message(
    transport: str, name: str, to: str, handler: str
) -> None:
    def send_in_handler() -> None:
        with suppress(RuntimeError):
            sender.send(message, 30)
            sent.append(message)

    message = os.urandom(500_000 if transport == "unix" else 6000)
    for step in every_step("handler"):
        with ThreadPoolExecutor() as pool, open_ends(transport, name, to) as (sender, receiver):
            received = pool.submit(receive_until, receiver, b"last")
            send, sent = partial(sender.send, message, 30), [message]
            if handler == "raises":
                is_reached = interrupt(send, step, KeyboardInterrupt)
            else:
                _, is_reached = run_with_breakpoint(
                    send, step, send_in_handler, code=CODE, kind="handler"
                )
            try:
                pool.submit(sender.send, b"last", 30).result()  # the lock must be free
            except ClosedError:
                assert transport in STREAMS
                assert handler == "raises"
                if to == "client":
                    assert isinstance(received.exception(), ClosedError)
                    continue
                with connect(transport, name) as other:
                    other.send(b"last")
            assert received.result() == sent or (handler == "raises" and not received.result())
        if not is_reached:
            break
