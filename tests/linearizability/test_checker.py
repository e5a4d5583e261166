"""Tests of the checker, with handwritten histories and histories of a simulated register."""

import random
from collections.abc import Callable
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.linearizability.checker import (
    NEVER,
    Action,
    Call,
    Expiry,
    NotLinearizable,
    Read,
    Swap,
    Undecided,
    Write,
    check,
)

pytestmark = pytest.mark.core

ACTIONS: dict[str, Callable[..., Action]] = {
    "write": Write,
    "read": Read,
    "expire": Expiry,
    "swap": partial(Swap, swapped=True),
    "swap-not": partial(Swap, swapped=False),
}


def history(text: str) -> list[Call]:
    """Parse a history such as `0-1 write a; 2- read none`. A call without an end time never ends.

    `swap none a` is a successful compare-and-swap from no value to "a"; `swap-not` is a failed one.
    If the call never ends, its result is unknown, and both mean the same. `expire a` is the expiry
    of the lease under which "a" was put. The default key is k; a prefix selects another, as in
    `y:0-1 read a`.
    """
    calls = []
    for call_text in filter(None, text.split("; ")):
        times, action, *values = call_text.split()
        *key, span = times.split(":")
        start, end = span.split("-")
        parsed_values = [None if value == "none" else value.encode() for value in values]
        period = float(start), float(end or NEVER)
        calls.append(Call((key or ["k"])[0].encode(), ACTIONS[action](*parsed_values), *period))
    return calls


LINEARIZABLE = {
    "nothing": "",
    "a read of a written value": "0-1 write a; 2-3 read a",
    "a read during a write sees the old value": "0-3 write a; 1-2 read none",
    "a read during a write sees the new value": "0-3 write a; 1-2 read a",
    "concurrent writes, in either order": "0-3 write a; 0-3 write b; 4-5 read a; 6-7 read a",
    "a write with an unknown result that happened late": "0- write a; 1-2 read none; 3-4 read a",
    "a write with an unknown result that never happened": "0- write a; 1-2 read none; 3-4 read "
    "none",
    "a delete": "0-1 write a; 2-3 write none; 4-5 read none",
    "concurrent swaps, one of which succeeds": "0-3 swap none a; 0-3 swap-not none b; 4-5 read a",
    "a swap with an unknown result that succeeded": "0- swap-not none a; 1-2 swap-not none b; "
    "3-4 read a",
    "a lease that expires some time later": "0-1 write a; 2-9 expire a; 3-4 read a; 5-6 read none",
    "a lease that expires after its key was written again": (
        "0-1 write a; 2-3 write b; 4-5 expire a; 6-7 read b"
    ),
    "hundreds of concurrent reads": (
        "0-9 write a" + "; 1-9 read none" * 100 + "; 1-9 read a" * 100
    ),
    "independent keys": "x:0-1 write a; y:2-3 read none",
    "a call that ends when another begins": "0-1 write a; 1-2 read none; 3-4 read a",
}

NOT_LINEARIZABLE = {
    "a read of a value that was never written": "0-1 read a",
    "a lost write": "0-1 write a; 2-3 read none",
    "a stale read": "0-1 write a; 2-3 write b; 4-5 read a",
    "a value that reappears": "0-9 write a; 1-2 read a; 3-4 read none",
    "a write done twice": "0-1 write a; 2-3 write b; 4-5 read b; 6-7 read a",
    "a deleted key that comes back": "0-1 write a; 2-3 write none; 4-5 read a",
    "a lease that expired early": "0-1 write a; 2-3 read none; 4-5 expire a",
    "a lease that deleted a newer value": "0-1 write a; 2-3 write b; 4-5 expire a; 6-7 read none",
    "a key that outlives its lease": "0-1 write a; 2-3 expire a; 4-5 read a",
    "two swaps that both succeed": "0-1 swap none a; 0-1 swap none b",
    "a swap that should have succeeded": "0-1 swap-not none a",
    "a write that happened before it was sent": ("0-1 read a; 2- write a; 3-4 read a"),
    "two readers that disagree about an order": (
        "0-9 write a; 0-9 write b; 1-2 read a; 3-4 read b; 5-6 read a"
    ),
}


@pytest.mark.parametrize("text", LINEARIZABLE.values(), ids=LINEARIZABLE)
def test_linearizable_history_is_accepted(text: str) -> None:
    check(history(text))


@pytest.mark.parametrize("text", NOT_LINEARIZABLE.values(), ids=NOT_LINEARIZABLE)
def test_invalid_history_is_rejected(text: str) -> None:
    with pytest.raises(NotLinearizable):
        check(history(text))


def test_history_with_few_results_is_undecided() -> None:
    with pytest.raises(Undecided):
        check(history("0- write a; 0- write b; 1-2 read none"))


def concurrent_writes(*, is_ordered: bool) -> list[Call]:
    return [Call(b"k", Write(b"%d" % n), 0, 1, order=n * is_ordered) for n in range(1, 31)]


def test_too_many_orders_are_undecided(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.linearizability.checker.MAX_CONFIGURATIONS", 1000)
    with pytest.raises(Undecided):
        check(concurrent_writes(is_ordered=False))


def test_known_order_decides_concurrent_writes() -> None:
    failed_swaps = [Call(b"k", Swap(b"%d" % n, b"x", swapped=False), 0, 1) for n in range(30)]
    calls = [*concurrent_writes(is_ordered=True), *failed_swaps]
    check([*calls, Call(b"k", Read(b"30"), 2, 3)])
    with pytest.raises(NotLinearizable):
        check([*calls, Call(b"k", Read(b"29"), 2, 3)])


def test_order_does_not_override_real_time() -> None:
    writes = [Call(b"k", Write(b"a"), 0, 1, order=2), Call(b"k", Write(b"b"), 2, 3, order=1)]
    with pytest.raises(NotLinearizable):
        check([*writes, Call(b"k", Read(b"a"), 4, 5)])


def register_history(seed: int, *, stale: bool) -> list[Call]:
    """Return calls on one register. Each takes effect at a random moment while it is pending.

    If `stale` is True, the last call is a read that returns an overwritten value.
    """
    rng = random.Random(seed)  # noqa: S311 (must be repeatable)
    times = sorted((rng.uniform(0, 30), number) for number in range(40))
    value: bytes | None = None
    calls = []
    for moment, number in times:
        start, end = moment - rng.uniform(0, 2), moment + rng.uniform(0, 2)
        if rng.random() < 0.5:
            calls.append(Call(b"k", Read(value), start, end))
            continue
        expected = value if rng.random() < 0.5 else b"wrong"
        new_value = b"%d" % number
        if rng.random() < 0.5:
            value = new_value
            calls.append(Call(b"k", Write(new_value), start, end if rng.random() < 0.9 else NEVER))
        else:
            swapped = value == expected
            calls.append(Call(b"k", Swap(expected, new_value, swapped=swapped), start, end))
            value = new_value if swapped else value
    if stale:
        # Only the real-time order of these calls rules out this read.
        calls += history("50-51 write old; 52-53 write new; 54-55 read old")
    return calls


@given(st.integers(0, 1 << 32))
def test_register_history_is_accepted(seed: int) -> None:
    check(register_history(seed, stale=False))


@given(st.integers(0, 1 << 32))
def test_stale_read_is_detected(seed: int) -> None:
    with pytest.raises(NotLinearizable):
        check(register_history(seed, stale=True))
