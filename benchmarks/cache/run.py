"""Reads of hot keys in shared memory by one process and by two, and their cost for the node."""

import shutil
import tempfile
from pathlib import Path

from benchmarks.cache import hits, publishing, readers
from benchmarks.peers import find_versions
from benchmarks.report import Section

NOTE = "Each time in nanoseconds is the median of its rounds, and is divided by two other medians."


def run(*, quick: bool) -> Section:
    """Run all parts. Needs taskset, and skips peers that are not installed."""
    # In the current directory and not in /tmp, which may be in memory.
    directory = Path(tempfile.mkdtemp(prefix="bench-cache-", dir=Path.cwd()))
    try:
        for part in ("hits", "readers", "publishing"):
            (directory / part).mkdir()
        rows, figures = hits.run(directory / "hits", quick=quick)
        rows += readers.run(directory / "readers", quick=quick)
        rows += publishing.run(directory / "publishing", quick=quick)
    finally:
        shutil.rmtree(directory)
    peers = find_versions("redis-server", "redis", "hiredis", "memcached", "pylibmc")
    return Section("Hot keys in shared memory, 256-byte values", rows, figures, peers, NOTE)
