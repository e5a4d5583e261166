"""The window and the retransmission times of UDP calls, against servers in simulated time."""

import random
from collections.abc import Callable
from heapq import heappop, heappush
from math import inf

import pytest

from rpcgen_py.runtime.protocol.send_window import (
    MAX_HOLD,
    MAX_SLOTS,
    MIN_SLOTS,
    Retransmission,
    SendWindow,
)

SMALL = 100


def run_burst(
    count: int,
    reply_time: Callable[[int, float], float],
    *,
    window: SendWindow | None = None,
    now: float = 0.0,
    call_length: int = SMALL,
    reply_length: int = SMALL,
) -> list[tuple[float, int]]:
    """Send calls as early as possible. Return the time of each, and the number then in flight.

    `reply_time` gets the number of a call, and the time at which it is sent.
    """
    window, sends = window or SendWindow(), list[tuple[float, int]]()
    replies: list[tuple[float, int, Retransmission]] = []
    for number in range(count):
        while (opening_time := window.opening_time(now)) > now:
            now = min(opening_time, replies[0][0])
            if now == replies[0][0]:
                window.record_reply(heappop(replies)[2], reply_length, now)
        window.add(call := Retransmission(now, 0.5, number), call_length)
        heappush(replies, (reply_time(number, now), number, call))
        sends.append((now, len(replies)))
    return sends


def one_at_a_time(seconds: float) -> Callable[[int, float], float]:
    return lambda number, _: (number + 1) * seconds


@pytest.mark.parametrize("seconds", [0.00002, 0.001, 0.01])
def test_sequential_server_gets_few_calls_at_once(seconds: float) -> None:
    assert max(count for _, count in run_burst(500, one_at_a_time(seconds))) == MIN_SLOTS


@pytest.mark.parametrize(
    ("call_length", "reply_length", "expected"),
    [(8000, SMALL, 2), (60_000, SMALL, 1), (SMALL, 8000, MIN_SLOTS), (SMALL, 60_000, 1)],
)
def test_large_messages_take_more_slots(call_length: int, reply_length: int, expected: int) -> None:
    sends = run_burst(100, one_at_a_time(0.001), call_length=call_length, reply_length=reply_length)
    assert max(count for _, count in sends[10:]) == expected


def test_unanswered_calls_double_the_window_up_to_its_limit() -> None:
    times = [round(time / MAX_HOLD) for time, _ in run_burst(508, lambda *_: inf)]
    assert [times.count(step) for step in range(8)] == [4, 8, 16, 32, 64, *[MAX_SLOTS] * 3]


def test_lost_calls_do_not_hold_up_later_ones() -> None:
    sends = run_burst(500, lambda number, now: now + 0.0001 if number % 3 else inf)
    assert sends[-1][0] < MAX_HOLD


@pytest.mark.parametrize("round_trip", [0.005, 0.03, 0.2, 2.0])
def test_window_grows_on_a_long_round_trip(round_trip: float) -> None:
    last_time, _ = run_burst(5000, lambda _, now: now + round_trip)[-1]
    assert 5000 / last_time > 2000


def test_window_grows_if_replies_overtake_each_other() -> None:
    delay = random.Random(1).uniform  # noqa: S311
    last_time, _ = run_burst(2000, lambda _, now: now + delay(0.015, 0.045))[-1]
    assert 2000 / last_time > 1500


def test_window_starts_small_after_a_pause() -> None:
    run_burst(500, lambda *_: inf, window=(window := SendWindow()))
    sends = run_burst(50, lambda _, now: now + 0.0001, window=window, now=10.0)
    assert max(count for _, count in sends) == MIN_SLOTS


@pytest.mark.parametrize("first_xid", [0, 123_456_789, 0xFFFFFF00])
def test_calls_of_a_burst_are_retransmitted_at_spread_times(first_xid: int) -> None:
    calls = [Retransmission(0.0, 1.0, first_xid + i) for i in range(100)]
    for interval in (1, 2, 4):
        delays = [call.due_time / interval for call in calls]
        assert all(1 <= delay <= 1.1 for delay in delays)
        tenths = [int((delay - 1) * 100) for delay in delays]
        assert max(map(tenths.count, tenths)) <= 12
        for call in calls:
            call.record_resend(0.0)
