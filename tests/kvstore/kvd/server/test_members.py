"""Real nodes that join, become voters, lose their directories, or are removed."""

import shutil
import threading
import urllib.error
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

import kvstore
from kvstore import errors
from kvstore.client.admin import Admin
from kvstore.kvd.storage.layout import CLAIMED_MARKER, REMOVED_MARKER
from tests.kvstore.cluster import READY_WITHIN, Cluster, Kvd, fetch, kvctl, within
from tests.support.environment.network_namespaces import command
from tests.support.environment.ports import free_ports


def is_reachable(operator: Admin, node: int) -> bool:
    members = {member.node_id: member for member in operator.members().members}
    return members[node].reachable


@pytest.mark.deep
def test_single_node_with_peers_keeps_its_data(tmp_path: Path) -> None:
    """The test follows the advice of the node, and then that of kvctl."""
    with Kvd(tmp_path / "first") as first:
        first.ctl("put", "k", "precious")
    second = Kvd(tmp_path / "second", "--id=2", f"--peers={first.server}")
    # A peer that does not exist keeps this node waiting, so the first one can meet it.
    waiting = Kvd(second.directory, "--id=2", "--peers=localhost:1", port=second.port)
    first.options = (f"--peers={second.server}",)
    first.program = ["sh", "-c", 'exec "$0" "$@" 2>&1', command("kvd")]  # to wait for a warning
    with first.launched():
        first.wait_until_ready()
        with waiting.launched():
            advice = first.wait_for("--peers names .*`kvctl (.*)`")[1]
        assert f"kvd --id=2 --port={second.port}".encode() in first.ctl(*advice.split())
        with second.launched():
            second.wait_until_ready()
            assert second.ctl("get", "k") == b"precious\n"
            first.wait_for("membership change: node 2 is now a learner")
            first.ctl("member", "promote", "2")
            first.wait_for("membership change: node 2 is now a voter")
            first.ctl("member", "remove", "2")
            first.wait_for("membership change: node 2 is now removed")


