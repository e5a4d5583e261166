"""The write-ahead log, checked against a list model on a faulty disk, and on the real file system.

The disk fails in random ways. A fixed scenario is also repeated with a failure at each of its disk
calls in turn.
"""

import errno
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from kvstore.kvd._generated import raft
from kvstore.kvd.storage.errors import (
    CorruptionError,
    DiskFullError,
    LogExistsError,
    LogUnusableError,
)
from kvstore.kvd.storage.recovery import read_log, stored_identity
from kvstore.kvd.storage.segment_format import MAX_SEGMENT_SIZE, MIN_SEGMENT_SIZE
from kvstore.kvd.storage.stored_log import SnapshotPoint, StoredLog
from kvstore.kvd.storage.vfs import OsVfs
from kvstore.kvd.storage.wal import Wal
from tests.kvstore.kvd.storage.faulty_disk import (
    Crash,
    Fault,
    FaultyDisk,
    FaultyFile,
    GatedVfs,
    fail_at_each_call,
)
from tests.kvstore.kvd.storage.reference_log import (
    DIRECTORY,
    EMPTY,
    OWNER,
    LogContent,
    content_of,
    entry,
    open_or_create,
    read_content,
)

pytestmark = pytest.mark.core

NUMBERS = st.integers(0, 2**64 - 1)

# Short data, data that crosses sectors, and zeros, which look like a sector that was not written.
DATA = st.one_of(
    st.binary(max_size=40),
    st.integers(0, 1500).map(lambda size: b"x" * size),
    st.integers(500, 1500).map(bytes),
)

HARD_STATES = st.builds(raft.hard_state, term=NUMBERS, vote=NUMBERS, commit=NUMBERS)


def hard_state_of_first_part(
    state: raft.hard_state | None, log: LogContent
) -> raft.hard_state | None:
    """Return the hard state that is written with the first part of a large append."""
    return state and raft.hard_state(state.term, state.vote, log.hard_state.commit)


