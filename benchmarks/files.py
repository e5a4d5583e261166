"""Files of 100 bytes over NFS: a node of kvd, and nfs-ganesha, which keeps its files in memory.

One client, which uses libnfs, repeatedly opens a file, reads or overwrites it, and closes it. A
read takes three calls, and an overwrite five. An overwritten file must survive the death of the
client or the node at any moment, which takes two puts. So overwrites are also compared with the
rate of puts to kvd.
"""

from __future__ import annotations

import shutil
import statistics
import subprocess
import tempfile
from pathlib import Path

import kvstore
from benchmarks.peers import find_versions, require_programs
from benchmarks.report import Figures, Row, Section
from benchmarks.store.load_run import run_load
from benchmarks.store.our_cluster import Cluster
from benchmarks.store.run import build
from tests.services.ganesha import ganesha, put

ROUNDS = 3
SECONDS = 1
VALUE = b"x" * 100
# name of the figure → our load, and the load to compare it with
RATIOS = {
    "read": ("ours, read", "ganesha, read"),
    "write": ("ours, write", "ganesha, write"),
    "write-put": ("ours, write", "put"),
}


def run(*, quick: bool) -> Section:
    """Run all loads in turn. Needs gcc, libnfs-dev, and root for nfs-ganesha's own network."""
    rounds, seconds = (1, 1) if quick else (ROUNDS, SECONDS)
    require_programs("ganesha.nfsd", "nfs-cp", "rpcbind")
    directory = Path(tempfile.mkdtemp(prefix="bench-files-", dir=Path.cwd()))
    rates: dict[str, list[float]] = {
        name: [] for name in ("ganesha, read", "ours, read", "ganesha, write", "ours, write", "put")
    }
    try:
        build(directory)  # creates the program `load`, and the request `put` for it
        files = str(directory / "files")
        source = Path(__file__).parent / "store" / "c" / "files.c"
        subprocess.run(["gcc", "-O2", "-o", files, str(source), "-lnfs"], check=True)
        with Cluster(directory, nodes=1, options=("--nfs",)) as node, ganesha(directory) as host:
            put(host, directory, "file", VALUE)  # copies the file to nfs-ganesha
            with kvstore.connect(f"localhost:{node.port}") as store:
                store.put("files/file", VALUE)
            ports = f"nfsport={node.port}&mountport={node.port}"
            kvd_command = [files, f"nfs://127.0.0.1/files/file?{ports}", str(seconds)]
            # nfs-ganesha has its own network, and this command runs the client in it.
            ganesha_command = host.inside(files, "nfs://127.0.0.1/files/file", str(seconds))
            for _ in range(rounds):
                for work in ("read", "write"):
                    rates[f"ganesha, {work}"].append(_rate([*ganesha_command, work]))
                    rates[f"ours, {work}"].append(_rate([*kvd_command, work]))
                put_run = run_load(
                    directory / "load",
                    node.port,
                    connections=1,
                    seconds=seconds,
                    request=directory / "put",
                )
                rates["put"].append(put_run.rate)
    finally:
        shutil.rmtree(directory)
    rows = [
        Row(name, {"a second": f"{statistics.median(values):,.0f}"})
        for name, values in rates.items()
    ]
    figures: Figures = {}
    for name, (own_load, other_load) in RATIOS.items():
        figures[name] = _ratio(rates[own_load], rates[other_load])
        rows.append(Row(f"({own_load}) ÷ ({other_load})", {"ratio": f"{figures[name]:.2f}"}))
    return Section("Files of 100 bytes over NFS", rows, figures, find_versions("nfs-ganesha"))


def _rate(command: list[str]) -> float:
    """Run the client. Return the number of files that it opened per second."""
    process = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=60)
    count, seconds = process.stdout.split()
    return int(count) / float(seconds)


def _ratio(rates: list[float], peer_rates: list[float]) -> float:
    """Return the median of the rounds' ratios."""
    return statistics.median(a / b for a, b in zip(rates, peer_rates, strict=True))
