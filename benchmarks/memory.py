"""Memory of a server: with 1,000 idle connections, and after a million calls."""

import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks.calls.run import build
from benchmarks.report import Figures, Row, Section

MIB = 1024 * 1024
IDLE_CONNECTIONS = 1000
CALLS_AT_ONCE = 32
"""The client sends this many calls, and then reads their replies."""
EARLY_CALLS = 10_016
"""About 10,000, but a multiple of `CALLS_AT_ONCE`."""


def _resident_size(pid: int) -> float:
    """Return the resident set in MiB (proc(5))."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) / 1024
    raise AssertionError("no VmRSS")


def _measure_server(
    directory: Path, server_kind: str, call_count: int
) -> tuple[float, float, float]:
    """Return the MiB with idle connections, after `EARLY_CALLS`, and after `call_count` more."""
    command = (
        sys.executable,
        "-m",
        "benchmarks.calls.our_server",
        server_kind,
        str(directory / "s.sock"),
    )
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        try:
            ports = dict(line.split() for line in iter(server.stdout.readline, "ready\n"))

            def make_calls(count: int) -> None:
                load = (str(directory / "load"), "pipeline", "tcp", ports["tcp"])
                numbers = (str(count), str(CALLS_AT_ONCE))
                subprocess.run(
                    [*load, *numbers], check=True, stdout=subprocess.DEVNULL, timeout=300
                )

            make_calls(EARLY_CALLS)
            early_size = _resident_size(server.pid)
            make_calls(call_count)
            late_size = _resident_size(server.pid)
            address = ("127.0.0.1", int(ports["tcp"]))
            connections = [socket.create_connection(address) for _ in range(IDLE_CONNECTIONS)]
            try:
                # After these replies, the server has accepted all connections.
                make_calls(EARLY_CALLS)
                idle_size = _resident_size(server.pid)
            finally:
                for connection in connections:
                    connection.close()
        finally:
            server.kill()
    return idle_size, early_size, late_size


def run(*, quick: bool) -> Section:
    """Measure both servers, and `AsyncServer` also after many calls."""
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        build(directory)
        # Of this server, only the size with idle connections matters, so a few calls are enough.
        threaded_size, _, threaded_base = _measure_server(directory, "threaded", CALLS_AT_ONCE)
        idle_size, early_size, late_size = _measure_server(
            directory, "asyncio", 20_000 if quick else 1_000_000
        )
    rows = [
        Row(
            f"{IDLE_CONNECTIONS:,} idle connections to a Server",
            {"MiB resident": f"{threaded_size:.1f}"},
        ),
        Row(
            f"{IDLE_CONNECTIONS:,} idle connections to an AsyncServer",
            {"MiB resident": f"{idle_size:.1f}"},
        ),
        Row("after 10,000 calls", {"MiB resident": f"{early_size:.1f}"}),
        Row("after 1,000,000 more", {"MiB resident": f"{late_size:.1f}"}),
    ]
    figures: Figures = {  # KiB for each idle connection
        "threads": (threaded_size - threaded_base) * 1024 / IDLE_CONNECTIONS,
        "asyncio": (idle_size - late_size) * 1024 / IDLE_CONNECTIONS,
    }
    return Section("Memory of the servers", rows, figures)
