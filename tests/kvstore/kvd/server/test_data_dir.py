"""Startup checks of the data directory. A node and a copy of it must never both serve."""

import shutil
import time
from functools import partial
from pathlib import Path

import pytest

from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.cluster.node.recovery import InitialCluster, recover
from kvstore.kvd.engine.cluster.peers.connection import STEP_TIMEOUT
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.server.data_dir import Directory, open_directory
from kvstore.kvd.storage.directory import write_last_led_term
from kvstore.kvd.storage.errors import CorruptionError
from kvstore.kvd.storage.layout import JOINING_MARKER, LOG_DIRECTORY
from kvstore.kvd.storage.segment_format import LogOwner
from kvstore.kvd.storage.snapshots import SnapshotStore
from kvstore.kvd.storage.vfs import OsVfs
from kvstore.kvd.storage.wal import Wal
from tests.faults.network import CLIENT_HOST, RemoteKvd, address, remote_cluster
from tests.kvstore.cluster import Cluster, Kvd, kvctl, within
from tests.support.environment.ports import free_ports

pytestmark = pytest.mark.core

CLUSTER_ID = 77


def config(directory: Path) -> NodeConfig:
    return NodeConfig(node_id=1, data_dir=directory, segment_size=4096)


def open_and_close(directory: Path) -> Directory:
    data_dir = open_directory(config(directory))
    data_dir.lock.close()
    return data_dir


def test_new_directory_has_no_cluster(tmp_path: Path) -> None:
    for _ in range(3):
        data_dir = open_and_close(tmp_path)
        assert data_dir.cluster_id == 0


def test_directory_without_member_file_is_rejected(tmp_path: Path) -> None:
    open_and_close(tmp_path)
    (tmp_path / "member").unlink()
    for _ in range(2):
        with pytest.raises(CorruptionError, match="the file is missing"):
            open_and_close(tmp_path)


@pytest.mark.parametrize("copied_names", [("wal",), ("wal", "member"), ("directory-id",), ("led",)])
def test_partial_copy_is_rejected(tmp_path: Path, copied_names: tuple[str, ...]) -> None:
    """Otherwise the node would start with only part of its data, or with none."""
    open_and_close(tmp_path)
    recover(config(tmp_path)).wal.close()
    write_last_led_term(OsVfs(), tmp_path, term=1)
    for path in tmp_path.iterdir():
        if path.name not in copied_names:
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    for _ in range(2):
        with pytest.raises(CorruptionError, match="the file is missing"):
            open_and_close(tmp_path)


def test_empty_log_counts_only_for_joining_node(
    tmp_path: Path,
) -> None:
    """Interrupt the first start of an initial member.

    At the next start, it must wait for its peers again, or it would form a second cluster.
    """
    open_and_close(tmp_path)
    Wal.create(
        config(tmp_path).data_dir / LOG_DIRECTORY,
        LogOwner(CLUSTER_ID, node_id=1),
        segment_size=4096,
    ).close()
    assert open_and_close(tmp_path).cluster_id == 0
    (tmp_path / JOINING_MARKER).touch()
    assert open_and_close(tmp_path).cluster_id == CLUSTER_ID


def test_lost_log_is_detected_before_start_is_counted(tmp_path: Path) -> None:
    """The file `directory-id` holds the start counter, so a failed start must not change it."""
    open_and_close(tmp_path)
    initial_cluster = InitialCluster(CLUSTER_ID, initial_members=())
    recover(config(tmp_path), initial_cluster=initial_cluster).wal.close()
    assert open_and_close(tmp_path).cluster_id == 0  # the log has no entries yet
    recover(config(tmp_path)).wal.close()  # now the node has formed its cluster
    assert open_and_close(tmp_path).cluster_id == CLUSTER_ID
    before = (tmp_path / "directory-id").read_bytes()
    for path in (tmp_path / "wal").iterdir():
        path.unlink()
    with pytest.raises(CorruptionError, match="the log is missing"):
        open_and_close(tmp_path)
    assert (tmp_path / "directory-id").read_bytes() == before


