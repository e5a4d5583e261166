"""Gets of a hot key over TCP, from a node with and without workers.

A load generator in C gets a value of 256 bytes with the consistency `lease`. memcached and redis
take turns under the same load.

All processes share the cores of the machine, including the load generator. So the result is the
cost of a call for all of them together. "Generator's ceiling" is the rate of a C server that does
nothing, so no server can be faster here.
"""

from __future__ import annotations

import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import msgspec

import kvstore
from benchmarks.peers import find_versions
from benchmarks.report import Figures, Row, Section
from benchmarks.store.load_run import LoadRun, record, run_load
from benchmarks.store.our_cluster import Cluster, cpu_time
from benchmarks.store.run import KEY, PROCEDURES, VALUE, build, ceiling_row
from kvstore._generated import kv
from kvstore.local_cluster.cluster import free_ports
from kvstore.service.in_process_calls import HEADER

CLIENTS = (16, 100)
ROUNDS = 3
SECONDS = 1
WORKERS = "kvd --workers=2"
ONE_PROCESS = "kvd"
START_TIMEOUT = 10.0


def run(*, quick: bool) -> Section:
    """Run all loads in turn.

    Needs gcc. Skips memcached and redis-server if they are not installed.
    """
    rounds, seconds = (1, 1) if quick else (ROUNDS, SECONDS)
    directory = Path(tempfile.mkdtemp(prefix="bench-workers-", dir=Path.cwd()))
    rows: list[Row] = []
    figures: Figures = {}
    try:
        build(directory)
        header = msgspec.structs.replace(HEADER, consistency=kv.KV_LEASE)
        get = record(PROCEDURES["KV_GET"], kv.kv_get_args(header=header, key=KEY, revision=0))
        (directory / "lease-get").write_bytes(get)
        with ExitStack() as stack:
            loads: dict[str, Callable[[int], LoadRun]] = {}
            cpu: dict[str, list[float]] = {ONE_PROCESS: [], WORKERS: []}
            for name, options in ((ONE_PROCESS, ()), (WORKERS, ("--workers=2",))):
                cluster = stack.enter_context(Cluster(directory / name, nodes=1, options=options))
                loads[name] = _load_kvd(directory, cluster, seconds, cpu[name])
            for other in (memcached(KEY, VALUE), redis(KEY, VALUE)):
                if other.reason_to_skip is not None:
                    skipped = {"calls/s": f"skipped: {other.reason_to_skip}"}
                    rows.append(Row(other.name, skipped))
                    continue
                port = stack.enter_context(other.serving(directory))
                loads[other.name] = _load_other(directory, other.name, port, seconds)
            for count in CLIENTS:
                load_runs: dict[str, list[LoadRun]] = {name: [] for name in loads}
                for cpu_times in cpu.values():
                    cpu_times.clear()
                for _ in range(rounds):
                    for name, load in loads.items():
                        load_runs[name].append(load(count))
                for name, runs in load_runs.items():
                    rows.append(
                        _row(
                            f"{name}, {count} clients", runs, load_runs[ONE_PROCESS], cpu.get(name)
                        )
                    )
                figures |= _figures(load_runs, count)
        for count in CLIENTS:
            ceiling = ceiling_row(directory, count, seconds)  # a row of the benchmark `store`
            rows.append(Row(ceiling.name, {"calls/s": ceiling.cells["ours, calls/s"]}))
    finally:
        shutil.rmtree(directory)
    peers = find_versions("memcached", "redis-server")
    return Section("Hot gets over TCP, with workers", rows, figures, peers)


def _figures(load_runs: dict[str, list[LoadRun]], clients: int) -> Figures:
    """Return the rate of each server, and that of the workers divided by it."""
    figures: Figures = {}
    for name, runs in load_runs.items():
        server = "two" if name == WORKERS else name
        figures[f"{server}-rate.{clients}"] = statistics.median(run.rate for run in runs)
        if name != WORKERS:
            figures[f"{server}.{clients}"] = _ratio(load_runs[WORKERS], runs)
    return figures


