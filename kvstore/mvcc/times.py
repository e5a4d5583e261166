"""The times at which revisions were created."""

from __future__ import annotations

from array import array
from bisect import bisect_left
from itertools import compress
from operator import ne
from typing import TYPE_CHECKING, Final

from kvstore._generated import snapshot

if TYPE_CHECKING:
    from collections.abc import Iterable

_SKEW: Final = 5
"""Tolerated clock skew between hosts, in seconds. Larger skew can make revision times go back."""

_MAX_REMAINING: Final = snapshot.SNAPSHOT_TIMES_MAX * 3 // 4
"""Maximum number of records that remain when a full table is thinned out."""


class RevisionTimes:
    """A table of the times at which revisions were created.

    Each record has a revision and a Unix time in seconds. The revisions after that one, up to and
    including the revision of the next record, were created at that time. Times can go backwards,
    because the wall clock may be adjusted. The table has room for 65,536 records. When it is full,
    it drops some that are older than an hour. The times of their revisions may then be wrong by up
    to 1/2048 of their age.
    """

    def __init__(self, revisions: Iterable[int] = (), seconds: Iterable[int] = ()) -> None:
        """Start empty, or with records in ascending order of revision."""
        self.revisions = array("Q", revisions)
        self.seconds = array("I", seconds)

    @property
    def newest(self) -> int:
        """The time of the last record, or 0 if the table is empty."""
        return self.seconds[-1] if self.seconds else 0

    def time_of(self, revision: int) -> int:
        """Return the time of a revision, or 0 if the table is empty.

        Revisions before the first record get the time of that record.
        """
        if not self.seconds:
            return 0
        return self.seconds[max(bisect_left(self.revisions, revision) - 1, 0)]

    def add(self, newest_revision: int, unix_time: int) -> None:
        """Record the time of the revisions after `newest_revision`.

        Ignore a time that is only a few seconds earlier than the last one. It comes from another
        host, and programs such as `make` expect that a later change has a later time.
        """
        revisions, seconds = self.revisions, self.seconds
        if seconds and seconds[-1] - _SKEW <= unix_time <= seconds[-1]:
            return
        if revisions and revisions[-1] == newest_revision:  # no change since the last record
            seconds[-1] = unix_time
            return
        revisions.append(newest_revision)
        seconds.append(unix_time)
        if len(seconds) > snapshot.SNAPSHOT_TIMES_MAX:
            self._thin_out()

    def _thin_out(self) -> None:
        """Keep only the first record of each period. Older periods are longer.

        They last 1 s up to an age of 4096 s, then 2 s up to 8192 s, and so on. So 45,100 records
        cover all times that fit into 32 bits. More records remain only if the clock was set back.
        If there are too many, drop the oldest ones.
        """
        revisions, seconds = self.revisions, self.seconds
        newest = seconds[-1]
        # Round each time down to the start of its period.
        periods = [second & (-1 << (newest - second >> 12).bit_length()) for second in seconds]
        is_first = list(map(ne, periods, [-1, *periods]))
        self.revisions = array("Q", compress(revisions, is_first))[-_MAX_REMAINING:]
        self.seconds = array("I", compress(seconds, is_first))[-_MAX_REMAINING:]
