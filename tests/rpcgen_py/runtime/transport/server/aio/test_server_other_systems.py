"""The asyncio server on macOS and Windows, as simulated by the `system` fixture."""

import asyncio
import socket
import sys
from pathlib import Path
from typing import Any

import pytest

from rpcgen_py.runtime.transport.client.connect import connect_async
from rpcgen_py.runtime.transport.server.aio.server import AsyncServer
from tests.platforms.other_systems import System
from tests.rpcgen_py.runtime.transport.harness import run
from tests.rpcgen_py.runtime.transport.service import ECHO, AsyncService


async def serve(listen_address: str) -> None:
    async with AsyncServer() as server:
        server.add(AsyncService())
        address = await server.listen(listen_address)
        async with await connect_async(address, timeout=20) as client:
            calls = [client.call(ECHO, ECHO.pack_args(b"%d" % number)) for number in range(100)]
            assert await asyncio.gather(*calls) == [b"%d" % number for number in range(100)]
    async with AsyncServer() as server:
        assert await server.listen(address) == address


def run_server(listen_address: str) -> None:
    run("asyncio", serve(listen_address))


@pytest.mark.parametrize("address", ["tcp://127.0.0.1:0", "udp://127.0.0.1:0", "udp://:0"])
def test_server_replies(system: System, address: str) -> None:
    system(run_server, address)


def serve_after_error() -> None:
    """Fail one `recvfrom`, as Windows does after a reply was sent to a closed port."""
    original_recvfrom, reported = socket.socket.recvfrom, []

    def recvfrom(sock: socket.socket, *arguments: Any) -> Any:
        if not reported and sock.getsockname()[0] == "127.0.0.3":
            reported.append(sock)
            raise ConnectionResetError
        return original_recvfrom(sock, *arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket.socket, "recvfrom", recvfrom)
        run("asyncio", serve("udp://127.0.0.3:0"))
    assert reported


def test_server_survives_closed_client_port(system: System) -> None:
    system(serve_after_error)


def serve_unix_socket(path: Path) -> None:
    if sys.platform == "win32":
        with pytest.raises(OSError, match="no Unix sockets on Windows"):
            run("asyncio", serve(f"unix://{path}"))
    else:
        run("asyncio", serve(f"unix://{path}"))


def test_windows_has_no_unix_sockets(system: System, tmp_path: Path) -> None:
    system(serve_unix_socket, tmp_path / "socket")
