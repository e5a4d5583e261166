"""The log writer, which keeps appends in order, batches them, and confirms them after a sync.

It also measures whether the disk is fast enough for writes in the event loop's thread.
"""

import asyncio
import errno
import hashlib
import itertools
import os
import threading
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from time import monotonic
from unittest.mock import Mock, patch

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node import log_writer
from kvstore.kvd.engine.cluster.node.log_writer import FsyncLatency, LogWriter, cpu_wait_seconds
from kvstore.kvd.raft.output import Write
from kvstore.kvd.storage.recovery import read_log
from kvstore.kvd.storage.segment_format import LogOwner
from kvstore.kvd.storage.stored_log import SnapshotPoint
from kvstore.kvd.storage.vfs import OsVfs
from kvstore.kvd.storage.wal import Wal
from tests.kvstore.kvd.engine.cluster.node.single_node import wait_until
from tests.kvstore.kvd.storage.faulty_disk import GatedVfs

OWNER = LogOwner(cluster_id=7, node_id=1)


def entries(first: int, last: int, term: int = 1, size: int = 10) -> list[raft.entry]:
    return [
        raft.entry(term, index, raft.ENTRY_NORMAL, 1, bytes(size))
        for index in range(first, last + 1)
    ]


class LogUnderTest:
    """A log writer on a real disk, whose writes wait while the gate is closed.

    `completed` contains the numbers of the completed appends, in order of completion.
    """

    def __init__(self, directory: Path, quick_sync: float) -> None:
        self.directory = directory
        self.vfs = GatedVfs()
        self.wal = Wal.create(directory, OWNER, segment_size=1 << 16, vfs=self.vfs)
        loop = asyncio.get_running_loop()
        self.writer = LogWriter(self.wal, loop, quick_sync)
        self.writer.start()
        self.completed: list[int] = []
        self.errors: list[Exception | None] = []
        self.append_count = 0

    def append(
        self,
        new_entries: Sequence[raft.entry] = (),
        state: raft.hard_state | None = None,
        *,
        is_awaited: bool = False,
    ) -> None:
        """Append entries and a hard state: the term, the vote and the commit index."""
        number = self.append_count
        self.append_count += 1

        def on_written(error: Exception | None) -> None:
            self.completed.append(number)
            self.errors.append(error)

        self.writer.append(Write(number, None, new_entries, state, is_awaited), on_written)

    def read_stored(self) -> tuple[list[tuple[int, int]], raft.hard_state]:
        """Return the stored entries, each as its index and term, and the stored hard state."""
        log = read_log(OsVfs(), self.directory, OWNER).log
        assert log.hard_state is not None
        return [(entry.index, entry.term) for entry in log.entries], log.hard_state


@asynccontextmanager
async def open_log(directory: Path, quick_sync: float = 0.0) -> AsyncIterator[LogUnderTest]:
    """Open a log that is written inline as long as writes take at most `quick_sync` seconds."""
    log = LogUnderTest(directory / "wal", quick_sync)
    try:
        yield log
    finally:
        log.vfs.gate.set()
        await asyncio.to_thread(log.writer.stop)
        log.wal.close()


async def test_replaced_entries_get_their_own_write(tmp_path: Path) -> None:
    async with open_log(tmp_path) as log:
        log.vfs.gate.clear()
        log.append(entries(1, 3), raft.hard_state(1, 0, 0))
        log.append(entries(4, 9), raft.hard_state(1, 0, 1))
        log.append(entries(5, 6, term=2), raft.hard_state(2, 0, 1))
        log.append(entries(7, 7, term=2))
        log.vfs.gate.set()
        await wait_until(lambda: len(log.completed) == 4)
        assert log.completed == [0, 1, 2, 3]
    stored_entries, state = log.read_stored()
    assert stored_entries == [(1, 1), (2, 1), (3, 1), (4, 1), (5, 2), (6, 2), (7, 2)]
    assert state == raft.hard_state(2, 0, 1)


