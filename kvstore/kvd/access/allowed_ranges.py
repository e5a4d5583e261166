"""The key ranges that a caller's rules allow, sorted so that a check is one binary search."""

from bisect import bisect_right
from collections.abc import Iterable
from operator import itemgetter

from kvstore.kvd.mvcc.keyspace import Bounds


class AllowedRanges:
    """A set of ranges, which may overlap. They aren't merged, because one rule must allow a range.

    A range within an earlier one is dropped, so the stops ascend along with the starts. Of the
    ranges that start at or before a key, the last one therefore reaches farthest.
    """

    def __init__(self, spans: Iterable[Bounds]) -> None:
        self._starts = [b""]  # an empty range comes first, so that every search finds one
        self._stops: list[bytes | None] = [b""]
        for start, stop in sorted(spans, key=itemgetter(0)):
            if not self.includes(start, stop):
                self._starts.append(start)
                self._stops.append(stop)

    def includes(self, start: bytes, stop: bytes | None) -> bool:
        """Return whether one range has all keys from `start` up to `stop`, a key or None."""
        limit = self._stops[bisect_right(self._starts, start) - 1]
        return limit is None or (stop is not None and stop <= limit)
