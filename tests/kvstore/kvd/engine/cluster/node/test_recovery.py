"""Recovery from a node's data directory after a shutdown or a crash."""

import asyncio
from itertools import count
from pathlib import Path

import pytest
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.cluster.node.recovery import Replay, align_log, recover
from kvstore.kvd.engine.cluster.replica.interfaces import NodeUnavailableError
from kvstore.kvd.engine.cluster.replica.options import THIS_RELEASE
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.mvcc.log_commands import decode
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.storage.errors import CorruptionError, WrongOwnerError
from kvstore.kvd.storage.layout import LOG_DIRECTORY
from kvstore.kvd.storage.recovery import read_log
from kvstore.kvd.storage.segment_format import LogOwner
from kvstore.kvd.storage.snapshots import SnapshotStore
from kvstore.kvd.storage.stored_log import SnapshotPoint, StoredLog
from kvstore.kvd.storage.vfs import OsVfs
from kvstore.kvd.storage.wal import Wal
from tests.kvstore.kvd.engine.cluster.node.single_node import started
from tests.kvstore.kvd.engine.cluster.replica.group import put
from tests.kvstore.kvd.records import members
from tests.kvstore.kvd.storage.faulty_disk import Crash, FaultyDisk
from tests.kvstore.kvd.storage.reference_log import (
    DIRECTORY,
    OWNER,
    content_of,
    entry,
    open_or_create,
    reopen_log,
)
from tests.kvstore.kvd.storage.snapshot_stores import MEMBERS

pytestmark = pytest.mark.core


def config(directory: Path, node_id: int = 1) -> NodeConfig:
    return NodeConfig(node_id=node_id, data_dir=directory, segment_size=1 << 16, tick=0.01)


def run_once(directory: Path, *changes: commands.command) -> int:
    """Start a node, make some changes, and stop the node. Return the cluster id."""

    async def run() -> int:
        async with started(config(directory)) as node:
            await node.ready
            for change in changes:
                await node.propose(change, asyncio.get_running_loop().time() + 10)
        return node.cluster_id

    return asyncio.run(run())


def append_to_log(directory: Path, *entries: raft.entry, is_committed: bool = False) -> None:
    """Append entries to the log of a new node, as another release might have written them."""
    cluster_id = run_once(directory)
    with reopen_log(directory / LOG_DIRECTORY, LogOwner(cluster_id, 1)) as wal:
        state = replace(wal.hard_state, commit=entries[-1].index) if is_committed else None
        wal.append(entries, state)


def make_entry(type_: int, command_version: int, data: bytes) -> raft.entry:
    return raft.entry(term=2, index=3, type=type_, command_version=command_version, data=data)


@pytest.mark.parametrize(
    ("unknown_entry", "message"),
    [
        (
            make_entry(raft.ENTRY_NORMAL, 2, b"next"),
            "entry 3 .*command version 2.* start the release",
        ),
        (make_entry(7, 0, b""), "entry 3 .*is of type 7"),
        (make_entry(raft.ENTRY_NORMAL, 1, b"none"), "entry 3 cannot be applied"),
        (
            make_entry(raft.ENTRY_NORMAL, 1, put(b"k").to_xdr() + b"more"),
            "entry 3 cannot be applied",
        ),
        (make_entry(raft.ENTRY_CONF_CHANGE, 0, b"none"), "entry 3 cannot be applied"),
    ],
)
@pytest.mark.parametrize("is_committed", [False, True])
def test_unknown_entry_prevents_start(
    tmp_path: Path, unknown_entry: raft.entry, message: str, *, is_committed: bool
) -> None:
    append_to_log(tmp_path, unknown_entry, is_committed=is_committed)
    for _ in range(2):
        with pytest.raises(NodeUnavailableError, match=message):
            run_once(tmp_path)