@pytest.mark.deep
def test_member_without_directory_is_rejected(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.leader()
        node = cluster.nodes[3]
        node.kill()
        shutil.rmtree(tmp_path / "node-3")
        code, error = node.run_to_exit()
        assert code == 1
        assert "kvctl member remove 3" in error
        with cluster.nodes[1].operator() as operator:
            assert within(60, lambda: not is_reachable(operator, 3))
            assert within(60, lambda: operator.members().leader in {1, 2})
            leader = operator.members().leader
            # The leader must notice that the member is gone, not only the node that gets the call.
            with cluster.nodes[leader].operator() as at_leader:
                assert within(60, lambda: not is_reachable(at_leader, 3))
            (follower,) = cluster.others(leader, 3)
            with pytest.raises(errors.NoQuorumError):
                operator.remove_member(follower)
            assert [member.node_id for member in operator.remove_member(3).members] == [1, 2]
            with kvstore.connect(cluster.servers) as store:
                store.put("still", "here")


@pytest.mark.deep
def test_member_without_log_is_rejected(tmp_path: Path) -> None:
    """Delete only the log.

    The directory id still matches, so the node must detect the loss from its own files.
    """
    with Cluster(tmp_path) as cluster:
        cluster.leader()
        with kvstore.connect(cluster.servers) as store:
            store.put("on", "all")
        node = cluster.nodes[3]
        node.kill()
        shutil.rmtree(tmp_path / "node-3" / "wal")
        for has_member_file in (True, False):
            code, error = node.run_to_exit()
            assert code == 4
            assert "add it again under a new id" in error
            if has_member_file:
                (tmp_path / "node-3" / "member").unlink()


@pytest.mark.deep
@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_removed_leader_transfers_leadership(tmp_path: Path, count: int, role: str) -> None:
    with Cluster(tmp_path, count=count) as cluster:
        leader = cluster.leader()
        other = cluster.others(leader)[0]
        called_node = leader if role == "leader" else other
        with cluster.nodes[called_node].operator() as operator:
            assert within(
                60, lambda: all(member.reachable for member in operator.members().members)
            )
            member_list = operator.remove_member(leader)
        assert {member.node_id for member in member_list.members} == set(cluster.nodes) - {leader}
        # The remaining members have a leader at once, without an election timeout.
        assert member_list.leader in set(cluster.nodes) - {leader}
        with kvstore.connect(cluster.nodes[member_list.leader].server, timeout=60) as store:
            store.put("still", "led")


def test_second_learner_waits_for_first(tmp_path: Path) -> None:
    ports = free_ports(2)
    with Kvd(tmp_path / "node-1", "--id=1") as only, only.operator() as operator:
        operator.add_member(f"localhost:{ports[0]}")
        with (
            only.operator(timeout=5) as impatient_operator,
            pytest.raises(
                errors.NodeBusyError, match=r"node 2 .* has not connected yet: start it first"
            ),
        ):
            impatient_operator.add_member(f"localhost:{ports[1]}")
        # The first learner is not running yet: remove it or start it.
        second = Kvd(tmp_path / "node-2", "--id=2", f"--peers={only.server}", port=ports[0])
        with second.launched():
            # The client retries the call until the second node has caught up.
            assert len(operator.add_member(f"localhost:{ports[1]}").members) == 3


@pytest.mark.deep
def test_stopping_node_replicates_acknowledged_changes(tmp_path: Path) -> None:
    """Repeatedly stop the only voter during puts. The learner has no other source for them."""
    (port,) = free_ports(1)
    only = Kvd(tmp_path / "node-1", "--id=1")
    learner = Kvd(tmp_path / "node-2", "--id=2", f"--peers={only.server}", port=port)
    number = 0
    with only, only.operator(timeout=60) as operator:
        operator.add_member(learner.server)
        with learner.launched(), kvstore.connect(learner.server, timeout=60) as learner_store:

            def has(number: int) -> bool:
                item = learner_store.get("k", consistency="serializable")
                return item is not None and int(item.value) >= number

            learner.wait_until_ready()
            for _ in range(5):
                with kvstore.connect(only.server, timeout=1) as store:
                    number += 1
                    store.put("k", str(number))
                    assert within(60, partial(has, number))
                    threading.Timer(0.05, only.process.terminate).start()
                    with suppress(errors.KvError):
                        while True:
                            store.put("k", str(number + 1))
                            number += 1
                only.process.wait(READY_WITHIN)
                assert only.stop() == ""
                assert within(1, partial(has, number))
                only.start()


@pytest.mark.deep
def test_new_member_accepts_older_snapshot(tmp_path: Path) -> None:
    """Check that a new member accepts an existing snapshot, since creating one is slow."""
    (port,) = free_ports(1)
    with (
        Kvd(tmp_path / "node-1", "--id=1") as only,
        kvstore.connect(only.server, timeout=30) as store,
        only.operator(timeout=30) as operator,
    ):
        for number in range(90):  # more than the log holds without a snapshot
            store.put(f"k{number}", bytes(1_000_000))
        directory = tmp_path / "node-1/snapshots"
        assert within(60, lambda: any(directory.glob("*.snapshot")))
        (snapshot,) = directory.glob("*.snapshot")
        operator.add_member(f"localhost:{port}")
        new = Kvd(tmp_path / "node-2", "--id=2", f"--peers={only.server}", port=port)
        with new.launched():
            members = operator.promote_member(2).members
            assert [member.voter for member in members] == [True, True]
            assert snapshot.exists()
            new.stop()
            new.start()
            with kvstore.connect(new.server, timeout=10) as new_store:
                assert new_store.count(prefix="k") == 90


def change_members(cluster: Cluster, *words: str) -> None:
    result = kvctl("--timeout=60", "member", *words, server=cluster.servers)
    assert result.returncode == 0, result


def replace(
    cluster: Cluster, old: int, new: int, *, port: int = 0, restarted: bool = False
) -> None:
    """Replace a member whose host is lost, following docs/operations/operations.md."""
    node = cluster.nodes.pop(old)
    node.kill()
    change_members(cluster, "remove", str(old))
    port = port or free_ports(1)[0]
    change_members(cluster, "add", f"localhost:{port}")
    options = f"--id={new}", f"--peers={cluster.servers}"
    added = cluster.nodes[new] = Kvd(node.directory.with_name(f"node-{new}"), *options, port=port)
    added.start()
    if restarted:  # the log it has received so far names none of the current members
        added.kill()
        added.start()
    change_members(cluster, "promote", str(new))


@pytest.mark.deep
def test_node_learns_removal_after_all_hosts_change(
    tmp_path: Path,
) -> None:
    with Cluster(tmp_path) as cluster:
        first = cluster.nodes[1]
        with kvstore.connect(cluster.servers, timeout=60) as store:
            for number in range(60):  # more than a new node receives at once
                store.put(f"k{number}", bytes(800_000))
        replace(cluster, old=1, new=4)
        replace(cluster, old=2, new=5, port=cluster.nodes[2].port)  # on the same host
        replace(cluster, old=3, new=6, restarted=True)
        for node in cluster.nodes.values():
            with kvstore.connect(node.server, timeout=60) as store:
                assert store.count(prefix="k") == 60
        # All the peers that the removed node knows have been replaced too.
        first.options = ("--id=1", f"--peers={cluster.nodes[5].server}")
        with first.launched():
            assert within(
                60, lambda: REMOVAL_MESSAGE in kvctl("status", server=first.server).stderr.decode()
            )


@pytest.mark.deep
def test_idle_client_survives_replaced_hosts(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster, kvstore.connect(cluster.servers, timeout=20) as idle_store:
        members = idle_store._driver.members  # noqa: SLF001 (no public API exposes this)
        for old in (1, 2, 3):
            replace(cluster, old, new=old + 3)
            # The client refreshes its member list at growing intervals.
            address = f"tcp://{cluster.nodes[old + 3].server}"
            assert within(60, lambda address=address: address in members.addresses)
        for node in cluster.nodes.values():
            assert node.stop() == ""
            idle_store.put("still", "here")
            node.start()


@pytest.mark.deep
def test_member_list_with_and_without_leader(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.leader()
        for node in cluster.nodes.values():
            with node.operator(timeout=60) as operator:
                assert within(
                    5, lambda: all(member.match_index for member in operator.members().members)
                )
        cluster.nodes[1].kill()
        cluster.nodes[2].kill()
        with cluster.nodes[3].operator(timeout=60) as operator:
            assert within(60, lambda: not operator.members().leader)
            members = operator.members().members
            assert [member.node_id for member in members] == [1, 2, 3]
            assert {member.match_index for member in members} == {0}


LAST_VALUE = b"the last value"


def erase_log_from(directory: Path, value: bytes) -> None:
    """Overwrite the newest log segment with zeros from `value` on, as if synced data were lost."""
    segment = max(path for path in (directory / "wal").glob("*.wal") if value in path.read_bytes())
    data = segment.read_bytes()
    offset = data.index(value)
    segment.write_bytes(data[:offset].ljust(len(data), b"\0"))


@pytest.mark.deep
def test_follower_with_truncated_log_is_rejected(tmp_path: Path) -> None:
    with Cluster(tmp_path, "--no-rpcbind") as cluster:
        follower = cluster.followers()[0]
        assert kvctl("put", "k", LAST_VALUE, server=cluster.servers).returncode == 0
        node = cluster.nodes[follower]
        assert within(
            20,
            lambda: any(LAST_VALUE in p.read_bytes() for p in (node.directory / "wal").iterdir()),
        )
        node.kill()
        erase_log_from(node.directory, LAST_VALUE)
        code, error = node.run_to_exit()
        assert code == 4
        *_, line = error.splitlines()
        assert "Traceback" not in error
        assert "the log is damaged or truncated" in line
        assert f"kvctl member remove {follower}" in line
        assert "kvctl member add" in line
        assert kvctl("put", "k", "the others go on", server=cluster.servers).returncode == 0


REMOVAL_MESSAGE = "was removed from its cluster"


@contextmanager
def three_nodes(directory: Path) -> Iterator[tuple[Cluster, int, int]]:
    """Yield a cluster, one of its followers, and the port of that follower's HTTP endpoint."""
    with Cluster(directory) as cluster:
        (port,) = free_ports(1)
        removed_id = cluster.followers()[0]
        node = cluster.nodes[removed_id]
        node.options = (*node.options, f"--http-port={port}")
        node.stop()
        node.start()
        assert within(60, lambda: readiness(port)[0] == 200)
        yield cluster, removed_id, port


def readiness(port: int) -> tuple[int, str]:
    try:
        return fetch(port, "/readyz")
    except urllib.error.URLError:
        return 0, ""


def remove(cluster: Cluster, removed_id: int) -> None:
    with cluster.nodes[cluster.leader()].operator() as operator:
        operator.remove_member(removed_id)


def check_removal_is_reported(node: Kvd, port: int) -> None:
    """Check that the node reports its removal everywhere, and does not start again."""
    assert within(60, lambda: REMOVAL_MESSAGE in readiness(port)[1]), readiness(port)
    assert readiness(port)[0] == 503
    # The node is unready first, and rejects calls once it has recorded its removal on disk.
    assert within(60, lambda: kvctl("status", server=node.server).returncode != 0)
    status = kvctl("status", server=node.server)
    assert REMOVAL_MESSAGE in (status.stdout + status.stderr).decode()
    error_output = node.stop()
    assert node.process.returncode == 0
    assert error_output.count(REMOVAL_MESSAGE) == 1, error_output
    assert f": stop it, and keep its data directory {node.directory}" in error_output
    assert "kvctl member add" in error_output
    code, error = node.run_to_exit()
    assert (code, error.count("\n")) == (4, 1)  # systemd does not restart on exit code 4
    assert REMOVAL_MESSAGE in error
    assert f": keep its data directory {node.directory}" in error  # no "stop it" this time


def test_new_member_on_old_directory_names_its_owner(tmp_path: Path) -> None:
    with Kvd(tmp_path, "--id=3"):
        pass
    new_member = Kvd(tmp_path, "--id=4")
    (tmp_path / CLAIMED_MARKER).touch()
    assert "written by node 3 " in new_member.run_to_exit()[1]
    (tmp_path / CLAIMED_MARKER).rename(tmp_path / REMOVED_MARKER)
    code, error = new_member.run_to_exit()
    assert code == 4
    assert f"node 3, which {REMOVAL_MESSAGE}" in error
    assert "an empty --data-dir" in error
    for segment in (tmp_path / "wal").glob("*.wal"):
        segment.write_bytes(b"damaged" * 100)
    assert f"a node that {REMOVAL_MESSAGE}" in new_member.run_to_exit()[1]


@pytest.mark.deep
def test_running_member_learns_of_removal(tmp_path: Path) -> None:
    with three_nodes(tmp_path) as (cluster, removed_id, port):
        remove(cluster, removed_id)
        check_removal_is_reported(cluster.nodes[removed_id], port)
        with kvstore.connect(cluster.servers) as store:
            store.put("the others", "go on")


@pytest.mark.deep
def test_stopped_member_learns_of_removal_at_start(
    tmp_path: Path,
) -> None:
    with three_nodes(tmp_path) as (cluster, removed_id, port):
        node = cluster.nodes[removed_id]
        node.kill()
        with cluster.nodes[cluster.leader()].operator() as at_leader:
            assert within(60, lambda: not is_reachable(at_leader, removed_id))
        remove(cluster, removed_id)
        node.start()
        check_removal_is_reported(node, port)


@pytest.mark.deep
@pytest.mark.parametrize("also_restarted", [False, True])
def test_restarted_cluster_removes_no_member(tmp_path: Path, *, also_restarted: bool) -> None:
    """Restart nodes while there is no leader. No node may conclude that it was removed."""
    with three_nodes(tmp_path) as (cluster, removed_id, port):
        peers = cluster.others(removed_id)
        cluster.nodes[peers[0]].kill()
        cluster.nodes[peers[1]].kill()
        assert within(60, lambda: "no leader" in readiness(port)[1])
        if also_restarted:
            cluster.nodes[removed_id].kill()
            cluster.nodes[removed_id].launch()
        for node in peers:
            cluster.nodes[node].start()
        assert within(60, lambda: readiness(port)[0] == 200)
