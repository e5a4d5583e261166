"""The time of `kvctl get` and `kvctl put` from start to exit, next to that of `etcdctl`."""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.interleave import median_pair
from benchmarks.peers import find_versions, require_programs
from benchmarks.report import Figures, Row, Section
from benchmarks.store.etcd_peer import Etcd
from benchmarks.store.our_cluster import Cluster

ROUNDS = 5
RUNS = 60
"""How often a round runs each command."""

COMPARISONS = {
    "get": ("kvctl get", "etcdctl get"),
    "put": ("kvctl put", "etcdctl put"),
    "put-to-get": ("kvctl put", "kvctl get"),
}
"""The names of the figures, and the commands whose times they divide."""

NOTE = f"""\
Each side has three nodes, and its command knows all of them. The commands take turns, and each of
the three nodes is first in the list equally often. A round's time is the median of {RUNS} runs. The
ratio divides times, so lower is better."""


def run(*, quick: bool) -> Section:
    """Run the commands against both clusters."""
    require_programs("etcd", "etcdctl")
    # In the current directory and not in /tmp, which may be in memory.
    with (
        tempfile.TemporaryDirectory(prefix="bench-commands-", dir=Path.cwd()) as directory,
        Cluster(Path(directory, "kvd")) as kvd,
        Etcd(Path(directory, "etcd")) as etcd,
    ):
        servers = {
            "kvctl": [node.address for node in kvd.nodes],
            "etcdctl": etcd.find_endpoints().split(","),
        }
        _measure_round(servers, runs=1)  # compiles the modules, and fills the page cache
        rounds = [
            _measure_round(servers, 3 if quick else RUNS) for _ in range(1 if quick else ROUNDS)
        ]
    rows: list[Row] = []
    figures: Figures = {}
    for name, (first, second) in COMPARISONS.items():
        ours, theirs = median_pair(*([times[c] for times in rounds] for c in (first, second)))
        cells = {"first, ms": f"{ours:.1f}", "second, ms": f"{theirs:.1f}"}
        rows.append(Row(f"{first} / {second}", cells | {"ratio": f"{ours / theirs:.2f}"}))
        figures |= {name: ours / theirs, f"ms.{name}": ours, f"peer-ms.{name}": theirs}
    return Section("Commands, from start to exit", rows, figures, find_versions("etcd"), NOTE)


def _measure_round(servers: dict[str, list[str]], runs: int) -> dict[str, float]:
    """Return the median time of each command in milliseconds."""
    programs = {
        "kvctl": (Path(sys.executable).with_name("kvctl"), "--server"),
        "etcdctl": (Path("etcdctl"), "--endpoints"),
    }
    times: dict[str, list[float]] = {}
    for i in range(runs):
        for words in (("put", "key", "value"), ("get", "key")):
            for name, (program, option) in programs.items():
                first = i % len(servers[name])
                addresses = ",".join(servers[name][first:] + servers[name][:first])
                command = [str(program), f"{option}={addresses}", *words]
                start_time = time.perf_counter()
                subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
                milliseconds = (time.perf_counter() - start_time) * 1000
                times.setdefault(f"{name} {words[0]}", []).append(milliseconds)
    return {command: statistics.median(values) for command, values in times.items()}
