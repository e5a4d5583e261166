"""The slowest gets beside puts, with a million keys, on three nodes of kvd and three of etcd.

Both clusters are restarted after they are filled. Then all keys are new to Python's garbage
collector, which is the worst case for kvd. Only one cluster runs at a time.
"""

from __future__ import annotations

import statistics
import subprocess
import tempfile
import time
from itertools import product
from pathlib import Path

from benchmarks.peers import find_versions, require_programs
from benchmarks.report import Figures, Row, Section
from benchmarks.store.etcd_peer import Etcd
from benchmarks.store.our_cluster import Cluster
from benchmarks.workloads.run import Client, build_go_client, find_go_client_version

KEYS = 1_000_000
FEW_KEYS = 2000
LOADS = {"light": (200, 75), "heavy": (500, 30)}
"""Gets a second, beside as many puts, and the seconds of each load.

The light one lasts into kvd's first audit, which hashes all keys. The heavy one fills two cores.
"""
SETTLE_SECONDS = 5
"""Time after the restart in which followers finish loading their keys."""
TIMEOUT = 900.0
QUANTILES = {"p50": 500, "p99": 990, "p999": 999}
"""The names of the figures, and their thousandths."""

NOTE = """\
Each side has three nodes, and values of 256 bytes. After a restart of all nodes, etcd's client for
Go makes linearizable gets, and as many puts, to random keys and over all three nodes. It starts
each call on time, even if earlier ones have not ended. The ratio is our time divided by etcd's, so
lower is better."""


def run(*, quick: bool) -> Section:
    """Fill, restart and measure each cluster."""
    require_programs("etcd", "etcdctl", "go")
    keys = FEW_KEYS if quick else KEYS
    # In the current directory and not in /tmp, which may be in memory.
    with tempfile.TemporaryDirectory(prefix="bench-latency-", dir=Path.cwd()) as directory:
        client = build_go_client(Path(directory))
        with Cluster(Path(directory, "kvd")) as kvd:
            ours = _measure(client, kvd, keys, quick=quick)
        with Etcd(Path(directory, "etcd")) as etcd:
            theirs = _measure(client, etcd, keys, quick=quick)
    rows: list[Row] = []
    figures: Figures = {}
    for load, (name, thousandths) in product(LOADS, QUANTILES.items()):
        our_time, etcd_time = ours[load][thousandths - 1], theirs[load][thousandths - 1]
        ratio = our_time / etcd_time
        cells = {"kvd, ms": f"{our_time:.1f}", "etcd, ms": f"{etcd_time:.1f}"}
        row = f"{LOADS[load][0]} gets/s, p{thousandths / 10:g}"
        rows.append(Row(row, cells | {"ratio": f"{ratio:.2f}"}))
        figures |= {f"{load}.{name}": ratio, f"{load}-ms.{name}": our_time}
    peers = find_versions("etcd") | {"clientv3": find_go_client_version()}
    return Section(f"Latency of gets beside puts, with {keys:,} keys", rows, figures, peers, NOTE)


def _measure(
    client: Client, server: Cluster | Etcd, keys: int, *, quick: bool
) -> dict[str, list[float]]:
    """Return the 999 quantiles of the gets' latencies under each load, in milliseconds."""

    def run_client(*arguments: object) -> str:
        command = [*client("", server), *map(str, arguments)]
        return subprocess.check_output(command, text=True, timeout=TIMEOUT)

    run_client("fill", keys)
    server.restart()
    time.sleep(0 if quick else SETTLE_SECONDS)
    quantiles = {}
    for load, (rate, seconds) in LOADS.items():
        output = run_client("latency", keys, rate, 1 if quick else seconds)
        latencies = map(float, output.split())
        quantiles[load] = statistics.quantiles(latencies, n=1000, method="inclusive")
    return quantiles
