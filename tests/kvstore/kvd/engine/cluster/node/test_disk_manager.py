"""Limits on the disk usage of a node. Snapshots replace the log, and a restart reads them.

Some tests fill a disk, either a simulated one or a real file system of 1 MiB. Others test the
thread that accesses the disk.
"""

import asyncio
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import batched
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node import recovery
from kvstore.kvd.engine.cluster.node.disk_manager import DiskManager, DiskWorker
from kvstore.kvd.engine.cluster.node.node import Node
from kvstore.kvd.engine.cluster.node.resource_monitor import ResourceLevel, ResourceMonitor
from kvstore.kvd.engine.cluster.node.snapshotter import SnapshotWriteTask
from kvstore.kvd.engine.cluster.replica.replica import Replica
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.memory import Memory
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.storage.errors import DiskFullError
from kvstore.kvd.storage.snapshots import SnapshotStore
from kvstore.kvd.storage.vfs import OsVfs
from tests.kvstore import changes
from tests.kvstore.changes import as_command, compact, grant, keepalive, prefix, revoke, txn
from tests.kvstore.cluster import SMALL_DISK_SIZE, small_disk
from tests.kvstore.kvd.engine.cluster.node.single_node import config, serving, soon, wait_until
from tests.kvstore.kvd.engine.cluster.replica.group import delete, put
from tests.kvstore.kvd.mvcc.state_machines import apply
from tests.kvstore.kvd.raft.cores import NO_MEMBERS
from tests.kvstore.kvd.records import message
from tests.kvstore.kvd.storage.faulty_disk import GatedVfs
from tests.kvstore.kvd.storage.reference_log import OWNER, entry

pytestmark = pytest.mark.core


async def fill(node: Node, count: int) -> None:
    for _ in range(0, count, 50):
        puts = [node.propose(put(b"%d" % (n % 40), bytes(1000)), soon()) for n in range(50)]
        await asyncio.gather(*puts)


async def test_snapshot_replaces_log_and_survives_restart(tmp_path: Path) -> None:
    async with serving(tmp_path, min_log_size=1 << 18) as node:
        await fill(node, 2000)
        await wait_until(lambda: node.status().first_index > 500)
        # Uncompacted, the log would be 2.2 MB. It may grow to the size of the snapshot.
        await wait_until(lambda: node.status().log_bytes < 1_600_000)
        revision, keys = node.state_machine.revision, node.state_machine.keys
        assert [path.suffix for path in (tmp_path / "snapshots").iterdir()]
    async with serving(tmp_path, min_log_size=1 << 18) as node:
        assert (node.state_machine.revision, node.state_machine.keys) == (revision, keys)
        commit = await node.propose(put(b"after"), soon())
        assert commit.result.revision == revision + 1


def disk_usage(directory: Path) -> int:
    used = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # the node deletes and renames files meanwhile
            used += path.stat().st_size if path.is_file() else 0
    return used


async def make_snapshot(node: Node) -> None:
    snapshots = node.disk_manager.snapshots
    snapshots.make()
    await wait_until(lambda: not snapshots._pinned_index)  # noqa: SLF001


@pytest.mark.parametrize("is_in_snapshot", [True, False], ids=["snapshot", "log"])
@pytest.mark.parametrize("restart_after", ["nothing", "delete", "compaction"])
async def test_files_shrink_with_the_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restart_after: str, *, is_in_snapshot: bool
) -> None:
    async with AsyncExitStack() as stack:

        async def restart() -> Node:
            await stack.aclose()
            return await stack.enter_async_context(serving(tmp_path, tick=0.01))

        node = await restart()
        await asyncio.gather(
            *(node.propose(put(b"%d" % n, bytes(20_000)), soon()) for n in range(50))
        )
        if is_in_snapshot:
            await make_snapshot(node)
        await node.propose(as_command(changes.delete()), soon())
        await node.propose(put(b"kept"), soon())
        if restart_after == "delete":
            node = await restart()
        assert disk_usage(tmp_path) > 1_000_000
        await asyncio.sleep(0.03)  # the node measures its data at each tick
        if restart_after == "compaction":
            monkeypatch.setattr(node.disk_manager.snapshots, "make", lambda: None)
        await node.propose(as_command(compact(node.state_machine.revision)), soon())
        if restart_after == "compaction":
            await node.propose(put(b"kept"), soon())  # so that the start replays the compaction
            await restart()
        await wait_until(lambda: disk_usage(tmp_path) < 300_000)
        assert (await restart()).state_machine.keys == 1


