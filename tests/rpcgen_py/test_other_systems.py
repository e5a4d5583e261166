"""The main features on Windows and macOS: compile an interface, serve it, and call the server.

The `system` fixture runs a function on a simulation of each system.
"""

import asyncio
import errno
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from _sunrpc_stdlib.cmdline.command_group import is_closed_pipe
from rpcgen_py import AsyncServer, Context, Server, connect
from rpcgen_py.cli.main import main
from tests.platforms.other_systems import System
from tests.support.environment.network_namespaces import run_in_process


def run_command(*words: str | Path) -> str:
    result = run_in_process(main, *words)
    assert (result.returncode, result.stderr) == (0, ""), result
    return result.stdout


def compile_calculator(directory: Path) -> Any:
    """Compile an installed interface as in the README, and return the module."""
    sys.path.insert(0, str(directory))
    copy = directory / "calculator.x"
    copy.write_bytes(Path(run_command("interfaces", "calc").strip()).read_bytes())
    run_command("compile", "-o", directory, copy)
    return import_module("calculator")


def call(address: str, directory: Path) -> list[str]:
    """Call a server from the command line and from Python. Return both results."""
    module = import_module("calculator")
    numbers = module.operands(5, 3)
    arguments = (address, directory / "calculator.x", "CALC_V1.ADD", '{"a": 5, "b": 3}')
    with module.CALC_V1Client(connect(address)) as client:
        return [run_command("call", *arguments), str(client.ADD(numbers))]


def serve_in_threads(directory: Path) -> list[str]:
    module = compile_calculator(directory)

    class Calculator(module.CALC_V1Server):  # type: ignore[misc, name-defined]
        def ADD(self, arg: Any, context: Context) -> int:
            return int(arg.a + arg.b)

    with Server() as server:
        server.add(Calculator())
        for transport in ("tcp", "udp"):
            server.listen(f"{transport}://127.0.0.1:0")
        server.start()
        run_command("ping", str(server.addresses[0]), directory / "calculator.x")
        return [result for address in server.addresses for result in call(str(address), directory)]


def serve_in_event_loop(directory: Path) -> list[str]:
    module = compile_calculator(directory)

    class Calculator(module.CALC_V1AsyncServer):  # type: ignore[misc, name-defined]
        async def ADD(self, arg: Any, context: Context) -> int:
            return int(arg.a + arg.b)

    async def serve() -> list[str]:
        async with AsyncServer() as server:
            server.add(Calculator())
            for transport in ("tcp", "udp"):
                await server.listen(f"{transport}://127.0.0.1:0")
            results: list[str] = []
            for address in server.addresses:
                results += await asyncio.to_thread(call, str(address), directory)
        return results

    return asyncio.run(serve())


@pytest.mark.deep
def test_commands_and_servers(system: System, tmp_path: Path) -> None:
    for serve in (serve_in_threads, serve_in_event_loop):
        assert system(serve, tmp_path) == ["8\n", "8"] * 2


@pytest.mark.parametrize("system", ["windows"], indirect=True)
def test_unquoted_json_gets_advice_for_windows(system: System) -> None:
    words = ("call", "localhost:1", "interfaces/calc.x", "CALC_V1.ADD", "{a: 5, b: 3}")
    result = system(run_in_process, main, *words)
    assert result.returncode == 2
    assert 'give JSON such as {"a": 0, "b": 0} on standard input, and - as the' in result.stderr


@pytest.mark.parametrize("system", ["windows"], indirect=True)
def test_closed_pipe_is_recognized(system: System) -> None:
    assert system(is_closed_pipe, OSError(errno.EINVAL, "Invalid argument"))
