"""The newest part of the replicated log, in memory. The core never reads the disk.

Two rows of marks move along it, each the index of the last entry in that state:

    durable <= handed_out <= last_index                  the way to the disk
    applied <= applying <= committed <= last_index       the way to the state machine
"""

from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from operator import attrgetter

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.errors import InvariantError, LogConflictError
from kvstore.kvd.raft.messages import ENTRY_OVERHEAD


class Log:
    """The entries after `base`. Those up to `base` are committed, and no longer in memory."""

    def __init__(self, index: int = 0, term: int = 0, entries: Iterable[raft.entry] = ()) -> None:
        """Restore the log from disk. `entries` follow the entry at `index` with `term`."""
        self.base = self.last_index = index
        # Position 0 of both lists stands for the entry at `base`.
        self._entries = [_placeholder(index, term)]
        self._offsets = array("Q", [0])
        self.extend(entries)
        self.durable = self.handed_out = self.last_index
        self.applied = self.applying = self.committed = index
        # For each write in progress, what `durable` will be when it ends.
        self._write_ends: deque[int] = deque()
        self.snapshot: raft.snapshot_metadata | None = None
        """A snapshot that has replaced the log here, but not yet on disk."""
        self.sendable: raft.snapshot_metadata | None = None
        """The newest snapshot on disk, if all entries after it are in memory."""
        self.wants_snapshot = False
        """True if a follower is waiting for a `sendable` snapshot."""

    # ------------------------------------------------------------------ reading

    @property
    def last_term(self) -> int:
        """The term of the newest entry."""
        return self._entries[-1].term

    def term(self, index: int) -> int:
        """Return the term of an entry from `base` to `last_index`."""
        if index < self.base:
            raise InvariantError(f"entry {index} is no longer in memory")
        return self._entries[index - self.base].term

    def has(self, index: int, term: int) -> bool:
        """Return True if this entry is here. Two logs that have it are equal up to it (§3.5)."""
        return self.base <= index <= self.last_index and self.term(index) == term

    def last_possibly_shared(self, index: int, term: int) -> int:
        """Return the last index at which a log that ends with this entry can agree with this one.

        That log has no later term, so whole terms are skipped. The result is below `base` if the
        logs part before that.
        """
        count = bisect_right(self._entries, term, key=attrgetter("term"))
        return min(index, self.base + count - 1)

    def between(self, after: int, last: int, max_size: int | None = None) -> Sequence[raft.entry]:
        """Return entries `after` + 1 to `last`: those that fit in `max_size`, but at least one."""
        if last <= after:
            return ()
        if after < self.base or last > self.last_index:
            raise InvariantError(f"entries {after + 1} to {last} are not all in memory")
        start, end = after - self.base + 1, last - self.base + 1
        if max_size is not None:
            end = bisect_right(self._offsets, self._offsets[start - 1] + max_size, start + 1, end)
        return self._entries[start:end]

    def member_changes(self, after: int, last: int) -> list[int]:
        """Return the indices of the membership changes among the entries `after` + 1 to `last`."""
        entries = self.between(after, last)
        return [entry.index for entry in entries if entry.type != raft.ENTRY_NORMAL]

    def offset(self, index: int) -> int:
        """Return a running total of bytes up to an entry, or up to `base` if that is later."""
        return self._offsets[index - self.base if index > self.base else 0]

    def size(self) -> int:
        """Return the size of all entries since the start, including those that were dropped."""
        return self._offsets[-1]

    def size_in_memory(self) -> int:
        """Return the size of the entries after `base`."""
        return self._offsets[-1] - self._offsets[0]

    # ------------------------------------------------------------------ changing

    def extend(self, entries: Iterable[raft.entry]) -> None:
        """Add entries that follow the last one."""
        offset = self._offsets[-1]
        for entry in entries:
            offset += ENTRY_OVERHEAD + len(entry.data)
            self._offsets.append(offset)
            self._entries.append(entry)
        self.last_index = self._entries[-1].index

    def merge(self, entries: Sequence[raft.entry]) -> None:
        """Add a leader's entries, whose predecessor is here. Raises `LogConflictError`.

        Only a conflict removes entries (§3.5), so a delayed append cannot shorten the log.
        """
        for position, entry in enumerate(entries):
            if entry.index <= self.last_index:
                own = self._entries[entry.index - self.base]
                if own == entry:
                    continue
                if entry.index <= self.committed:
                    raise LogConflictError(entry.index)
                self._cut_after(entry.index - 1)
            self.extend(entries[position:])
            return

    def replace_with(self, snapshot: raft.snapshot_metadata) -> None:
        """Drop all entries, and continue after a snapshot that is ahead of `committed` (§5.1)."""
        self._cut_after(self.committed)
        self._entries = [_placeholder(snapshot.index, snapshot.term)]
        del self._offsets[:-1]
        self.base = self.last_index = self.handed_out = snapshot.index
        self.applying = self.committed = snapshot.index
        self.snapshot, self.sendable = snapshot, None

    def _cut_after(self, index: int) -> None:
        """Drop the entries after `index`. No write that has begun vouches for their successors."""
        kept = index - self.base + 1
        del self._entries[kept:], self._offsets[kept:]
        self.last_index = index
        self.handed_out = min(self.handed_out, index)
        self.durable = min(self.durable, index)
        self._write_ends = deque(min(end, index) for end in self._write_ends)

    def commit(self, index: int) -> None:
        """Record that this log's entries up to `index` are committed."""
        self.committed = max(self.committed, index)

    def commit_if_present(self, index: int, term: int) -> None:
        """Record that an entry is committed, unless this log lacks it or has another there."""
        if self.has(index, term):
            self.commit(index)

    # ------------------------------------------------------------------ the disk

    def begin_write(self) -> Sequence[raft.entry]:
        """Return the entries that no earlier write has."""
        entries = self._entries[self.handed_out - self.base + 1 :]
        self.handed_out = self.last_index
        self._write_ends.append(self.last_index)
        return entries

    def end_write(self, snapshot: raft.snapshot_metadata | None) -> None:
        """Record that the oldest write in progress, which had this snapshot, is durable."""
        self.durable = self._write_ends.popleft()
        if snapshot is not None:
            self.applied = snapshot.index
            if snapshot is self.snapshot:
                self.snapshot = None

    # ------------------------------------------------------------------ compaction

    def snapshot_made(self, snapshot: raft.snapshot_metadata | None) -> None:
        """Record the newest durable snapshot, or that there is none."""
        if snapshot is None:
            self.sendable = None
        elif snapshot.index >= self.base:
            self.sendable, self.wants_snapshot = snapshot, False

    def compact(self, index: int) -> None:
        """Drop the entries up to `index`, which must be applied, from memory."""
        if index > self.applied:
            raise InvariantError(f"entry {index} cannot be dropped before it is applied")
        self._entries[: index - self.base + 1] = [_placeholder(index, self.term(index))]
        del self._offsets[: index - self.base]
        self.base = index
        if self.sendable is not None and self.sendable.index < index:
            self.sendable = None


def _placeholder(index: int, term: int) -> raft.entry:
    return raft.entry(term, index, raft.ENTRY_NORMAL, command_version=0, data=b"")
