"""Gets with `max_age=1` next to a leader, each follower and a node on etcd, while the key changes.

All nodes run on this host, so that the benchmark needs no root. A reader gets only the address of
one node, and therefore uses that node's cache.
"""

import tempfile
import time
from collections.abc import Generator, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from benchmarks.hit_share import applications
from benchmarks.hit_share.applications import read_batches, reading, writing
from benchmarks.on_etcd.run import running_kvd
from benchmarks.peers import find_versions, require_programs
from benchmarks.report import Figures, Row, Section
from benchmarks.store.etcd_peer import Etcd
from benchmarks.store.our_cluster import Cluster

SECONDS = 3.0
WARM_UP = 0.5
TIMEOUT = 30.0

NOTE = f"""\
One application at a time reads a value of {applications.VALUE_BYTES:,} bytes
with a maximum age of {applications.MAX_AGE} s, while another writes it
{applications.WRITES_PER_SECOND} times a second. Times are means that include the misses.
A read after a pause is slower than one in a loop, because the processor's caches are cold."""


class Pace(NamedTuple):
    """A reader's pause in seconds after each batch of `reads` gets."""

    title: str
    reads: int
    pause: float


PACES = {
    "loop": Pace("in a loop", 10_000, 0),
    "1ms": Pace("every 1 ms", 1, 0.001),
    "10ms": Pace("every 10 ms", 1, 0.01),
}


def run(*, quick: bool) -> Section:
    """Measure each node, language and pace."""
    require_programs("etcd", "etcdctl", "gcc", "rpcgen")
    rows = []
    figures: Figures = {}
    with (
        tempfile.TemporaryDirectory(prefix="bench-hits-", dir=Path.cwd()) as scratch,
        closing(_run_nodes(directory := Path(scratch))) as nodes,
    ):
        c_reader = applications.build_c_reader(directory)
        for role, server in nodes:
            for language, program in ("Python", applications.PYTHON_READER), ("C", [str(c_reader)]):
                cells = {}
                for name, pace in PACES.items():
                    percent, us = _measure(program, server, directory / "gets", pace, quick=quick)
                    cells[f"{pace.title}, % hits"] = f"{percent:.2f}"
                    cells[f"{pace.title}, us"] = f"{us:.2f}"
                    figure = f"{role.replace(' ', '')}.{language.lower()}.{name}"
                    figures |= {f"percent.{figure}": percent, f"us.{figure}": us}
                rows.append(Row(f"{role}, {language}", cells))
    return Section("Hot keys next to each node", rows, figures, find_versions("etcd"), NOTE)


def _run_nodes(directory: Path) -> Generator[tuple[str, str]]:
    """Yield the role and address of each node, while its cluster and the writer are running."""
    with Cluster(directory / "cluster") as cluster, writing(cluster.leader.address):
        yield "leader", cluster.leader.address
        # The followers differ, because the leader sends new entries to one of them first.
        followers = (node for node in cluster.nodes if node != cluster.leader)
        for number, follower in enumerate(followers, 1):
            yield f"follower {number}", follower.address
    with (
        Etcd(directory / "etcd") as etcd,
        running_kvd(etcd.port) as (writer_port, _),
        running_kvd(etcd.port) as (reader_port, _),
        writing(f"localhost:{writer_port}"),
    ):
        yield "etcd", f"localhost:{reader_port}"


def _measure(
    program: Sequence[str], server: str, output: Path, pace: Pace, *, quick: bool
) -> tuple[float, float]:
    """Return the percentage of hits, and the microseconds per get."""
    with reading(program, server, output, reads=pace.reads, pause=pace.pause):
        _wait_for_batch(output, since=time.monotonic() + (0 if quick else WARM_UP))
        start = time.monotonic()
        time.sleep(0.1 if quick else SECONDS)
        _wait_for_batch(output, since=start)
    batches = read_batches(output, start)
    gets = len(batches) * pace.reads
    seconds = sum(batch.end - batch.start for batch in batches)
    return 100 * sum(batch.hits for batch in batches) / gets, 1e6 * seconds / gets


def _wait_for_batch(output: Path, since: float) -> None:
    while not read_batches(output, since):
        if time.monotonic() > since + TIMEOUT:
            raise RuntimeError(f"the reader printed nothing for {TIMEOUT:.0f} s")
        time.sleep(0.05)
