"""Calls per second over each transport, compared with C and grpcio, all pinned to one core.

Builds the C peers: stock rpcgen's calculator and echo servers, and their load generators.
"""

import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks.interleave import median_pair
from benchmarks.peers import find_versions, require_programs
from benchmarks.report import Figures, Row, Section

PROJECT = Path(__file__).resolve().parents[2]
SERVER_SOURCES = ("direct_server.c", "calc_services.c", "calc_service.c", "endpoint.h")
ROUNDS = 5
ECHO_SIZES = {"100 kB": 100_000, "1 MB": 1_000_000}
ECHO_BYTES = 200_000_000
"""The bytes that each load of large calls sends."""
CORE = str((os.cpu_count() or 1) - 1)
PIN_COMMAND = ("taskset", "-c", CORE)
PYTHON = (*PIN_COMMAND, sys.executable, "-m")


@contextmanager
def server(*command: str) -> Iterator[dict[str, str]]:
    """Run a server during the `with` block. Yields its ports by transport, and its "pid"."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        ports = {"pid": str(process.pid)}
        for line in process.stdout:
            if line.strip() == "ready":
                break
            transport, port = line.split()
            ports[transport] = port
        try:
            yield ports
        finally:
            process.kill()


@dataclass(frozen=True)
class Load:
    """A client process that makes `calls` calls, and prints the seconds that they took."""

    name: str
    command: tuple[str, ...]
    calls: int

    def rate(self) -> float:
        """Run the client. Return its calls per second."""
        process = subprocess.run(
            self.command, check=True, capture_output=True, text=True, timeout=120
        )
        return self.calls / float(process.stdout)


def _c_command(
    directory: Path, mode: str, transport: str, address: str, calls: int, *options: str
) -> tuple[str, ...]:
    return (*PIN_COMMAND, str(directory / "load"), mode, transport, address, str(calls), *options)


def _python_command(module: str, *words: object) -> tuple[str, ...]:
    return (*PYTHON, f"benchmarks.calls.{module}", *map(str, words))


def _loads(directory: Path, stack: ExitStack, scale: float) -> list[Load]:
    """Start all servers, and return the loads for them. `scale` multiplies the number of calls."""
    # The numbers of calls for each kind of load, at least one for each of 64 concurrent clients.
    single, batched, concurrent, slow = (
        max(64, round(n * scale)) for n in (10000, 32000, 16000, 768)
    )
    paths = {name: str(directory / f"{name}.sock") for name in ("c", "threaded", "asyncio")}
    # The C server's first argument is the size of libtirpc's buffers, and 0 stands for the default.
    c_ports = stack.enter_context(server(*PIN_COMMAND, str(directory / "server"), "0", paths["c"]))
    threaded_ports, asyncio_ports = (
        stack.enter_context(server(*_python_command("our_server", kind, paths[kind])))
        for kind in ("threaded", "asyncio")
    )
    grpc_ports = stack.enter_context(server(*_python_command("grpc_peer", "serve")))
    aio_ports = stack.enter_context(server(*_python_command("grpc_peer", "serve-aio")))
    loads = []
    # The modes "stock", "pipeline" and "connections" are described in c/load.c.
    for name, ports, path in (
        ("C", c_ports, paths["c"]),
        ("our threads", threaded_ports, paths["threaded"]),
        ("our asyncio", asyncio_ports, paths["asyncio"]),
    ):
        tcp = ports["tcp"]
        for transport, address in (("tcp", tcp), ("udp", ports["udp"]), ("local", path)):
            command = _c_command(directory, "stock", transport, address, single)
            loads.append(Load(f"C client → {name}, {transport}", command, single))
        command = _c_command(directory, "pipeline", "tcp", tcp, batched, "32")
        loads.append(Load(f"32 deep → {name}", command, batched))
        command = _c_command(directory, "connections", "tcp", tcp, concurrent, "64")
        loads.append(Load(f"64 connections → {name}", command, concurrent))
    for transport, address in (
        ("tcp", f"tcp://127.0.0.1:{threaded_ports['tcp']}"),
        ("udp", f"udp://127.0.0.1:{threaded_ports['udp']}"),
        ("local", f"unix://{paths['threaded']}"),
    ):
        command = _python_command("our_load", "call", address, single)
        loads.append(Load(f"our client → our threads, {transport}", command, single))
    command = _python_command(
        "our_load", "call-aio", f"tcp://127.0.0.1:{asyncio_ports['tcp']}", batched, 64
    )
    loads.append(Load("our asyncio client, 64 together → our asyncio", command, batched))
    loads.append(
        Load("grpcio → grpcio", _python_command("grpc_peer", "call", grpc_ports["tcp"], slow), slow)
    )
    command = _python_command("grpc_peer", "call-aio", aio_ports["tcp"], slow, 64)
    loads.append(Load("grpc.aio, 64 together → grpc.aio", command, slow))
    return loads


def _echo_loads(directory: Path, stack: ExitStack, scale: float) -> Iterator[Load]:
    """Start the echo servers, and yield the large calls of each one's own client."""
    c_server = (*PIN_COMMAND, str(directory / "echo_server"), "0")
    for name, server_command, client_command in (
        ("C", c_server, (*PIN_COMMAND, str(directory / "echo_load"))),
        ("our threads", _python_command("echo", "threads"), _python_command("echo", "threads")),
        ("our asyncio", _python_command("echo", "asyncio"), _python_command("echo", "asyncio")),
        ("grpcio", _python_command("echo", "grpcio"), _python_command("echo", "grpcio")),
    ):
        for label, size in ECHO_SIZES.items():
            # A server for each size, because larger calls change how malloc serves smaller ones.
            port = stack.enter_context(server(*server_command))["tcp"]
            calls = round(ECHO_BYTES * scale / size)
            command = (*client_command, port, str(calls), str(size))
            yield Load(f"{label} echo, {name}", command, calls)


