"""Calls to a kvd with its data in etcd, compared with a program that uses etcd directly.

Both use the same etcd cluster of three members in turn, and one key with a value of 256 bytes. The
clients of kvd are connections of a C program. The other program is in Python, and has a task for
each client.
"""

from __future__ import annotations

import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.peers import find_versions, require_programs
from benchmarks.report import Figures, Row, Section
from benchmarks.store.etcd_peer import Etcd
from benchmarks.store.load_run import LoadRun, run_load
from benchmarks.store.run import build
from kvstore.local_cluster.cluster import free_ports

ROUNDS: Final = 3
SECONDS: Final = 1


class Load(NamedTuple):
    """A kind of request, and the number of clients."""

    request: str
    clients: int


LOADS: Final = (Load("put", 1), Load("put", 100), Load("get", 1), Load("get", 100))


def run(*, quick: bool) -> Section:
    """Run all loads."""
    require_programs("etcd", "etcdctl")
    rounds, seconds = (1, 1) if quick else (ROUNDS, SECONDS)
    rows = []
    figures: Figures = {}
    directory = Path(tempfile.mkdtemp(prefix="bench-etcd-", dir=Path.cwd()))
    try:
        build(directory)
        with Etcd(directory / "etcd") as etcd, running_kvd(etcd.port) as port:
            for load in LOADS:
                pairs = [
                    (
                        _load_kvd(directory, port, load, seconds),
                        _load_etcd(etcd.port, load, seconds),
                    )
                    for _ in range(rounds)
                ]
                ratio = statistics.median(kvd.rate / direct.rate for kvd, direct in pairs)
                name = f"{load.request}, {load.clients} clients"
                rows.append(_row(name, pairs, ratio))
                figures[f"{load.request}.{load.clients}"] = ratio
    finally:
        shutil.rmtree(directory)
    peers = find_versions("etcd", "pyqwest")
    return Section("kvd on etcd, compared with a direct client", rows, figures, peers)


@contextmanager
def running_kvd(etcd_port: int) -> Iterator[int]:
    """Run a node that uses the etcd member at `etcd_port`. Yields the node's port."""
    (port,) = free_ports(1)
    words = [f"--engine=etcd://127.0.0.1:{etcd_port}", f"--port={port}", "--no-rpcbind"]
    program = Path(sys.executable).with_name("kvd")
    with subprocess.Popen([program, *words], stdout=subprocess.PIPE, text=True) as node:
        try:
            assert node.stdout is not None
            while (line := node.stdout.readline()) and "ready at" not in line:
                pass
            yield port
        finally:
            node.terminate()
            node.communicate()  # reads the rest of its output, so that it can end


def _load_kvd(directory: Path, port: int, load: Load, seconds: int) -> LoadRun:
    return run_load(directory / "load", port, load.clients, seconds, directory / load.request)


def _load_etcd(port: int, load: Load, seconds: int) -> LoadRun:
    program = [sys.executable, "-m", "benchmarks.on_etcd.direct"]
    words = [str(port), load.request, str(load.clients), str(seconds)]
    process = subprocess.run(
        [*program, *words], check=True, capture_output=True, text=True, timeout=seconds + 30
    )
    responses, median = process.stdout.split()
    return LoadRun(int(responses) / seconds, float(median), p95=0.0)  # not measured


def _row(name: str, pairs: list[tuple[LoadRun, LoadRun]], ratio: float) -> Row:
    cells = {}
    for system, runs in zip(("ours", "direct"), zip(*pairs, strict=True), strict=True):
        cells[f"{system}, calls/s"] = f"{statistics.median(run.rate for run in runs):,.0f}"
        median = statistics.median(run.median for run in runs)
        cells[f"{system}, median ms"] = f"{median / 1e3:.2f}"
    return Row(name, cells | {"median ratio": f"{ratio:.2f}"})
