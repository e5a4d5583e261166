"""`kvctl repair` builds a new cluster from stopped nodes' directories without modifying them."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

import kvstore
from kvstore.kvctl.base.exit_codes import ExitCode
from kvstore.kvd._generated import raft
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.mvcc.terms import pack_timestamp
from kvstore.kvd.repair.restore import (
    merge_sources,
    read_sources,
    read_state,
)
from kvstore.kvd.repair.saved_snapshot import save
from kvstore.kvd.storage.directory import ExpectedLog, write_expected_log
from kvstore.kvd.storage.layout import LOG_DIRECTORY, SNAPSHOT_DIRECTORY
from kvstore.kvd.storage.recovery import stored_identity
from kvstore.kvd.storage.segment_format import LogOwner
from kvstore.kvd.storage.snapshots import SnapshotStore
from kvstore.kvd.storage.stored_log import SnapshotPoint
from kvstore.kvd.storage.vfs import OsVfs
from kvstore.kvd.storage.wal import Wal
from tests.kvstore.changes import as_command, put
from tests.kvstore.cluster import Cluster, Kvd, kvctl, run_at_terminal, small_disk
from tests.kvstore.kvd.records import entry
from tests.kvstore.kvd.storage.reference_log import reopen_log
from tests.support.environment.ports import free_ports

pytestmark = pytest.mark.core

CLUSTER = 7


def repair(directory: Path, new: Path, *words: str) -> subprocess.CompletedProcess[bytes]:
    return kvctl("repair", str(directory), f"--dir={new}", *words)


def terms(*runs: tuple[int, int]) -> list[int]:
    """Expand (term, count) pairs into a list with one term per entry."""
    return [term for term, count in runs for _ in range(count)]


def log_entries(name: str, entry_terms: list[int]) -> list[raft.entry]:
    """Return one entry for each of `entry_terms`. Each entry puts a different key."""
    return [
        entry(index, as_command(put(b"%s/%d" % (name.encode(), index), b"v")).to_xdr(), term=term)
        for index, term in enumerate(entry_terms, 1)
    ]


def write_directory(
    directory: Path,
    entry_terms: list[int],
    received: list[int] | None = None,
    *,
    cluster: int = CLUSTER,
) -> Path:
    """Write a stopped node's directory: a log, and a snapshot of the `received` terms, if any."""
    identity = LogOwner(cluster, 1)
    directory.mkdir()
    with Wal.create(directory / LOG_DIRECTORY, identity, segment_size=4096) as wal:
        # This term is higher than any entry's.
        wal.append((), raft.hard_state(term=99, vote=0, commit=1))
        for log_entry in log_entries(directory.name, entry_terms):
            wal.append([log_entry])
    write_expected_log(OsVfs(), directory, ExpectedLog(cluster, wal.newest_segment))
    if received is not None:
        state_machine = StateMachine()
        for log_entry in log_entries("received", received):
            state_machine.apply(log_entry, as_command(put(b"received/%d" % log_entry.index, b"v")))
        pin = state_machine.pin()
        writer = SnapshotStore(OsVfs(), directory / SNAPSHOT_DIRECTORY, identity).create(pin.point)
        for piece in pin.pieces():
            writer.write(piece)
        writer.finish()
    return directory


LONG_LOG = terms((1, 150))
SOURCES: dict[str, tuple[dict[str, tuple[list[int], list[int] | None]], str, int, int, int]] = {
    "the newest term": ({"a": (LONG_LOG, None), "b": (terms((1, 2), (2, 1)), None)}, "b", 2, 3, 3),
    "the longest log of that term": (
        {"a": (terms((1, 9), (2, 1)), None), "b": (terms((1, 3), (2, 8)), None)}, "b", 2, 11, 11
    ),
    "a snapshot that replaces the log": (
        {"a": (terms((2, 5)), None), "b": (LONG_LOG, terms((1, 2), (3, 2)))}, "b", 3, 4, 4
    ),
    "a snapshot that the log continues": (
        {"a": (terms((2, 5)), None), "b": (terms((2, 8)), terms((2, 3)))}, "b", 2, 8, 8
    ),
    "a snapshot past the end of the log": (
        {"a": (terms((2, 5)), None), "b": (terms((2, 2)), terms((2, 8)))}, "b", 2, 8, 8
    ),
}  # fmt: skip
"""Each case is the directories, then the newest one's name, last term, last index and key count.

A directory is given as the terms of its log entries, and those in its snapshot (or None).
"""


