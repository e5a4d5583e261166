"""Calls to a kvd with its data in etcd, compared with a program that uses etcd directly.

Both use the same etcd cluster of three members in turn, and one key with a value of 256 bytes. The
clients of kvd are connections of a C program. The other program is in Python, and has a task for
each client.

Puts to kvd are in a session, as by default, which all connections share. The last rows compare the
CPU time of all servers for such a put with that of a built-in cluster of three nodes.
"""

import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from benchmarks.interleave import median_pair, median_round
from benchmarks.peers import find_versions, require_programs
from benchmarks.report import Figures, Row, Section
from benchmarks.store.etcd_peer import Etcd
from benchmarks.store.load_run import LoadRun, record, run_load
from benchmarks.store.our_cluster import Cluster, cpu_time
from benchmarks.store.run import KEY, VALUE, build
from kvstore._generated import kv
from kvstore.kvd.local_cluster.cluster import free_ports
from kvstore.kvd.service.in_process_calls import HEADER
from rpcgen_py import connect

ROUNDS: Final = 3
SECONDS: Final = 1


class Load(NamedTuple):
    """A kind of request, and the number of clients."""

    request: str
    clients: int


class Servers(NamedTuple):
    """The port that clients call, and all processes that work for these calls."""

    port: int
    pids: list[int]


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
        with Etcd(directory / "etcd") as etcd, running_kvd(etcd.port) as (port, pid):
            for load in LOADS:
                pairs = [
                    (
                        _load_kvd(directory, port, load, seconds),
                        _load_etcd(etcd.port, load, seconds),
                    )
                    for _ in range(rounds)
                ]
                kvd, direct = median_round(pairs, lambda pair: pair[0].rate / pair[1].rate)
                name = f"{load.request}, {load.clients} clients"
                rows.append(_row(name, kvd, direct))
                figures[f"{load.request}.{load.clients}"] = kvd.rate / direct.rate
            with Cluster(directory / "built-in") as cluster:
                on_etcd = Servers(port, [pid, *etcd.pids.values()])
                built_in = Servers(cluster.port, [node.pid() for node in cluster.nodes])
                for clients in (1, 100):
                    row, ratio = _compare_cpu(directory, on_etcd, built_in, clients, rounds)
                    rows.append(row)
                    figures[f"cpu.{clients}"] = ratio
    finally:
        shutil.rmtree(directory)
    peers = find_versions("etcd", "pyqwest")
    return Section("kvd on etcd, compared with a direct client", rows, figures, peers)


@contextmanager
def running_kvd(etcd_port: int) -> Iterator[tuple[int, int]]:
    """Run a node that uses the etcd member at `etcd_port`. Yields the node's port and pid."""
    (port,) = free_ports(1)
    words = [f"--engine=etcd://127.0.0.1:{etcd_port}", f"--port={port}", "--no-rpcbind"]
    program = Path(sys.executable).with_name("kvd")
    with subprocess.Popen([program, *words], stdout=subprocess.PIPE, text=True) as node:
        try:
            assert node.stdout is not None
            while (line := node.stdout.readline()) and "ready at" not in line:
                pass
            yield port, node.pid
        finally:
            node.terminate()
            node.communicate()  # reads the rest of its output, so that it can end


def _load_kvd(directory: Path, port: int, load: Load, seconds: int) -> LoadRun:
    if load.request == "put":  # each run numbers its puts from 1, so it needs a new session
        (directory / "put").write_bytes(_put_in_new_session(port))
    return run_load(directory / "load", port, load.clients, seconds, directory / load.request)


def _put_in_new_session(port: int) -> bytes:
    with connect(f"localhost:{port}") as connection:
        procedure = kv.KV_V1.KV_SESSION_OPEN
        arguments = procedure.pack_args(kv.kv_session_open_args(HEADER))
        result = connection.call(procedure, arguments).result
    assert isinstance(result, kv.kv_session_open_result_KV_OK), result
    header = replace(HEADER, session=result.ok.session, session_opened=result.ok.session_opened)
    put = kv.kv_put_op(key=KEY, value=VALUE, lease=0, flags=0)
    return record(kv.KV_V1.KV_PUT, kv.kv_put_args(header, kv.KV_WAIT_QUORUM, put))


def _compare_cpu(
    directory: Path, on_etcd: Servers, built_in: Servers, clients: int, rounds: int
) -> tuple[Row, float]:
    """Return the servers' CPU time per put on both engines, and the ratio of the two."""

    def measure(servers: Servers) -> float:
        before = sum(cpu_time(pid)[0] for pid in servers.pids)
        puts = _load_kvd(directory, servers.port, Load("put", clients), SECONDS).rate * SECONDS
        return (sum(cpu_time(pid)[0] for pid in servers.pids) - before) / puts

    pairs = [(measure(on_etcd), measure(built_in)) for _ in range(rounds)]
    etcd_time, own_time = median_pair(*zip(*pairs, strict=True))
    ratio = etcd_time / own_time
    cells = {"on etcd, CPU µs": f"{etcd_time:,.0f}", "built-in, CPU µs": f"{own_time:,.0f}"}
    name = f"servers' CPU per put, {clients} clients"
    return Row(name, cells | {"ratio": f"{ratio:.2f}"}), ratio


def _load_etcd(port: int, load: Load, seconds: int) -> LoadRun:
    program = [sys.executable, "-m", "benchmarks.on_etcd.direct"]
    words = [str(port), load.request, str(load.clients), str(seconds)]
    process = subprocess.run(
        [*program, *words], check=True, capture_output=True, text=True, timeout=seconds + 30
    )
    responses, median = process.stdout.split()
    return LoadRun(int(responses) / seconds, float(median), p95=0.0)  # not measured


def _row(name: str, kvd: LoadRun, direct: LoadRun) -> Row:
    cells = {}
    for system, load_run in (("ours", kvd), ("direct", direct)):
        cells[f"{system}, calls/s"] = f"{load_run.rate:,.0f}"
        cells[f"{system}, median ms"] = f"{load_run.median / 1e3:.2f}"
    return Row(name, cells | {"ratio": f"{kvd.rate / direct.rate:.2f}"})
