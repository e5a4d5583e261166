"""Reads from a leader that resumes after a pause and still thinks it is the leader.

The requests wait in its sockets during the pause. They are sent after its successor has
acknowledged a change, so each reply must have the new value, or no value.
"""

import time
from pathlib import Path

import pytest

import kvstore
from kvstore._generated import kv
from rpcgen_py.runtime.transport.client.connect import connect
from tests.faults.network import remote_cluster
from tests.kvstore.cluster import Cluster
from tests.kvstore.kvd.service.calls import PROCEDURES, Calls, arguments, header

TIMEOUT = 60.0
REQUESTS = [
    {"consistency": consistency, "hops": hops, "deadline_ms": 2000}
    for consistency in (kv.KV_LEASE, kv.KV_LINEARIZABLE)
    for hops in (0, 1)
]
"""With a hop left, the old leader may forward the request to its successor. With none left, it must
answer the request itself."""

REJECTIONS = {kv.KV_NOT_LEADER, kv.KV_NO_QUORUM, kv.KV_DEADLINE, kv.KV_UNAVAILABLE}


def read_after_resume(cluster: Cluster, leader: int, key: str) -> list[kv.kv_get_result]:
    """Write "new" at the successor. Return the old leader's replies to requests sent after that."""
    with connect(f"tcp://{cluster.nodes[leader].server}", timeout=TIMEOUT) as connection:
        try:
            cluster.wait_for_successor(leader)
            other_servers = cluster.servers_of(cluster.others(leader))
            with kvstore.connect(other_servers, timeout=TIMEOUT) as elsewhere:
                elsewhere.put(key, "new")
            pending_calls = [
                connection.submit(
                    PROCEDURES["KV_GET"],
                    arguments("KV_GET", head=header(**request), key=key.encode()),
                )
                for request in REQUESTS
            ]
            time.sleep(0.2)  # until the requests are queued in its sockets
        finally:
            cluster.nodes[leader].resume()
        return [call.result(TIMEOUT).result for call in pending_calls]


def pause_after_reads(cluster: Cluster, leader: int, key: str) -> None:
    """Send some reads to the leader, which it serves under its lease, and pause it."""
    with connect(f"tcp://{cluster.nodes[leader].server}", timeout=TIMEOUT) as connection:
        client = Calls(kv.KV_V1, connection)
        for _ in range(3):
            head = header(consistency=kv.KV_LEASE, hops=1, deadline_ms=2000)
            args = arguments("KV_GET", head=head, key=key.encode())
            assert client.KV_GET(args).result.item.value == b"old"
    cluster.nodes[leader].pause()


def check_results(results: list[kv.kv_get_result]) -> None:
    for request, result in zip(REQUESTS, results, strict=True):
        if result.code == kv.KV_OK:
            assert result.item.value == b"new", request
        else:
            assert result.code in REJECTIONS, (request, result)


@pytest.mark.parametrize("attempt", range(2))
def test_resumed_leader_returns_no_stale_value(cluster: Cluster, attempt: int) -> None:
    key = f"paused/{attempt}"
    leader = cluster.leader()
    with kvstore.connect(cluster.servers, timeout=TIMEOUT) as store:
        store.put(key, "old")
        pause_after_reads(cluster, leader, key)
        check_results(read_after_resume(cluster, leader, key))
    with kvstore.connect(cluster.nodes[leader].server, timeout=TIMEOUT) as store:
        item = store.get(key)
        assert item.value == b"new"


@pytest.mark.deep
def test_isolated_resumed_leader_returns_no_value(tmp_path: Path) -> None:
    """Cut the network during the pause, so that no message from the successor is waiting."""
    with (
        remote_cluster(tmp_path) as cluster,
        kvstore.connect(cluster.servers, timeout=TIMEOUT) as store,
    ):
        leader = cluster.leader()
        store.put("paused", "old")
        pause_after_reads(cluster, leader, "paused")
        cluster.network.split([leader], cluster.others(leader))
        results = read_after_resume(cluster, leader, "paused")
        check_results(results)
        assert all(result.code in REJECTIONS for result in results)