def test_snapshot_with_unknown_content_prevents_start(tmp_path: Path) -> None:
    store = SnapshotStore(OsVfs(), tmp_path / "snapshots", LogOwner(run_once(tmp_path), 1))
    writer = store.create(raft.snapshot_metadata(2, 2, members(1)))
    writer.write(b"the format of another release")
    writer.finish()
    with pytest.raises(
        NodeUnavailableError, match=r"snapshot: cannot be read .* start the release"
    ):
        recover(config(tmp_path))


@pytest.mark.core(False)
async def test_log_with_second_voter_needs_quorum(tmp_path: Path) -> None:
    """The entry that adds the other voter may be committed, so the node needs that voter."""
    info = raft.member_info(2, "other:9002", bytes(raft.DIRECTORY_ID_SIZE))
    change = raft.conf_change(raft.CONF_CHANGE_ADD_NODE, 2, info.to_xdr())
    entry = make_entry(raft.ENTRY_CONF_CHANGE, 0, change.to_xdr())
    await asyncio.to_thread(append_to_log, tmp_path, entry)

    async with started(config(tmp_path)) as node:
        await asyncio.sleep(0.05)
        assert not node.is_leader  # the other member may be leader for an election timeout
        await node.ready
        with pytest.raises(NodeError) as raised:
            await node.propose(put(b"a"), asyncio.get_running_loop().time() + 1)
        assert raised.value.code == kv.KV_NO_QUORUM
        assert raised.value.unreachable == (kv.kv_node(2, "other:9002"),)
        assert "other:9002" in raised.value.message
        reachable = [(member.id, member.reachable) for member in node.members()]
        assert reachable == [(1, True), (2, False)]


async def test_directory_of_another_node_is_rejected(tmp_path: Path) -> None:
    await asyncio.to_thread(run_once, tmp_path)
    with pytest.raises(WrongOwnerError):
        async with started(config(tmp_path, node_id=2)):
            pass


def test_unfinished_new_log_is_completed(tmp_path: Path) -> None:
    Wal.create(tmp_path / LOG_DIRECTORY, LogOwner(77, 1)).close()
    assert run_once(tmp_path, put(b"a")) == 77


def test_snapshot_replaces_older_log(tmp_path: Path) -> None:
    """Simulate a crash after a snapshot was received, but before the log was changed."""
    identity = LogOwner(run_once(tmp_path, put(b"a")), 1)
    entries = read_log(OsVfs(), tmp_path / LOG_DIRECTORY, identity).log.entries
    state_machine = StateMachine()
    conf_state = members(1)
    state_machine.apply_members(entries[0], conf_state, raft.conf_change.from_xdr(entries[0].data))
    for log_entry in entries[1:]:
        state_machine.apply(log_entry, decode(log_entry))
    for index in range(state_machine.applied_index + 1, state_machine.applied_index + 6):
        change = put(b"b%d" % index)
        state_machine.apply(raft.entry(2, index, raft.ENTRY_NORMAL, 1, change.to_xdr()), change)
    pin = state_machine.pin()
    writer = SnapshotStore(OsVfs(), tmp_path / "snapshots", identity).create(pin.point)
    for piece in pin.pieces():
        writer.write(piece)
    writer.finish()
    recovered = recover(config(tmp_path))
    recovered.wal.close()
    saved_log = recovered.saved_log
    assert saved_log.base + len(saved_log.entries) == pin.point.index == entries[-1].index + 5
    assert recovered.state_machine.keys == state_machine.keys == 6
    run_once(tmp_path, put(b"c"))


def conf_change_entry(index: int, kind: int, node: int) -> raft.entry:
    info = raft.member_info(node, f"host{node}:9000", bytes(raft.DIRECTORY_ID_SIZE))
    change = raft.conf_change(kind, node, info.to_xdr())
    return raft.entry(1, index, raft.ENTRY_CONF_CHANGE, 0, change.to_xdr())


