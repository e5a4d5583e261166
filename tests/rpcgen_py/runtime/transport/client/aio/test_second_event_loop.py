"""An asyncio client that is used in one event loop after another, as in a test suite."""

from __future__ import annotations

import asyncio
import gc
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from rpcgen_py import connect_async
from rpcgen_py.runtime.errors import ReplyTimeout
from tests.rpcgen_py.runtime.transport.harness import LOOPS, listen_address, serving
from tests.rpcgen_py.runtime.transport.service import ECHO, SILENT

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from pathlib import Path

    from rpcgen_py.runtime.transport.connection import AsyncConnection


async def echo(connection: AsyncConnection) -> None:
    assert await connection.call(ECHO, ECHO.pack_args(b"x")) == b"x"


async def connect_and_call(address: str) -> AsyncConnection:
    connection = await connect_async(address)
    await echo(connection)
    return connection


@pytest.mark.parametrize("transport", ["tcp", "unix", "udp"])
@pytest.mark.parametrize("loop", LOOPS)
def test_second_event_loop_gets_its_own_connection(
    loop: str, transport: str, tmp_path: Path
) -> None:
    def run[T](work: Coroutine[object, object, T]) -> T:
        with asyncio.Runner(loop_factory=LOOPS[loop]) as runner:
            return runner.run(work)

    with serving(listen_address(transport, tmp_path)) as (_, _, address):
        connection = run(connect_and_call(address))
        run(echo(connection))
        run(connection.send(ECHO, b""))
        with pytest.raises(ReplyTimeout):
            run(connection.call(SILENT, SILENT.pack_args(b""), timeout=0.05))
        run(connection.close())


@pytest.mark.filterwarnings("ignore:unclosed (transport|resource):ResourceWarning")  # by the loop
@pytest.mark.parametrize("transport", ["tcp", "unix", "udp"])
@pytest.mark.parametrize("loop", LOOPS)
def test_loop_is_closed_without_its_shutdown(loop: str, transport: str, tmp_path: Path) -> None:
    """Unlike `asyncio.run`, `close` gives the client no chance to close its socket."""

    def run[T](work: Coroutine[object, object, T]) -> T:
        with closing(LOOPS[loop]()) as event_loop:
            return event_loop.run_until_complete(work)

    with serving(listen_address(transport, tmp_path)) as (_, _, address):
        connection = run(connect_and_call(address))
        for _ in range(2):
            run(echo(connection))
        run(connection.close())
    gc.collect()  # a socket that is left open now warns


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_call_is_refused_while_first_loop_is_open(transport: str, tmp_path: Path) -> None:
    with (
        serving(listen_address(transport, tmp_path)) as (_, service, address),
        asyncio.Runner() as first,
    ):
        connection = first.run(connect_and_call(address))
        with pytest.raises(RuntimeError, match="belongs to another event loop"):
            asyncio.run(echo(connection))
        first.run(echo(connection))
        first.run(connection.close())
        assert len(service.seen) == 2


def test_timeout_works_after_reconnect_in_new_loop() -> None:
    """Restart the server between two event loops. The second loop has to reconnect."""
    with serving() as (_, _, address):
        connection = asyncio.run(connect_and_call(address))
    with serving(address):
        with pytest.raises(ReplyTimeout):
            asyncio.run(connection.call(SILENT, SILENT.pack_args(b""), timeout=0.05))
        asyncio.run(connection.close())