async def test_write_to_full_disk_is_retried(tmp_path: Path) -> None:
    async with open_log(tmp_path) as log:
        log.vfs.write_error = errno.ENOSPC
        log.vfs.prevents_new_segments = True
        log.append(entries(1, 3), raft.hard_state(1, 1, 0))
        await wait_until(lambda: log.writer.disk_full_reason is not None)
        assert log.completed == []
        log.vfs.write_error = 0
        await wait_until(lambda: log.completed == [0])
        assert log.errors == [None]
        assert log.writer.disk_full_reason is None
    stored_entries, _ = log.read_stored()
    assert stored_entries == [(1, 1), (2, 1), (3, 1)]


async def test_stopping_does_not_wait_for_space(tmp_path: Path) -> None:
    async with open_log(tmp_path) as log:
        log.vfs.write_error = errno.ENOSPC
        log.vfs.prevents_new_segments = True
        log.append(entries(1, 3))
        await wait_until(lambda: log.writer.disk_full_reason is not None)
    assert log.errors == []


async def test_event_loop_writes_to_fast_disk(tmp_path: Path) -> None:
    async with open_log(tmp_path, quick_sync=60.0) as log:
        await wait_until(lambda: not log.wal.wants_segment)
        syncs_before = log.vfs.syncs
        log.append(entries(1, 3), raft.hard_state(1, 1, 0))
        log.append(entries(4, 4))
        log.append((), raft.hard_state(1, 1, 3))
        assert log.completed == []
        await asyncio.sleep(0)
        assert log.completed == [0, 1, 2]
        assert log.vfs.syncs - syncs_before == 1
        assert log.vfs.synced_by == "MainThread"
        log.append(entries(5, 5, size=60_000))
        log.append(entries(6, 6, size=60_000))  # too large for one write, and the segment is full
        await asyncio.sleep(0)
        assert log.completed == [0, 1, 2]
        await wait_until(lambda: log.completed == [0, 1, 2, 3, 4])
        assert log.vfs.synced_by == "log-writer"
    assert log.read_stored() == ([(n, 1) for n in range(1, 7)], raft.hard_state(1, 1, 3))


async def test_event_loop_does_not_write_after_stop(tmp_path: Path) -> None:
    async with open_log(tmp_path, quick_sync=60.0) as log:
        await wait_until(lambda: not log.wal.wants_segment)
        log.append(entries(1, 3))  # to be written in the next iteration
        log.writer.stop()
        await asyncio.sleep(0)
        assert (log.completed, log.wal.last_index) == ([], 0)


async def test_thread_writes_to_slow_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # On a busy host, waiting for a CPU core can take longer than the write itself.
    monkeypatch.setattr("kvstore.kvd.engine.cluster.node.log_writer.cpu_wait_seconds", lambda: 0.0)

    async with open_log(tmp_path, quick_sync=1e-9) as log:
        thread_names: list[str] = []
        for index in range(1, 65):
            await wait_until(lambda: not log.wal.wants_segment)
            log.append(entries(index, index))
            await wait_until(lambda: len(log.completed) == log.append_count)
            thread_names.append(log.vfs.synced_by)
    # Four slow writes hand the next 16 to the writer thread. One more slow write doubles that.
    loop_writes = [number for number, name in enumerate(thread_names) if name == "MainThread"]
    assert loop_writes == [0, 1, 2, 3, 20, 53]


async def test_very_slow_writes_block_event_loop_only_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seconds = itertools.count(step=2.5)
    monkeypatch.setattr(log_writer, "monotonic", lambda: next(seconds))
    async with open_log(tmp_path, quick_sync=60.0) as log:
        thread_names: list[str] = []
        for index in range(1, 21):
            await wait_until(lambda: not log.wal.wants_segment)
            log.append(entries(index, index))
            await wait_until(lambda: len(log.completed) == log.append_count)
            thread_names.append(log.vfs.synced_by)
    assert thread_names.count("MainThread") == 1