def put_entry(index: int) -> raft.entry:
    return raft.entry(1, index, raft.ENTRY_NORMAL, 1, put(b"%d" % index, bytes(200)).to_xdr())


def test_replay_stops_at_removal_of_node() -> None:
    disk = FaultyDisk(seed=1)
    add, remove = raft.CONF_CHANGE_ADD_NODE, raft.CONF_CHANGE_REMOVE_NODE
    entries = [
        conf_change_entry(1, add, 1),
        conf_change_entry(2, add, 2),
        put_entry(3),
        conf_change_entry(4, remove, 1),
    ]
    open_or_create(disk).append([*entries, put_entry(5)], raft.hard_state(1, 0, 5))
    state_machine = StateMachine()
    replay = Replay(state_machine, THIS_RELEASE, node_id=1, kept_segments=0)
    log = read_log(disk, DIRECTORY, OWNER, replay.apply_committed).log
    assert state_machine.applied_index == 3
    assert log.last_index == 5


ENTRIES = [entry(index // 4 + 1, index, b"x") for index in range(6, 13)]
"""Entries after a snapshot at index 5 and term 2. Their terms are 2, 2, 3, 3, 3, 3 and 4."""
STATE = raft.hard_state(term=4, vote=3, commit=9)


def write_log(disk: FaultyDisk) -> FaultyDisk:
    with open_or_create(disk) as wal:
        wal.append(ENTRIES, STATE, restored=SnapshotPoint(5, 2))
    return disk


def align_and_check(disk: FaultyDisk, snapshot: raft.snapshot_metadata | None) -> StoredLog:
    """Align the log with a snapshot, check that the result is on disk, and return the log."""
    reader = read_log(disk, DIRECTORY, OWNER)
    with Wal(reader, segment_size=4096) as wal:
        align_log(wal, reader.log, snapshot)
    reopened_log = read_log(disk, DIRECTORY, OWNER)
    assert content_of(reopened_log).entries == content_of(reader).entries
    assert reopened_log.log.snapshot_point == reader.log.snapshot_point == wal.snapshot_point
    assert reopened_log.log.hard_state == wal.hard_state
    return reopened_log.log


def point(index: int, term: int) -> raft.snapshot_metadata:
    return raft.snapshot_metadata(index, term, MEMBERS)


@pytest.mark.parametrize(
    ("index", "term", "vote"),
    [
        pytest.param(13, 4, 3, id="log-ends-before-snapshot"),
        pytest.param(40, 4, 3, id="log-ends-long-before-snapshot"),
        pytest.param(40, 9, 0, id="snapshot-of-later-term"),
        pytest.param(12, 3, 3, id="last-entry-differs"),
        pytest.param(11, 4, 3, id="earlier-entry-differs"),
    ],
)
def test_log_is_replaced_after_any_crash(index: int, term: int, vote: int) -> None:
    """Crash at every step. The vote of the current term must never be lost."""
    for crash_step in count():
        disk = write_log(FaultyDisk(seed=crash_step))
        disk.crash_in = crash_step
        try:
            align_and_check(disk, point(index, term))
        except Crash:
            disk.lose_power()
            hard_state = read_log(disk, DIRECTORY, OWNER).log.hard_state
            assert hard_state in (STATE, raft.hard_state(max(term, 4), vote, index))
        else:
            assert crash_step > 1
            break
        log = align_and_check(disk, point(index, term))
        assert (log.snapshot_point, log.last_index) == (SnapshotPoint(index, term), index)
        assert log.hard_state == raft.hard_state(max(term, 4), vote, index)


@pytest.mark.parametrize("snapshot", [None, point(4, 2), point(5, 1)])
def test_log_without_its_snapshot_is_rejected(snapshot: raft.snapshot_metadata | None) -> None:
    with pytest.raises(CorruptionError, match="/data/wal"):
        align_and_check(write_log(FaultyDisk(seed=1)), snapshot)
