"""A smoke test for Windows and macOS: compile a `.x` file, then serve it and call it.

    python tests/platforms/smoke.py

It needs only the installed package, because the fixtures of the other tests need Linux.
"""

import asyncio
import importlib
import os
import platform
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from rpcgen_py import AsyncServer, Server

INTERFACE = """
struct message { string text<>; opaque data<>; };

program ECHO_PROG {
    version ECHO_V1 { message ECHO(message) = 1; } = 1;
} = 0x20000555;
"""

SIZES = {"tcp": 1_000_000, "udp": 8000}
"""The bytes to send over each transport. Over TCP, a call takes many reads and writes."""


def compile_interface() -> Any:
    """Run the compiler's command, and import the module that it writes."""
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory, "echo.x")
        source.write_text(INTERFACE)
        command = [sys.executable, "-m", "rpcgen_py", "compile", str(source), "-o", directory]
        subprocess.run(command, check=True)
        sys.path.insert(0, directory)
        return importlib.import_module("echo")


async def call_with_both_clients(echo: Any, address: Any, server_kind: str) -> None:
    message = echo.message("héllo", os.urandom(SIZES[address.transport]))
    with echo.ECHO_V1Client(address) as client:
        assert await asyncio.to_thread(client.ECHO, message) == message
    print(f"ok: {address.transport}, {server_kind} server, blocking client")
    async with echo.ECHO_V1AsyncClient(address) as client:
        assert await client.ECHO(message) == message
    print(f"ok: {address.transport}, {server_kind} server, asyncio client")


async def serve_and_call(echo: Any) -> None:
    class Echo(echo.ECHO_V1Server):
        def ECHO(self, message: object, context: object) -> object:
            return message

    class AsyncEcho(echo.ECHO_V1AsyncServer):
        async def ECHO(self, message: object, context: object) -> object:
            return message

    for transport in SIZES:
        with Server() as server:
            server.add(Echo())
            address = server.listen(f"{transport}://localhost:0")
            server.start()
            await call_with_both_clients(echo, address, "blocking")
        async with AsyncServer() as async_server:
            async_server.add(AsyncEcho())
            address = await async_server.listen(f"{transport}://localhost:0")
            await call_with_both_clients(echo, address, "asyncio")


if __name__ == "__main__":
    asyncio.run(serve_and_call(compile_interface()))
    print(f"passed on {sys.platform}, with Python {platform.python_version()}")