class LogOnFaultyDisk(RuleBasedStateMachine):
    """A log that must contain exactly the acknowledged changes after every step.

    After a crash, it may also contain all of the append that was in progress. Once a restarted
    process has read data, that data must never be lost.
    """

    def __init__(self) -> None:
        super().__init__()
        self.wal: Wal | None = None
        self.log = EMPTY
        self.possible = [self.log]

    @initialize(seed=st.integers(0, 2**32))
    def create(self, seed: int) -> None:
        self.disk = FaultyDisk(seed)
        self.reopen()

    def reopen(self) -> None:
        """Reopen the log, restarting after each fault until it succeeds."""
        while self.wal is None:
            try:
                self.wal = open_or_create(self.disk)
            except Crash:
                self.crash()
            except LogUnusableError, DiskFullError:
                self.disk.capacity = None
                self.crash()
        self.log = self.read_log()
        assert self.log in self.possible
        self.possible = [self.log]

    def read_log(self) -> LogContent:
        """Read the log without causing faults."""
        crash_in, self.disk.crash_in = self.disk.crash_in, None
        log = read_content(self.disk)
        self.disk.crash_in = crash_in
        return log

    def crash(self) -> None:
        self.wal = None
        self.disk.random.choice((self.disk.kill, self.disk.lose_power))()

    def attempt(
        self,
        action: Callable[[Wal], object],
        result: LogContent,
        *,
        parts: Sequence[LogContent] = (),
        modifies_log: bool = True,
    ) -> None:
        """Apply the same change to the log and to the list, and recover from faults.

        An append may take several batches. `parts` lists the results of partial appends.
        """
        assert self.wal is not None
        try:
            action(self.wal)
        except DiskFullError:
            # The last batch failed, but a new process may still read it completely.
            self.possible += [*parts, result]
            assert self.read_log() in self.possible
            self.disk.capacity = None
            if modifies_log and self.disk.random.random() < 0.5:
                self.attempt(action, result, parts=parts)
            elif modifies_log:
                self.crash()
                self.reopen()
        except Crash:
            self.possible += [*parts, result]
            self.crash()
            self.reopen()
        except LogUnusableError:
            self.possible += [*parts, result]
            with pytest.raises(LogUnusableError):
                self.wal.append([])
            with pytest.raises(LogUnusableError):
                self.wal.prepare_segment()
            self.crash()
            self.reopen()
        else:
            self.log = result
            if modifies_log:
                self.possible = [result]

    @rule(data=st.data(), hard_state=st.none() | HARD_STATES)
    def append(self, data: st.DataObject, hard_state: raft.hard_state | None) -> None:
        first = data.draw(st.integers(self.log.snapshot_point.index + 1, self.log.last_index + 1))
        self.append_from(first, data, hard_state, restored=None)

    @rule(data=st.data(), hard_state=st.none() | HARD_STATES, ahead=st.integers(1, 20))
    def restore(self, data: st.DataObject, hard_state: raft.hard_state | None, ahead: int) -> None:
        point = SnapshotPoint(self.log.snapshot_point.index + ahead, data.draw(NUMBERS))
        self.append_from(point.index + 1, data, hard_state, point)

    def append_from(
        self,
        first: int,
        data: st.DataObject,
        hard_state: raft.hard_state | None,
        restored: SnapshotPoint | None,
    ) -> None:
        entries = [
            entry(data.draw(NUMBERS), index, payload)
            for index, payload in enumerate(data.draw(st.lists(DATA, max_size=6)), first)
        ]
        self.attempt(
            lambda wal: wal.append(entries, hard_state, restored=restored),
            self.log.append(entries, hard_state, restored),
            parts=[
                self.log.append(
                    entries[:count], hard_state_of_first_part(hard_state, self.log), restored
                )
                for count in range(1, len(entries))
            ],
            modifies_log=bool(entries or hard_state or restored),
        )

    @precondition(lambda self: self.log.entries)
    @rule(data=st.data())
    def compact(self, data: st.DataObject) -> None:
        index = data.draw(st.integers(self.log.snapshot_point.index + 1, self.log.last_index))
        point = SnapshotPoint(index, data.draw(NUMBERS))
        self.attempt(lambda wal: wal.compact(point), self.log.compact(point))

    @rule()
    def prepare_segment(self) -> None:
        self.attempt(Wal.prepare_segment, self.log, modifies_log=False)

    @rule()
    def restart(self) -> None:
        self.wal.close()
        assert self.disk.open_files == 0
        self.wal = None
        self.reopen()

    @rule()
    def fail_suddenly(self) -> None:
        self.crash()
        self.reopen()

    @rule(crash_step=st.integers(0, 25))
    def crash_soon(self, crash_step: int) -> None:
        self.disk.crash_in = crash_step

    @rule(syncs=st.integers(0, 3))
    def fail_a_sync(self, syncs: int) -> None:
        self.disk.sync_fails_in = syncs

    @rule(free_bytes=st.integers(0, 6000), copy_on_write=st.booleans())
    def fill_the_disk(self, free_bytes: int, copy_on_write: bool) -> None:
        self.disk.capacity = self.disk.used + free_bytes
        self.disk.copy_on_write = copy_on_write

    @rule()
    def add_disk_space(self) -> None:
        self.disk.capacity = None

    @invariant()
    def holds_what_was_acknowledged(self) -> None:
        if self.wal is not None:
            assert self.read_log() == self.log
            assert self.wal.hard_state == self.log.hard_state
            assert self.wal.snapshot_point == self.log.snapshot_point
            assert self.wal.last_index == self.log.last_index


TestLogOnFaultyDisk = LogOnFaultyDisk.TestCase

State = raft.hard_state

Step = tuple[Callable[[Wal], None], Callable[[LogContent], LogContent]]


def append(
    term: int,
    first: int,
    sizes: list[int],
    state: State | None = None,
    restored: SnapshotPoint | None = None,
) -> Step:
    entries = [entry(term, first + i, bytes([65 + i]) * size) for i, size in enumerate(sizes)]
    return (
        lambda wal: wal.append(entries, state, restored=restored),
        lambda log: log.append(entries, state, restored),
    )


def compact(index: int, term: int) -> Step:
    point = SnapshotPoint(index, term)
    return lambda wal: wal.compact(point), lambda log: log.compact(point)


