"""The public attributes of `Raft`, through which a driver must not be able to change its state.

Ruff's SLF001 keeps the product away from its private attributes, and `.importlinter` from the
modules behind them.
"""

from contextlib import suppress

import pytest

from kvstore.kvd.raft.core import Raft
from kvstore.kvd.raft.options import RaftOptions
from tests.kvstore.kvd.raft.cores import leader_of


def public_attributes(core: Raft) -> dict[str, object]:
    values = {name: getattr(core, name) for name in dir(core) if not name.startswith("_")}
    return {name: value for name, value in values.items() if not callable(value)}


def test_attributes_are_plain_values() -> None:
    values = public_attributes(leader_of(1, 2, 3, kind=Raft))
    assert {"term", "leader"} < values.keys()
    assert [name for name, value in values.items() if not isinstance(value, int)] == []


def test_only_the_settings_of_the_driver_can_be_set() -> None:
    core, writable = leader_of(1, 2, 3, kind=Raft), set()
    for name, value in public_attributes(core).items():
        with suppress(AttributeError):
            setattr(core, name, value)
            writable.add(name)
    assert writable == {"defers_applying", "defers_elections"}


def test_entries_are_a_copy() -> None:
    core = leader_of(1, 2, 3)
    entries = core.entries(0, core.last_index)
    if isinstance(entries, list):
        entries.clear()
    assert len(core.entries(0, core.last_index)) == core.last_index == 1


@pytest.mark.parametrize(
    ("name", "value"),
    [("node_id", 0), ("max_inflight", 0), ("heartbeat_ticks", 0), ("election_ticks", 2)],
)
def test_unworkable_option_is_rejected(name: str, value: int) -> None:
    with pytest.raises(ValueError, match=name):
        RaftOptions(**{"node_id": 1, "heartbeat_ticks": 2, name: value})
