"""The counts of the limits that were reached, and the warnings about them."""

from itertools import count

import pytest

from kvstore.kvd.service import limits
from kvstore.kvd.service.limits import LOG_INTERVAL, Limit, reached_counts, record_reached


def test_limit_is_always_counted_but_rarely_logged(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "_logged_at", {})
    monkeypatch.setattr(limits, "monotonic", count(step=LOG_INTERVAL / 10).__next__)
    before = reached_counts.copy()
    for _ in range(15):
        record_reached(Limit.LEASES)
    record_reached(Limit.SESSIONS, 3)
    assert reached_counts - before == {Limit.LEASES: 15, Limit.SESSIONS: 3}
    labels = [message.split(": ")[1] for message in caplog.messages]
    assert labels == ["leases", "leases", "sessions"]
