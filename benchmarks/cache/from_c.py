"""The time of a get with the C reader in examples/c, which shares one core with its node.

The reader keeps a copy of the last value only, so with several keys it copies and checks each.
"""

from __future__ import annotations

import shutil
import statistics
import subprocess
from pathlib import Path
from typing import NamedTuple

import kvstore
from benchmarks.cache import hot
from benchmarks.cache.hits import CORE, PIN_COMMAND
from benchmarks.peers import require_programs
from benchmarks.report import Figures, Row
from benchmarks.store.our_cluster import Cluster

PROJECT = Path(__file__).parents[2]
KEYS = hot.keys(100)
ROUNDS = 5


class Case(NamedTuple):
    title: str
    reads: int
    max_age_ms: int
    keys: list[bytes]


CASES = {
    "again": Case("C: a hit, the same key again", 2_000_000, 1000, KEYS[:1]),
    "first": Case(f"C: a hit, {len(KEYS)} keys in turn", 1_000_000, 1000, KEYS),
    "call": Case("C: KV_GET over TCP", 2000, 0, KEYS),
}


def run(directory: Path, *, quick: bool) -> tuple[list[Row], Figures]:
    """Measure all cases in turn. `directory` is for the program and the node's data."""
    program = _build(directory)
    times: dict[str, list[float]] = {name: [] for name in CASES}
    fallbacks = dict.fromkeys(CASES, 0)
    with Cluster(directory, nodes=1, pin=str(CORE)) as node:
        address = f"localhost:{node.port}"
        with kvstore.connect(address) as store:
            for key in KEYS:
                store.put(key, hot.value(key))
        for _ in range(1 if quick else ROUNDS):
            for name, case in CASES.items():
                arguments = (address, str(case.reads), str(case.max_age_ms), *case.keys)
                time, misses = subprocess.check_output([*PIN_COMMAND, program, *arguments]).split()
                times[name].append(float(time))
                fallbacks[name] += int(misses)
    medians = {name: statistics.median(times[name]) for name in CASES}
    rows = [
        Row(case.title, {"ns": f"{medians[name]:,.0f}", "asked of the node": str(fallbacks[name])})
        for name, case in CASES.items()
    ]
    return rows, {f"us.c-{name}": median / 1000 for name, median in medians.items()}


def _build(directory: Path) -> Path:
    require_programs("rpcgen", "gcc")
    shutil.copy(PROJECT / "interfaces" / "kv.x", directory)
    subprocess.run(["rpcgen", "kv.x"], cwd=directory, check=True)
    examples = PROJECT / "examples" / "c"
    compiler = ("gcc", "-O2", "-I.", f"-I{examples}", "-I/usr/include/tirpc")
    library = (examples / "kv_cache.c", examples / "kv_connection.c", "kv_xdr.c")
    sources = (Path(__file__).parent / "c" / "reader.c", *library)
    subprocess.run([*compiler, *sources, "-ltirpc", "-o", "reader"], cwd=directory, check=True)
    return directory / "reader"
