"""Damaged files in the data directories of a real cluster.

Nodes must report the damage and must not spread it. The tests follow the steps of "Damaged or
lost data directories" in docs/operations/operations.md.
"""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

import kvstore
from kvstore._generated import kv
from tests.kvstore.cluster import Cluster, Kvd, kvctl, within
from tests.support.environment.ports import free_ports

KEY_COUNT = 60
VALUE = b"v" * 5000
SEGMENT_SIZE = 65536
TIMEOUT = 60.0


def fill(server: str, name: str) -> None:
    with kvstore.connect(server, timeout=TIMEOUT) as store:
        for number in range(KEY_COUNT):
            store.put(f"{name}/{number}", VALUE)


class RestoredCluster(Cluster):
    """Three nodes that start from the same snapshot, as `snapshot restore` prepares them."""

    def __init__(self, directory: Path, saved: Path) -> None:
        super().__init__(directory, segment_size=SEGMENT_SIZE)
        members = ",".join(f"{node}@localhost:{kvd.port}" for node, kvd in self.nodes.items())
        result = kvctl(
            "snapshot", "restore", str(saved), f"--dir={directory}", f"--members={members}"
        )
        assert result.returncode == 0, result


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("saved")
    with Kvd(directory / "node") as node:
        fill(node.server, "before")
        node.ctl("snapshot", "save", str(directory / "file"))
    return directory / "file"


class DamagedCluster(NamedTuple):
    """A cluster that runs without node 3, and an undamaged copy of that node's directory."""

    cluster: RestoredCluster
    intact: Path


