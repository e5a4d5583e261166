"""Recovery of the log at startup. It reads every byte, one segment after the other.

If the last batch has a wrong checksum, it is either an unfinished write or was damaged later. An
unfinished batch was never acknowledged and can be dropped. Dropping a damaged one would silently
undo an acknowledged write or a vote. Three facts help to distinguish them:

A batch is written only after the previous one is on disk, so no valid batch follows an unfinished
one.

The file is zero-filled in advance, so an unfinished batch has a *hole*. Either a sector never
reached the disk, so the batch's bytes in it are still zero, or the process was killed mid-write, so
everything from some byte to the end of the segment is zero. A complete batch has no hole: it begins
with a magic number, ends with a trailer, and holds no whole sector of zeros.

Damage that writes zeros leaves a hole, too. But the data directory records the last complete batch
(`read_newest_batch`).
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from kvstore.kvd.storage.directory import read_newest_batch
from kvstore.kvd.storage.errors import (
    CorruptionError,
    LogNotFoundError,
    StorageError,
    UnsupportedFormatError,
    WrongOwnerError,
)
from kvstore.kvd.storage.segment_format import (
    SECTOR,
    SEGMENT_HEADER_SIZE,
    SPACED,
    Batch,
    DamagedDataError,
    LogOwner,
    OtherFormatError,
    SegmentHeader,
    all_zero,
    find_batch,
    read_batch,
    segment_number,
    unpack_segment_header,
)
from kvstore.kvd.storage.stored_log import StoredLog
from kvstore.kvd.storage.vfs import Vfs

log = logging.getLogger(__name__)


class Segment(NamedTuple):
    """A segment on disk."""

    path: Path
    header: SegmentHeader


class Tail(NamedTuple):
    """The newest valid batch in the log, at `offset` of a segment.

    `Wal` writes it again, to make sure that it is on disk.
    """

    path: Path
    offset: int
    data: bytes


def keep_all_entries(_: StoredLog) -> None:
    """Do nothing, so that all entries stay in memory."""


def read_log(
    vfs: Vfs,
    directory: Path,
    identity: LogOwner,
    on_segment: Callable[[StoredLog], None] = keep_all_entries,
) -> LogReader:
    """Read a whole log without changing it. `on_segment` is as in `LogReader.read`.

    Unless the log is empty, it must include the newest batch that is recorded in the data
    directory, the parent of `directory`. Raises `LogNotFoundError`, `WrongOwnerError`,
    `UnsupportedFormatError`, `CorruptionError`, `OSError`.
    """
    segments = list_segments(vfs, directory)
    if not segments:
        raise LogNotFoundError(f"{directory}: no log found")
    for segment in segments:
        if segment.header.identity != identity:
            raise WrongOwnerError(
                f"{segment.path}: written by node {segment.header.identity.node_id} of cluster "
                f"{segment.header.identity.cluster_id:016x}, opened as node {identity.node_id} of "
                f"cluster {identity.cluster_id:016x}; use a separate directory for each node"
            )
    reader = LogReader(vfs, segments, read_newest_batch(vfs, directory.parent))
    reader.read(on_segment)
    return reader


def salvage(vfs: Vfs, directory: Path) -> Iterator[LogReader]:
    """Yield the parts of a log that can be read, without the entries' data.

    After damage, the next part begins with the next segment. Raises `UnsupportedFormatError`,
    `OSError`.
    """
    segments = []
    for number, path in _list_segment_files(vfs, directory):
        with suppress(CorruptionError):  # `LogReader` notices the gap
            segments.append(_read_header(vfs, number, path))
    newest_batch = read_newest_batch(vfs, directory.parent)
    while segments:
        reader = LogReader(vfs, segments, newest_batch, is_salvaging=True, with_data=False)
        reader.read()
        yield reader
        segments = segments[reader.segments_read :]


def stored_identity(vfs: Vfs, directory: Path) -> LogOwner | None:
    """Return the cluster and node to which a log belongs, or None if there is no log.

    Raises `CorruptionError`, `UnsupportedFormatError`.
    """
    segments = list_segments(vfs, directory)
    return segments[0].header.identity if segments else None


def list_segments(vfs: Vfs, directory: Path) -> list[Segment]:
    """Return the segments in order, after checking their headers.

    Raises `UnsupportedFormatError`, and `CorruptionError` if a header is damaged or a segment
    between two others is missing.
    """
    numbered = _list_segment_files(vfs, directory)
    for (previous, _), (number, path) in pairwise(numbered):
        if number != previous + 1:
            raise CorruptionError(
                path, offset=0, problem=f"segment {previous + 1:016x} before this one is missing"
            )
    return [_read_header(vfs, number, path) for number, path in numbered]


def _list_segment_files(vfs: Vfs, directory: Path) -> list[tuple[int, Path]]:
    return sorted(
        (number, directory / name)
        for name in vfs.names(directory)
        if (number := segment_number(name)) is not None
    )


def segment_exists(vfs: Vfs, segment: Segment) -> bool:
    """Return False if a segment was deleted or replaced. Raises `OSError`."""
    try:
        return _read_header(vfs, segment.header.number, segment.path) == segment
    except StorageError, FileNotFoundError:
        return False


def _read_header(vfs: Vfs, number: int, path: Path) -> Segment:
    with closing(vfs.open(path)) as file:
        sector = file.read(0, SEGMENT_HEADER_SIZE)
    try:
        header = unpack_segment_header(sector)
    except DamagedDataError as error:
        raise CorruptionError(path, error.start, error.problem) from None
    except OtherFormatError as error:
        raise _unsupported_format_error(path, 0, error) from None
    if header.name != path.name:
        raise CorruptionError(
            path, offset=0, problem=f"the file was named {header.name} when it was written"
        )
    return Segment(path, header)


def _unsupported_format_error(
    path: Path, offset: int, error: OtherFormatError
) -> UnsupportedFormatError:
    return UnsupportedFormatError(
        f"{path}: at offset {offset}: {error}; run the version that wrote it"
    )


class LogReader:
    """Reads segments batch by batch. The log must include the batch `newest_batch`.

    While salvaging, `read` stops at the first damage, and stores it in `damage` instead of raising
    it.
    """

    def __init__(
        self,
        vfs: Vfs,
        segments: Sequence[Segment],
        newest_batch: int = 0,
        *,
        is_salvaging: bool = False,
        with_data: bool = True,
    ) -> None:
        """Prepare to read. `with_data` is as in `StoredLog`."""
        first_header = segments[0].header
        self.vfs = vfs
        self.segments = segments
        self.log = StoredLog(first_header.next_index, with_data=with_data)
        self.next_sequence = first_header.first_sequence
        """The number of the next batch."""
        self.end = SEGMENT_HEADER_SIZE
        """The offset for the next batch in the last segment."""
        self.is_clean = True
        """True if there are only zeros from `end` on, so that a new batch can be written there."""
        self.tail: Tail | None = None
        self.damage: CorruptionError | None = None
        self.segments_read = 0
        """The number of segments that were read, including one that is damaged."""
        self._newest_batch = newest_batch
        self._previous_salt = first_header.previous_salt
        self._is_salvaging = is_salvaging

    def read(self, on_segment: Callable[[StoredLog], None] = keep_all_entries) -> None:
        """Read all segments once, and call `on_segment` with `log` after each of them.

        The callback may apply committed entries and drop them, so that a long log needs no more
        memory than a short one.
        """
        try:
            following = [*self.segments[1:], None]
            for segment, next_segment in zip(self.segments, following, strict=True):
                self._check_continuity(segment)
                self.segments_read += 1
                self._read_segment(segment, next_segment)
                on_segment(self.log)
            if not self._is_salvaging:
                self._check_start()
        except CorruptionError as damage:
            self._handle_damage(damage)

    def _handle_damage(self, damage: CorruptionError) -> None:
        """Raise `damage`. While salvaging, store the first one instead."""
        if not self._is_salvaging:
            raise damage
        self.damage = self.damage or damage

    def _check_continuity(self, segment: Segment) -> None:
        """Check that `segment` continues where the previous one ends."""
        header = segment.header
        start = (header.first_sequence, header.next_index, header.previous_salt)
        if start != (self.next_sequence, self.log.last_index + 1, self._previous_salt):
            raise CorruptionError(
                segment.path,
                offset=0,
                problem=f"begins with batch {header.first_sequence} and entry {header.next_index}, "
                f"and does not continue from batch {self.next_sequence - 1} and entry "
                f"{self.log.last_index}, where the segment before it ends",
            )
        self._previous_salt = header.salt

    def _read_segment(self, segment: Segment, next_segment: Segment | None) -> None:
        """Replay the batches of one segment."""
        path, header = segment
        with closing(self.vfs.open(path)) as file:
            data = file.read(0, header.size)
        if len(data) < header.size:  # not due to a crash, since segments get their full size first
            problem = f"the file was truncated here; it had {header.size} bytes"
            self._handle_damage(CorruptionError(path, len(data), problem))
            data = data.ljust(header.size, b"\0")
        for batch in self._read_batches(segment, next_segment, data):
            self._apply_batch(segment, batch, data)
            self.end = batch.end
        if next_segment is None:
            self.is_clean = all_zero(data, self.end, len(data))
            if not self.is_clean:
                log.warning("%s: ignoring an unfinished write at offset %d", path, self.end)

    def _read_batches(
        self, segment: Segment, next_segment: Segment | None, data: bytes
    ) -> Iterator[Batch]:
        path, header = segment
        self.end = SEGMENT_HEADER_SIZE
        # Batches with the next segment's first sequence number or a higher one were never
        # acknowledged.
        while next_segment is None or self.next_sequence < next_segment.header.first_sequence:
            try:
                batch = read_batch(data, self.end, self.next_sequence, header.salt)
            except DamagedDataError as damage:
                if next_segment is not None or not _is_torn(data, damage, header.salt):
                    raise CorruptionError(path, damage.start, damage.problem) from None
                batch = None
            if batch is None:
                # If the next batch is the first one, the log is empty. Only the caller knows
                # whether that is allowed.
                if next_segment is None and not 1 < self.next_sequence <= self._newest_batch:
                    return
                problem = f"the log is damaged or truncated: batch {self.next_sequence} is missing"
                raise CorruptionError(path, self.end, problem)
            yield batch
            self.next_sequence += 1

    def _apply_batch(self, segment: Segment, batch: Batch, data: bytes) -> None:
        path = segment.path
        for record in batch.records:
            try:
                # `payload` returns it without spacers, so the kind must not have that flag either.
                self.log.apply(record.kind & ~SPACED, record.index, record.payload(data))
            except ValueError as error:
                raise CorruptionError(path, record.offset, str(error)) from None
            except OtherFormatError as newer_format_error:
                raise _unsupported_format_error(path, record.offset, newer_format_error) from None
        self.tail = Tail(path, batch.offset, data[batch.offset : batch.end])

    def _check_start(self) -> None:
        """Check that no segment that the log still needs has been deleted."""
        path, header = self.segments[0]
        last_missing_index, compacted = self.log.last_missing_index, self.log.snapshot_point.index
        if last_missing_index > compacted:
            raise CorruptionError(
                path,
                offset=0,
                problem=f"the log begins with entry {last_missing_index + 1}, but is compacted "
                f"only to {compacted}: older segments are missing",
            )
        if self.log.hard_state is None and header.number > 1:
            raise CorruptionError(
                path, offset=0, problem="older segments are missing, and with them the node's vote"
            )


def _is_torn(data: bytes, damage: DamagedDataError, salt: int) -> bool:
    """Return True if `damage` in the log's last segment is an unfinished write.

    `data` is the whole segment, and `damage` the first invalid part of its last batch.
    """
    # If the damage starts after the batch's header, the header is valid, so search after it.
    search_start = (
        damage.batch_offset + 1 if damage.start > damage.batch_offset else damage.batch_offset
    )
    if find_batch(data, search_start, salt) is not None:
        return False
    # If the process was killed while writing this part, the last byte of the part is still zero,
    # and so is everything after it.
    if all_zero(data, damage.end - 1, len(data)):
        return True
    first = damage.start - damage.start % SECTOR
    return any(
        all_zero(data, max(sector, damage.batch_offset), min(sector + SECTOR, len(data)))
        for sector in range(first, damage.end, SECTOR)
    )
