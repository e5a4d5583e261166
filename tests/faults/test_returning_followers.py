"""Followers that come back after they have missed many changes.

They must receive these changes only once, and memory use must stay bounded on every node.
`make soak` sets SUNRPC_KV_SOAK to its number of rounds. Every 10 rounds add one cycle here.
"""

import os
import threading
from functools import partial
from pathlib import Path

import pytest

import kvstore
from tests.faults.network import remote_cluster
from tests.kvstore.cluster import Cluster, resident_memory, within
from tests.support.environment.network_namespaces import PrivateHost

pytestmark = pytest.mark.deep

CYCLES = max(1, int(os.environ.get("SUNRPC_KV_SOAK") or 0) // 10)
VALUE_SIZE = 100_000
MISSED_VALUES = 2200
"""The number of values that a follower misses: 220 MB."""
KEY_COUNT = 20
MAX_GROWTH = 180 << 20
"""Bytes that a node may allocate after startup: for the hot keys that it shares, the part of the
log that it keeps in memory, and messages in flight."""
TIMEOUT = 60.0


def test_memory_stays_bounded(tmp_path: Path) -> None:
    with (
        Cluster(tmp_path, "--auto-compaction=10") as cluster,
        kvstore.connect(cluster.servers, timeout=TIMEOUT) as store,
    ):
        store.put("k", "v")
        pids = {number: node.process.pid for number, node in cluster.nodes.items()}
        limits = {node: resident_memory(pid) + MAX_GROWTH for node, pid in pids.items()}

        def progress() -> dict[int, tuple[int, int]]:
            """Return the revision of each node, and the bytes that it may still allocate."""
            return {
                node: (
                    cluster.nodes[node].status_reply().header.revision,
                    limits[node] - resident_memory(pid),
                )
                for node, pid in pids.items()
            }

        def have_caught_up(revision: int) -> bool:
            return all(newest >= revision and free > 0 for newest, free in progress().values())

        for cycle in range(CYCLES):
            follower = cluster.nodes[cluster.followers()[cycle % 2]]
            with follower.paused():
                for number in range(MISSED_VALUES):
                    newest = store.put(f"k{number % KEY_COUNT}", os.urandom(VALUE_SIZE)).revision
            assert within(TIMEOUT, partial(have_caught_up, newest)), (cycle, newest, progress())


READERS = 4
MEGABYTES = 32
"""The number of values that a follower misses, of one megabyte each."""


def received_bytes(host: PrivateHost) -> int:
    """Return the number of bytes that a host has received."""
    _, counters = host.run("cat", "/proc/net/dev").stdout.split("eth0:")
    return int(counters.split()[0])


def test_lagging_follower_receives_changes_once(tmp_path: Path) -> None:
    stopped = threading.Event()

    def read(server: str) -> None:
        with kvstore.connect(server, timeout=TIMEOUT) as store:
            while not stopped.is_set():
                store.get("key")

    with (
        remote_cluster(tmp_path) as cluster,
        kvstore.connect(cluster.servers, timeout=TIMEOUT) as store,
    ):
        leader = cluster.leader()
        follower = cluster.others(leader)[0]
        host = cluster.network.hosts[follower]
        readers = [
            threading.Thread(target=read, args=(cluster.nodes[leader].server,))
            for _ in range(READERS)
        ]
        for reader in readers:
            reader.start()
        try:
            cluster.nodes[follower].kill()
            for number in range(MEGABYTES):
                store.put(f"missed/{number}", bytes(1_000_000))
            before = received_bytes(host)
            cluster.nodes[follower].start()
            assert within(
                TIMEOUT,
                lambda: len({node.status().last_index for node in cluster.nodes.values()}) == 1,
            )
            transferred = received_bytes(host) - before
        finally:
            stopped.set()
            for reader in readers:
                reader.join()
        assert transferred < 1.2 * MEGABYTES * 1_000_000