@pytest.mark.parametrize("name", SOURCES)
def test_newest_directory_has_highest_last_entry(tmp_path: Path, name: str) -> None:
    directories, newest_name, last_term, last_index, keys = SOURCES[name]
    paths = [
        write_directory(tmp_path / directory_name, *log_terms)
        for directory_name, log_terms in directories.items()
    ]
    with read_sources(paths) as sources:
        newest = sources[0]
        assert newest.directory == tmp_path / newest_name
        assert (newest.last_term, newest.last_index) == (last_term, last_index)
        state_machine = read_state(newest)
    assert (state_machine.applied_term, state_machine.applied_index) == (last_term, last_index)
    assert state_machine.keys == keys


def flip_bit(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


def flip_snapshot_bit(directory: Path) -> None:
    """Flip a bit near the end of the directory's only snapshot."""
    (snapshot,) = (directory / SNAPSHOT_DIRECTORY).iterdir()
    flip_bit(snapshot, -40)


def locate_key(directory: Path, index: int) -> tuple[Path, int]:
    """Return the log file that contains the key "damaged/INDEX", and the key's offset there."""
    key = b"damaged/%d" % index
    return next(
        (path, offset)
        for path in (directory / LOG_DIRECTORY).iterdir()
        if (offset := path.read_bytes().find(key)) > 0
    )


def segments(directory: Path) -> list[Path]:
    return sorted((directory / LOG_DIRECTORY).iterdir())


def keep_only_snapshots(directory: Path) -> None:
    shutil.rmtree(directory / LOG_DIRECTORY)
    (directory / "member").unlink()  # this file records how much of the log must exist


DAMAGES: dict[str, tuple[Callable[[Path], object], int]] = {
    "a flipped bit in an entry": (lambda directory: flip_bit(*locate_key(directory, 57)), 56),
    "a flipped bit before the snapshot's end": (
        lambda directory: flip_bit(*locate_key(directory, 7)),
        60,
    ),
    "a truncated log": (lambda directory: os.truncate(*locate_key(directory, 59)), 58),
    "a damaged first segment": (lambda directory: flip_bit(segments(directory)[0], 5), 60),
    "a damaged last segment": (lambda directory: flip_bit(segments(directory)[-1], 5), 0),
    "a lost first segment": (lambda directory: segments(directory)[0].unlink(), 60),
    "a lost last segment": (lambda directory: segments(directory)[-1].unlink(), 0),
    "a lost log": (lambda directory: shutil.rmtree(directory / LOG_DIRECTORY), 30),
    "a damaged snapshot of entries that the log has": (
        flip_snapshot_bit,
        60,
    ),
    "everything lost except the snapshots": (keep_only_snapshots, 30),
}
"""Ways to damage a log of 60 entries, and the last index that is still readable.

The snapshot covers 30 entries. Index 0 stands for the last entry of the second-to-last segment.
Byte 5 of a segment belongs to its header.
"""


@pytest.mark.parametrize("name", DAMAGES)
def test_damaged_directory_is_read_partially(tmp_path: Path, name: str) -> None:
    damage, last_index = DAMAGES[name]
    directory = write_directory(tmp_path / "damaged", [1] * 60, [1] * 30)
    assert len(segments(directory)) > 2
    if not last_index:
        # A segment's name ends with the index of its first entry.
        _, _, first_index = segments(directory)[-1].stem.partition("-")
        last_index = int(first_index, 16) - 1
    damage(directory)
    with read_sources([directory]) as (source,):
        assert (source.last_index, source.cluster_id) == (last_index, CLUSTER)
        assert bool(source.damage) == (last_index < 60 or "damaged snapshot" in name)
        assert read_state(source).keys == last_index


@pytest.mark.parametrize(
    ("other_terms", "last_index"),
    {"the same log": ([1] * 50, 60), "another term": ([1] * 5 + [2] * 20, 25)}.values(),
    ids=["the same log", "another term"],
)
def test_merge_uses_entries_after_damage(
    tmp_path: Path, other_terms: list[int], last_index: int
) -> None:
    damaged = write_directory(tmp_path / "damaged", [1] * 60)
    flip_bit(*locate_key(damaged, 7))
    with read_sources([damaged, write_directory(tmp_path / "other", other_terms)]) as sources:
        assert sorted(source.last_index for source in sources) == [6, len(other_terms)]
        merged = merge_sources(sources)
        assert (merged.directory.name, merged.last_index) == ("other", last_index)
        assert read_state(merged).keys == last_index


def test_damage_hiding_replaced_entries_is_reported(tmp_path: Path) -> None:
    directory = write_directory(tmp_path / "damaged", [1] * 60)
    with reopen_log(directory / LOG_DIRECTORY, LogOwner(CLUSTER, 1)) as wal:
        for log_entry in log_entries("replaced", [1] * 40 + [2] * 60)[40:]:
            wal.append([log_entry])
    path = next(path for path in segments(directory) if b"replaced/41" in path.read_bytes())
    flip_bit(path, path.read_bytes().find(b"replaced/41"))
    with read_sources([directory]) as (source,):
        assert (source.last_term, source.last_index) == (1, 60)
        assert path.name in source.damage


def test_repair_reports_unreadable_changes(tmp_path: Path) -> None:
    directory = write_directory(tmp_path / "damaged", [1] * 60)
    flip_bit(*locate_key(directory, 57))
    result = repair(directory, tmp_path / "new", "--yes")
    assert b" 56 keys " in result.stdout, result.stderr
    assert b"later changes cannot be read" in result.stderr


@pytest.mark.parametrize("damage", ["flipped", "lost"])
def test_log_without_snapshot_is_rejected(tmp_path: Path, damage: str) -> None:
    directory = write_directory(tmp_path / "a", [1] * 10, [1] * 5)
    with reopen_log(directory / LOG_DIRECTORY, LogOwner(CLUSTER, 1)) as wal:
        wal.compact(SnapshotPoint(5, 1))
    if damage == "lost":
        (snapshot,) = (directory / SNAPSHOT_DIRECTORY).iterdir()
        snapshot.unlink()
    else:
        flip_snapshot_bit(directory)
    result = repair(directory, tmp_path / "new", "--yes")
    assert result.returncode == 1
    assert result.stderr.count(b"\n") == 1
    assert b"kvctl repair" not in result.stderr  # no advice to repeat the failed command
    assert not (tmp_path / "new").exists()


def test_merge_snapshot_and_log_of_two_directories(tmp_path: Path) -> None:
    logs, snapshots = (write_directory(tmp_path / letter, [1] * 60, [1] * 30) for letter in "ab")
    keep_only_snapshots(snapshots)
    with reopen_log(logs / LOG_DIRECTORY, LogOwner(CLUSTER, 1)) as wal:
        wal.compact(SnapshotPoint(30, 1))
    flip_snapshot_bit(logs)
    with read_sources([logs, snapshots]) as sources:
        assert read_state(merge_sources(sources)).keys == 60


def test_repair_reads_read_only_disk(tmp_path: Path) -> None:
    with small_disk(tmp_path) as disk:
        directory = write_directory(disk / "a", [1] * 3)
        subprocess.run(["mount", "-o", "remount,ro", str(disk)], check=True)
        result = repair(directory, tmp_path / "new", "--yes")
    assert result.returncode == 0, result.stderr


def write_history(directory: Path, term: int, *changed: str) -> Path:
    """Write a stopped node's directory: two puts in term 1, then puts of `changed` in `term`."""
    directory.mkdir()
    # The first entry of a leader's term contains the time of its election.
    first = raft.entry(
        term=term,
        index=3,
        type=raft.ENTRY_NORMAL,
        command_version=0,
        data=pack_timestamp(unix_ns=term * 1000),
    )
    puts = {1: "kept", 2: "both"} | dict(enumerate(changed, 4))
    entries = [
        entry(
            index,
            as_command(put(key.encode(), directory.name.encode())).to_xdr(),
            term=term if index > 3 else 1,
        )
        for index, key in puts.items()
    ]
    entries.insert(2, first)
    owner = LogOwner(CLUSTER, node_id=term)  # a different node for each term
    with Wal.create(directory / LOG_DIRECTORY, owner, segment_size=4096) as wal:
        for log_entry in entries:
            wal.append([log_entry], raft.hard_state(term=term, vote=0, commit=log_entry.index))
    write_expected_log(OsVfs(), directory, ExpectedLog(CLUSTER, wal.newest_segment))
    return directory


def test_export_missing_changes_before_damage(tmp_path: Path) -> None:
    older = write_history(tmp_path / "older", 2, "both", "lost", "damaged/1", "behind")
    newer = write_history(tmp_path / "newer", 3, "both")
    flip_bit(*locate_key(older, 1))
    file = tmp_path / "lost.jsonl"
    result = kvctl("repair", str(older), str(newer), f"--export={file}")
    assert b"1 key changed in both" in result.stdout, result
    assert b"later changes cannot be read" in result.stdout
    keys = [json.loads(line).get("key") for line in file.read_text().splitlines()]
    assert keys == [None, "lost", None]  # the first and the last line contain no key


def test_repair_uses_newest_directory(tmp_path: Path) -> None:
    a = write_directory(tmp_path / "a", terms((1, 9)))
    b = write_directory(tmp_path / "b", terms((1, 2), (4, 1)))
    result = kvctl("-o", "json", "repair", str(a), str(b), f"--dir={tmp_path / 'new'}", "--yes")
    assert json.loads(result.stdout)["keys"] == 3, result.stderr
    assert f"{b} has the newest data".encode() in result.stderr


def test_repair_without_dir_prints_last_entry(tmp_path: Path) -> None:
    directory = write_directory(tmp_path / "a", terms((1, 2), (4, 1)))
    result = kvctl("repair", str(directory))
    assert (result.returncode, result.stderr) == (0, b"")
    assert f"{directory}: last_term 4, last_index 3 (node 1 ".encode() in result.stdout
    assert [path.name for path in tmp_path.iterdir()] == ["a"]


def test_directories_of_two_clusters_are_rejected(tmp_path: Path) -> None:
    directories = [
        str(write_directory(tmp_path / f"of-{cluster_id}", terms((1, 2)), cluster=cluster_id))
        for cluster_id in (5, 6)
    ]
    result = kvctl("repair", *directories, f"--dir={tmp_path / 'new'}", "--yes")
    assert result.returncode == 1
    assert b"name only directories of one cluster" in result.stderr
    assert not (tmp_path / "new").exists()


@pytest.mark.deep
def test_backup_is_compared_with_directories(tmp_path: Path) -> None:
    with Kvd(tmp_path / "node") as node:
        node.ctl("put", "a", "1")
        node.stop()
        shutil.copytree(node.directory, tmp_path / "older")
        node.start()
        for key in "bc":
            node.ctl("put", key, "1")
        node.ctl("snapshot", "save", str(backup := tmp_path / "backup"))
        node.ctl("put", "d", "1")
        node.stop()
    for directory, newest_name, keys in (("older", "backup", 3), ("node", "node", 4)):
        new = tmp_path / f"from-{directory}"
        paths = str(tmp_path / directory), str(backup)
        assert (
            f"{tmp_path / newest_name} has the newest data".encode()
            in kvctl("repair", *paths).stdout
        )
        result = kvctl("-o", "json", "repair", *paths, f"--dir={new}", "--yes")
        assert json.loads(result.stdout)["keys"] == keys, result.stderr
    # Entries of another cluster cannot be compared, even if it was restored from the same data.
    rejected = kvctl("repair", str(new / "node-1"), str(backup))
    assert (rejected.returncode, rejected.stdout) == (1, b"")
    assert b"a backup of another cluster" in rejected.stderr
    flip_bit(backup, -1)
    rejected = kvctl("repair", *paths)
    assert (rejected.returncode, rejected.stdout) == (1, b"")
    assert b"use another snapshot" in rejected.stderr


def test_backup_fills_gap_in_log(tmp_path: Path) -> None:
    directory = write_directory(tmp_path / "damaged", [1] * 60)
    flip_bit(*locate_key(directory, 7))
    state_machine = StateMachine()
    for log_entry in log_entries("damaged", [1] * 30):
        state_machine.apply(log_entry, as_command(put(b"damaged/%d" % log_entry.index, b"v")))
    save(tmp_path / "backup", state_machine.pin().pieces(), lambda _: None)
    with read_sources([directory]) as sources, read_sources([tmp_path / "backup"]) as backups:
        merged = merge_sources([*sources, *backups])
        assert (merged.directory.name, merged.last_index) == ("backup", 60)
        assert read_state(merged).keys == 60


@pytest.mark.deep
def test_repair_from_one_of_three_nodes(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        with kvstore.connect(cluster.servers, timeout=60) as store:
            for number in range(50):
                store.put(f"k/{number}", "v", durable="all")
        ctl = cluster.nodes[2].ctl
        lease = json.loads(ctl("-o", "json", "lease", "grant", "1000"))["lease"]
        ctl("put", "leased", "v", f"--lease={lease}")
        last_put = json.loads(
            ctl("--namespace=other", "-o", "json", "put", "n", "v", "--durable=all")
        )
        # The last changes are in the survivor's log, but it may not know yet that they are
        # committed. So a snapshot of its state would lack them.
        for node_id in (1, 3):
            cluster.nodes[node_id].process.kill()
        survivor = cluster.nodes[2]
        new = tmp_path / "new"
        unsaved = kvctl("snapshot", "save", str(tmp_path / "saved"), server=survivor.server)
        assert unsaved.returncode == ExitCode.UNAVAILABLE
        assert not (tmp_path / "saved").exists()
        assert b"see kvctl health" in unsaved.stderr
        for words in (("member", "remove", "1"), ("get", "leased")):
            stuck = kvctl(*words, server=survivor.server)
            assert stuck.returncode == ExitCode.UNAVAILABLE
            assert b"see kvctl health" in stuck.stderr, stuck.stderr
        put = kvctl("--timeout=2", "put", "k", "v", server=survivor.server)
        assert b"kvctl: no quorum; cannot reach" in put.stderr
        assert put.stderr.count(b"nothing was changed") == 1
        advice = kvctl("health", server=survivor.server).stdout
        assert b"use kvctl repair" in advice
        assert b"see kvctl health" not in advice
        while_running = repair(survivor.directory, new, "--yes")
        assert (while_running.returncode, new.exists()) == (1, False)
        assert f"in use by process {survivor.process.pid}".encode() in while_running.stderr
    unconfirmed = repair(survivor.directory, new)
    assert (unconfirmed.returncode, new.exists()) == (ExitCode.USAGE, False)
    assert b"--yes" in unconfirmed.stderr
    # Changes may be lost, and the old nodes must not be started again.
    assert unconfirmed.stderr.count(b"warning: ") == 2
    declined = run_at_terminal(b"n\n", "repair", str(survivor.directory), f"--dir={new}")
    assert (declined.returncode, new.exists()) == (1, False)
    before = {path: path.stat().st_mtime_ns for path in survivor.directory.rglob("*")}
    result = run_at_terminal(b"y\n", "repair", str(survivor.directory), f"--dir={new}")
    assert result.returncode == 0, result.stderr
    after = {path: path.stat().st_mtime_ns for path in survivor.directory.rglob("*")}
    assert after == before
    with Kvd(new / "node-1") as node:
        count = kvctl("get", "k/", "--prefix", "--count", "-o", "json", server=node.server)
        assert json.loads(count.stdout)["count"] == 50
        lease_status = json.loads(node.ctl("-o", "json", "lease", "ttl", lease, "--keys"))
        assert lease_status["keys"] == ["leased"]
        assert 0 < lease_status["ttl"] <= 1000
        assert node.ctl("--namespace=other", "get", "n") == b"v\n"
        new_put = json.loads(node.ctl("-o", "json", "put", "k", "v"))
        # The new cluster skips all revisions that clients of the old one may have seen.
        assert new_put["revision"] > last_put["revision"] + 1_000_000
        assert kvctl("put", "k", "goes on", server=node.server).returncode == 0


@pytest.mark.deep
def test_repair_with_new_addresses(tmp_path: Path) -> None:
    with Kvd(tmp_path / "old") as node:
        assert kvctl("put", "k", "v", server=node.server).returncode == 0
    ports = free_ports(2)
    members = ",".join(f"{number}@localhost:{port}" for number, port in enumerate(ports, 1))
    assert repair(tmp_path / "old", tmp_path, f"--members={members}", "--yes").returncode == 0
    nodes = [
        Kvd(tmp_path / f"node-{number}", f"--id={number}", port=port)
        for number, port in enumerate(ports, 1)
    ]
    try:
        for new_node in nodes:
            new_node.launch()
        for new_node in nodes:
            new_node.wait_until_ready()
        assert kvctl("get", "k", server=nodes[1].server).stdout == b"v\n"
    finally:
        for new_node in nodes:
            new_node.kill()


@pytest.mark.core(False)
def test_member_that_only_the_log_knows_keeps_its_id(tmp_path: Path) -> None:
    with Kvd(tmp_path / "old", "--id=4") as node:
        node.ctl("put", "k", "v")
    assert repair(node.directory, tmp_path, f"--members={node.server}", "--yes").returncode == 0
    assert [path.name for path in tmp_path.glob("node-*")] == ["node-4"]


def test_directory_without_node_data_is_rejected(tmp_path: Path) -> None:
    for directory in (tmp_path, tmp_path / "missing"):
        result = repair(directory, tmp_path / "new", "--yes")
        assert result.returncode == 1
        assert b"not a node's data directory" in result.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.mark.core(False)
def test_log_of_newer_release_is_rejected(tmp_path: Path) -> None:
    with Kvd(tmp_path / "old", "--id=1") as node:
        assert kvctl("put", "k", "v", server=node.server).returncode == 0
        node.stop()
    vfs = OsVfs()
    identity = stored_identity(vfs, tmp_path / "old" / LOG_DIRECTORY)
    assert identity is not None
    with reopen_log(tmp_path / "old" / LOG_DIRECTORY, identity) as wal:
        newer = raft.entry(
            term=wal.hard_state.term,
            index=wal.last_index + 1,
            type=raft.ENTRY_NORMAL,
            command_version=99,
            data=b"data",
        )
        wal.append([newer])
    result = repair(tmp_path / "old", tmp_path / "new", "--yes")
    assert result.returncode == 1
    assert b"command version 99" in result.stderr
    assert result.stderr.count(b"\n") == 1
    assert not (tmp_path / "new").exists()
