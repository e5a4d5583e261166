"""The committed log decides a history with unknown results, and hides none of its violations."""

from typing import Any
from unittest.mock import Mock

import pytest

from tests.linearizability.checker import NEVER, Call, NotLinearizable, Read, Swap, Undecided, Write
from tests.linearizability.checker import check as check_history
from tests.simulation.settled_history import settle

KEY = b"k"


def check(calls: list[Call], *values: bytes | None) -> None:
    """Check a history whose log gave the key these values, from revision 1 on."""
    states: Any = [{(b"", KEY): Mock(value=value)} if value else {} for value in (None, *values)]
    check_history(settle(calls, states, now=100))


def test_history_with_few_results_is_decided() -> None:
    puts = [Call(KEY, Write(b"%d" % number), 0, NEVER) for number in range(40)]
    deletes = [Call(KEY, Write(None), start, NEVER) for start in range(40, 0, -1)]
    swap = Call(KEY, Swap(None, b"x", swapped=False), 0, NEVER)
    calls = [*puts, *deletes, swap, Call(KEY, Read(b"7"), 0, 1), Call(KEY, Read(b"x"), 2, 3)]
    with pytest.raises(Undecided):
        check_history(calls)
    check(calls, b"7", None, b"x", *(b"%d" % number for number in range(10, 40)), None)


@pytest.mark.parametrize(
    ("calls", "values"),
    [
        pytest.param([Call(KEY, Read(b"b"), 2, 3)], [b"a", b"b"], id="nobody wrote the value"),
        pytest.param(
            [Call(KEY, Write(b"b"), 4, NEVER), Call(KEY, Read(b"b"), 2, 3)],
            [b"a", b"b"],
            id="the write began after the read",
        ),
        pytest.param(
            [Call(KEY, Write(b"b"), 0, NEVER), Call(KEY, Read(b"b"), 2, 3)],
            [b"a"],
            id="the write was never committed",
        ),
        pytest.param(
            [Call(KEY, Swap(b"z", b"b", swapped=False), 0, NEVER)],
            [b"a", b"b"],
            id="the comparison was false",
        ),
    ],
)
def test_violation_is_detected(calls: list[Call], values: list[bytes]) -> None:
    with pytest.raises(NotLinearizable):
        check([Call(KEY, Write(b"a"), 0, 1, order=1), *calls], *values)