async def test_write_in_event_loop_waits_for_space(tmp_path: Path) -> None:
    async with open_log(tmp_path, quick_sync=60.0) as log:
        await wait_until(lambda: not log.wal.wants_segment)
        log.vfs.write_error = errno.ENOSPC
        log.append(entries(1, 3), raft.hard_state(1, 1, 0))
        await asyncio.sleep(0)
        assert log.completed == []
        # The next segment is preallocated, so the write succeeds there.
        await wait_until(lambda: log.completed == [0])
        assert log.errors == [None]


async def test_awaited_append_is_written_at_once(tmp_path: Path) -> None:
    async with open_log(tmp_path, quick_sync=60.0) as log:
        await wait_until(lambda: not log.wal.wants_segment)
        log.append(entries(1, 1), is_awaited=True)
        assert log.completed == [0]
        log.append(entries(2, 2))  # only this node waits for it, so pending messages are sent first
        log.append(entries(3, 3), is_awaited=True)
        assert log.completed == [0]
        await asyncio.sleep(0)
        assert log.completed == [0, 1, 2]
    stored_entries, _ = log.read_stored()
    assert [index for index, _ in stored_entries] == [1, 2, 3]


async def test_slow_write_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with open_log(tmp_path) as log:
        log.vfs.gate.clear()
        log.append(entries(1, 1))
        await asyncio.sleep(1.1)  # writes slower than 1 s are logged
        log.vfs.gate.set()
        await wait_until(lambda: log.completed)
    (line,) = caplog.messages
    assert line.startswith("the disk is slow: a write to the log took 1.")


@pytest.mark.parametrize("quick_sync", [0.0, 10.0], ids=["thread", "loop"])
async def test_longest_write_is_recorded(tmp_path: Path, quick_sync: float) -> None:
    async with open_log(tmp_path, quick_sync) as log:
        start = monotonic()
        assert log.writer.longest_write(start) == 0.0
        log.vfs.gate.clear()
        gate_opener = threading.Timer(0.3, log.vfs.gate.set)  # the write may block the event loop
        gate_opener.start()
        log.append(entries(1, 1))
        await wait_until(lambda: log.completed == [0])
        assert 0.05 < log.writer.longest_write(start) <= monotonic() - start
        assert log.writer.longest_write(monotonic()) == 0.0


async def test_long_write_makes_disk_too_slow_for_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A write that takes more than 2 s marks the disk as too slow for a leader for 20 s."""
    now, clock_reads = [100.0], []

    def clock() -> float:
        clock_reads.append(now[0])
        return now[0]

    monkeypatch.setattr(log_writer, "monotonic", clock)
    async with open_log(tmp_path) as log:
        log.vfs.gate.clear()
        log.append(entries(1, 1))
        await wait_until(lambda: clock_reads)  # the write has started
        now[0] += 1.9
        assert log.writer.slowness() == ""
        now[0] += 3.1
        assert log.writer.slowness() == "a write to the log has not ended for 5 s"
        log.vfs.gate.set()
        await wait_until(lambda: log.completed == [0])
        now[0] += 19
        assert log.writer.slowness() == "a write to the log took 5.0 s"
        log.append(entries(2, 2))
        await wait_until(lambda: log.completed == [0, 1])
        now[0] += 2
        assert log.writer.slowness() == ""


async def test_disk_hangs_only_during_unusually_long_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the leadership would move back and forth between disks that are all slow."""
    now = [100.0]
    monkeypatch.setattr(log_writer, "monotonic", lambda: now[0])
    async with open_log(tmp_path) as log:
        write = Mock(wraps=log.writer.write)
        monkeypatch.setattr(log.writer, "write", write)
        # The pause before each write, and the seconds after which the write counts as hung.
        for index, (pause, limit) in enumerate([(1, 2), (1, 6), (19, 14), (21, 2)], 1):
            now[0] += pause
            log.vfs.gate.clear()
            log.append(entries(index, index))
            await wait_until(lambda: write.call_count == index)  # noqa: B023 (called at once)
            now[0] += limit
            assert not log.writer.is_hung()
            now[0] += 1
            assert log.writer.is_hung()
            log.vfs.gate.set()
            await wait_until(lambda: len(log.completed) == index)  # noqa: B023 (called at once)
            assert log.writer.slowness()
            assert not log.writer.is_hung()


