"""The terms of the applied log entries, which let two members compare their histories.

Committed entries are never replaced, so the histories of two members differ only in length. If they
contradict each other, a member has lost committed entries. Either it ran on an old copy of its data
directory, or its disk lost the end of the log. A majority without these entries has then committed
others in their place.
"""

from collections.abc import Iterator
from typing import NamedTuple

from kvstore.kvd._generated import raft


def pack_timestamp(unix_ns: int) -> bytes:
    """Return the data of a leader's first entry: the time of its election in microseconds."""
    return (unix_ns // 1000).to_bytes(8, "big")


class TermHistory(NamedTuple):
    """The terms that have entries up to `last`, oldest first."""

    terms: tuple[raft.term_start, ...] = ()
    last: int = 0

    def terms_with(self, entry: raft.entry, revision: int) -> tuple[raft.term_start, ...]:
        """Return `terms` plus the term started by `entry`, the next entry after `last`."""
        time = int.from_bytes(entry.data[:8], "big")
        start = raft.term_start(entry.term, entry.index, time, revision)
        # A full list drops its oldest term.
        return (*self.terms[1 - raft.TERMS_MAX :], start)

    def divergence(self, other: TermHistory) -> raft.term_start | None:
        """Return the first term that only one history has, or None if they do not conflict."""
        differing = [*self._missing_in(other), *other._missing_in(self)]
        # If all of them begin after the end of the shorter history, that member is merely behind.
        if any(start.index <= min(self.last, other.last) for start in differing):
            return min(differing, key=lambda start: start.index)
        return None

    def _missing_in(self, other: TermHistory) -> Iterator[raft.term_start]:
        # A full list has dropped its oldest terms, so their absence proves nothing.
        oldest_index = other.terms[0].index if len(other.terms) == raft.TERMS_MAX else 0
        for start in self.terms:
            if start.index >= oldest_index and start not in other.terms:
                yield start
