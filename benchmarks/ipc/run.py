"""Comparisons of the objects of ipc_suite with their peers."""

from __future__ import annotations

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
from benchmarks.report import Section
from ipc_suite.cli.child_processes import unique_name
from ipc_suite.named_object import clean


def run(*, quick: bool) -> Section:
    """Run all comparisons. Takes about a minute, and needs two idle cores."""
    name = unique_name("bench-ipc")
    try:
        # In memory, so that the disk does not matter.
        with tempfile.TemporaryDirectory(prefix="bench-ipc-", dir="/dev/shm") as scratch:
            directory = Path(scratch)
            comparisons = [
                *messages.run(name, quick=quick),
                *locks.run(name, directory, quick=quick),
                *storage.run(directory, quick=quick),
            ]
            if is_installed("sysv_ipc"):
                comparisons.append(blur(directory, quick=quick))
            else:
                print("blur: left out; run: pip install sysv_ipc", file=sys.stderr)
    finally:
        clean(f"{name}*")
    rows = [comparison.row for comparison in comparisons]
    aims = [aim for comparison in comparisons for aim in comparison.aims]
    return Section("ipc", "Processes of one host, ipc_suite beside its peers", rows, aims)


def blur(directory: Path, *, quick: bool) -> Comparison:
    """Blur a picture with two processes, and with one."""
    side = 256 if quick else 4096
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
    return Comparison("blur, 2 workers", "1 worker", WALL, parallel, sequential, aim=1.6)
