"""The log in memory, compared with a list that keeps everything and a disk made of its writes."""

from collections import deque
from itertools import accumulate
from random import Random

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.errors import InvariantError, LogConflictError
from kvstore.kvd.raft.log import Log
from kvstore.kvd.raft.messages import ENTRY_OVERHEAD
from tests.kvstore.kvd.records import entry, members


def size_of(item: raft.entry) -> int:
    return ENTRY_OVERHEAD + len(item.data)


class Model:
    """A `Log`, and lists in which position i holds entry i. Each step changes both alike."""

    def __init__(self, rng: Random) -> None:
        self.rng, self.log = rng, Log()
        self.entries = [entry(0, term=0)]
        self.base = self.committed = 0
        self.disk = self.entries.copy()
        self.snapshot: raft.snapshot_metadata | None = None
        """A snapshot that is in no write yet."""
        self.writes: deque[tuple[raft.snapshot_metadata | None, list[raft.entry]]] = deque()
        """Each write in progress, with the content of the disk after it."""

    def _leaders_log(self, shared: int) -> list[raft.entry]:
        """Return a log that goes on after `shared`. With so few choices, old entries come back."""
        entries, choice = self.entries[: shared + 1], self.rng.choice
        for _ in range(self.rng.randrange(1, 5)):
            term = entries[-1].term + choice((0, 0, 1))
            entries.append(entry(len(entries), choice((b"", b"data")), term=term, kind=term % 2))
        return entries

    def merge(self) -> None:
        shared = self.rng.randrange(self.base, len(self.entries))
        theirs = self._leaders_log(shared)
        batch = theirs[self.rng.randint(self.base, shared) + 1 :]
        conflicts = [a.index for a, b in zip(self.entries, theirs, strict=False) if a != b]
        if conflicts and conflicts[0] <= self.committed:
            with pytest.raises(LogConflictError):
                self.log.merge(batch)
            return
        self.log.merge(batch)
        if conflicts or len(theirs) > len(self.entries):
            self.entries = theirs

    def install(self) -> None:
        self.entries = self._leaders_log(self.committed)
        self.base = self.committed = self.entries[-1].index
        self.snapshot = raft.snapshot_metadata(self.base, self.entries[-1].term, members(1))
        self.log.replace_with(self.snapshot)

    def commit(self) -> None:
        index = self.rng.randrange(len(self.entries))
        self.committed = max(self.committed, index)
        self.log.commit(index)

    def compact(self) -> None:
        applied = min(self.committed, self.log.durable)
        if applied >= self.base:
            self.log.applied = applied
            self.base = self.rng.randint(self.base, applied)
            self.log.compact(self.base)

    def begin_write(self) -> None:
        disk = self.writes[-1][1] if self.writes else self.disk
        if self.snapshot is not None:
            disk = self.entries[: self.snapshot.index + 1]
        if batch := self.log.begin_write():
            disk = [*disk[: batch[0].index], *batch]
        assert disk == self.entries
        assert self.log.handed_out == disk[-1].index
        self.writes.append((self.snapshot, disk))
        self.snapshot = None

    def end_write(self) -> None:
        if self.writes:
            snapshot, self.disk = self.writes.popleft()
            self.log.end_write(snapshot)

    def check_marks(self) -> None:
        log, last = self.log, self.entries[-1]
        assert (log.base, log.committed) == (self.base, self.committed)
        assert (log.last_index, log.last_term) == (last.index, last.term)
        assert log.size_in_memory() == sum(map(size_of, self.entries[self.base + 1 :]))
        # A durable entry is on the disk, however many of the writes in progress survive a crash.
        assert log.durable <= last.index
        for disk in (self.disk, *(disk for _, disk in self.writes)):
            assert disk[: log.durable + 1] == self.entries[: log.durable + 1]
        is_installing = self.snapshot is not None or any(snapshot for snapshot, _ in self.writes)
        assert (log.snapshot is not None) == is_installing
        if not (self.writes or is_installing):
            assert log.durable == log.handed_out

    def check_queries(self) -> None:
        log, rng, kept = self.log, self.rng, self.entries[self.base :]
        index = rng.randint(self.base - 1, len(self.entries))
        term = rng.randint(kept[0].term - 1, kept[-1].term + 1)
        assert log.has(index, term) == ((index, term) in [(item.index, item.term) for item in kept])
        shared = [item.index for item in kept if item.index <= index and item.term <= term]
        assert log.last_possibly_shared(index, term) == max(shared, default=self.base - 1)

        after, last, limit = rng.choice(kept).index, rng.choice(kept).index, rng.randrange(120)
        span = self.entries[after + 1 : last + 1]
        fitting = sum(total <= limit for total in accumulate(map(size_of, span)))
        assert [*log.between(after, last)] == span
        assert [*log.between(after, last, limit)] == span[: fitting or 1]
        assert log.member_changes(after, last) == [item.index for item in span if item.type]
        for outside in ((self.base - 1, last), (after, len(self.entries))):
            with pytest.raises(InvariantError):
                log.between(*outside)
        assert log.term(after) == self.entries[after].term
        with pytest.raises(InvariantError):
            log.term(self.base - 1)


@pytest.mark.parametrize("seed", range(10))
def test_log_matches_model(seed: int) -> None:
    model = Model(Random(seed))  # noqa: S311 (repeatable on purpose)
    weights = {
        "merge": 12,
        "install": 1,
        "commit": 4,
        "compact": 2,
        "begin_write": 6,
        "end_write": 7,
    }
    for step in model.rng.choices([*weights], [*weights.values()], k=500):
        getattr(model, step)()
        model.check_marks()
        model.check_queries()
