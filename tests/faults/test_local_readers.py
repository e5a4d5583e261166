"""Shared memory as other processes see it while nodes are paused and killed."""

import time

import pytest

import kvstore
from kvstore.hotcache.interfaces import SegmentError
from kvstore.hotcache.reader import SegmentReader
from kvstore.hotcache.segments import open_reader
from tests.faults.hot_key_processes import PREFIX, open_segment
from tests.kvstore.cluster import Cluster, within
from tests.kvstore.hotcache.real_segments import Host

pytestmark = pytest.mark.needs("hot keys")

TIMEOUT = 60.0
MS = 1_000_000


def wait_until_shared(
    cluster: Cluster, node: int, reader: SegmentReader, key: str, consistency: str
) -> None:
    """Read a key at a node until `reader` finds it in shared memory."""
    cached = PREFIX + key.encode()

    def is_cached() -> bool:
        with kvstore.connect(cluster.nodes[node].server, timeout=TIMEOUT) as store:
            store.get(key, consistency="serializable")
        if consistency == "lease":
            return reader.read_under_lease(cached) is not None
        return reader.read_serializable(cached, 500 * MS) is not None

    assert within(TIMEOUT, is_cached)


@pytest.mark.deep
@pytest.mark.parametrize("attempt", range(2))
def test_resumed_leader_shares_no_stale_value(cluster: Cluster, attempt: int) -> None:
    key = f"paused/{attempt}"
    cached = PREFIX + key.encode()
    leader = cluster.leader()
    other_servers = cluster.servers_of(cluster.others(leader))
    hits = 0
    with (
        kvstore.connect(cluster.servers, timeout=TIMEOUT) as store,
        open_segment(cluster, leader) as reader,
    ):
        store.put(key, "old")
        wait_until_shared(cluster, leader, reader, key, "lease")
        with cluster.nodes[leader].paused():
            hit = reader.read_under_lease(cached)  # a hit is allowed until the lease ends
            assert hit is None or hit.item.value == b"old"
            cluster.wait_for_successor(leader)
            with kvstore.connect(other_servers, timeout=TIMEOUT) as elsewhere:
                elsewhere.put(key, "new")
            changed = time.monotonic()
            assert reader.read_under_lease(cached) is None
        while (elapsed := time.monotonic() - changed) < 3:
            hit = reader.read_under_lease(cached)
            aged_hit = reader.read_serializable(cached, 100 * MS)
            # A read that allows 100 ms of staleness may still return the old value at first.
            for current_hit in (hit, aged_hit if elapsed > 0.2 else None):
                if current_hit is not None:
                    assert current_hit.item.value == b"new"
                    hits += 1
        wait_until_shared(cluster, leader, reader, key, "serializable")
        assert hits or reader.read_serializable(cached, 500 * MS) is not None


def test_restarted_leader_replaces_its_segment(cluster: Cluster) -> None:
    host = Host()
    # The name of a segment is /sunrpc-kv-CLUSTER-NODE-RANDOM.
    host.cluster = int(cluster.nodes[1].properties()["cache_segment"].split("-")[2], 16)
    before = len(host.segments())
    leader = cluster.leader()
    key = "killed"
    cached = PREFIX + key.encode()
    with (
        kvstore.connect(cluster.servers, timeout=TIMEOUT) as store,
        open_segment(cluster, leader) as reader,
    ):
        store.put(key, "old")
        wait_until_shared(cluster, leader, reader, key, "lease")
        name = cluster.nodes[leader].properties()["cache_segment"]
        cluster.nodes[leader].kill()
        assert name.lstrip("/") in host.segments()
        store.put(key, "new")
        assert reader.read_under_lease(cached) is None
        cluster.nodes[leader].start()
        assert reader.read_under_lease(cached) is None
        assert reader.read_serializable(cached) is None
        assert not reader.is_alive()
    assert cluster.nodes[leader].properties()["cache_segment"] != name
    assert len(host.segments()) == before
    with pytest.raises(SegmentError):
        open_reader(name)