async def test_start_warns_before_loading_large_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with serving(tmp_path) as node:
        await node.propose(put(b"k", bytes(20_000)), soon())
        await make_snapshot(node)
    async with serving(tmp_path):
        assert "may not fit" not in caplog.text

    def run_out_of_memory(_: object) -> None:
        raise MemoryError

    monkeypatch.setattr(recovery, "available_memory", lambda: Memory(30_000, 1 << 30))
    monkeypatch.setattr(StateMachine, "restore", run_out_of_memory)
    with pytest.raises(MemoryError):
        recovery.recover(config(tmp_path))
    assert "may not fit" in caplog.text


def test_deleted_keys_count_towards_snapshot() -> None:
    """Otherwise, deleting small keys would start a snapshot that is larger than the last one."""
    state_machine = StateMachine()
    apply(state_machine, changes.put_all(b"%d" % n for n in range(100)))
    size = state_machine.snapshot_bytes
    apply(state_machine, changes.delete())
    assert state_machine.snapshot_bytes >= size


async def get_rejection(node: Node) -> NodeError | None:
    """Propose a change after a moment. Return the error if it is rejected, otherwise None."""
    await asyncio.sleep(0.01)
    try:
        await node.propose(put(b"k"), soon())
    except NodeError as error:
        return error
    return None


@pytest.mark.timed
async def test_changes_are_rejected_while_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    vfs = GatedVfs()
    free = [1 << 30]
    monkeypatch.setattr(vfs, "free_bytes", lambda directory: free[0])
    async with serving(tmp_path, vfs, space_wait=0) as node:
        await node.propose(put(b"k"), soon())
        free[0] = (1 << 16) - 1  # less than a segment of the log

        while (error := await get_rejection(node)) is None:
            pass
        assert (error.code, error.executed) == (kv.KV_NO_SPACE, kv.KV_EXECUTED_NO)
        assert node.get(b"", b"k", revision=0) is not None
        free[0] = 1 << 30
        while await get_rejection(node) is not None:
            pass


@pytest.mark.timed
async def test_change_waits_while_space_is_freed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    vfs = GatedVfs()
    free = [1 << 16]
    monkeypatch.setattr(vfs, "free_bytes", lambda directory: free[0])
    async with serving(tmp_path, vfs, space_wait=60) as node:
        # A caller with little time learns the reason before its deadline.
        with pytest.raises(NodeError, match="disk is full: "):
            await node.propose(put(b"hurried"), soon(0.1))
        waiting = asyncio.create_task(node.propose(put(b"k"), soon()))
        await node.propose(delete(b"other"), soon())
        assert not waiting.done()
        free[0] = 1 << 30
        await waiting
        free[0] = 1 << 16
        await wait_until(lambda: node.disk_manager.space.is_short)
        waiting = asyncio.create_task(node.propose(put(b"k"), soon()))
        await asyncio.sleep(0)
    with pytest.raises(NodeError) as raised:
        await waiting
    assert (raised.value.code, raised.value.executed) == (kv.KV_UNAVAILABLE, kv.KV_EXECUTED_NO)