def test_directory_with_only_snapshots_is_rejected(tmp_path: Path) -> None:
    snapshots = SnapshotStore(OsVfs(), tmp_path / "snapshots", LogOwner(CLUSTER_ID, node_id=1))
    snapshots.create(StateMachine().pin().point).finish()
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(CorruptionError, match=f"has a snapshot of cluster {CLUSTER_ID:016x}"):
        open_and_close(tmp_path)
    assert sorted({*tmp_path.rglob("*")} - {tmp_path / "lock"}) == before


COPY_MESSAGE = "has a copy of its data directory"
OLD_COPY_MESSAGE = "the data directory is an old copy"


def put(cluster: Cluster, value: str) -> None:
    result = kvctl("--timeout=60", "put", "k", value, server=cluster.servers)
    assert result.returncode == 0, result


def copy_node(cluster: Cluster, node: int, directory: Path) -> Kvd:
    """Return a node that runs on a copy of a member's directory, at another address."""
    temporary = shutil.ignore_patterns("*.new")  # a running node may rename them during the copy
    shutil.copytree(cluster.nodes[node].directory, directory, ignore=temporary)
    (port,) = free_ports(1)
    peers = cluster.servers_of(cluster.others(node))
    return Kvd(directory, f"--id={node}", f"--peers={peers}", port=port)


def alarm_messages(cluster: Cluster, node: int) -> str:
    """Return the alarms about a node, as the node itself reports them."""
    alarms = cluster.nodes[node].alarms()
    return "".join(alarm.message for alarm in alarms if alarm.node_id == node)


def knows_address(node: Kvd, server: str) -> bool:
    """Return whether the log that a node has applied has a member at this address."""
    return server in [member.node.address for member in node.status().members]


def is_serving(node: Kvd) -> bool:
    return kvctl("--timeout=5", "get", "k", server=node.server).returncode == 0


@pytest.mark.deep
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_copy_is_rejected_while_node_runs(tmp_path: Path, role: str) -> None:
    with Cluster(tmp_path) as cluster:
        put(cluster, "before")
        node = cluster.leader() if role == "leader" else cluster.followers()[0]
        original = cluster.nodes[node]
        with copy_node(cluster, node, tmp_path / "copy").launched() as copy:
            assert within(30, lambda: copy.server in alarm_messages(cluster, node))
            assert COPY_MESSAGE in alarm_messages(cluster, node)
            assert not is_serving(copy)
            # A copy that has missed entries cannot take over, even after the original crashed.
            assert COPY_MESSAGE in original.kill()
            original.start()
            assert within(30, lambda: is_serving(original))
            copy.stop()
        put(cluster, "after")
        assert within(60, lambda: not alarm_messages(cluster, node))


