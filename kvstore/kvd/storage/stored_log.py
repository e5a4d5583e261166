"""The content of a log, built from its records."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.kvd._generated import raft
from kvstore.kvd.storage.segment_format import TERM, OtherFormatError, RecordKind

_ENTRY: Final = int(RecordKind.ENTRY)
_DATA_LENGTH_OFFSET: Final = 24
"""Offset of the data's length field in an XDR-encoded entry."""


@dataclass(frozen=True, slots=True)
class SnapshotPoint:
    """The last entry that a snapshot includes. `SnapshotPoint(0, 0)` means no snapshot."""

    index: int
    term: int


class StoredLog:
    """The entries after the latest snapshot point, and the hard state.

    `first` is the index of the first entry in `entries`, or of the next one if there is none.
    `term_before` is the term of the entry before it, 0 if that is unknown.
    """

    def __init__(self, next_index: int, *, with_data: bool = True) -> None:
        """Start without entries. Those before `next_index` were in deleted segments.

        If `with_data` is False, entries are stored without their data, to save memory.
        """
        self.snapshot_point = SnapshotPoint(0, 0)
        self.hard_state: raft.hard_state | None = None
        self.first = next_index
        self.term_before = 0
        self.entries: list[raft.entry] = []
        self.last_missing_index = next_index - 1
        """The index of the last entry that was in a deleted segment, or 0 if there is none."""
        self._with_data = with_data
        self._compacted_index = 0
        """Entries up to this index were compacted or dropped, so no record may replace them."""

    @property
    def last_index(self) -> int:
        """The index of the newest entry, or that of the snapshot point if there is none."""
        return self.first + len(self.entries) - 1

    @property
    def last_term(self) -> int:
        """The term of the newest entry or of the snapshot point, 0 if it is unknown."""
        return self.entries[-1].term if self.entries else self.term_before

    @property
    def is_unused(self) -> bool:
        """True if the log never had an entry or a term."""
        return self.last_index == 0 and (self.hard_state is None or self.hard_state.term == 0)

    def term(self, index: int) -> int | None:
        """Return the term of an entry, 0 if it is unknown, or None if the log lacks the entry."""
        position = index - self.first
        if position == -1:
            return self.term_before
        return self.entries[position].term if 0 <= position < len(self.entries) else None

    @property
    def committed(self) -> int:
        """The index of the newest entry that is committed according to the hard state."""
        return 0 if self.hard_state is None else min(self.hard_state.commit, self.last_index)

    def committed_after(self, index: int) -> Sequence[raft.entry]:
        """Return the committed entries after `index`, or () if the first of them is missing."""
        start = index + 1 - self.first
        return () if start < 0 else self.entries[start : max(self.committed + 1 - self.first, 0)]

    def drop(self, index: int) -> None:
        """Free the memory of the committed entries up to `index`."""
        index = min(index, self.committed)
        if index >= self.first:
            self._start_after(index, self.entries[index - self.first].term)

    def restore(self, point: SnapshotPoint) -> None:
        """Replace the log with a snapshot."""
        self.snapshot_point = point
        self.entries.clear()
        self.last_missing_index = point.index
        self._start_after(point.index, point.term)

    def _start_after(self, index: int, term: int) -> None:
        del self.entries[: index + 1 - self.first]
        self.first = index + 1
        self.term_before = term
        self._compacted_index = index

    def apply(self, kind: int, index: int, payload: bytes) -> None:
        """Apply one record.

        Raises `OtherFormatError` for an unknown record kind, or `ValueError` if the record
        contradicts earlier ones.
        """
        if kind == _ENTRY:  # checked first, since most records are entries
            self._append_entry(index, payload)
            return
        match kind:
            case RecordKind.HARD_STATE:
                self.hard_state = raft.hard_state.from_xdr(payload)
            case RecordKind.COMPACTED:
                point = _snapshot_point(index, payload)
                if not self.snapshot_point.index <= index <= self.last_index:
                    raise ValueError(f"cannot compact to entry {index}: {self._bounds}")
                self.snapshot_point = point
                self._compacted_index = max(self._compacted_index, index)
                if index >= self.first - 1:
                    self._start_after(index, point.term)
            case RecordKind.RESTORED:
                point = _snapshot_point(index, payload)
                if index <= self.snapshot_point.index:
                    raise ValueError(f"cannot restore a snapshot at entry {index}: {self._bounds}")
                self.restore(point)
            case RecordKind.CONTINUED:
                # `LogReader` gets to this record only if the next segment is missing.
                raise ValueError(
                    f"the next segment {index:016x} is missing or belongs to another log"
                )
            case unknown_kind:
                raise OtherFormatError(f"unknown record kind {unknown_kind}")

    def _append_entry(self, index: int, payload: bytes) -> None:
        position = index - self.first
        if index <= self._compacted_index or position > len(self.entries):
            raise ValueError(f"cannot continue with entry {index}: {self._bounds}")
        if position < len(self.entries):
            del self.entries[max(position, 0) :]
            if position < 0:  # the entry also replaces entries in deleted segments
                self.first, self.term_before, self.last_missing_index = index, 0, index - 1
        if not self._with_data:
            # Cut off the data, and set its length to 0.
            payload = payload[:_DATA_LENGTH_OFFSET].ljust(_DATA_LENGTH_OFFSET + 4, b"\0")
        self.entries.append(raft.entry.from_xdr(payload))

    @property
    def _bounds(self) -> str:
        return f"the log is committed up to {self._compacted_index} and ends at {self.last_index}"


def _snapshot_point(index: int, payload: bytes) -> SnapshotPoint:
    if len(payload) != TERM.size:
        raise ValueError(f"snapshot point with a term of {len(payload)} bytes")
    return SnapshotPoint(index, TERM.unpack(payload)[0])