@pytest.mark.timed
async def test_burst_leaves_reserve_for_deletes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Fill the disk in one burst, between two checks of the free space."""

    vfs = GatedVfs()
    segment = 1 << 16
    room = 40 * segment

    def free_bytes(directory: Path) -> int:
        return room - disk_usage(tmp_path)

    def remove_slowly(path: Path) -> None:
        """Give the next snapshot time to start, although the last one has freed nothing yet."""
        time.sleep(0.02)
        free_at_removals.append(free_bytes(tmp_path))
        OsVfs.remove(vfs, path)

    free_at_removals: list[int] = []
    monkeypatch.setattr(vfs, "remove", remove_slowly)
    monkeypatch.setattr(vfs, "free_bytes", free_bytes)
    async with serving(tmp_path, vfs, space_wait=0) as node:
        burst = [
            asyncio.ensure_future(node.propose(put(b"%d" % n, bytes(10_000)), soon()))
            for n in range(400)
        ]
        results = await asyncio.gather(*burst, return_exceptions=True)
        errors = [result for result in results if isinstance(result, NodeError)]
        assert {error.code for error in errors} == {kv.KV_NO_SPACE}
        assert len(errors) < 350, "too much space was left"
        assert free_bytes(tmp_path) > segment
        for number in range(50):
            await node.propose(delete(b"%d" % number), soon())
    assert min(free_at_removals, default=room) > segment


async def test_short_node_frees_all_compacted_versions_after_one_tick(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(tmp_path) as node:
        tick, state_machine = DiskManager.tick, node.state_machine
        monkeypatch.setattr(Replica, "tick", lambda _: None)  # it collects versions, too
        monkeypatch.setattr(DiskManager, "tick", lambda *_: None)
        batches = batched((b"%d" % n for n in range(2000)), 100, strict=True)
        puts = [node.propose(as_command(changes.put_all(keys)), soon()) for keys in batches]
        await asyncio.gather(*puts)
        await node.propose(as_command(changes.delete()), soon())
        await node.propose(put(b"kept"), soon())
        await node.propose(as_command(compact(state_machine.revision)), soon())
        size = state_machine.data_bytes
        monkeypatch.setattr(ResourceMonitor, "is_short", True)
        tick(node.disk_manager, 0)
        assert state_machine.data_bytes > size // 2, "one step has blocked the event loop"
        await wait_until(lambda: state_machine.data_bytes < size // 100)


@pytest.mark.deep
async def test_large_values_do_not_exceed_kept_bytes(tmp_path: Path) -> None:
    """Use so few changes that the default revision limit does not apply."""
    kept_bytes = 4 << 20

    async with serving(tmp_path, kept_bytes=kept_bytes, min_log_size=1 << 20) as node:
        for n in range(400):
            await node.propose(put(b"%d" % (n % 5), bytes(50_000)), soon())
            await asyncio.sleep(0.004)  # so that few changes happen in one tick
        # The five current values are never compacted.
        await wait_until(lambda: node.state_machine.data_bytes <= kept_bytes * 5 // 4 + 5 * 50_000)
        # Allow for a snapshot, the entries kept for followers, and those written meanwhile.
        await wait_until(lambda: node.status().log_bytes < 10 << 20)


def test_snapshot_keeps_pace_with_changes(tmp_path: Path) -> None:
    """A snapshot keeps old versions, so the changes meanwhile must be smaller than the data."""
    state_machine = StateMachine()
    for number in range(100):
        apply(state_machine, changes.put(b"%d" % number, bytes(100_000)))
    size, steps, files = state_machine.data_bytes, deque(), []
    worker = SimpleNamespace(
        call_soon=steps.append, run=lambda job, done: steps.append(partial(done, job(), None))
    )
    store = SnapshotStore(OsVfs(), tmp_path / "snapshots", OWNER)
    SnapshotWriteTask(state_machine, store, worker, lambda file, _: files.append(file))
    while steps:
        apply(state_machine, changes.put(b"k", bytes(1_000_000)))
        steps.popleft()()
    assert files[0].size > size
    assert state_machine.data_bytes < 2 * size


async def test_jobs_run_in_order_with_callbacks_in_loop() -> None:
    worker = DiskWorker(asyncio.get_running_loop())
    loop_thread = threading.get_ident()
    results: list[tuple[int | None, str]] = []

    def job(number: int) -> int:
        assert threading.get_ident() != loop_thread
        if number == 3:
            raise ValueError("three")
        return number

    def callback(result: int | None, error: Exception | None) -> None:
        assert threading.get_ident() == loop_thread
        results.append((result, str(error or "")))

    for number in range(6):
        worker.run(partial(job, number), callback)
    await wait_until(lambda: len(results) == 6)
    await asyncio.to_thread(worker.stop)
    worker.run(partial(job, 7), callback)
    await asyncio.sleep(0)
    assert results == [(n, "") if n != 3 else (None, "three") for n in range(6)]


NODE = 3
SEGMENT = 32 << 10
KEYS = prefix(b"a")
PUT = changes.put(b"k", b"v")
DELETE = changes.delete(KEYS)
GROWING_CHANGES = [PUT, txn(DELETE.deletion, PUT.put), txn(failure=[PUT.put]), grant(7, 1000)]
SHRINKING_CHANGES = [
    DELETE,
    txn(DELETE.deletion, failure=[DELETE.deletion]),
    compact(5),
    revoke(7),
    keepalive(7),
]
MESSAGE = message(
    raft.append, previous_term=1, previous_index=1, commit=1, entries=(entry(1, 2, b"x"),)
)
EMPTY_APPEND = message(raft.append, commit=1)


def is_accepted(space: ResourceMonitor, change: commands.command_change, size: int = 100) -> bool:
    error = space.check_command(as_command(change), size)
    if error is None:
        return True
    assert error.code == kv.KV_NO_SPACE
    assert error.executed == kv.KV_EXECUTED_NO
    assert error.retry_after_ms > 0
    return False


MAX_BATCH_BYTES = 4096
"""An upper bound on the bytes a test writes between two checks, including snapshot growth."""


@given(st.lists(st.integers(0, 5 * SEGMENT), min_size=1), st.integers(0, SEGMENT))
def test_level_decides_which_changes_are_accepted(
    free_sizes: list[int], snapshot_size: int
) -> None:
    free = [0]
    space = ResourceMonitor(NODE, SEGMENT, lambda: free[0])
    for free_size in free_sizes:
        free[0] = free_size
        previous_level, level = space.level, space.check(snapshot_size)
        reserve = space.reserve
        # Accepted changes count against the free space until the next check.
        for change in GROWING_CHANGES:
            space.check(snapshot_size)
            assert not is_accepted(space, change) or level is ResourceLevel.ENOUGH
            if free[0] >= reserve + MAX_BATCH_BYTES and level is ResourceLevel.ENOUGH:
                assert is_accepted(space, change)
        level = space.check(snapshot_size)
        for change in SHRINKING_CHANGES:
            assert not is_accepted(space, change) or level is not ResourceLevel.NONE
            if free[0] >= SEGMENT + MAX_BATCH_BYTES and level is not ResourceLevel.NONE:
                assert is_accepted(space, change)
        level = space.check(snapshot_size)
        assert not space.accepts(MESSAGE) or level is not ResourceLevel.NONE
        assert space.accepts(EMPTY_APPEND), "a full disk must not hide how far the log matches"
        if free[0] < SEGMENT:
            assert level is ResourceLevel.NONE
        elif free[0] < reserve:
            assert level is not ResourceLevel.ENOUGH
        if level < previous_level:
            min_free = SEGMENT if previous_level is ResourceLevel.NONE else reserve
            assert free[0] >= min_free + SEGMENT // 8 or level is not ResourceLevel.ENOUGH
        assert space.check(snapshot_size) is level, "the level changed without a reason"


def test_space_is_short_until_rejected_change_fits() -> None:
    free = [3 * SEGMENT]
    space = ResourceMonitor(NODE, SEGMENT, lambda: free[0])
    assert space.check(0) is ResourceLevel.ENOUGH
    assert not is_accepted(space, PUT, SEGMENT)
    assert space.check(0) is ResourceLevel.RESERVE
    assert not is_accepted(space, PUT, 1), "a small change used up the space for the large one"
    free[0] = 5 * SEGMENT
    assert space.check(0) is ResourceLevel.ENOUGH
    assert is_accepted(space, PUT, SEGMENT)
    free[0] = 3 * SEGMENT
    assert space.check(0) is ResourceLevel.ENOUGH, (
        "the large change still counted after it was accepted"
    )


def test_failed_check_is_not_retried_immediately() -> None:
    def fail() -> int:
        raise OSError("no")

    space = ResourceMonitor(NODE, SEGMENT, fail)
    for _ in range(3):
        assert is_accepted(space, PUT, SEGMENT)
        assert space.is_stale
        with pytest.raises(OSError, match="no"):
            space.check(0)
        assert not space.is_stale


def test_alarm_message_matches_level() -> None:
    free = [10 * SEGMENT]
    space = ResourceMonitor(NODE, SEGMENT, lambda: free[0])
    space.check(0)
    assert space.alarm_message() == ""
    free[0] = 1
    space.check(0)
    assert space.alarm_message() == f"1 bytes are free on the disk of node {NODE}"
    free[0] = 10 * SEGMENT
    space.check(0)
    assert space.alarm_message() == ""


def test_low_memory_rejects_puts_and_then_deletes() -> None:
    reserve = 8 << 20
    free = [0]
    space = ResourceMonitor(
        NODE, SEGMENT, lambda: 1 << 40, available_memory=lambda: Memory(free[0], 4 * reserve)
    )
    for free[0], level in [
        (reserve * 17 // 16, ResourceLevel.ENOUGH),
        (reserve - 1, ResourceLevel.RESERVE),
        (reserve // 4 - 1, ResourceLevel.NONE),
        (reserve * 5 // 16, ResourceLevel.NONE),  # recovery needs an eighth of the reserve more
        (reserve // 2, ResourceLevel.RESERVE),
        (reserve * 17 // 16, ResourceLevel.RESERVE),
        (2 * reserve, ResourceLevel.ENOUGH),
    ]:
        assert space.check(0) is level
        assert is_accepted(space, DELETE) == (level is not ResourceLevel.NONE)
        error = space.check_command(as_command(PUT), 100)
        if level is ResourceLevel.ENOUGH:
            assert (error, space.alarm_message()) == (None, "")
        else:
            assert f"memory is full: {free[0]} bytes are free, and {reserve} are kept" in str(error)
            assert space.alarm_message() == f"{free[0]} bytes of memory are free for node {NODE}"


def test_disk_without_inodes_counts_as_full() -> None:
    files = [15]  # the disk counts as full below 16, and recovers at 32
    space = ResourceMonitor(NODE, SEGMENT, lambda: 1 << 40, free_files=lambda: files[0])
    assert space.check(0) is not ResourceLevel.ENOUGH
    assert "no free inodes" in space.alarm_message()
    error = space.check_command(as_command(PUT), 100)
    assert error is not None
    assert "no free inodes" in error.message
    files[0] = 31
    assert space.check(0) is not ResourceLevel.ENOUGH
    files[0] = 32
    assert space.check(0) is ResourceLevel.ENOUGH
    assert space.alarm_message() == ""


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path) as directory:
        yield directory


def test_disk_filled_by_other_programs(disk: Path) -> None:
    vfs = OsVfs()
    space = ResourceMonitor(NODE, SEGMENT, lambda: vfs.free_bytes(disk))
    assert space.check(0) is ResourceLevel.ENOUGH
    assert space.has_room(SMALL_DISK_SIZE // 2)
    (disk / "of-others").write_bytes(bytes(SMALL_DISK_SIZE - SEGMENT // 2))
    assert space.check(0) is ResourceLevel.NONE
    assert not space.has_room(1)
    store = SnapshotStore(vfs, disk / "snapshots", OWNER)
    writer = store.create(raft.snapshot_metadata(1, 1, NO_MEMBERS))
    with pytest.raises(DiskFullError):
        writer.write(bytes(SEGMENT))
    writer.abort()
    assert store.newest() is None
    (disk / "of-others").unlink()
    assert space.check(0) is ResourceLevel.ENOUGH
    free = vfs.free_files(disk)
    (disk / "of-others").touch()
    assert vfs.free_files(disk) == free - 1
