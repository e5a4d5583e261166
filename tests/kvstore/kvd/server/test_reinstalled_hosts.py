"""Members whose hosts were reinstalled, and which then start as single-node clusters."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import kvstore
from kvstore._generated import kv
from kvstore.kvd.server.main import REFUSED
from tests.kvstore.cluster import Cluster, Kvd, Server, kvctl, rotate_servers, within

pytestmark = pytest.mark.deep

CLAIM_SECONDS = 3.0
"""Seconds allowed for a new node to start and for the other cluster's members to contact it."""


@contextmanager
def cluster_with_key(directory: Path) -> Iterator[Cluster]:
    """Yield a cluster that stores the key `precious`."""
    with Cluster(directory) as cluster:
        with kvstore.connect(cluster.servers, timeout=60) as store:
            store.put("precious", "1")
        yield cluster


def reinstall(cluster: Cluster, number: int, node_id: int) -> Kvd:
    """Replace a node with a new one that has an empty directory and no `--peers`."""
    old = cluster.nodes[number]
    old.kill()
    directory = old.directory.with_name(f"again-{number}")
    cluster.nodes[number] = Kvd(directory, f"--id={node_id}", port=old.port)
    return cluster.nodes[number]


@pytest.mark.parametrize(
    ("number", "node_id"), [(1, 1), (3, 1)], ids=["same id", "id of another member"]
)
def test_clients_ignore_reinstalled_node(tmp_path: Path, number: int, node_id: int) -> None:
    with cluster_with_key(tmp_path) as cluster:
        reinstalled_node = reinstall(cluster, number, node_id)
        first = rotate_servers(number - 1, cluster.servers)
        with kvstore.connect(first, timeout=60) as old, reinstalled_node.launched():
            assert old.get("precious")
            deadline = time.monotonic() + CLAIM_SECONDS
            while time.monotonic() < deadline:
                with kvstore.connect(first, timeout=60) as new:
                    assert new.get("precious")
                assert old.get("precious", consistency="serializable")
            reinstalled_node.wait_until_ready()

            def health() -> str:
                return kvctl("health", server=cluster.servers).stdout.decode()

            assert within(60, lambda: "is a cluster of its own" in health())
            # The two other members report it.
            assert within(60, lambda: health().count(f"other cluster (node {number})") == 2)
            assert "is a cluster of its own" in reinstalled_node.stop()
            code, error = reinstalled_node.run_to_exit()
            assert code == REFUSED
            assert "run only one of them" in error


def other_clusters(node: Server) -> set[int]:
    """Return the members whose address, according to `node`, is now used by another cluster."""
    return {alarm.node_id for alarm in node.status().alarms if alarm.kind == kv.KV_ALARM_STRANGER}


def test_new_cluster_serves_until_old_majority_returns(tmp_path: Path) -> None:
    with cluster_with_key(tmp_path) as cluster:
        for node in cluster.nodes.values():
            node.kill()
        new, old = reinstall(cluster, number=1, node_id=1), cluster.nodes[2]
        new.start()
        with kvstore.connect(new.server, timeout=60) as store:
            store.put("precious", "new")
            old.start()
            assert within(60, lambda: other_clusters(old) == other_clusters(new) == {1})
            store.put("precious", "newer")
            cluster.nodes[3].start()
            assert within(
                60, lambda: b"run only one of them" in kvctl("health", server=new.server).stdout
            )


def test_clients_follow_repaired_cluster(tmp_path: Path) -> None:
    with (
        cluster_with_key(tmp_path) as cluster,
        kvstore.connect(cluster.servers, timeout=60) as program,
    ):
        assert program.get("precious")
        first = cluster.nodes[1]
        first.kill()
        new = tmp_path / "new"
        options = (f"--dir={new}", "--yes", f"--members=1@{first.server}")
        result = kvctl("repair", str(first.directory), *options)
        assert result.returncode == 0, result
        with Kvd(new / "node-1", "--id=1", port=first.port) as repaired:
            with kvstore.connect(repaired.server, timeout=60) as store:
                store.put("precious", "2")
            time.sleep(CLAIM_SECONDS)
            for node in (2, 3):
                cluster.nodes[node].kill()
            item = program.get("precious")
            assert item is not None
            assert item.value == b"2"
