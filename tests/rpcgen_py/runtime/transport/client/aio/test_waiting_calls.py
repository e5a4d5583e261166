"""The cost of giving up, for calls that wait inside an asyncio client."""

import asyncio
import socket
import time
from contextlib import suppress
from typing import Any

import pytest

from rpcgen_py import connect_async
from rpcgen_py.errors import RpcError, SendTimeout
from tests.rpcgen_py.runtime.transport.service import ECHO

CALLS = 300


@pytest.mark.parametrize("reason", ["tcp slot", "udp slot", "reconnect"])
async def test_cancelled_call_does_not_search_the_others(
    reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Count comparisons of futures and of callbacks, since the searches themselves run in C."""
    comparisons = 0

    class CountingFuture(asyncio.Future[Any]):
        __hash__ = asyncio.Future.__hash__

        def __eq__(self, other: object) -> bool:
            nonlocal comparisons
            comparisons += 1
            return self is other

    class CountingTask(asyncio.Task[Any]):
        def remove_done_callback(self, callback: Any) -> int:
            nonlocal comparisons
            comparisons += len(self._callbacks or ())  # type: ignore[attr-defined]
            return super().remove_done_callback(callback)

    loop, transport = asyncio.get_running_loop(), "udp" if reason == "udp slot" else "tcp"
    monkeypatch.setattr(loop, "create_future", CountingFuture)
    monkeypatch.setattr(asyncio, "create_task", CountingTask)
    kind = socket.SOCK_DGRAM if transport == "udp" else socket.SOCK_STREAM
    with socket.socket(type=kind) as server:
        server.bind(("127.0.0.1", 0))
        if transport == "tcp":
            server.listen()
        address = f"{transport}://127.0.0.1:{server.getsockname()[1]}"
        is_connected, is_reconnecting = False, asyncio.Event()

        async def hang_on_reconnect(_connection: object) -> None:
            if is_connected:
                is_reconnecting.set()
                await loop.create_future()

        on_connect = hang_on_reconnect if reason == "reconnect" else None
        async with connect_async(address, max_pending=1, on_connect=on_connect) as client:
            is_connected = True
            if reason == "reconnect":
                server.accept()[0].close()
                while not is_reconnecting.is_set():
                    with suppress(RpcError):
                        await client.call(ECHO, b"", 0.01)
            tasks = [client.submit(ECHO, b"") for _ in range(CALLS)]
            await asyncio.sleep(0)
            for task in reversed(tasks):
                assert task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
    assert comparisons <= CALLS


async def test_call_that_is_woken_too_late_passes_its_turn_on() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"tcp://127.0.0.1:{server.getsockname()[1]}"
        async with connect_async(address, max_pending=1) as client:
            first = client.submit(ECHO, b"first")
            late = asyncio.create_task(client.call(ECHO, ECHO.pack_args(b"late"), 0.05))
            last = client.submit(ECHO, b"last")
            await asyncio.sleep(0)
            first.cancel()
            time.sleep(0.06)  # noqa: ASYNC251 (the slot and the deadline fall into one turn)
            with pytest.raises(SendTimeout):
                await late
            with server.accept()[0] as peer:
                peer.setblocking(False)
                while b"last" not in await asyncio.get_running_loop().sock_recv(peer, 1000):
                    pass
            last.cancel()
