"""Real nodes that are all killed right after an admin command, before anyone writes again.

`tests/simulation/test_restarts.py` tries every majority, and every moment before the reply.
"""

import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

import kvstore
from kvstore.client.admin import Admin, Members
from kvstore.kvctl.base.exit_codes import ExitCode
from tests.kvstore.cluster import Cluster, Kvd, kvctl
from tests.support.environment.network_namespaces import command as installed_command
from tests.support.environment.ports import free_ports

pytestmark = pytest.mark.deep

SEGMENT_SIZE = 1 << 20
"""Nodes start sooner with small segments."""


def kill_all(cluster: Cluster) -> None:
    running = [node for node in cluster.nodes.values() if node.is_running]
    for node in running:
        node.process.kill()
    for node in running:
        node.kill()


def check_writes(cluster: Cluster, nodes: list[int]) -> None:
    """Start these nodes, and check that they accept a write."""
    for node in nodes:
        cluster.nodes[node].launch()
    with kvstore.connect(cluster.servers_of(nodes), timeout=60) as store:
        store.put("still", "here")


def add(cluster: Cluster, operator: Admin) -> Members:
    node, (port,) = max(cluster.nodes) + 1, free_ports(1)
    directory = cluster.nodes[1].directory.with_name(f"node-{node}")
    cluster.nodes[node] = Kvd(directory, f"--id={node}", f"--peers={cluster.servers}", port=port)
    return operator.add_member(f"localhost:{port}")


def promote(cluster: Cluster, operator: Admin) -> Members:
    add(cluster, operator)
    cluster.start(max(cluster.nodes))
    return operator.promote_member(max(cluster.nodes))


def remove_follower(cluster: Cluster, operator: Admin) -> Members:
    return operator.remove_member(cluster.followers()[0])


def remove_leader(cluster: Cluster, operator: Admin) -> Members:
    return operator.remove_member(cluster.leader())


def move_leader(_cluster: Cluster, operator: Admin) -> Members:
    operator.move_leader()
    return operator.members()


def set_policy(_cluster: Cluster, operator: Admin) -> Members:
    operator.set_policy('[[allow]]\noperations = ["read", "write", "status"]\n', 0)
    return operator.members()


@pytest.mark.parametrize(
    ("command", "count"),
    [
        (add, 1), (promote, 2), (remove_follower, 2), (remove_follower, 4), (remove_leader, 2),
        (move_leader, 3), (set_policy, 3),
    ],
)  # fmt: skip
def test_smallest_majority_serves_after_the_reply(
    tmp_path: Path, command: Callable[[Cluster, Admin], Members], count: int
) -> None:
    with Cluster(tmp_path, count=count, segment_size=SEGMENT_SIZE) as cluster:
        with cluster.nodes[cluster.leader()].operator(timeout=60) as operator:
            members = command(cluster, operator)
            kill_all(cluster)
        voters = [member.node_id for member in members.members if member.voter]
        voters.sort(key=lambda node: node == members.leader)  # if possible, without the leader
        check_writes(cluster, voters[: len(voters) // 2 + 1])


def test_removed_node_votes_if_the_leader_dies_before_the_reply(tmp_path: Path) -> None:
    """The removed node knows that its removal is committed, but the leader's disk does not."""
    cluster = Cluster(tmp_path, count=2)
    program = [sys.executable, "-m", "tests.faults.broken_programs", "hang_disk_after_removal"]
    for node in cluster.nodes.values():
        node.program = [*program, "kvd"]
    with cluster:
        removed = cluster.followers()[0]
        result = kvctl("--timeout=3", "member", "remove", str(removed), server=cluster.servers)
        kill_all(cluster)
        for node in cluster.nodes.values():
            node.program = [installed_command("kvd")]
        check_writes(cluster, [1, 2])
    assert result.returncode == ExitCode.UNAVAILABLE


@pytest.mark.parametrize("is_killed", [False, True])
def test_restarted_node_serves_its_last_write_alone(tmp_path: Path, *, is_killed: bool) -> None:
    with Cluster(tmp_path, count=2, segment_size=SEGMENT_SIZE) as cluster:
        node = cluster.nodes[cluster.followers()[0]]  # a leader would hand over before it stops
        node.ctl("put", "k", "old")
        node.ctl("put", "k", "new")
        assert node.ctl("get", "k") == b"new\n"
        if is_killed:
            time.sleep(4)  # an idle node writes its commit index after a second
            node.kill()
        else:
            node.stop()
        kill_all(cluster)
        node.start()
        assert node.ctl("get", "--consistency=serializable", "k") == b"new\n"
