"""The write-ahead log. Appended entries and hard states are on disk when the call returns."""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import count, repeat
from pathlib import Path
from typing import Final

from _sunrpc_stdlib.closeable import Closeable
from kvstore.kvd._generated import raft
from kvstore.kvd.config import DEFAULT_SEGMENT_SIZE
from kvstore.kvd.storage.directory import NewestBatch
from kvstore.kvd.storage.errors import (
    BatchTooLargeError,
    DiskFullError,
    LogExistsError,
    LogUnusableError,
    is_disk_full,
)
from kvstore.kvd.storage.preallocator import Preallocator
from kvstore.kvd.storage.recovery import LogReader, Segment, list_segments, read_log, segment_exists
from kvstore.kvd.storage.segment_format import (
    BATCH_OVERHEAD,
    CONTINUED_SIZE,
    MAX_SEGMENT_SIZE,
    MIN_SEGMENT_SIZE,
    RECORD_HEADER_SIZE,
    SEGMENT_HEADER_SIZE,
    TERM,
    LogOwner,
    NewRecord,
    RecordKind,
    SegmentHeader,
    max_entry_size,
    pack_batch,
    segment_number,
)
from kvstore.kvd.storage.stored_log import SnapshotPoint
from kvstore.kvd.storage.vfs import OsVfs, Vfs

_ENTRY: Final = int(RecordKind.ENTRY)
_HARD_STATE: Final = int(RecordKind.HARD_STATE)
_NO_STATE: Final = raft.hard_state(term=0, vote=0, commit=0)


_STATE_SIZE: Final = 2 * RECORD_HEADER_SIZE + len(_NO_STATE.to_xdr()) + TERM.size
"""Bytes of the records with a hard state and a snapshot point."""
_RESERVED: Final = CONTINUED_SIZE + _STATE_SIZE
"""Bytes kept free in each segment.

They are for a *continued* record, and for the state that the segment's first batch repeats.
"""
_ENTRY_OVERHEAD: Final = len(raft.entry(0, 0, raft.ENTRY_NORMAL, 0, b"").to_xdr()) + 3
"""Bytes of an entry's XDR in addition to its data, including up to three bytes of padding."""


def random_salt() -> int:
    """Return 32 random bits that clients cannot guess."""
    return int.from_bytes(os.urandom(4), "big")


