"""The outcomes of the writes that got no reply, taken from the committed log.

Each such write doubles the orders that the linearizability checker has to try, until it gives up.
The log tells which of them changed a key, and in which revision.

This cannot hide a violation, even if the log or the model is wrong. The checker may let a write
without a result take effect at any later time, or never. `settle` only makes that choice for it,
so an order that explains the settled history also explains the original one.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from kvstore._generated import kv
from tests.linearizability.checker import Call, Swap, Write, split_by_key
from tests.simulation.clients import NUMBER_BYTES

type States = Sequence[Mapping[tuple[bytes, bytes], kv.kv_item]]
"""For each revision, the items by namespace and key."""


def settle(history: Iterable[Call], states: States, now: int) -> list[Call]:
    """Return the history in which each write without a result has one by `now`, or is left out."""
    settled = []
    for key, calls in split_by_key(history).items():
        settled += [call for call in calls if call.has_result]
        # Values are unique, but deletes are alike. The oldest one fits wherever another would.
        unknown = sorted((call for call in calls if not call.has_result), key=lambda c: c.start)
        acknowledged = {call.order for call in calls}
        for revision, value in _changes(key, states):
            call = next((call for call in unknown if _writes(call, value)), None)
            if call is not None and revision not in acknowledged:
                unknown.remove(call)
                action = call.action
                if isinstance(action, Swap):
                    action = replace(action, swapped=True)
                settled.append(Call(key, action, call.start, now, order=revision))
    return settled


def _writes(call: Call, value: bytes | None) -> bool:
    return isinstance(call.action, Write | Swap) and call.action.value == value


def _changes(key: bytes, states: States) -> Iterator[tuple[int, bytes | None]]:
    """Yield each revision that changed a key, with the new value as the history records it."""
    previous = None
    for revision, state in enumerate(states):
        item = state.get((b"", key))
        value = None if item is None else item.value[:NUMBER_BYTES]
        if value != previous:
            yield revision, value
        previous = value