@pytest.mark.deep
def test_copy_is_rejected_while_node_is_frozen(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        put(cluster, "before")
        node = cluster.followers()[0]
        with (
            cluster.nodes[node].paused(),
            copy_node(cluster, node, tmp_path / "copy").launched() as copy,
        ):
            witness = cluster.nodes[cluster.others(node)[0]]
            assert within(
                30, lambda: any(COPY_MESSAGE in alarm.message for alarm in witness.alarms())
            )
            assert not is_serving(copy)
            copy.kill()
        assert within(30, lambda: is_serving(cluster.nodes[node]))


@pytest.mark.deep
def test_moved_directory_replaces_old_one(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        put(cluster, "before")
        node = cluster.followers()[0]
        old = cluster.nodes[node]
        old.stop()
        cluster.nodes[node] = new = copy_node(cluster, node, tmp_path / "new")
        new.start()
        assert within(30, lambda: is_serving(new))
        put(cluster, "after")
        # Until the log has the new address, the process at the old one has precedence.
        for member in cluster.nodes.values():
            assert within(30, partial(knows_address, member, new.server))
        with old.launched():
            assert within(30, lambda: old.server in alarm_messages(cluster, node))
            old.kill()
        new.kill()
        code, error = old.run_to_exit()  # may first warn that the new node is running
        assert code == 4, error
        assert OLD_COPY_MESSAGE in error
        assert f"kvctl member remove {node}" in error
        new.start()
        assert within(30, lambda: is_serving(new))


@pytest.mark.deep
def test_old_copy_of_directory_is_rejected(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        put(cluster, "before")
        node = cluster.nodes[cluster.followers()[0]]
        node.stop()
        shutil.copytree(node.directory, tmp_path / "old")
        node.start()
        put(cluster, "after")
        assert within(30, lambda: is_serving(node))
        # Kill the leader, which knows what the node has acknowledged. The third member learns this
        # from the node by the time it notices that the leader is gone.
        cluster.nodes[cluster.leader()].kill()
        put(cluster, "without it")
        node.kill()
        shutil.rmtree(node.directory)
        (tmp_path / "old").rename(node.directory)
        code, error = node.run_to_exit()
        assert code == 4  # systemd does not restart on this code
        assert OLD_COPY_MESSAGE in error


@pytest.mark.deep
def test_copy_replaces_only_unreachable_node(tmp_path: Path) -> None:
    with remote_cluster(tmp_path) as cluster:
        put(cluster, "before")
        node = cluster.followers()[0]
        first, other = cluster.others(node)
        directory = tmp_path / "copy"
        shutil.copytree(cluster.nodes[node].directory, directory)
        host = cluster.network.hosts[CLIENT_HOST]
        peers = cluster.servers_of([first, other])
        copy = RemoteKvd(host, address(CLIENT_HOST), directory, f"--id={node}", f"--peers={peers}")
        cluster.network.split([node], [first])
        with copy.launched():
            first_node = cluster.nodes[first]
            assert within(
                30,
                lambda: any(COPY_MESSAGE in alarm.message for alarm in first_node.alarms()),
            )
            assert not is_serving(copy)
            copy.kill()
        # The copy lacks the entry with the alarm. Copy the directory again while it is idle.
        assert within(60, lambda: not first_node.alarms())
        cluster.nodes[node].pause()
        shutil.rmtree(directory)
        shutil.copytree(cluster.nodes[node].directory, directory)
        cluster.network.split([node], [first, other])
        cluster.nodes[node].resume()
        with copy.launched():
            assert within(60, lambda: is_serving(copy))
            assert kvctl("--timeout=60", "put", "k", "after", server=peers).returncode == 0
            # A member may still be trying to connect to the old address. Until it has given up, it
            # accepts the original, which then learns that it is behind, and stops without an alarm.
            time.sleep(STEP_TIMEOUT + 2)
            cluster.network.heal()
            assert within(
                30,
                lambda: any(COPY_MESSAGE in alarm.message for alarm in first_node.alarms()),
            )
            assert not is_serving(cluster.nodes[node])
            assert is_serving(copy)
            assert "stop one of them" in cluster.nodes[node].stop()


def test_node_does_not_start_empty_beside_a_restored_one(tmp_path: Path) -> None:
    with Kvd(tmp_path / "old") as node:
        node.ctl("snapshot", "save", str(tmp_path / "backup"))
        node.ctl("snapshot", "restore", str(tmp_path / "backup"), f"--dir={tmp_path / 'data'}")
    for _ in range(2):
        code, errors = Kvd(tmp_path / "data").run_to_exit()
        assert (code, f"use --data-dir={tmp_path}/data/node-1" in errors) == (1, True), errors


def test_world_writable_directory_works_with_warning(tmp_path: Path) -> None:
    tmp_path.chmod(0o777)
    with Kvd(tmp_path) as node:
        node.ctl("put", "key", "value")
        assert f"warning: {tmp_path}: every user can replace its files" in node.stop()
