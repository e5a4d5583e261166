"""The cost of publishing hot keys, which means copying them to shared memory for local readers.

This compares puts to a node with puts to one that has no shared memory. A node only publishes
changes of keys that somebody reads. So a process reads each hot key more often than it changes. The
process competes with the node for the CPU, which lowers the rate of puts, but its time is not part
of the node's CPU time.
"""

from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import kvstore
from benchmarks.cache import hot
from benchmarks.cache.worker import Worker
from benchmarks.interleave import median_round
from benchmarks.report import Row
from benchmarks.store.load_run import record, run_load
from benchmarks.store.our_cluster import Cluster, Cpu
from benchmarks.store.run import build
from kvstore._generated import kv
from kvstore.client.base.settings import Settings
from kvstore.client.drivers.local_cache import segment_location
from kvstore.client.drivers.sync_driver import fetch_status
from kvstore.hotcache.inspector import SegmentInspector
from kvstore.hotcache.segments import open_inspector
from kvstore.kvd.service.in_process_calls import HEADER

KEYS = 1000
PAUSE = 0.01
"""Seconds between two reads of a key. This is often enough for up to 50 puts of it per second."""
ROUNDS = 3
SECONDS = 1
CLIENTS = 100
PUTS_PER_HOT_KEY = 10
"""In the mixed load, one in this many puts changes a hot key."""


class _Puts(NamedTuple):
    """Puts per second, and microseconds of the node's CPU for each."""

    rate: float
    cpu: float


def run(directory: Path, *, quick: bool) -> list[Row]:
    """Measure both nodes in turn. `directory` is for their data. Needs gcc."""
    rounds = 1 if quick else ROUNDS
    rows: list[Row] = []
    build(directory)
    loads = _loads(quick=quick)
    for kind, keys in loads.items():
        (directory / kind).write_bytes(b"".join(map(_create_put, keys)))
    with ExitStack() as stack:
        with_cache = stack.enter_context(_create_node(directory / "with"))
        without_cache = stack.enter_context(_create_node(directory / "without", "--cache-size=0"))
        address = f"localhost:{with_cache.port}"
        with kvstore.connect(address) as store:
            for key in hot.keys(KEYS):
                store.put(key, hot.value(key))
            # `cluster_id=0` accepts any cluster.
            segment, owner_uids = segment_location(
                fetch_status(Settings(), [f"tcp://{address}"], cluster_id=0)
            )
        inspector = open_inspector(segment, owners=owner_uids)
        reader = Worker(stack, "read", address, KEYS, PAUSE).wait_until_ready()
        for kind in loads:
            cached_runs: list[_Puts] = []
            uncached_runs: list[_Puts] = []
            published = 0
            for _ in range(rounds):
                old_published = _published_changes(inspector)
                reader.start(SECONDS)
                cached_runs.append(_measure_puts(directory, with_cache, kind))
                reader.result()
                published += _published_changes(inspector) - old_published
                uncached_runs.append(_measure_puts(directory, without_cache, kind))
            name = f"puts of {kind} keys"
            puts = sum(run.rate * SECONDS for run in cached_runs)
            pairs = zip(cached_runs, uncached_runs, strict=True)
            cached, uncached = median_round(pairs, lambda pair: pair[0].rate / pair[1].rate)
            comparison = {
                "published, % of puts": f"{100 * published / puts:.0f}",
                "÷ --cache-size=0": f"{cached.rate / uncached.rate:.2f}",
            }
            rows += [
                Row(name, _cells(cached) | comparison),
                Row(f"{name}, --cache-size=0", _cells(uncached)),
            ]
    return rows


def _loads(*, quick: bool) -> dict[str, list[bytes]]:
    """Return the keys to put, by the load's name."""
    warm, cold = hot.keys(KEYS), hot.keys(KEYS, "cold")
    if quick:
        return {"hot": warm}
    mixed = [(cold if number % PUTS_PER_HOT_KEY else warm)[number] for number in range(KEYS)]
    return {"hot": warm, f"1 in {PUTS_PER_HOT_KEY} hot": mixed, "cold": cold}


def _create_put(key: bytes) -> bytes:
    put = kv.kv_put_op(key=key, value=hot.value(key), lease=0, flags=0)
    return record(kv.KV_V1.KV_PUT, kv.kv_put_args(header=HEADER, wait=kv.KV_WAIT_QUORUM, put=put))


def _create_node(directory: Path, *options: str) -> Cluster:
    return Cluster(directory, nodes=1, options=[hot.LARGE_CACHE, *options])


def _measure_puts(directory: Path, node: Cluster, kind: str) -> _Puts:
    old_cpu = Cpu.of(node)
    load_run = run_load(directory / "load", node.port, CLIENTS, SECONDS, directory / kind)
    cpu = Cpu.of(node).since(old_cpu, calls=load_run.rate * SECONDS)
    return _Puts(load_run.rate, cpu.leader)  # a single node is its own leader


def _published_changes(inspector: SegmentInspector) -> int:
    """Return how often the node has published a changed key."""
    return inspector.counters()["updates"]


def _cells(puts: _Puts) -> dict[str, str]:
    return {"puts/s": f"{puts.rate:,.0f}", "us of the node's CPU a put": f"{puts.cpu:.1f}"}
