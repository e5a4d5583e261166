"""Recent changes of real nodes in `kvctl status`."""

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore.kvd.service.recent_changes import MAX_AGE
from tests.kvstore.cluster import KEY_FILE, Cluster, kvctl, within
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdNodes

pytestmark = pytest.mark.deep

POLICY = """
[[allow]]
operations = ["status", "read", "write"]
prefixes = ["app/"]

[[allow]]
operations = ["write"]
prefixes = ["secret/"]
"""


@pytest.fixture(params=["raft", "etcd"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    if request.param == "etcd":
        with EtcdCluster(tmp_path) as etcd, EtcdNodes(etcd) as cluster:
            yield cluster
    else:
        with Cluster(tmp_path) as cluster:
            yield cluster


def changes(cluster: Cluster, *options: str) -> list[dict[str, Any]]:
    """Return the recent changes of each node."""
    result = kvctl(*options, "status", "-o", "json", server=cluster.servers)
    assert (result.returncode, result.stderr) == (0, b"")
    return [status["changes"] for status in json.loads(result.stdout)]


def test_status_shows_only_readable_keys(cluster: Cluster) -> None:
    cluster.nodes[1].set_policy(POLICY)

    def are_counted_once() -> bool:
        """Make changes on each node. On a busy machine, they may age out before kvctl runs."""
        for node in cluster.nodes.values():  # the followers forward them
            with kvstore.connect(node.server) as store:
                for number in range(20):
                    store.put(f"app/users/{number}", "x" * 10)
                store.put("secret/plan", "x" * 2000)
        all_changes = changes(cluster)
        assert len(all_changes) == len(cluster.nodes)
        assert {row["prefix"] for node_changes in all_changes for row in node_changes["keys"]} <= {
            "app/users/"
        }
        callers = {
            row["caller"].partition(":")[0]
            for node_changes in all_changes
            for row in node_changes["callers"]
        }
        assert callers <= {"localhost"}
        # The 10-second window holds 20 changes of 10 bytes each, and one to a hidden key.
        if all(
            [(row["changes_per_second"], row["bytes_per_second"]) for row in rows] == [(2.0, 20.0)]
            for node_changes in all_changes
            for rows in (node_changes["callers"], node_changes["keys"])
        ) and all(node_changes["hidden_per_second"] == 0.1 for node_changes in all_changes):
            return True
        time.sleep(MAX_AGE)  # let these changes age out before the next attempt
        return False

    assert within(60, are_counted_once), changes(cluster)
    output = kvctl("status", "-v", server=cluster.servers).stdout.decode()
    assert "  app/users/\n" in output
    assert "  (keys that you may not read)\n" in output
    assert "secret" not in output

    for node_changes in changes(cluster, f"--cluster-key-file={KEY_FILE}"):
        assert {row["prefix"] for row in node_changes["keys"]} == {"app/users/", "secret/plan"}
        assert node_changes["hidden_per_second"] == 0
