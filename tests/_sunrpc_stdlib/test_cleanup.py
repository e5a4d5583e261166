"""Cleanup in tasks that are cancelled, by asyncio once or by anyio at every `await`."""

import asyncio
import socket

import pytest

from _sunrpc_stdlib.cleanup import run_cleanup
from rpcgen_py import AsyncServer, connect_async
from tests.rpcgen_py.runtime.transport.harness import TCP
from tests.rpcgen_py.runtime.transport.service import ECHO, AsyncService

anyio = pytest.importorskip("anyio", reason="needs anyio")


async def test_cancelled_scope_waits_for_cleanup_without_spinning() -> None:
    task = asyncio.current_task()
    assert task is not None
    cancellations = []

    async def cleanup() -> None:
        for _ in range(100):
            await asyncio.sleep(0)
        cancellations.append(task.cancelling())

    with anyio.CancelScope() as scope:
        scope.cancel()
        await run_cleanup(cleanup)
    assert scope.cancelled_caught
    assert cancellations == [1]


async def test_cancellation_of_task_outlives_cancelled_scope() -> None:
    async def cleanup() -> None:
        await asyncio.sleep(0.01)
        task.cancel()

    async def work() -> None:
        with anyio.CancelScope() as scope:
            scope.cancel()
            await run_cleanup(cleanup)

    task = asyncio.create_task(work())
    await asyncio.wait([task])
    assert task.cancelled()


async def test_error_of_cleanup_is_raised() -> None:
    async def cleanup() -> None:
        raise OSError

    with pytest.raises(OSError):  # noqa: PT011 (it has no message)
        await run_cleanup(cleanup)


async def test_cleanup_continues_after_max_wait() -> None:
    proceed, finished = asyncio.Event(), asyncio.Event()

    async def cleanup() -> None:
        await proceed.wait()
        finished.set()

    await run_cleanup(cleanup, max_wait=0.001)
    proceed.set()
    await finished.wait()


def test_cleanup_is_repeated_when_event_loop_ends() -> None:
    steps = []

    async def main() -> asyncio.Task[None]:
        async def cleanup() -> None:
            steps.append("start")
            if not started.is_set():
                started.set()
                await asyncio.Event().wait()
            steps.append("end")

        started = asyncio.Event()
        task = asyncio.create_task(run_cleanup(cleanup))
        await started.wait()
        return task

    assert asyncio.run(main()).cancelled()
    assert steps == ["start", "start", "end"]


async def test_server_has_stopped_after_cancelled_block() -> None:
    with anyio.CancelScope() as scope:
        async with AsyncServer() as server:
            server.add(AsyncService())
            address = await server.listen(TCP)
            scope.cancel()
    socket.create_server((address.host, address.port)).close()


async def test_cancelled_close_drops_data_that_server_does_not_read() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with anyio.CancelScope() as scope:
            async with connect_async(f"tcp://127.0.0.1:{listener.getsockname()[1]}") as connection:
                await connection.send(ECHO, bytes(15 << 20))
                scope.cancel()
        peer, _ = listener.accept()
        with peer:
            peer.settimeout(10)
            while peer.recv(1 << 20):  # blocks the event loop, so the socket must be closed by now
                pass