class Wal(Closeable):
    """The log of one node, open for appending. Entries and hard states have the types of raft.x.

    Use it from one thread at a time, except for members that are described as thread-safe. The
    caller must hold the `DirectoryLock` of the data directory.
    """

    @classmethod
    def create(
        cls,
        directory: Path,
        identity: LogOwner,
        *,
        segment_size: int = DEFAULT_SEGMENT_SIZE,
        vfs: Vfs | None = None,
        new_salt: Callable[[], int] = random_salt,
    ) -> Wal:
        """Create an empty log and open it. Its first entry will have index 1.

        `segment_size` is in bytes, from 4 KiB to 64 MiB. Raises `LogExistsError`, `DiskFullError`,
        `LogUnusableError`.
        """
        vfs = vfs or OsVfs()
        try:
            vfs.make_directory(directory)
            # An earlier process may have died between creating the directory and syncing its
            # parent.
            vfs.sync_directory(directory.parent)
            if list_segments(vfs, directory):
                raise LogExistsError(f"{directory}: already holds a log")
            header = SegmentHeader(
                identity,
                number=1,
                first_sequence=1,
                next_index=1,
                size=segment_size,
                salt=new_salt(),
                previous_salt=0,
            )
            _, file = Preallocator(vfs, directory, segment_size).start_segment(header)
            file.close()
            reader = read_log(vfs, directory, identity)
        except OSError as error:
            raise LogUnusableError(f"{directory}: cannot create a log: {error}") from error
        return cls(reader, segment_size=segment_size, new_salt=new_salt)

    def __init__(
        self,
        reader: LogReader,
        *,
        segment_size: int = DEFAULT_SEGMENT_SIZE,
        new_salt: Callable[[], int] = random_salt,
    ) -> None:
        """Reopen the log that `reader` has read, and make sure that all of it is on disk.

        Data that a dead process wrote but did not sync can still be read, even if the disk never
        stored it. So the newest batch is written again and synced before the log is used. All other
        batches were synced before it was written. `segment_size` applies to new segments.

        Raises `LogUnusableError`, and `ValueError` for an invalid `segment_size`.
        """
        if not MIN_SEGMENT_SIZE <= segment_size <= MAX_SEGMENT_SIZE:
            raise ValueError(f"segment_size {segment_size}: use 4096 to {MAX_SEGMENT_SIZE} bytes")
        path, self._header = reader.segments[-1]
        self.directory = path.parent
        self.hard_state = reader.log.hard_state or _NO_STATE
        """The last appended hard state; all fields are 0 if there is none."""
        self.snapshot_point = reader.log.snapshot_point
        """The last entry included in the newest snapshot, or `SnapshotPoint(0, 0)`."""
        self.last_index = reader.log.last_index
        """The index of the newest entry, or that of the snapshot point if there is none."""
        self._vfs = vfs = reader.vfs
        self._new_salt = new_salt
        self._segments = [*reader.segments]
        self._sequence = reader.next_sequence
        """The number of the next batch."""
        self._end = reader.end
        """The offset of the next batch in the newest segment."""
        self._limit = self._header.size - _RESERVED if reader.is_clean else 0
        """The end of the space for batches, or 0 if the next batch must begin a new segment."""
        self._preallocator = Preallocator(vfs, self.directory, segment_size)
        self._failure: str | None = None
        self._recorded_segment = self._header.number
        """The newest segment that was passed to `_on_new_segment`, or 0 for an empty log."""
        self._on_new_segment: Callable[[int], None] = lambda _: None
        self._newest_batch: NewestBatch | None = None
        try:
            vfs.sync_directory(self.directory)
            if reader.tail is not None:
                with closing(vfs.open(reader.tail.path)) as file:
                    file.write(reader.tail.offset, reader.tail.data)
                    file.sync()
            self._file = vfs.open(path)
        except OSError as error:
            raise LogUnusableError(f"{self.directory}: cannot sync the log: {error}") from error

    def record_segments(self, newest_segment: int, callback: Callable[[int], None]) -> None:
        """Register a callback for new segments.

        `newest_segment` is the newest segment that the caller knows of, or 0 for an empty log.
        `callback` is called with a segment's number before the first batch is written to it. A
        caller that stores the number can later detect that the end of the log is missing. For an
        empty log, `callback` is called after the first batch, since there is nothing to lose before
        that. It may raise `OSError`.
        """
        self._recorded_segment = newest_segment
        self._on_new_segment = callback

    def record_batches(self, record: NewestBatch) -> None:
        """Record each batch once it is on disk. The log closes `record` with its own files."""
        if self._newest_batch is not None:
            self._newest_batch.close()
        self._newest_batch = record
        record.write(self._sequence - 1)

    @property
    def newest_segment(self) -> int:
        """The number of the segment to which batches are appended."""
        return self._header.number

    @property
    def size(self) -> int:
        """The size of the segments in bytes, including the spare one. Thread-safe."""
        spare = 0 if self._preallocator.spare is None else self._preallocator.size
        return spare + sum(segment.header.size for segment in tuple(self._segments))

    @property
    def is_unused(self) -> bool:
        """True if the log never had an entry or a term."""
        return self.last_index == 0 and self.hard_state.term == 0

    @property
    def max_entry_data(self) -> int:
        """Maximum size of an entry's data in bytes.

        It is limited because a batch must fit in a segment.
        """
        room = self._largest_batch - BATCH_OVERHEAD - RECORD_HEADER_SIZE - _STATE_SIZE
        return max_entry_size(room) - _ENTRY_OVERHEAD

    def append(
        self,
        entries: Sequence[raft.entry] = (),
        hard_state: raft.hard_state | None = None,
        *,
        restored: SnapshotPoint | None = None,
    ) -> None:
        """Write a snapshot point, entries and a hard state to disk.

        Entries must be consecutive. They follow the log's end, or replace the entries from their
        first index on. `restored` means that a snapshot, which must already be durable, replaces
        the whole log; entries then follow it. Everything is on disk when this returns.

        After a crash, the log contains either all of this or nothing. If the entries do not fit in
        one segment, it may contain only a prefix of them, with the new term and vote.

        An entry that is too large for a segment gets a larger segment, since the leader's segments
        may be larger than this node's.

        Raises `ValueError` if the entries do not continue the log, `LogUnusableError`, and
        `DiskFullError`. After `DiskFullError`, retry this call before any other.
        """
        self._check_usable()
        records: list[NewRecord] = []
        point, last = self.snapshot_point, self.last_index
        # They are equal if an earlier call stored the snapshot point, and then found the disk full.
        if restored is not None and restored != point:
            if restored.index <= point.index:
                raise ValueError(f"snapshot {restored.index} is not newer than {point.index}")
            records.append((RecordKind.RESTORED, restored.index, TERM.pack(restored.term)))
            point, last = restored, restored.index
        if entries:
            first, end = entries[0].index, last
            last = entries[-1].index
            if not point.index < first <= end + 1 or last - first != len(entries) - 1:
                raise ValueError(
                    f"{len(entries)} entries from {first} to {last} do not continue a log that is "
                    f"compacted to {point.index} and ends at {end}"
                )
            records += zip(repeat(_ENTRY), count(first), map(raft.pack_entry, entries))
        if hard_state is not None:
            records.append((_HARD_STATE, 0, raft.pack_hard_state(hard_state)))
        if not records:
            return
        try:
            self._write(records, can_split=len(entries) > 1)
        except BatchTooLargeError:
            self._append_in_two_steps(entries, hard_state, restored)
            return
        self.hard_state = hard_state or self.hard_state
        self.last_index = last
        if point is not self.snapshot_point:
            self._drop_segments(point)

    def _append_in_two_steps(
        self,
        entries: Sequence[raft.entry],
        hard_state: raft.hard_state | None,
        restored: SnapshotPoint | None,
    ) -> None:
        """Append in two steps, because the entries do not fit in one segment.

        The first step includes term and vote, because they must be durable before any entry of that
        term. The last step includes the commit index. So if the disk is full in between, the
        retried append replaces no committed entry.
        """
        half = len(entries) // 2
        first_state = hard_state
        if first_state is not None:
            first_state = raft.hard_state(
                first_state.term, first_state.vote, self.hard_state.commit
            )
        self.append(entries[:half], first_state, restored=restored)
        self.append(entries[half:], hard_state)

    def compact(self, point: SnapshotPoint) -> None:
        """Drop the entries up to `point`, which a durable snapshot includes.

        Do nothing if they were dropped before. Only whole segments are deleted, so some of the
        entries may stay on disk. Raises `ValueError` if `point` is beyond the log's end, and the
        errors of `append`.
        """
        self._check_usable()
        if point.index <= self.snapshot_point.index:
            return
        if point.index > self.last_index:
            raise ValueError(
                f"cannot compact to entry {point.index} of a log that ends at {self.last_index}"
            )
        self._write([(RecordKind.COMPACTED, point.index, TERM.pack(point.term))])
        self._drop_segments(point)

    def missing_files(self) -> set[Path]:
        """Return the log's files that were deleted or replaced externally. Thread-safe.

        The result may include a file that `Wal` is creating or removing concurrently. Raises
        `OSError`.
        """
        segments, record = tuple(self._segments), self._newest_batch
        missing = {segment.path for segment in segments if not segment_exists(self._vfs, segment)}
        if not self._file.is_at(segments[-1].path):
            missing.add(segments[-1].path)
        if record is not None and not record.file.is_at(record.path):
            missing.add(record.path)
        return missing

    def rewrite(self, point: SnapshotPoint, entries: Sequence[raft.entry]) -> None:
        """Rewrite the log, with its term and vote, because files are missing.

        A durable snapshot includes everything up to `point`, and `entries` follow it. A crash
        during this call may leave a log without some entries, so the caller must make sure that no
        node starts with it. Raises the errors of `append`. After `DiskFullError`, retry the call.
        """
        self._check_usable()
        state = raft.hard_state(self.hard_state.term, self.hard_state.vote, point.index)
        self.hard_state, self.snapshot_point, self.last_index = state, point, point.index
        self._limit = 0  # the next batch begins a new segment
        self._segments.clear()
        self.append(entries, state)
        with self._unusable_on_failure("could not remove a segment"):
            for name in self._vfs.names(self.directory):
                path = self.directory / name
                if segment_number(name) and all(path != segment.path for segment in self._segments):
                    with suppress(FileNotFoundError):
                        self._vfs.remove(path)
            with suppress(FileNotFoundError):  # deleted again, which `missing_files` will show
                self._vfs.sync_directory(self.directory)

    # ------------------------------------------------------------------ segments

    @property
    def ready_bytes(self) -> int:
        """The number of bytes that can be appended even if the disk is full. Thread-safe.

        Only one segment counts, because a batch must fit in one: the spare segment if it exists,
        otherwise the current one.
        """
        if self._preallocator.spare is not None:
            return self._largest_batch
        return max(self._limit - self._end, 0)

    @property
    def wants_segment(self) -> bool:
        """True if there is no spare segment, so that `prepare_segment` would create one."""
        return self._preallocator.spare is None

    def prepare_segment(self) -> None:
        """Create the next segment in advance, unless there is one. Thread-safe.

        Without a spare, `append` creates the segment itself and takes longer. Raises
        `DiskFullError`, after which the log remains usable, and `LogUnusableError`.
        """
        self._check_usable()
        with self._unusable_on_failure("could not prepare a segment"):
            self._preallocator.prepare()

    @property
    def _largest_batch(self) -> int:
        return self._preallocator.size - SEGMENT_HEADER_SIZE - _RESERVED

    def _begin_segment(self, size: int) -> None:
        previous = self._header
        header = SegmentHeader(
            previous.identity,
            number=previous.number + 1,
            first_sequence=self._sequence,
            next_index=self.last_index + 1,
            size=size,
            salt=self._new_salt(),
            previous_salt=previous.salt,
        )
        with self._unusable_on_failure("could not begin a segment"):
            path, file = self._preallocator.start_segment(header)
            if self._limit:  # otherwise, nothing more may be written to the old segment
                self._write_continued_record(header.number)
        self._file.close()
        self._file = file
        self._segments.append(Segment(path, header))
        self._header = header
        self._end = SEGMENT_HEADER_SIZE
        self._limit = header.size - _RESERVED

    def _write_continued_record(self, number: int) -> None:
        """Record that the next segment exists, unless the disk is full."""
        record = (RecordKind.CONTINUED, number, b"")
        try:
            self._file.write(self._end, pack_batch(self._sequence, self._header.salt, [record]))
        except OSError as error:
            if not is_disk_full(error):
                raise
        self._file.sync()

    def _record_segment(self) -> None:
        with self._unusable_on_failure("could not record a new segment"):
            try:
                self._on_new_segment(self._header.number)
            except OSError as error:
                if not is_disk_full(error):
                    raise
                raise DiskFullError(
                    f"{self.directory}: no space to record a new segment"
                ) from error
        self._recorded_segment = self._header.number

    def _drop_segments(self, point: SnapshotPoint) -> None:
        """Delete the segments whose entries are all in the snapshot at `point`."""
        self.snapshot_point = point
        # If a segment's `next_index` is N, all earlier segments hold only entries before N.
        while any(segment.header.next_index <= point.index + 1 for segment in self._segments[1:]):
            oldest = self._segments.pop(0)
            with self._unusable_on_failure("could not remove a segment"):
                with suppress(FileNotFoundError):  # it may have been deleted externally
                    self._vfs.remove(oldest.path)
                with suppress(FileNotFoundError):  # and so may the directory
                    self._vfs.sync_directory(self.directory)  # so that a crash leaves no gap

    # ------------------------------------------------------------------ batches

    def _write(self, records: Sequence[NewRecord], *, can_split: bool = False) -> None:
        """Write and sync one batch. Raises `BatchTooLargeError` if it should be split."""
        data = pack_batch(self._sequence, self._header.salt, records)
        if self._end + len(data) > self._limit:
            excess = max(len(data) - self._largest_batch, 0)
            if excess and can_split:
                raise BatchTooLargeError(
                    f"batch of {len(data)} bytes: a segment holds at most {self._largest_batch}"
                )
            self._begin_segment(self._preallocator.size + excess)
        if self._end == SEGMENT_HEADER_SIZE:
            if self._recorded_segment:  # an empty log is recorded only after its first batch
                self._record_segment()
            data = pack_batch(
                self._sequence, self._header.salt, [*self._repeated_records(), *records]
            )
        try:
            self._write_and_sync(data)
        except DiskFullError:
            raise
        except BaseException as error:
            self._fail("could not write and sync a batch", error)
            raise
        self._end += len(data)
        if self._newest_batch is not None:
            self._newest_batch.write(self._sequence)
        self._sequence += 1
        if not self._recorded_segment:
            self._record_segment()

    def _repeated_records(self) -> Iterator[NewRecord]:
        """Yield the records that each new segment repeats, so that older ones can be deleted."""
        yield _HARD_STATE, 0, raft.pack_hard_state(self.hard_state)
        point = self.snapshot_point
        if point.index:
            yield RecordKind.COMPACTED, point.index, TERM.pack(point.term)

    def _write_and_sync(self, data: bytes) -> None:
        try:
            self._file.write(self._end, data)
        except OSError as error:
            if not is_disk_full(error):
                raise
            # Some file systems need free space even to overwrite. Start a new segment for the next
            # batch: its header makes recovery ignore anything left here.
            self._limit = 0
            raise DiskFullError(f"{self.directory}: no space to write a batch") from error
        self._file.sync()

    # ------------------------------------------------------------------ failures

    def _check_usable(self) -> None:
        """Raise `LogUnusableError` if an earlier write or sync failed."""
        if self._failure is not None:
            raise LogUnusableError(
                f"{self.directory}: {self._failure}; restart the node to check the log"
            )

    @contextmanager
    def _unusable_on_failure(self, problem: str) -> Iterator[None]:
        """Make the log unusable if the block fails or is interrupted halfway."""
        try:
            yield
        except DiskFullError:
            raise
        except BaseException as error:
            self._fail(problem, error)
            raise

    def _fail(self, problem: str, error: BaseException) -> None:
        """Make the log unusable. Raises `LogUnusableError` if the error came from the disk."""
        self._failure = f"{problem}: {error}"
        if isinstance(error, OSError):
            self._check_usable()

    def close(self) -> None:
        """Close the files. Everything is already on disk."""
        self._failure = self._failure or "the log is closed"
        self._file.close()
        self._preallocator.close()
        if self._newest_batch is not None:
            self._newest_batch.close()