# name of the figure → our load, and the load to compare it with
RATIOS = {
    "c": ("our client → our threads, tcp", "C client → C, tcp"),
    "grpcio": ("our client → our threads, tcp", "grpcio → grpcio"),
    "c-client": ("C client → our threads, tcp", "C client → C, tcp"),
    "c-pipeline": ("32 deep → our asyncio", "32 deep → C"),
    "c-connections": ("64 connections → our asyncio", "64 connections → C"),
    "grpc-aio": (
        "our asyncio client, 64 together → our asyncio",
        "grpc.aio, 64 together → grpc.aio",
    ),
    "c-udp": ("our client → our threads, udp", "C client → C, udp"),
    "c-100kb": ("100 kB echo, our threads", "100 kB echo, C"),
    "c-1mb": ("1 MB echo, our threads", "1 MB echo, C"),
    "c-1mb-aio": ("1 MB echo, our asyncio", "1 MB echo, C"),
    "grpcio-100kb": ("100 kB echo, our threads", "100 kB echo, grpcio"),
    "grpcio-1mb": ("1 MB echo, our threads", "1 MB echo, grpcio"),
}


def run(*, quick: bool) -> Section:
    """Run all loads in turn."""
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        directory = Path(scratch)
        build(directory)
        scale = 0.02 if quick else 1
        loads = [*_loads(directory, stack, scale), *_echo_loads(directory, stack, scale)]
        rates: dict[str, list[float]] = {load.name: [] for load in loads}
        for _ in range(1 if quick else ROUNDS):
            for load in loads:
                rates[load.name].append(load.rate())
    rows = []
    figures: Figures = {}
    for name, (own_load, other_load) in RATIOS.items():
        rate, other_rate = median_pair(rates[own_load], rates[other_load])
        figures |= {name: rate / other_rate, f"ours.{name}": rate, f"theirs.{name}": other_rate}
        cells = {"calls/s": f"{rate:,.0f}", "compared with": other_load}
        cells |= {"its calls/s": f"{other_rate:,.0f}", "ratio": f"{rate / other_rate:.2f}"}
        rows.append(Row(f"{own_load} ({name})", cells))
    compared = {load for loads in RATIOS.values() for load in loads}
    rows += [
        Row(load, {"calls/s": f"{statistics.median(values):,.0f}"})
        for load, values in rates.items()
        if load not in compared
    ]
    title = f"Calls per second, in {ROUNDS} rounds on one core"
    return Section(title, rows, figures, find_versions("rpcgen", "grpcio"))


def build(directory: Path) -> None:
    """Build the C servers and loads in `directory`. Needs rpcgen, gcc and libtirpc's headers."""
    require_programs("rpcgen", "gcc")
    for source in SERVER_SOURCES:
        shutil.copy(PROJECT / "tests" / "interop" / "c" / source, directory)
    for source in ("c/load.c", "c/echo_load.c", "c/echo_service.c", "echo.x"):
        shutil.copy(Path(__file__).parent / source, directory)
    shutil.copy(PROJECT / "interfaces" / "calc.x", directory)

    def run(*command: str) -> bytes:
        return subprocess.run(command, cwd=directory, check=True, stdout=subprocess.PIPE).stdout

    for name in ("calc", "echo"):
        run("rpcgen", "-C", f"{name}.x")
        (directory / f"{name}_dispatch.c").write_bytes(run("rpcgen", "-m", f"{name}.x"))
    compiler = ("gcc", "-O2", "-I/usr/include/tirpc", "-I.")
    server = ("direct_server.c", "calc_services.c", "calc_service.c", "calc_dispatch.c")
    run(*compiler, *server, "calc_xdr.c", "-o", "server", "-ltirpc")
    run(*compiler, "load.c", "calc_clnt.c", "calc_xdr.c", "-o", "load", "-ltirpc")
    echo_server = ("direct_server.c", "echo_service.c", "echo_dispatch.c")
    run(*compiler, *echo_server, "echo_xdr.c", "-o", "echo_server", "-ltirpc")
    run(*compiler, "echo_load.c", "echo_clnt.c", "echo_xdr.c", "-o", "echo_load", "-ltirpc")
