"""The time until a new member of a cluster with much data has a vote, for kvd and etcd.

Three nodes of each system are filled with many keys, or with large values. Then a fourth one is
added as a learner, started on an empty directory, and promoted as soon as the leader agrees.
Meanwhile, a client puts values at a steady rate. Each round does this with kvd, and then with etcd,
while the other system is idle. At the end, it removes the new member.
"""

import shutil
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple, Protocol

import grpc

import kvstore
from benchmarks.interleave import median_pair
from benchmarks.peers import find_versions, require_programs
from benchmarks.report import Figures, Row, Section
from benchmarks.store.etcd_peer import Etcd, put_request, txn_request
from benchmarks.store.our_cluster import Cluster

ROUNDS = 3

MAX_BATCH = 128
"""Maximum number of puts in one transaction, which is etcd's limit."""

TRANSACTION_BYTES = 500_000
"""Maximum size of the values in a transaction. By default, etcd rejects requests above 1.5 MiB."""

FILL_THREADS = 4

PUT_RATE = 300
"""Puts a second while the member joins."""

SNAPSHOT_PAUSE = 3.0
"""Seconds to wait for snapshots after the cluster was filled."""


class Content(NamedTuple):
    """The content of the cluster. A quick run uses only `quick_keys` keys."""

    figure: str
    name: str
    keys: int
    value: bytes
    quick_keys: int


CONTENTS = (
    Content("keys", "250,000 keys of 256 bytes", 250_000, bytes(256), 50_000),
    Content("values", "250 MB in values of 100 kB", 2500, bytes(100_000), 500),
)

Puts = list[tuple[bytes, bytes]]


class Client(Protocol):
    """A connection that puts several keys at once."""

    def __call__(self, puts: Puts) -> object: ...


def run(*, quick: bool) -> Section:
    """Fill both clusters, and add members."""
    require_programs("etcd", "etcdctl")
    rows: list[Row] = []
    figures: Figures = {}
    for content in CONTENTS:
        keys = content.quick_keys if quick else content.keys
        # In the current directory and not in /tmp, which may be in memory.
        directory = Path(tempfile.mkdtemp(prefix="bench-joining-", dir=Path.cwd()))
        try:
            with run_kvd(directory) as kvd_system, run_etcd(directory) as etcd_system:
                for system in (kvd_system, etcd_system):
                    fill(system.connect, keys, content.value)
                time.sleep(SNAPSHOT_PAUSE)
                pairs = [
                    (time_to_join(kvd_system), time_to_join(etcd_system))
                    for _ in range(1 if quick else ROUNDS)
                ]
        finally:
            shutil.rmtree(directory)
        kvd, etcd = median_pair(*zip(*pairs, strict=True))
        ratio = kvd / etcd
        cells = {"ours, s": f"{kvd:.2f}", "etcd, s": f"{etcd:.2f}", "ours ÷ etcd": f"{ratio:.2f}"}
        rows.append(Row(content.name, cells))
        figures[content.figure] = ratio
    return Section("A new member under load", rows, figures, find_versions("etcd"))


class System(NamedTuple):
    """A running cluster, and a function that returns a new client of it."""

    cluster: Cluster | Etcd
    connect: Callable[[], Client]


@contextmanager
def run_kvd(directory: Path) -> Iterator[System]:
    """Run a cluster of kvd."""

    def connect() -> Client:
        store = kvstore.connect(f"localhost:{cluster.port}", timeout=60)

        def put(puts: Puts) -> None:
            transaction = store.txn()
            for key, value in puts:
                transaction.then.put(key, value)
            transaction.commit()

        return put

    (directory / "ours").mkdir()
    with Cluster(directory / "ours") as cluster:
        yield System(cluster, connect)


@contextmanager
def run_etcd(directory: Path) -> Iterator[System]:
    """Run a cluster of etcd."""

    def connect() -> Client:
        channel = grpc.insecure_channel(f"127.0.0.1:{cluster.port}")
        call = channel.unary_unary("/etcdserverpb.KV/Txn")
        return lambda puts: call(txn_request(put_request(*put) for put in puts), timeout=60)

    with Etcd(directory / "etcd") as cluster:
        yield System(cluster, connect)


def time_to_join(system: System) -> float:
    """Add a member, and return the seconds until it has a vote. Then remove it."""
    with load(system.connect()):
        start = time.perf_counter()
        system.cluster.join()
        duration = time.perf_counter() - start
    system.cluster.leave()
    return duration


def fill(connect: Callable[[], Client], keys: int, value: bytes) -> None:
    """Put all keys, several in a transaction."""
    batch_size = max(1, min(MAX_BATCH, TRANSACTION_BYTES // len(value)))
    numbers = iter(range(0, keys, batch_size))
    failures: list[Exception] = []

    def work() -> None:
        put = connect()
        try:
            for first in numbers:  # shared by all threads, so each takes the next batch
                last = min(first + batch_size, keys)
                put([(b"key-%012d" % number, value) for number in range(first, last)])
        except Exception as error:  # noqa: BLE001 (raised again below)
            failures.append(error)

    fillers = [threading.Thread(target=work, daemon=True) for _ in range(FILL_THREADS)]
    for filler in fillers:
        filler.start()
    for filler in fillers:
        filler.join()
    if failures:
        raise failures[0]


@contextmanager
def load(put: Client) -> Iterator[None]:
    """Put small values at a steady rate during the `with` block."""
    has_ended = threading.Event()

    def work() -> None:
        start, count = time.perf_counter(), 0
        while not has_ended.is_set():
            put([(b"load-%d" % (count % 1000), bytes(256))])
            count += 1
            has_ended.wait(max(0.0, start + count / PUT_RATE - time.perf_counter()))

    worker = threading.Thread(target=work)
    worker.start()
    try:
        yield
    finally:
        has_ended.set()
        worker.join()