@pytest.fixture(scope="module")
def damaged(saved: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[DamagedCluster]:
    directory = tmp_path_factory.mktemp("cluster")
    with RestoredCluster(directory, saved) as cluster:
        with kvstore.connect(cluster.servers, timeout=TIMEOUT) as store:
            for _ in range(425):  # 17 MB, because the first segment after `restore` has 16 MiB
                store.put("large", b"x" * 40_000)
        fill(cluster.servers, "after")
        cluster.nodes[1].ctl("put", "--durable=all", "last", "on all nodes")
        cluster.nodes[3].kill()
        intact = directory / "intact"
        shutil.copytree(directory / "node-3", intact)
        yield DamagedCluster(cluster, intact)


def flip(position: float) -> Callable[[bytes], bytes]:
    """Return a function that flips a bit. `position` is a fraction of the file's length."""

    def flipped(data: bytes) -> bytes:
        offset = min(int(len(data) * position), len(data) - 1)
        return data[:offset] + bytes([data[offset] ^ 0x10]) + data[offset + 1 :]

    return flipped


def zero(position: float) -> Callable[[bytes], bytes]:
    def zeroed(data: bytes) -> bytes:
        offset = int(len(data) * position) // 512 * 512
        return data[:offset] + bytes(min(1024, len(data) - offset)) + data[offset + 1024 :]

    return zeroed


def cut(position: float) -> Callable[[bytes], bytes]:
    return lambda data: data[: int(len(data) * position)]


DAMAGES: dict[str, Callable[[bytes], bytes]] = {
    "a bit of the header": flip(0.00005),
    "a bit near the start": flip(0.01),
    "a bit in the middle": flip(0.5),
    "a bit of the last bytes": flip(0.99999),
    "zeros at the start": zero(0),
    "zeros in the middle": zero(0.5),
    "cut in the middle": cut(0.5),
    "cut to nothing": cut(0),
}

SEGMENT_DAMAGES = {name: damage for name, damage in DAMAGES.items() if "last bytes" not in name}
"""The kinds of damage to log segments. The last bytes of a full segment may be unused, so damage
there does not matter."""


def snapshot_of(directory: Path) -> Path:
    (snapshot,) = (directory / "snapshots").glob("*.snapshot")
    return snapshot


def middle_segment_of(directory: Path) -> Path:
    segments = sorted((directory / "wal").glob("*.wal"))
    assert len(segments) > 3
    return segments[len(segments) // 2]


@pytest.mark.parametrize(
    ("find_file", "damage"),
    [(snapshot_of, damage) for damage in DAMAGES]
    + [(middle_segment_of, damage) for damage in SEGMENT_DAMAGES],
)
def test_node_with_damaged_file_does_not_start(
    damaged: DamagedCluster, find_file: Callable[[Path], Path], damage: str
) -> None:
    node = damaged.cluster.nodes[3]
    shutil.rmtree(node.directory)
    shutil.copytree(damaged.intact, node.directory)
    path = find_file(node.directory)
    path.write_bytes(DAMAGES[damage](path.read_bytes()))
    assert (
        damaged.intact.joinpath(path.relative_to(node.directory)).read_bytes() != path.read_bytes()
    )
    code, error = node.run_to_exit()
    assert code == 4
    (line,) = error.splitlines()
    assert str(path) in line
    assert "at offset " in line
    assert "under a new id" in line
    damaged.cluster.nodes[1].ctl("put", "meanwhile", damage)


@pytest.mark.deep
def test_damaged_node_is_replaced(damaged: DamagedCluster, tmp_path: Path) -> None:
    """Replace node 3 for good. This must be the last test that uses the cluster."""
    cluster = damaged.cluster
    node1, node2, node3 = cluster.nodes.values()
    assert within(
        TIMEOUT, lambda: kvctl("member", "remove", "3", server=node1.server).returncode == 0
    )
    (port,) = free_ports(1)
    output = node1.ctl("member", "add", f"localhost:{port}").decode()
    assert "member 4 added" in output
    peers = f"--peers=1@{node1.server},2@{node2.server}"
    assert f"kvd --id=4 --port={port} {peers}\n" in output
    with Kvd(tmp_path / "empty", "--id=4", peers, port=port, segment_size=SEGMENT_SIZE) as node4:
        assert within(
            TIMEOUT, lambda: kvctl("member", "promote", "4", server=node1.server).returncode == 0
        )
        # Wait until all members have the same data.
        assert within(TIMEOUT, lambda: kvctl("hash", server=node1.server).returncode == 0)
        node1.ctl("put", "--durable=all", "replaced", "yes")
        with kvstore.connect(node4.server) as store:
            for name in ("before", "after"):
                items = store.range(prefix=f"{name}/")
                assert [item.value for item in items] == [VALUE] * KEY_COUNT
        # Node 3 has been replaced, so it cannot rejoin, even with an intact directory.
        shutil.rmtree(node3.directory)
        shutil.copytree(damaged.intact, node3.directory)
        node3.launch()
        try:
            assert not within(3, lambda: kvctl("get", "last", server=node3.server).returncode == 0)
        finally:
            node3.kill()
        errors = node4.stop()
        assert errors == ""
        node1.ctl("member", "remove", "4")


def change_file(damage: Callable[[bytes], bytes]) -> Callable[[Path], object]:
    return lambda path: path.write_bytes(damage(path.read_bytes()))


def remove_directory(path: Path) -> None:
    shutil.rmtree(path.parent)


def alarms(node: Kvd) -> set[tuple[int, int]]:
    return {(alarm.kind, alarm.node_id) for alarm in node.alarms()}


def check_healed(cluster: Cluster, leader: int, file: Path) -> None:
    """Check that the leader reports and replaces a damaged file, and can then restart."""
    node = cluster.nodes[leader]
    assert within(TIMEOUT, lambda: alarms(node) == {(kv.KV_ALARM_DAMAGED_FILES, leader)})
    assert kvctl("health", server=node.server).returncode == 1
    assert within(TIMEOUT, lambda: not file.exists())
    errors = node.stop()
    # The node has tried to read the file, or its regular check of all files came first.
    assert any("ERROR: " in line and file.name in line for line in errors.splitlines()), errors
    node.start()
    assert within(TIMEOUT, lambda: not alarms(node))


@pytest.mark.deep
@pytest.mark.parametrize(
    "damage", [change_file(flip(0.5)), change_file(cut(0.5)), Path.unlink, remove_directory]
)
def test_leader_replaces_unreadable_snapshot(
    saved: Path, tmp_path: Path, damage: Callable[[Path], object]
) -> None:
    with RestoredCluster(tmp_path, saved) as cluster:
        leader = cluster.leader()
        node = cluster.nodes[leader]
        node.ctl("put", "newer", "than the snapshot")
        path = snapshot_of(node.directory)
        damage(path)
        (port,) = free_ports(1)
        node.ctl("member", "add", f"localhost:{port}")
        peers = f"--peers={node.server}"
        # `launched` does not wait until the node is ready.
        with Kvd(tmp_path / "node-4", "--id=4", peers, port=port).launched() as node4:
            assert within(
                TIMEOUT,
                lambda: kvctl("member", "promote", "4", server=node.server).returncode == 0,
            )
            node.ctl("hash")
            node.ctl("snapshot", "save", str(tmp_path / "file"))
            assert kvctl("snapshot", "status", str(tmp_path / "file")).returncode == 0
            check_healed(cluster, leader, path)
            assert "ERROR" not in node4.stop(), "the new member reports an error of its own"


@pytest.mark.deep
def test_follower_catches_up_despite_damaged_log_of_leader(tmp_path: Path) -> None:
    with Cluster(tmp_path, segment_size=1 << 20) as cluster:
        leader = cluster.leader()
        node = cluster.nodes[leader]
        follower = cluster.nodes[cluster.others(leader)[0]]
        follower.kill()
        with kvstore.connect(node.server, timeout=TIMEOUT) as store:
            for number in range(30):
                store.put(f"k/{number}", bytes(500_000))
        for path in sorted((node.directory / "wal").glob("*.wal"))[:-1]:
            change_file(flip(0.3))(path)
        follower.start()
        assert within(TIMEOUT, lambda: follower.status().keys == 30)
        assert "ERROR" not in follower.stop()
        node.kill()
        _, errors = node.run_to_exit()
        assert f"kvd: {node.directory / 'wal'}" in errors


@pytest.mark.deep
def test_damaged_majority_is_restored_from_snapshot(saved: Path, tmp_path: Path) -> None:
    with RestoredCluster(tmp_path / "old", saved) as cluster:
        fill(cluster.servers, "after")
        newer = tmp_path / "newer"
        cluster.nodes[2].ctl("snapshot", "save", str(newer))
        for node in cluster.nodes.values():
            node.kill()
        for number in (1, 2):
            path = snapshot_of(cluster.nodes[number].directory)
            path.write_bytes(flip(0.5)(path.read_bytes()))
            code, _ = cluster.nodes[number].run_to_exit()
            assert code == 4
    with RestoredCluster(tmp_path / "new", newer) as cluster:
        cluster.nodes[1].ctl("put", "--durable=all", "key", "value")
        cluster.nodes[1].ctl("hash")
        with kvstore.connect(cluster.servers) as store:
            assert len(list(store.range(prefix="after/"))) == KEY_COUNT