def _load_kvd(
    directory: Path, cluster: Cluster, seconds: int, cpu: list[float]
) -> Callable[[int], LoadRun]:
    with kvstore.connect(f"localhost:{cluster.port}") as store:
        store.put(KEY, VALUE)
    node_pid = cluster.leader.pid()
    pids = [node_pid, *_children(node_pid)]  # the workers are children of the node

    def load(count: int) -> LoadRun:
        old_cpu = _total_cpu_time(pids)
        request = directory / "lease-get"
        load_run = run_load(directory / "load", cluster.port, count, seconds, request)
        cpu.append((_total_cpu_time(pids) - old_cpu) / (load_run.rate * seconds))
        return load_run

    load(CLIENTS[0])  # makes the key hot
    return load


def _total_cpu_time(pids: list[int]) -> float:
    """Return the microseconds of CPU that several processes have used together."""
    return sum(total for total, _kernel_part in map(cpu_time, pids))


def _children(pid: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def _load_other(directory: Path, name: str, port: int, seconds: int) -> Callable[[int], LoadRun]:
    request, reply = directory / f"{name}-get", directory / f"{name}-reply"
    return lambda count: run_load(directory / "load", port, count, seconds, request, reply=reply)


def _row(name: str, runs: list[LoadRun], baseline: list[LoadRun], cpu: list[float] | None) -> Row:
    cells = {
        "calls/s": f"{statistics.median(run.rate for run in runs):,.0f}",
        "x one process": f"{_ratio(runs, baseline):.2f}",
        "median, us": f"{statistics.median(run.median for run in runs):.0f}",
    }
    if cpu:
        cells["CPU of the servers, us/call"] = f"{statistics.median(cpu):.1f}"
    return Row(name, cells)


def _ratio(runs: list[LoadRun], other_runs: list[LoadRun]) -> float:
    pairs = zip(runs, other_runs, strict=True)
    return statistics.median(run.rate / other.rate for run, other in pairs)


@dataclass(frozen=True)
class OtherStore:
    """An in-memory server: its command without the port, and its requests for put and get."""

    name: str
    package: str
    command: tuple[str, ...]
    port_option: str
    put: bytes
    get: bytes
    reply: bytes

    @property
    def reason_to_skip(self) -> str | None:
        """The reason why it cannot run here, or None."""
        return None if shutil.which(self.command[0]) else f"needs {self.package}"

    @contextmanager
    def serving(self, directory: Path) -> Iterator[int]:
        """Run it, and put the value. Yields its port."""
        (port,) = free_ports(1)
        (directory / f"{self.name}-get").write_bytes(self.get)
        (directory / f"{self.name}-reply").write_bytes(self.reply)
        process = subprocess.Popen(
            [*self.command, self.port_option, str(port)], stdout=subprocess.DEVNULL, cwd=directory
        )
        try:
            with _connect(port) as peer:
                peer.sendall(self.put)
                peer.recv(64)
            yield port
        finally:
            process.terminate()
            process.wait()


def _connect(port: int) -> socket.socket:
    deadline = time.monotonic() + START_TIMEOUT
    while True:
        try:
            return socket.create_connection(("127.0.0.1", port))
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.02)


def memcached(key: bytes, value: bytes) -> OtherStore:
    """Return memcached with two threads, as many as there are workers."""
    put = b"set %b 0 0 %d\r\n%b\r\n" % (key, len(value), value)
    reply = b"VALUE %b 0 %d\r\n%b\r\nEND\r\n" % (key, len(value), value)
    # memcached refuses to run as root.
    command = ("memcached", "-t", "2", "-l", "127.0.0.1,::1", "-u", "nobody")
    return OtherStore("memcached", "memcached", command, "-p", put, b"get %b\r\n" % key, reply)


def redis(key: bytes, value: bytes) -> OtherStore:
    """Return redis, which has one thread, without persistence."""
    put = b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(key), key, len(value), value)
    get = b"*2\r\n$3\r\nGET\r\n$%d\r\n%b\r\n" % (len(key), key)
    reply = b"$%d\r\n%b\r\n" % (len(value), value)
    command = ("redis-server", "--save", "", "--appendonly", "no", "--bind", "127.0.0.1", "::1")
    return OtherStore("redis", "redis-server", command, "--port", put, get, reply)