async def test_write_that_blocks_event_loop_is_logged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(log_writer, "_MAX_LEADER_WRITE", 0.05)
    async with open_log(tmp_path, quick_sync=60.0) as log:
        await wait_until(lambda: not log.wal.wants_segment)

        def open_gate() -> None:
            while not caplog.messages:
                time.sleep(0.01)
            log.vfs.gate.set()

        log.vfs.gate.clear()
        gate_opener = threading.Thread(target=open_gate)
        gate_opener.start()
        log.append(entries(1, 1))
        await wait_until(lambda: log.completed == [0])
        gate_opener.join()
    assert caplog.messages[0].startswith(
        "this node is stalled because its disk hangs: a write to the"
    )


QUICK_SYNC = 0.001
"""The longest write that counts as fast, in seconds."""


class SimulatedWrites:
    """Simulated writes, with a simulated total of the time spent waiting for a CPU."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cpu_wait = 0.0
        monkeypatch.setattr(log_writer, "cpu_wait_seconds", lambda: self.cpu_wait)

    def write(self, latency: FsyncLatency, *, disk: float, core: float = 0.0) -> None:
        assert latency.is_quick()
        self.cpu_wait += core
        latency.record(disk + core)


def count_quick_writes(latency: FsyncLatency, count: int) -> int:
    return sum(latency.is_quick() for _ in range(count))


def test_slow_disk_is_detected_on_busy_host(monkeypatch: pytest.MonkeyPatch) -> None:
    writes, latency = SimulatedWrites(monkeypatch), FsyncLatency(QUICK_SYNC)
    for _ in range(4):
        writes.write(latency, disk=QUICK_SYNC * 2, core=QUICK_SYNC * 5)
    assert count_quick_writes(latency, 100) < 100


@pytest.mark.skipif(not hasattr(os, "sched_setaffinity"), reason="threads cannot be put on a core")
def test_cpu_wait_is_measured() -> None:
    waits: list[float] = []
    data = bytes(1 << 20)

    def compete() -> None:
        before = cpu_wait_seconds()
        for _ in range(200):
            hashlib.sha256(data).digest()  # releases the GIL, so both threads need the CPU core
        waits.append(cpu_wait_seconds() - before)

    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(cores)})
    try:
        threads = [threading.Thread(target=compete) for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    finally:
        os.sched_setaffinity(0, cores)
    assert min(waits) > 0


def test_cpu_wait_is_zero_without_schedstat() -> None:
    with patch("os.open", side_effect=FileNotFoundError):
        assert cpu_wait_seconds() == 0.0


async def test_appends_wait_until_log_is_rewritten(tmp_path: Path) -> None:
    async with open_log(tmp_path) as log:
        log.append(entries(1, 3), raft.hard_state(1, 1, 0))
        await wait_until(lambda: log.completed == [0])
        log.vfs.gate.clear()
        log.append(entries(4, 5))  # in flight when the missing files are noticed
        assert log.writer.suspend() == 4
        log.append((), raft.hard_state(1, 1, 5))
        log.append((), raft.hard_state(2, 3, 5))
        assert "missing" in log.writer.slowness()
        log.vfs.gate.set()
        await wait_until(lambda: log.writer.is_ready_for_rewrite)
        completed_before: list[int] = []

        def rewrite() -> None:
            completed_before.extend(log.completed)
            log.wal.rewrite(SnapshotPoint(2, 1), entries(3, 3))

        errors: list[Exception | None] = []
        log.writer.rewrite(rewrite, errors.append)
        log.vfs.gate.set()
        await wait_until(lambda: log.completed == [0, 1, 2, 3])
        assert completed_before == [0]
        assert errors == log.errors[:1] == [None]
        assert not log.writer.slowness()
    assert log.read_stored() == ([(3, 1), (4, 1), (5, 1)], raft.hard_state(2, 3, 5))
