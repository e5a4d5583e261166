"""Comparisons of the objects of ipc_suite with their peers."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from PIL import Image

from benchmarks.interleave import Timing
from benchmarks.ipc import locks, messages, storage
from benchmarks.ipc.comparison import WALL, Comparison, is_installed
from benchmarks.peers import find_versions
from benchmarks.report import Section
from ipc_suite.cli.child_processes import scratch_name

# name of the figure → its row
FIGURES = {
    "ring.socket": "ring, 64-byte messages / Unix stream socket",
    "ring.queue": "ring, 64-byte messages / multiprocessing.Queue",
    "mutex.fasteners": "mutex, 100 times / fasteners",
    "mutex.filelock": "mutex, 100 times / filelock",
    "records.sqlite-wal": "record file, 1,000 updates / sqlite, WAL",
    "database.sqlite": "mapped database, 1,000 gets / sqlite, WAL",
    "database.lmdb": "mapped database, 1,000 gets / lmdb",
    "database.synced-update": "mapped database, 1 update and a sync / lmdb",
    "database.synced-batch": "mapped database, 1,000 updates and a sync / lmdb",
}


def run(*, quick: bool) -> Section:
    """Run all comparisons. Needs two idle cores."""
    with (
        scratch_name("bench-ipc") as name,
        # In memory, so that the disk does not matter.
        tempfile.TemporaryDirectory(prefix="bench-ipc-", dir="/dev/shm") as scratch,
    ):
        directory = Path(scratch)
        comparisons = [
            *messages.run(name, quick=quick),
            *locks.run(name, directory, quick=quick),
            *storage.run(directory, quick=quick),
            *storage.run_on_disk(quick=quick),
        ]
        if is_installed("sysv_ipc"):
            comparisons.append(blur(directory, quick=quick))
        else:
            print("blur: left out; install the 'ipc' extra", file=sys.stderr)
    rows = [comparison.row for comparison in comparisons]
    ratios = {comparison.name: comparison.ratio for comparison in comparisons}
    figures = {figure: ratios[row] for figure, row in FIGURES.items()}
    peers = find_versions("faster-fifo", "fasteners", "filelock", "lmdb")
    return Section("IPC: ipc_suite compared with its peers", rows, figures, peers)


def blur(directory: Path, *, quick: bool) -> Comparison:
    """Blur a picture with two processes, and with one."""
    side = 256 if quick else 2048
    source = directory / "noise.bmp"
    Image.frombytes("RGB", (side, side), os.urandom(3 * side * side)).save(source)
    program = Path(sys.executable).with_name("ipc_suite")
    files = (str(source), str(directory / "blurred.bmp"))
    command = [str(program), "blur", *files, "--workers=2", "-o", "json"]
    reports = [json.loads(subprocess.check_output(command)) for _ in range(1 if quick else 3)]
    parallel, sequential = (
        Timing(tuple(report[key] for report in reports))
        for key in ("seconds_together", "seconds_alone")
    )
    return Comparison("blur, 2 workers", "1 worker", WALL, parallel, sequential)
