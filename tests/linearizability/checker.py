"""A linearizability checker for calls on single keys (Wing and Gong, 1993; Lowe, 2017).

It searches for an order of the calls that explains all results, in a single pass over time. A
configuration is one possible state: the value of the key, and the pending calls that have already
taken effect. When a call ends, the checker keeps only the configurations in which it took effect
with the recorded result. If none remain, no order explains the history.

A pending read takes effect as soon as it can. It changes nothing, so everything that is possible
without it is also possible after it. This keeps the search small if there are many long reads. The
same goes for a swap that has failed.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

NEVER = float("inf")


@dataclass(frozen=True)
class Read:
    """A get. `value` is the value, or None if the key did not exist."""

    value: bytes | None


@dataclass(frozen=True)
class Write:
    """A put of `value`, or a delete if `value` is None."""

    value: bytes | None


@dataclass(frozen=True)
class Swap:
    """A put of `value`, provided that the key holds `expected` (None: does not exist).

    `swapped` is True if the comparison succeeded.
    """

    expected: bytes | None
    value: bytes
    swapped: bool


@dataclass(frozen=True)
class Expiry:
    """A lease expiry. It deletes the key if the key still holds the value put under that lease.

    `expected` is that value. No client learns whether the key was deleted.
    """

    expected: bytes


type Action = Read | Write | Swap | Expiry


@dataclass(frozen=True)
class Call:
    """One call on one key.

    `start` and `end` are times on a clock that all clients share. If the result of a change is
    unknown, `end` is `NEVER`. Then the change may have taken effect at any time since `start`, or
    not at all, and `swapped` has no meaning.

    `order` is a change's revision if that is known, and otherwise 0. The checker tries concurrent
    changes only in this order, which shortens the search, and can only make it stricter.
    """

    key: bytes
    action: Action
    start: float
    end: float
    order: int = 0

    @property
    def has_result(self) -> bool:
        """True if the client knows whether the call took effect."""
        return self.end != NEVER


def split_by_key(calls: Iterable[Call]) -> dict[bytes, list[Call]]:
    """Split a history by key. It is linearizable if each part is (Herlihy and Wing, 1990, §3.2)."""
    parts: dict[bytes, list[Call]] = {}
    for call in calls:
        parts.setdefault(call.key, []).append(call)
    return parts


MAX_CONFIGURATIONS = 200_000

MIN_SHARE_WITH_RESULT = 0.5


class NotLinearizable(AssertionError):
    """An error: no order of the calls explains their results."""


class Undecided(Exception):
    """An error: too many results are unknown, or too many orders are possible."""


@dataclass(frozen=True)
class _Configuration:
    value: bytes | None
    completed: frozenset[int]


def check(calls: Iterable[Call], initial: bytes | None = None) -> None:
    """Raise `NotLinearizable` if no order explains the calls.

    All keys start with the value `initial`. Raise `Undecided` if fewer than half of the results are
    known, or if there are too many possible orders.
    """
    calls = list(calls)
    if sum(call.has_result for call in calls) < MIN_SHARE_WITH_RESULT * len(calls):
        raise Undecided(f"fewer than half of {len(calls)} calls have a known result")
    for key, part in split_by_key(calls).items():
        _check_key(key, part, initial)


class _PendingCalls:
    """The indices of the pending calls. Reads are grouped by the value that they returned."""

    def __init__(self, calls: list[Call]) -> None:
        self._calls = calls
        self.changes: set[int] = set()
        self._reads: defaultdict[bytes | None, set[int]] = defaultdict(set)
        # By the value that they expected
        self._failed_swaps: defaultdict[bytes | None, set[int]] = defaultdict(set)

    def _group_of(self, index: int) -> set[int]:
        call = self._calls[index]
        match call.action:
            case Read(value=value):
                return self._reads[value]
            case Swap(expected=expected, swapped=False) if call.has_result:
                return self._failed_swaps[expected]
        return self.changes

    def add(self, index: int) -> None:
        self._group_of(index).add(index)

    def remove(self, index: int) -> None:
        self._group_of(index).remove(index)
        for expected in [value for value, swaps in self._failed_swaps.items() if not swaps]:
            del self._failed_swaps[expected]

    def next_changes(self, completed: frozenset[int]) -> list[int]:
        """Return the changes that may take effect next."""
        orders = {index: self._calls[index].order for index in self.changes - completed}
        lowest = min(filter(None, orders.values()), default=0)
        return [index for index, order in orders.items() if order <= lowest]

    def after_reads_of(self, value: bytes | None, completed: frozenset[int]) -> _Configuration:
        """Return the configuration after all pending reads and failed swaps that fit this value."""
        swaps = (swaps for expected, swaps in self._failed_swaps.items() if expected != value)
        return _Configuration(value, completed.union(self._reads.get(value, ()), *swaps))


def _check_key(key: bytes, calls: list[Call], initial: bytes | None) -> None:
    configurations = {_Configuration(initial, frozenset())}
    pending_calls = _PendingCalls(calls)
    for index, begins in _events(calls):
        if begins:
            pending_calls.add(index)
            continue
        configurations = {
            _Configuration(configuration.value, configuration.completed - {index})
            for configuration in _find_reachable(configurations, calls, pending_calls)
            if index in configuration.completed
        }
        pending_calls.remove(index)
        if not configurations:
            raise NotLinearizable(_explain(key, calls, index))


def _events(calls: list[Call]) -> Iterator[tuple[int, bool]]:
    """Yield the index of each call when it begins (with True) and when it ends (with False).

    If several events have the same time, calls begin before others end.
    """
    events = []
    for index, call in enumerate(calls):
        events.append((call.start, 0, index))
        if call.has_result:
            events.append((call.end, 1, index))
    for _, ends, index in sorted(events):
        yield index, not ends


def _find_reachable(
    configurations: set[_Configuration], calls: list[Call], pending_calls: _PendingCalls
) -> set[_Configuration]:
    """Return all configurations that pending calls can lead to. Reads take effect immediately."""
    reachable = {
        pending_calls.after_reads_of(initial.value, initial.completed) for initial in configurations
    }
    queue = list(reachable)
    while queue:
        configuration = queue.pop()
        for index in pending_calls.next_changes(configuration.completed):
            for value in _possible_values(calls[index], configuration.value):
                # A call that never ends stays in `completed`, so that it takes effect only once.
                next_configuration = pending_calls.after_reads_of(
                    value, configuration.completed | {index}
                )
                if next_configuration not in reachable:
                    reachable.add(next_configuration)
                    queue.append(next_configuration)
        if len(reachable) > MAX_CONFIGURATIONS:
            raise Undecided(f"more than {MAX_CONFIGURATIONS} possible configurations")
    return reachable


def _possible_values(call: Call, value: bytes | None) -> list[bytes | None]:
    """Return the key's possible values after the call, or [] if its result contradicts `value`."""
    match call.action:
        case Read(value=read_value):
            return [value] if read_value == value else []
        case Write(value=new_value):
            return [new_value]
        case Swap(expected=expected, value=new_value, swapped=swapped):
            succeeds = value == expected
            if call.has_result and succeeds != swapped:
                return []
            return [new_value if succeeds else value]
        case Expiry(expected=expected):
            return [None if value == expected else value]


def _explain(key: bytes, calls: list[Call], index: int) -> str:
    failed_call = calls[index]
    # Include calls that ended just before the failed one, since they often show the cause.
    concurrent_calls = [
        call
        for call in calls
        if call.start <= failed_call.end and call.end >= failed_call.start - 1
    ]
    lines = "\n".join(
        f"  {call.start:.6f} to {call.end:.6f}: {call.action}" for call in concurrent_calls
    )
    return (
        f"key {key!r}: no order explains {failed_call.action}, which ended at {failed_call.end}:\n"
        f"{lines}"
    )
