"""A model of a log's content as a plain list, and functions that read a real log into it."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from kvstore.kvd._generated import raft
from kvstore.kvd.storage.recovery import LogReader, read_log, stored_identity
from kvstore.kvd.storage.segment_format import MIN_SEGMENT_SIZE, LogOwner
from kvstore.kvd.storage.stored_log import SnapshotPoint
from kvstore.kvd.storage.vfs import OsVfs
from kvstore.kvd.storage.wal import Wal
from tests.kvstore.kvd.storage.faulty_disk import FaultyDisk

DIRECTORY = Path("/data/wal")
OWNER = LogOwner(cluster_id=0x1122334455667788, node_id=3)


@dataclass(frozen=True)
class LogContent:
    """The entries after `snapshot_point`, in order, and the hard state."""

    snapshot_point: SnapshotPoint
    entries: tuple[raft.entry, ...]
    hard_state: raft.hard_state

    @property
    def last_index(self) -> int:
        return self.snapshot_point.index + len(self.entries)

    def append(
        self,
        entries: Sequence[raft.entry],
        hard_state: raft.hard_state | None = None,
        restored: SnapshotPoint | None = None,
    ) -> LogContent:
        log = self if restored is None else replace(self, snapshot_point=restored, entries=())
        if entries:
            remaining_entries = tuple(
                entry for entry in log.entries if entry.index < entries[0].index
            )
            log = replace(log, entries=remaining_entries + tuple(entries))
        return log if hard_state is None else replace(log, hard_state=hard_state)

    def compact(self, point: SnapshotPoint) -> LogContent:
        remaining_entries = tuple(entry for entry in self.entries if entry.index > point.index)
        return replace(self, snapshot_point=point, entries=remaining_entries)


def content_of(reader: LogReader) -> LogContent:
    log = reader.log
    assert log.first == log.snapshot_point.index + 1
    assert [entry.index for entry in log.entries] == list(range(log.first, log.last_index + 1))
    return LogContent(log.snapshot_point, tuple(log.entries), log.hard_state or EMPTY.hard_state)


def read_content(disk: FaultyDisk) -> LogContent:
    """Return the log that a new process would read."""
    return content_of(read_log(disk, DIRECTORY, OWNER))


EMPTY = LogContent(SnapshotPoint(0, 0), (), raft.hard_state(term=0, vote=0, commit=0))


def entry(term: int, index: int, data: bytes) -> raft.entry:
    return raft.entry(term=term, index=index, type=raft.ENTRY_NORMAL, command_version=1, data=data)


def open_or_create(disk: FaultyDisk) -> Wal:
    """Open the log with the smallest possible segments."""

    def new_salt() -> int:
        return disk.random.getrandbits(32)

    if stored_identity(disk, DIRECTORY) is None:
        return Wal.create(
            DIRECTORY, OWNER, segment_size=MIN_SEGMENT_SIZE, vfs=disk, new_salt=new_salt
        )
    return Wal(read_log(disk, DIRECTORY, OWNER), segment_size=MIN_SEGMENT_SIZE, new_salt=new_salt)


def reopen_log(directory: Path, identity: LogOwner = OWNER) -> Wal:
    """Reopen a log on the real file system."""
    return Wal(read_log(OsVfs(), directory, identity))