SCENARIO: list[Step] = [
    append(1, 1, [10, 20, 30], State(term=1, vote=3, commit=0)),
    append(1, 4, [400, 900]),
    (Wal.prepare_segment, lambda log: log),
    append(2, 5, [1500, 700, 1], State(term=2, vote=1, commit=4)),  # replaces entry 5; segment 2
    append(2, 8, [2000, 0]),
    append(3, 10, [], State(term=3, vote=0, commit=9)),
    append(3, 10, [2500]),  # segment 3
    compact(9, 2),
    append(4, 31, [3000, 2], State(term=4, vote=2, commit=31), SnapshotPoint(30, 4)),  # segment 4
    append(4, 33, [1]),
]


def run_scenario(disk: FaultyDisk, possible: list[LogContent]) -> Wal:
    """Run the scenario. `possible` tracks the states that a crash could leave."""
    wal = open_or_create(disk)
    for act, change_model in SCENARIO:
        possible.append(change_model(possible[-1]))
        act(wal)
        del possible[:-1]
    return wal


def check_recovery(disk: FaultyDisk, possible: list[LogContent]) -> None:
    """Check that a new process reads one of the `possible` logs, and loses none of it later."""
    wal = open_or_create(disk)
    log = read_content(disk)
    assert log in possible
    if disk.random.random() < 0.5:
        disk.lose_power()
        wal = open_or_create(disk)
        assert read_content(disk) == log
    act, change_model = append(9, log.last_index + 1, [7, 7])
    act(wal)
    disk.lose_power()
    wal = open_or_create(disk)
    assert read_content(disk) == change_model(log)
    wal.close()
    assert disk.open_files == 0


def test_scenario_without_faults() -> None:
    disk, possible = FaultyDisk(0), [EMPTY]
    with run_scenario(disk, possible):
        assert read_content(disk) == possible[0]
    check_recovery(disk, possible)


@pytest.mark.core(False)
@pytest.mark.parametrize("end", [FaultyDisk.kill, FaultyDisk.lose_power])
@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize(
    ("fault", "error", "min_steps"),
    [("crash_in", Crash, 60), ("sync_fails_in", LogUnusableError, 20)],
    ids=["crash", "failing sync"],
)
def test_failure_of_any_call(
    end: Callable[[FaultyDisk], None],
    seed: int,
    fault: Fault,
    error: type[Exception],
    min_steps: int,
) -> None:
    steps = fail_at_each_call(
        run_scenario, EMPTY, check_recovery, fault=fault, error=error, end=end, seed=seed
    )
    assert steps > min_steps, "the scenario used the disk too rarely"


@pytest.mark.core(False)
@pytest.mark.parametrize("copy_on_write", [False, True])
def test_disk_full_at_any_size(*, copy_on_write: bool) -> None:
    """Each step is atomic, and can be retried once there is space."""
    for capacity in range(0, 5 * 4096, 600):
        disk, possible = FaultyDisk(seed=capacity), [EMPTY]
        disk.capacity = capacity
        try:
            wal = open_or_create(disk)
        except DiskFullError:
            disk.capacity = None
            wal = open_or_create(disk)
        disk.copy_on_write = copy_on_write
        for act, change_model in SCENARIO:
            log = change_model(possible[0])
            disk.capacity = capacity
            try:
                act(wal)
            except DiskFullError:
                assert read_content(disk) in (possible[0], log)
                disk.capacity = None
                act(wal)
            assert read_content(disk) == log
            possible = [log]
        disk.capacity = None
        disk.lose_power()
        check_recovery(disk, possible)


SEGMENT_SIZE = 64 << 10


