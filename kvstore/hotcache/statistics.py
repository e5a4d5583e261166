"""The statistics that readers report: their hits, misses, and kinds of reads.

They are in STATS, the part of a segment that readers can write to (see `layout`). Each reader adds
to one of several lanes, chosen at random. Two readers in the same lane may overwrite each other's
numbers, so the sums are approximate.
"""

from collections.abc import Sequence
from typing import Final

from kvstore.hotcache.layout import (
    AGE_WANTED,
    LANE_FALLBACKS,
    LANE_HITS,
    LANE_MISSES,
    LANES,
    LEASE_WANTED,
    LINE_WORDS,
    MASK,
    STATS_LANES,
    STATS_LANES_END,
)

_MAX_INCREASE: Final = 1 << 32
"""A counter that grows by this much between two updates is considered corrupt."""


class ReaderCounters:
    """The counters of one reader.

    `stats` is STATS viewed as 64-bit words. `lane` selects a lane, modulo the number of lanes.
    """

    def __init__(self, stats: memoryview, lane: int) -> None:
        self._stats = stats
        self._index = STATS_LANES + lane % LANES * LINE_WORDS
        self._hits = self._misses = 0

    def report(self, hits: int, misses: int) -> None:
        """Report the total number of hits and misses."""
        stats, index = self._stats, self._index
        stats[index + LANE_HITS] = (stats[index + LANE_HITS] + hits - self._hits) & MASK
        stats[index + LANE_MISSES] = (stats[index + LANE_MISSES] + misses - self._misses) & MASK
        self._hits, self._misses = hits, misses

    def record_fallback(self) -> None:
        """Report one more get that was sent to the node."""
        stats, index = self._stats, self._index + LANE_FALLBACKS
        stats[index] = (stats[index] + 1) & MASK


class ReaderStats:
    """The statistics as seen by the writer. The counts never decrease, whatever STATS contains."""

    def __init__(self, stats: memoryview) -> None:
        self._stats = stats
        self._last_lanes: list[int] = [0] * (STATS_LANES_END - STATS_LANES)
        self.hits = 0
        self.misses = 0
        self.fallbacks = 0
        self.had_lease_read = False
        """True if there was a read under the lease between the last two updates."""
        self.had_serializable_read = False
        """True if there was a serializable read between the last two updates."""

    @property
    def has_new_reads(self) -> bool:
        """True if there was any read since the last update."""
        return bool(self._stats[LEASE_WANTED] or self._stats[AGE_WANTED])

    def continue_from(self, previous: ReaderStats) -> None:
        """Carry over the counts from a previous segment."""
        self.hits = previous.hits
        self.misses = previous.misses
        self.fallbacks = previous.fallbacks

    def update(self) -> None:
        """Read what was reported since the last update."""
        stats = self._stats
        self.had_lease_read = self._clear_flag(LEASE_WANTED)
        self.had_serializable_read = self._clear_flag(AGE_WANTED)
        lanes = stats[STATS_LANES:STATS_LANES_END].tolist()
        if lanes != self._last_lanes:
            self.hits += _total_increase(lanes, self._last_lanes, LANE_HITS)
            self.misses += _total_increase(lanes, self._last_lanes, LANE_MISSES)
            self.fallbacks += _total_increase(lanes, self._last_lanes, LANE_FALLBACKS)
            self._last_lanes = lanes

    def _clear_flag(self, word: int) -> bool:
        if not self._stats[word]:
            return False
        self._stats[word] = 0
        return True


def _total_increase(lanes: Sequence[int], previous_lanes: Sequence[int], word: int) -> int:
    """Return the total increase of one word over all lanes."""
    increases = (
        (current - previous) & MASK
        for current, previous in zip(
            lanes[word::LINE_WORDS], previous_lanes[word::LINE_WORDS], strict=True
        )
    )
    return sum(increase for increase in increases if increase < _MAX_INCREASE)
