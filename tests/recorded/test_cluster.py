"""Recorded cluster data, which every later version must be able to start from."""

import json
import sys
from pathlib import Path

import pytest

from kvstore.kvd.mvcc.log_commands import FEATURE_LEVEL_MAX as LEVEL
from tests.kvstore.cluster import Cluster, Kvd, kvctl, within
from tests.recorded.cluster import load_history, read_history, restore_files
from tests.recorded.versions import for_each_version
from tests.support.environment.network_namespaces import command

LATER_RELEASE = [sys.executable, "-m", "tests.kvstore.kvd.later_release"]
"""The kvd of a simulated future release, which supports the next feature level."""


@pytest.mark.deep
@for_each_version
def test_recorded_cluster_starts(files: Path, tmp_path: Path) -> None:
    restore_files(files, tmp_path)
    key = f"--cluster-key-file={tmp_path / 'cluster.key'}"
    with Cluster(tmp_path, key) as cluster:
        for node in cluster.nodes.values():
            assert read_history(node) == load_history(files)
            assert node.ctl(key, "policy", "show") == (tmp_path / "policy.toml").read_bytes()
        cluster.nodes[1].ctl("put", "--durable=all", "new", "x")
        assert cluster.nodes[2].ctl("get", "new") == b"x\n"


@for_each_version
def test_recorded_snapshot_is_restored(files: Path, tmp_path: Path) -> None:
    restore_files(files, tmp_path)
    saved = str(tmp_path / "saved.snapshot")
    result = kvctl("snapshot", "restore", saved, f"--dir={tmp_path / 'restored'}")
    assert result.returncode == 0, result
    with Kvd(tmp_path / "restored/node-1") as node:  # with new revisions
        items = json.loads(node.ctl("get", "--prefix", "", "-o", "json"))
    newest = [state for state in load_history(files) if not state["namespace"]][-1]
    expected = [(item["key"], item["value"]) for item in newest["items"]]
    assert [(item["key"], item["value"]) for item in items] == expected


def addresses(node: Kvd) -> set[str]:
    """Return the members' addresses. A member that restarts on a new port advertises it."""
    members = json.loads(node.ctl("member", "list", "-o", "json"))["members"]
    return {member["address"] for member in members}


def levels(cluster: Cluster) -> str:
    """Return the nodes' feature levels as a string, one digit per node."""
    return "".join(node.properties()["feature_level"] for node in cluster.nodes.values())


@pytest.mark.deep
@for_each_version
def test_rolling_upgrade_and_rejected_downgrade(files: Path, tmp_path: Path) -> None:
    restore_files(files, tmp_path)
    history = load_history(files)
    cluster = Cluster(tmp_path)
    first, second, third = cluster.nodes.values()
    third.program = LATER_RELEASE
    with cluster:
        assert within(60, lambda: levels(cluster) == str(LEVEL) * 3)
        assert within(60, lambda: addresses(first) == set(cluster.servers.split(",")))
        for leader in (3, 1):  # first the upgraded node leads, then an old one
            first.ctl("move-leader", str(leader))
            assert within(60, lambda leader=leader: cluster.leader() == leader)
            for node in cluster.nodes.values():
                node.ctl("put", "--durable=all", f"led by {leader}", f"by {node.port}")
                for other in cluster.nodes.values():
                    assert other.ctl("get", f"led by {leader}") == b"by %d\n" % node.port
        first.ctl("move-leader", "3")
        assert within(60, lambda: cluster.leader() == 3)
        result = kvctl("put", "append/k", "x", server=third.server)
        assert result.returncode != 0
        assert (
            b"needs feature level %d, but the cluster uses %d" % (LEVEL + 1, LEVEL) in result.stderr
        )
        assert kvctl("get", "append/k", server=third.server).returncode == 1  # no such key
        first.ctl("hash")  # fails if the nodes' data differs
        for node in (first, second):
            node.stop()
            node.program = LATER_RELEASE
            node.start()
        assert within(60, lambda: levels(cluster) == str(LEVEL + 1) * 3)
        # At the new feature level, a put appends to the value if its key begins with append/.
        for value in ("a", "b", "c"):
            cluster.nodes[cluster.leader()].ctl("put", "append/k", value)
        for node in cluster.nodes.values():
            assert node.ctl("get", "append/k") == b"abc\n"
            assert [state for state in read_history(node) if state in history] == history
        first.ctl("hash")
        # A downgrade is rejected, and changes nothing.
        second.stop()
        second.program = [command("kvd")]
        code, error = second.run_to_exit()
        assert code == 1
        (line,) = error.splitlines()
        assert "cannot be applied by this release" in line
        assert "start the release that wrote this directory" in line
        second.program = LATER_RELEASE
        second.start()
        assert second.ctl("get", "append/k") == b"abc\n"
