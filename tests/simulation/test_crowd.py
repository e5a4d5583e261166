"""Thousands of simulated watchers, while nodes are killed and disks hang."""

import logging
from collections import Counter

import pytest

from tests.simulation.crowd import Crowd

pytestmark = pytest.mark.deep

MIN_COUNTS = Counter(
    {
        "events watched": 20_000,
        "watchers that left a killed node": 2000,
        "watchers that left a stalled node": 500,
        "hanging disks": 1,
        "snapshots installed": 1,
    }
)


def test_crowd_sees_every_event_in_order(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL)  # nodes would log hundreds of faults
    counts: Counter[str] = Counter()
    for seed in range(30):  # about every second seed stalls a node
        counts += Crowd.play(seed)
        if counts >= MIN_COUNTS:
            break
    assert not MIN_COUNTS - counts