def numbered_entry(index: int) -> raft.entry:
    return entry(index // 100, index, index.to_bytes(4) * (index * 37 % 200))


def test_new_segment_is_fully_allocated(tmp_path: Path) -> None:
    """The blocks are written, not only reserved, and only the owner can read them."""
    directory = tmp_path / "a" / "b" / "wal"
    with Wal.create(directory, OWNER, segment_size=1 << 20) as wal:
        wal.prepare_segment()
        (segment,) = directory.glob("*.wal")
        for path in (segment, directory / "spare.tmp"):
            status = path.stat()
            assert status.st_size == 1 << 20
            assert status.st_blocks * 512 >= 1 << 20
            assert status.st_mode & 0o077 == 0
        assert directory.stat().st_mode & 0o077 == 0


def test_larger_first_segment_needs_no_more_syncs() -> None:
    """On a slow disk, the number of syncs decides how long the first start of a node takes."""

    def count_syncs(segment_size: int) -> int:
        disk = FaultyDisk(seed=0)
        disk.sync_fails_in = allowed = 1000
        Wal.create(DIRECTORY, OWNER, segment_size=segment_size, vfs=disk).close()
        return allowed - disk.sync_fails_in

    assert count_syncs(4 << 20) == count_syncs(4096) > 0


@pytest.mark.parametrize("data", [b"x", b"\0"])
def test_largest_entry_fits_in_segment(tmp_path: Path, data: bytes) -> None:
    state, point = raft.hard_state(term=1, vote=1, commit=0), SnapshotPoint(4, 1)
    with Wal.create(tmp_path / "wal", OWNER, segment_size=SEGMENT_SIZE) as wal:
        size = wal.max_entry_data
        assert size > SEGMENT_SIZE * 0.98
        largest = [entry(1, index, data * size) for index in (5, 6)]
        wal.append(largest, state, restored=point)
    assert content_of(read_log(OsVfs(), wal.directory, OWNER)) == LogContent(
        point, tuple(largest), state
    )


SIZES = (9, 99_999, 5 << 20, 9)


@pytest.mark.parametrize("data", [b"x", b"\0"])
@pytest.mark.parametrize("has_spare", [False, True])
def test_entry_larger_than_segment_is_written(
    tmp_path: Path, data: bytes, *, has_spare: bool
) -> None:
    """A leader with larger segments may send such entries."""
    entries = [entry(1, index, data * size) for index, size in enumerate(SIZES, 1)]
    state = raft.hard_state(term=1, vote=1, commit=5)
    with Wal.create(tmp_path / "wal", OWNER, segment_size=4096) as wal:
        if has_spare:
            wal.prepare_segment()
        wal.append(entries, state)
        wal.append([entry(1, 5, b"next")])
    log = read_log(OsVfs(), wal.directory, OWNER).log
    assert log.entries == [*entries, entry(1, 5, b"next")]
    with Wal(read_log(OsVfs(), wal.directory, OWNER), segment_size=4096) as wal:
        wal.compact(SnapshotPoint(5, 1))
    assert sum(path.stat().st_size for path in wal.directory.iterdir()) <= 2 * 4096


LARGE = [entry(3, index, bytes([index]) * 1500) for index in range(4, 10)]
LARGE_STATE = State(term=3, vote=2, commit=8)


def open_with_entries(disk: FaultyDisk) -> Wal:
    wal = open_or_create(disk)
    wal.append(
        [entry(1, index, b"before") for index in range(1, 8)], State(term=1, vote=1, commit=2)
    )
    return wal


@pytest.mark.parametrize("seed", range(4))
def test_interrupted_large_append(seed: int) -> None:
    """The log never has an entry without its term, or a commit index without its entry."""
    last_entries = set()  # (term, index) of the last entry after each crash
    for crash_step in count():
        disk = FaultyDisk(seed)
        wal = open_with_entries(disk)
        disk.crash_in = crash_step
        try:
            wal.append(LARGE, LARGE_STATE)
        except Crash:
            disk.lose_power()
        else:
            break
        log = read_content(disk)
        last = log.entries[-1]
        last_entries.add((last.term, last.index))
        if last.term == 3:
            assert log.hard_state == (
                LARGE_STATE if last.index == 9 else State(term=3, vote=2, commit=2)
            )
            assert list(log.entries[3:]) == LARGE[: last.index - 3]
        else:
            assert (last.index, log.hard_state.term) == (7, 1)
    assert {(1, 7), (3, 6)} <= last_entries
    assert len(last_entries) > 3


@pytest.mark.parametrize("is_restored", [False, True])
def test_large_append_on_full_disk(*, is_restored: bool) -> None:
    """An append retried once there is space has the same result as one that never failed."""
    point = SnapshotPoint(3, 2) if is_restored else None
    failures = 0
    for free_bytes in range(0, 6 * 4096, 700):
        disk = FaultyDisk(seed=free_bytes)
        wal = open_or_create(disk) if is_restored else open_with_entries(disk)
        disk.capacity = disk.used + free_bytes
        try:
            wal.append(LARGE, LARGE_STATE, restored=point)
        except DiskFullError:
            failures += 1
            disk.capacity = None
            wal.append(LARGE, LARGE_STATE, restored=point)
        disk.lose_power()
        log = read_content(disk)
        assert list(log.entries[-6:]) == LARGE
        assert (log.hard_state, log.snapshot_point.index) == (LARGE_STATE, 3 * is_restored)
        rest = read_log(disk, DIRECTORY, OWNER, lambda log: log.drop(log.committed)).log
        assert (rest.first, rest.entries) == (LARGE_STATE.commit + 1, LARGE[-1:])
    assert failures > 5


@pytest.mark.parametrize("seed", range(4))
def test_each_step_survives_power_loss(seed: int) -> None:
    disk, log = FaultyDisk(seed), EMPTY
    wal = open_or_create(disk)
    for act, change_model in SCENARIO:
        act(wal)
        log = change_model(log)
        assert not disk.has_unsynced_writes
        copy = disk.copy()
        copy.lose_power()
        assert read_content(copy) == log


def test_log_is_unusable_after_failed_sync() -> None:
    disk = FaultyDisk(1)
    wal = open_with_entries(disk)
    disk.sync_fails_in = 0
    for act, _ in (append(1, 8, [9]), append(1, 8, [9]), compact(2, 1)):
        with pytest.raises(LogUnusableError):
            act(wal)


@pytest.mark.parametrize("size", [9, 3200], ids=["batch", "continued record"])
def test_failed_write_is_not_taken_for_full_disk(tmp_path: Path, size: int) -> None:
    vfs = GatedVfs()
    with Wal.create(tmp_path / "wal", OWNER, segment_size=4096, vfs=vfs) as wal:
        wal.append([entry(1, 1, b"x" * 1000)])
        vfs.write_error = errno.EIO
        with pytest.raises(LogUnusableError, match="Input/output error"):
            wal.append([entry(1, 2, b"x" * size)])
        vfs.write_error = 0
        with pytest.raises(LogUnusableError):
            wal.rewrite(SnapshotPoint(1, 1), [])


@pytest.mark.parametrize("seed", range(8))
def test_reopened_log_makes_last_batch_durable(seed: int) -> None:
    """After a failed sync, the next process may read a batch that is only in the page cache."""
    disk = FaultyDisk(seed)
    wal = open_with_entries(disk)
    disk.sync_fails_in = 0
    with pytest.raises(LogUnusableError):
        wal.append([entry(1, 8, b"x" * 2000)])
    disk.kill()
    last_index = open_or_create(disk).last_index
    disk.lose_power()
    assert read_content(disk).last_index == last_index


@pytest.mark.parametrize("index", range(1, 7))
def test_compaction_keeps_segments_with_later_entries(index: int) -> None:
    disk, entries = FaultyDisk(1), [entry(1, i, b"x" * 1500) for i in range(1, 7)]
    with open_or_create(disk) as wal:
        for log_entry in entries:  # two fit in a segment
            wal.append([log_entry], LARGE_STATE if log_entry.index == 1 else None)
        wal.compact(SnapshotPoint(index, 1))
        wal.compact(SnapshotPoint(index - 1, 1))  # does nothing
    point = SnapshotPoint(index, 1)
    assert read_content(disk) == LogContent(point, tuple(entries[index:]), LARGE_STATE)
    assert len(disk.files()) == max(3 - index // 2, 1)


def test_entry_may_replace_one_in_deleted_segment() -> None:
    disk, entries = FaultyDisk(1), [entry(2, i, b"new") for i in (2, 3)]
    with open_or_create(disk) as wal:
        for index in (1, 2, 3):  # the third begins a segment
            wal.append([entry(1, index, b"x" * 1500)])
        wal.append(entries, LARGE_STATE)
        wal.compact(SnapshotPoint(2, 2))
    assert len(disk.files()) == 1
    assert read_content(disk) == LogContent(SnapshotPoint(2, 2), (entries[1],), LARGE_STATE)


@pytest.mark.parametrize("size", [MIN_SEGMENT_SIZE - 1, MAX_SEGMENT_SIZE + 1])
def test_unreadable_segment_size_is_rejected(size: int) -> None:
    disk = FaultyDisk(1)
    open_or_create(disk).close()
    with pytest.raises(ValueError, match=f"segment_size {size}"):
        Wal(read_log(disk, DIRECTORY, OWNER), segment_size=size)


def test_spare_segment_is_used_if_the_old_one_cannot_be_overwritten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk, entries = FaultyDisk(1), [entry(1, i, b"x" * 2500) for i in (1, 2)]
    write = FaultyFile.write

    def write_only_new_segment(file: FaultyFile, offset: int, data: bytes) -> None:
        if file.is_at(old_segment):
            write(file, offset, data[:10])
            raise OSError(errno.ENOSPC, "No space left on device")
        write(file, offset, data)

    with open_or_create(disk) as wal:
        wal.append(entries[:1])
        (old_segment,) = disk.files()
        wal.prepare_segment()
        monkeypatch.setattr(FaultyFile, "write", write_only_new_segment)
        wal.append(entries[1:])
    disk.lose_power()
    assert read_content(disk) == EMPTY.append(entries)


def test_older_snapshot_does_not_replace_log() -> None:
    with open_with_entries(FaultyDisk(1)) as wal:
        wal.compact(SnapshotPoint(5, 1))
        for point in (SnapshotPoint(4, 1), SnapshotPoint(5, 2)):
            with pytest.raises(ValueError, match="is not newer"):
                wal.append(restored=point)
        with pytest.raises(ValueError, match="compacted to 5"):
            wal.append([entry(2, 5, b"")])


def test_rewritten_log_keeps_term_and_vote() -> None:
    disk, point = FaultyDisk(1), SnapshotPoint(6, 3)
    with open_with_entries(disk) as wal:
        wal.append(LARGE, LARGE_STATE)
        path = sorted(disk.files())[1]
        disk.forget(path)
        assert wal.missing_files() == {path}
        wal.rewrite(point, LARGE[3:])
        assert not wal.missing_files()
    disk.lose_power()
    assert read_content(disk) == LogContent(point, tuple(LARGE[3:]), State(3, vote=2, commit=6))


@pytest.mark.parametrize("seed", range(8))
def test_reopened_log_makes_name_of_new_segment_durable(seed: int) -> None:
    disk = FaultyDisk(seed)
    wal = open_with_entries(disk)
    disk.sync_fails_in = 1  # the new segment is synced, but not its directory
    with pytest.raises(LogUnusableError):
        wal.append([entry(1, 8, b"x" * 3200)])
    disk.kill()
    open_or_create(disk).append([entry(1, 8, b"acknowledged")])
    disk.lose_power()
    assert read_content(disk).last_index == 8


def test_rest_of_failed_write_is_not_overwritten() -> None:
    """It would follow the next, shorter batch, and look like damage."""
    disk = FaultyDisk(1)
    with open_with_entries(disk) as wal:
        disk.capacity, disk.copy_on_write = disk.used, True
        with pytest.raises(DiskFullError):
            wal.append([entry(1, 8, b"x" * 2500)])
        disk.capacity = None
        wal.append([entry(2, 8, b"")])
        assert wal.newest_segment == 2
    assert read_content(disk).entries[7:] == (entry(2, 8, b""),)


@pytest.mark.parametrize(
    ("entries", "term", "is_unused"),
    [([], 0, True), ([], 1, False), ([entry(0, 1, b"")], 0, False)],
)
def test_log_with_entry_or_term_is_used(
    entries: list[raft.entry], term: int, is_unused: bool
) -> None:
    """A node replaces an unused log when it starts."""
    disk = FaultyDisk(1)
    with open_or_create(disk) as wal:
        wal.append(entries, State(term, vote=0, commit=0))
        assert wal.is_unused == read_log(disk, DIRECTORY, OWNER).log.is_unused == is_unused


def test_replaced_files_are_not_written_to(tmp_path: Path) -> None:
    with Wal.create(tmp_path / "wal", OWNER, segment_size=4096) as wal:
        wal.prepare_segment()
        (segment,) = wal.directory.glob("*.wal")
        content = segment.read_bytes()
        for path in (segment, wal.directory / "spare.tmp"):
            path.unlink()
            path.write_bytes(content)
        assert wal.missing_files() == {segment}
        wal.rewrite(SnapshotPoint(3, 1), LARGE[:1])
    assert read_log(OsVfs(), wal.directory, OWNER).log.entries == LARGE[:1]


def test_closed_log_has_no_open_files() -> None:
    disk = FaultyDisk(1)
    with open_with_entries(disk) as wal:
        wal.append(LARGE)
        wal.prepare_segment()
    assert disk.open_files == 0


def test_gap_in_entries_is_rejected(tmp_path: Path) -> None:
    with Wal.create(tmp_path / "wal", OWNER, segment_size=SEGMENT_SIZE) as wal:
        wal.append([numbered_entry(1), numbered_entry(2)])
        for entries in (
            [numbered_entry(4)],
            [numbered_entry(0)],
            [numbered_entry(3), numbered_entry(5)],
        ):
            with pytest.raises(ValueError, match="entries"):
                wal.append(entries)
        for point in (SnapshotPoint(3, 0), SnapshotPoint(9, 1)):
            with pytest.raises(ValueError, match="cannot compact"):
                wal.compact(point)
        wal.append([numbered_entry(3)])
    stored_entries = read_log(OsVfs(), wal.directory, OWNER).log.entries
    assert stored_entries == [numbered_entry(1), numbered_entry(2), numbered_entry(3)]
    with pytest.raises(LogUnusableError, match="closed"):
        wal.append([numbered_entry(4)])


def test_existing_log_is_not_replaced(tmp_path: Path) -> None:
    directory = tmp_path / "wal"
    assert stored_identity(OsVfs(), directory) is None
    Wal.create(directory, OWNER, segment_size=SEGMENT_SIZE).close()
    assert stored_identity(OsVfs(), directory) == OWNER
    with pytest.raises(LogExistsError):
        Wal.create(directory, OWNER)


def test_uncreatable_directory_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(LogUnusableError, match="cannot create a log"):
        Wal.create(tmp_path / "file" / "wal", OWNER)


def test_long_log_needs_little_memory() -> None:
    """Committed entries are applied and dropped while the rest is read."""
    disk, log, term = FaultyDisk(1), EMPTY, 1
    with open_or_create(disk) as wal:
        for turn in range(100):
            committed = log.hard_state.commit
            first = log.last_index + 1
            if turn % 4 == 3:
                term, first = term + 1, committed + 1  # a new leader replaces the rest
            entries = [entry(term, index, bytes(50)) for index in range(first, first + 6)]
            state = State(term, vote=0, commit=max(first - 2, committed))
            wal.append(entries, state)
            log = log.append(entries, state)
    applied_entries: list[raft.entry] = []
    max_entries = 0

    def apply_committed(stored_log: StoredLog) -> None:
        nonlocal max_entries
        max_entries = max(max_entries, len(stored_log.entries))
        applied_entries.extend(stored_log.committed_after(len(applied_entries)))
        stored_log.drop(len(applied_entries) - 3)  # keep the last three

    rest = read_log(disk, DIRECTORY, OWNER, apply_committed).log
    assert (rest.last_index, rest.hard_state) == (log.last_index, log.hard_state)
    assert rest.term(rest.first - 1) == log.entries[rest.first - 2].term
    assert tuple(applied_entries + rest.entries[3:]) == log.entries
    assert max_entries < len(log.entries) / 4
    assert log.last_index > 200


def test_replaced_committed_entry_is_rejected() -> None:
    disk = FaultyDisk(1)
    with open_or_create(disk) as wal:
        wal.append([entry(1, index, b"") for index in range(1, 9)], State(term=1, vote=0, commit=8))
        wal.append([entry(1, 9, bytes(3000))])
        wal.append([entry(1, 10, bytes(3000))])
        wal.append([entry(2, 3, b"")])
    with pytest.raises(CorruptionError, match="committed up to 4"):
        read_log(disk, DIRECTORY, OWNER, lambda log: log.drop(4))


def test_file_can_be_checked_after_it_was_closed(tmp_path: Path) -> None:
    """One thread looks for missing files, while another closes a full segment."""
    file = OsVfs().create(tmp_path / "segment")
    file.close()
    assert file.is_at(tmp_path / "segment")
    assert not file.is_at(tmp_path)
