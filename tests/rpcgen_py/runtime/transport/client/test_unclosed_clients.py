"""Clients that a program forgets to close."""

import asyncio
import gc
import socket
import subprocess
import sys
import weakref
from pathlib import Path
from typing import Any

import pytest

import rpcgen_py
from rpcgen_py.errors import ConnectionLostError
from rpcgen_py.runtime.transport.client.blocking import link
from rpcgen_py.runtime.transport.sockets.waiting import result_of
from tests.rpcgen_py.runtime.transport.harness import (
    LOOPS,
    fake_server,
    invoke,
    listen_address,
    receive_call,
    run,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, AsyncService

UNCLOSED = r"unclosed connection to {}.*; use it in a `with` block, or call its close\(\)"


@pytest.mark.parametrize("transport", ["tcp", "udp", "unix"])
def test_unclosed_blocking_client_is_closed(transport: str, tmp_path: Path) -> None:
    def use(server: Any, address: str) -> None:
        connection = rpcgen_py.connect(address)
        assert invoke(connection, ECHO, b"x") == b"x"
        del connection
        wait_until(lambda: server.connections == 0)

    with (
        serving(listen_address(transport, tmp_path)) as (server, _, address),
        pytest.warns(ResourceWarning, match=UNCLOSED.format(address)),
    ):
        use(server, address)


@pytest.mark.parametrize("check_after", [-1, 60], ids=["general path", "fast path"])
def test_failed_call_does_not_keep_blocking_client_alive(
    check_after: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    def hang_up(sock: socket.socket) -> None:
        receive_call(sock)
        sock.shutdown(socket.SHUT_WR)

    def use(address: str) -> weakref.ref[Any]:
        connection = rpcgen_py.connect(address)
        with pytest.raises(ConnectionLostError):
            invoke(connection, ECHO, b"x")
        return weakref.ref(connection)

    monkeypatch.setattr(link, "CHECK_AFTER", check_after)
    with fake_server(hang_up) as address:
        gc.disable()
        try:
            assert use(address)() is None
        finally:
            gc.enable()


@pytest.mark.parametrize("transport", ["tcp", "udp", "unix"])
@pytest.mark.parametrize("has_callbacks", [False, True])
@pytest.mark.parametrize("loop", LOOPS)
def test_unclosed_asyncio_client_is_closed(
    loop: str, transport: str, has_callbacks: bool, tmp_path: Path
) -> None:
    async def use(server: Any, address: str) -> None:
        connection = await rpcgen_py.connect_async(address)
        if has_callbacks and transport != "udp":
            connection.serve(AsyncService())
        assert await connection.call(ECHO, ECHO.pack_args(b"x")) == b"x"
        del connection
        await asyncio.to_thread(wait_until, lambda: server.connections == 0)

    with (
        serving(listen_address(transport, tmp_path)) as (server, _, address),
        pytest.warns(ResourceWarning, match=UNCLOSED.format(address)),
    ):
        run(loop, use(server, address))


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
async def test_on_connect_does_not_keep_client_alive(kind: str) -> None:
    class Owner:
        async def open(self, address: str) -> None:
            connect = rpcgen_py.connect if kind == "blocking" else rpcgen_py.connect_async
            self.connection = await result_of(connect(address, on_connect=self.on_connect))

        def on_connect(self, connection: Any) -> Any:
            if kind == "asyncio":
                connection.serve(AsyncService())
            return connection.call(ECHO, ECHO.pack_args(b"x"))

    def is_collected() -> bool:
        owners.clear()
        gc.collect()
        return bool(server.connections == 0)

    with serving() as (server, _, address):
        owners = [Owner()]
        await owners[0].open(address)
        with pytest.warns(ResourceWarning, match=UNCLOSED.format(address)):
            await asyncio.to_thread(wait_until, is_collected)


LEAVE_CLIENT_OPEN = """
import asyncio, sys
from rpcgen_py import connect, connect_async
from tests.rpcgen_py.runtime.transport.service import ECHO

async def main():
    async with connect_async(sys.argv[1]) as client:
        await client.call(ECHO, ECHO.pack_args(b"x"))

asyncio.run(main())
with connect(sys.argv[1]) as closed:
    closed.call(ECHO, ECHO.pack_args(b"x"))
client = connect(sys.argv[1])
client.call(ECHO, ECHO.pack_args(b"x"))
"""


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_program_exits_without_warnings(transport: str, tmp_path: Path) -> None:
    """Check that a client which is still open at exit causes no warning."""
    with serving(listen_address(transport, tmp_path)) as (_, _, address):
        process = subprocess.run(
            [sys.executable, "-W", "always", "-c", LEAVE_CLIENT_OPEN, address],
            capture_output=True,
            text=True,
            check=False,
        )
    assert (process.stderr, process.returncode) == ("", 0)


def test_cancelled_reconnect_does_not_start_again() -> None:
    """Cancel all tasks, as `asyncio.run` does. A later one would never end, and block all calls."""

    async def use(server: Any, address: str) -> None:
        async with rpcgen_py.connect_async(
            address, on_connect=lambda client: client.serve(AsyncService()), wait_for_ready=True
        ):
            server.stop()
            while not (tasks := asyncio.all_tasks() - {asyncio.current_task()}):  # noqa: ASYNC110 (there is no event)
                await asyncio.sleep(0.01)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await asyncio.sleep(0.3)  # longer than the first pause between reconnects
            assert asyncio.all_tasks() == {asyncio.current_task()}

    with serving() as (server, _, address):
        asyncio.run(use(server, address))
