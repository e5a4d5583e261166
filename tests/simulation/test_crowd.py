"""Thousands of simulated watchers, while nodes are killed and disks hang."""

from __future__ import annotations

import logging

import pytest

from tests.simulation.crowd import Crowd

pytestmark = [pytest.mark.never_retried, pytest.mark.slow]


def test_crowd_sees_every_event_in_order(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL)  # nodes would log hundreds of faults
    counts = Crowd.play(0)
    # Only every second seed stalls a node, and any change to the messages of nodes picks others.
    for seed in range(1, 12):
        counts += Crowd.play(seed)
        if counts["watchers that left a stalled node"] > 500:
            break
    assert counts["events watched"] > 20_000
    assert counts["watchers that left a killed node"] > 2000
    assert counts["watchers that left a stalled node"] > 500
    assert counts["hanging disks"]
    assert counts["snapshots installed"]
