"""A cluster loses acknowledged changes, and a node that still has them comes back."""

import json
import shutil
from pathlib import Path

import pytest

import kvstore
from tests.docs.pages import page, section, typed_commands
from tests.kvstore.cluster import ENVIRONMENT, READY_WITHIN, Cluster, Kvd, kvctl, run, within

pytestmark = pytest.mark.deep

ORDERS = 50


def put(servers: str, **values: str) -> None:
    with kvstore.connect(servers, timeout=60) as store:
        for key, value in values.items():
            store.put(key, value)


@pytest.mark.parametrize(
    "crashes_as_leader", [False, True], ids=["another term", "the same term again"]
)
def test_changes_left_on_one_node_are_recovered(tmp_path: Path, crashes_as_leader: bool) -> None:
    """One node returns with an old copy of its directory, so only `holder` has the last changes.

    The reverted node forms a majority first with `holder`, and later with the original leader. If
    that node crashed while it was leader, both elections have the same term, because the reverted
    node has forgotten its vote.
    """
    with Cluster(tmp_path) as cluster:
        first_leader = cluster.leader()
        holder, reverted = cluster.others(first_leader)
        nodes = cluster.nodes
        put(cluster.servers, both="old", gone="old", kept="old")
        # `kvctl hash` succeeds once all nodes have the same data.
        assert within(READY_WITHIN, lambda: kvctl("hash", server=cluster.servers).returncode == 0)
        with nodes[reverted].paused():
            shutil.copytree(nodes[reverted].directory, tmp_path / "image")
        if not crashes_as_leader:
            nodes[first_leader].ctl("move-leader", str(holder))
        nodes[first_leader].kill()
        remaining_servers = cluster.servers_of([holder, reverted])
        put(
            remaining_servers,
            both="lost",
            **{f"order/{number}": "paid" for number in range(ORDERS)},
        )
        kvctl("del", "gone", server=remaining_servers)
        for node in (holder, reverted):
            nodes[node].kill()
        shutil.rmtree(nodes[reverted].directory)
        (tmp_path / "image").rename(nodes[reverted].directory)

        cluster.start(first_leader, reverted)
        majority = cluster.servers_of([first_leader, reverted])
        put(majority, both="new", later="new")
        nodes[holder].launch()

        def alarm() -> str:
            (status, *_) = json.loads(kvctl("-o", "json", "status", server=majority).stdout)
            alarms = [alarm for alarm in status["alarms"] if alarm["kind"] != "slow disk"]
            return "".join(alarm["message"] for alarm in alarms)

        assert within(READY_WITHIN, alarm)
        assert f"nodes {holder} and " in alarm()
        assert "Do not remove any member" in alarm()
        health = kvctl("health", server=majority)
        # Both nodes of the majority report the alarm.
        assert (health.returncode, health.stdout.count(b"alarm: lost changes")) == (1, 2)
        (advice,) = kvctl("health", server=nodes[holder].server).stdout.splitlines()[:1]
        assert b"is running, but the link to it is down: nodes" in advice
        assert b"Do not remove any member" in advice
        assert b"check that they are running" not in advice
        # Clients of `holder` must not see a history that differs from the majority's.
        read = kvctl("--timeout=5", "get", "both", server=nodes[holder].server)
        assert read.stdout != b"lost\n"
        assert "Do not remove any member" in nodes[holder].stop()

        # Run the documented commands. In the example, `holder` is node 2 and is still running.
        text = section(page("disaster-recovery"), "## Acknowledged writes are missing")
        commands = typed_commands(text).replace("kill %2; wait %2", "")
        commands = commands.replace("node-2", f"node-{holder}")
        environment = ENVIRONMENT | {"KVCTL_SERVER": majority}
        result = run("bash", "-ec", commands, cwd=tmp_path, env=environment)
        assert result.returncode == 0, result
        assert "1 key deleted: gone" in result.stdout
        assert "changed in both" in result.stdout
        assert orders(nodes[first_leader]) == ORDERS
        assert nodes[first_leader].ctl("get", "both") == b"new\n"
        nodes[first_leader].ctl("member", "remove", str(holder))
        assert within(READY_WITHIN, lambda: not alarm())

    check_repaired_cluster(tmp_path, [str(node.directory) for node in nodes.values()])


def check_repaired_cluster(tmp_path: Path, directories: list[str]) -> None:
    """Check that a cluster repaired from all directories has the changes of both histories."""
    assert b"have different changes" in kvctl("repair", *directories).stdout
    result = kvctl("repair", *directories, f"--dir={tmp_path / 'new'}", "--yes")
    assert result.returncode == 0, result
    with Kvd(tmp_path / "new" / "node-1") as node:
        assert orders(node) == ORDERS
        values = node.ctl("get", "--prefix", "", "--print-value-only", "--limit=4").split()
        # The keys are both, kept, later and order/0.
        assert values == [b"new", b"old", b"new", b"paid"]


def orders(node: Kvd) -> int:
    reply = node.ctl("-o", "json", "get", "order/", "--prefix", "--count")
    return int(json.loads(reply)["count"])
