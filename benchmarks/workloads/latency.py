"""The slowest gets beside puts, with a million keys, on three nodes of kvd and three of etcd.

Both clusters are restarted after they are filled. Then all keys are new to Python's garbage
collector, which is the worst case for kvd. Only one cluster runs at a time.
"""

import statistics
import subprocess
import tempfile
import time
from itertools import product
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers import find_versions, require_module, require_programs
from benchmarks.report import Figures, Row, Section
from benchmarks.store.etcd_peer import Etcd
from benchmarks.store.our_cluster import Cluster
from benchmarks.workloads.run import Client, build_go_client, find_go_client_version, python_client

KEYS = 1_000_000
FEW_KEYS = 2000
SETTLE_SECONDS = 5
"""Time after the restart in which followers finish loading their keys."""
TIMEOUT = 900.0
QUANTILES = {"p50": 500, "p99": 990, "p999": 999}
"""The names of the figures, and their thousandths."""


class Load(NamedTuple):
    """`rate` gets a second beside as many puts, which each client makes for `seconds`."""

    rate: int
    seconds: int
    quantiles: tuple[str, ...]


HEAVY = Load(500, 40, ("p50", "p99", "p999"))
"""Saturates two cores. Both clients together last into kvd's first audit, which hashes all keys."""
LIGHT = Load(100, 12, ("p50", "p99"))
"""Does not saturate the cores. It has too few gets for a p99.9."""
LOADS = HEAVY, LIGHT

NOTE = f"""\
Each side has three nodes, and values of 256 bytes. After a restart of all nodes, a client makes
{HEAVY.rate} linearizable gets and {HEAVY.rate} puts a second to random keys for {HEAVY.seconds} s,
which saturates two cores, and later {LIGHT.rate} of each for {LIGHT.seconds} s. It starts each call
on time, even if earlier ones have not ended. The clients are those of the everyday workloads. The
ratio is our time divided by etcd's, so lower is better."""


def run(*, quick: bool) -> Section:
    """Fill, restart and measure each cluster."""
    require_programs("etcd", "etcdctl", "go")
    require_module("aetcd")
    keys = FEW_KEYS if quick else KEYS
    # In the current directory and not in /tmp, which may be in memory.
    with tempfile.TemporaryDirectory(prefix="bench-latency-", dir=Path.cwd()) as directory:
        clients = {"python": python_client, "go": build_go_client(Path(directory))}
        with Cluster(Path(directory, "kvd")) as kvd:
            ours = _measure("kvd", kvd, clients, keys, quick=quick)
        with Etcd(Path(directory, "etcd")) as etcd:
            theirs = _measure("etcd", etcd, clients, keys, quick=quick)
    rows: list[Row] = []
    figures: Figures = {}
    for load, language in ours:
        for name in load.quantiles:
            thousandths = QUANTILES[name]
            our_time, etcd_time = (side[load, language][thousandths - 1] for side in (ours, theirs))
            ratio = our_time / etcd_time
            cells = {"kvd, ms": f"{our_time:.1f}", "etcd, ms": f"{etcd_time:.1f}"}
            row = f"{language.title()}, {load.rate} gets/s, p{thousandths / 10:g}"
            rows.append(Row(row, cells | {"ratio": f"{ratio:.2f}"}))
            figures[f"{language}.{load.rate}.{name}"] = ratio
            figures[f"{language}-ms.{load.rate}.{name}"] = our_time
    peers = find_versions("etcd", "aetcd", "grpcio") | {"clientv3": find_go_client_version()}
    return Section(f"Latency of gets during puts, with {keys:,} keys", rows, figures, peers, NOTE)


def _measure(
    name: str, server: Cluster | Etcd, clients: dict[str, Client], keys: int, *, quick: bool
) -> dict[tuple[Load, str], list[float]]:
    """Return the 999 quantiles of the gets' latencies for each load and client, in milliseconds."""

    def run_client(client: Client, *arguments: object) -> str:
        command = [*client(name, server), *map(str, arguments)]
        return subprocess.check_output(command, text=True, timeout=TIMEOUT)

    run_client(clients["go"], "fill", keys)
    server.restart()
    time.sleep(0 if quick else SETTLE_SECONDS)
    quantiles = {}
    for load, (language, client) in product(LOADS, clients.items()):
        output = run_client(client, "latency", keys, load.rate, 1 if quick else load.seconds)
        latencies = map(float, output.split())
        quantiles[load, language] = statistics.quantiles(latencies, n=1000, method="inclusive")
    return quantiles
