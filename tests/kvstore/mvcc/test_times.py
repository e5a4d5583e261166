"""The table of the times at which revisions were created."""

from __future__ import annotations

import pytest

from kvstore._generated import snapshot
from kvstore.mvcc.times import RevisionTimes

pytestmark = pytest.mark.core


def test_alternating_clock_cannot_fill_the_table() -> None:
    """Record the time once a second, from two clocks that differ by 1,000,000 seconds."""

    def second_after(revision: int) -> int:
        return revision + 1_000_000 * (revision % 2)

    times = RevisionTimes()
    for revision in range(100_000):
        times.add(revision, second_after(revision))
        assert len(times.seconds) <= snapshot.SNAPSHOT_TIMES_MAX
    # The full table has dropped the oldest records, but still has the last 49,152.
    recent_revisions = range(60_000, 100_000)
    recorded_times = [times.time_of(revision + 1) for revision in recent_revisions]
    assert recorded_times == list(map(second_after, recent_revisions))
