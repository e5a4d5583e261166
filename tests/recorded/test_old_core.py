"""The upgrade from the first Raft core, whose files `21f0a0bb5/record.py` describes.

`make record` leaves these files alone. Their logs have membership changes in an encoding that nodes
no longer write, and their nodes used version 1 of the peer protocol.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.storage.recovery import read_log, stored_identity
from kvstore.kvd.storage.vfs import OsVfs
from rpcgen_py import Server, connect, load
from rpcgen_py.errors import ProgramMismatchError
from rpcgen_py.runtime.programs.program import null_procedure
from tests.kvstore.cluster import Cluster, Kvd, kvctl, within
from tests.recorded.cluster import load_history, read_history, restore_files
from tests.recorded.versions import HERE
from tests.support.environment.network_namespaces import command

FILES = HERE / "21f0a0bb5"
PROGRAM = raft.RAFT_V2.program
ADVICE = "uses version 1 of the peer protocol, .* upgrade all nodes together"


@pytest.fixture
def recorded(tmp_path: Path) -> Iterator[Cluster]:
    """Yield the recorded cluster, with no node running."""
    restore_files(FILES, tmp_path)
    cluster = Cluster(tmp_path, count=5)
    with cluster.killed_at_end():
        yield cluster


def check_data(node: Kvd) -> None:
    assert node.ctl("get", "last") == b"acknowledged\n"
    history = load_history(FILES)
    assert [state for state in read_history(node) if state in history] == history


def voters(node: Kvd) -> list[int]:
    members = json.loads(node.ctl("member", "list", "-o", "json"))["members"]
    return [member["node_id"] for member in members if member["voter"]]


def test_recorded_log_has_changes_after_its_snapshot(recorded: Cluster) -> None:
    directory, vfs = recorded.nodes[2].directory, OsVfs()
    log = read_log(vfs, directory / "wal", stored_identity(vfs, directory / "wal")).log
    snapshot_index = max(int(path.name[:16], 16) for path in directory.glob("snapshots/*"))
    changes = [entry.index for entry in log.entries if entry.type == raft.ENTRY_CONF_CHANGE_V2]
    assert snapshot_index < changes[0] < log.hard_state.commit < changes[-1]


@pytest.mark.deep
@pytest.mark.parametrize(
    ("first", "last", "expected_voters"), [((2, 3, 5), 4, [2, 3, 4, 5]), ((3, 4, 5), 2, [2, 3, 4])]
)
def test_killed_cluster_serves_again(
    recorded: Cluster, first: tuple[int, ...], last: int, expected_voters: list[int]
) -> None:
    """The uncommitted promotion takes effect only if node 2 wins, which it must if 4 is down."""
    recorded.start(*first)
    recorded.nodes[3].ctl("put", "new", "x")
    recorded.start(last)
    nodes = [recorded.nodes[number] for number in (*first, last)]
    for node in nodes:
        check_data(node)
    for node in nodes:  # their logs now have entries of both cores
        node.kill()
    recorded.start(*first, last)
    for node in nodes:
        assert node.ctl("get", "new") == b"x\n"
        assert voters(node) == expected_voters


@pytest.mark.parametrize("source", ["saved.snapshot", "node-3"])
def test_backup_or_directory_is_restored(source: str, tmp_path: Path) -> None:
    restore_files(FILES, tmp_path)
    words = ["snapshot", "restore"] if source == "saved.snapshot" else ["repair", "--yes"]
    result = kvctl(*words, str(tmp_path / source), f"--dir={tmp_path / 'restored'}")
    assert result.returncode == 0, result
    (directory,) = tmp_path.glob("restored/node-*")
    with Kvd(directory) as node:
        items = json.loads(node.ctl("get", "--prefix", "", "-o", "json"))
    newest = [state for state in load_history(FILES) if not state["namespace"]][-1]
    expected = [(item["key"], item["value"]) for item in newest["items"]]
    assert [(item["key"], item["value"]) for item in items if item["key"] != "last"] == expected
    assert len(items) == len(expected) + (source == "node-3")


@contextmanager
def old_node(port: int, directory: Path) -> Iterator[None]:
    """Stand in for an old node, which refuses a new one before it decodes any argument."""
    source = directory / "old.x"
    source.write_text(
        f"program RAFT {{ version V1 {{ void HELLO(void) = 1; }} = 1; }} = {PROGRAM};"
    )
    service = type("OldService", (load(source).V1Server,), {"HELLO": lambda _self, _context: None})
    with Server() as server:
        server.add(service())
        server.listen(f"tcp://127.0.0.1:{port}")
        server.start()
        yield


def show_warnings(node: Kvd) -> None:
    """Let `wait_for` see the node's warnings."""
    node.program = ["sh", "-c", 'exec "$0" "$@" 2>&1', command("kvd")]


@pytest.mark.deep
def test_old_and_new_nodes_refuse_each_other(recorded: Cluster, tmp_path: Path) -> None:
    new, old = recorded.nodes[3], recorded.nodes[4]
    recorded.start(3, 4)  # until the log has node 4's present address
    assert within(60, lambda: old.server.encode() in new.ctl("member", "list"))
    check_data(new)
    new.stop()
    old.kill()
    show_warnings(new)
    new.start()
    with old_node(old.port, tmp_path):
        new.wait_for(f"WARNING: node 4: it {ADVICE}")
        with connect(f"tcp://{new.server}") as connection, pytest.raises(ProgramMismatchError):
            connection.call(null_procedure(PROGRAM, 1), b"", None)
        assert kvctl("--timeout=1", "put", "last", "lost", server=new.server).returncode == 3
    old.start()
    check_data(old)


def test_new_node_does_not_form_a_cluster_with_an_old_one(tmp_path: Path) -> None:
    new, old = Cluster(tmp_path, count=2).nodes.values()
    show_warnings(new)
    with old_node(old.port, tmp_path), new.launched():
        new.wait_for(ADVICE)
