"""Comparison of two members' histories by the terms of their entries."""

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.mvcc.terms import TermHistory, pack_timestamp

pytestmark = pytest.mark.core


def start(term: int, index: int, time: int = 0) -> raft.term_start:
    return raft.term_start(term, index, time or term, revision=index)


BASE = start(2, 5)

HISTORIES = {
    "one is behind": (TermHistory((BASE,), 9), TermHistory((BASE, start(3, 10)), 300), None),
    "one is empty": (TermHistory(), TermHistory((BASE,), 9), None),
    "a shorter log with a newer term": (
        TermHistory((BASE,), 210),
        TermHistory((BASE, start(4, 10)), 10),
        10,
    ),
    "longer logs": (
        TermHistory((BASE, start(3, 11)), 210),
        TermHistory((BASE, start(4, 10), start(5, 99)), 300),
        10,
    ),
    "one term with two leaders": (
        TermHistory((BASE, start(3, 11, time=1)), 210),
        TermHistory((BASE, start(3, 11, time=2)), 50),
        11,
    ),
}
"""Two histories (terms and last index), and the index at which they diverge, or None."""


@pytest.mark.parametrize("name", HISTORIES)
def test_both_members_find_the_divergence(name: str) -> None:
    history, peer_history, index = HISTORIES[name]
    for divergence in (history.divergence(peer_history), peer_history.divergence(history)):
        assert (divergence and divergence.index) == index


def test_forgotten_terms_do_not_conflict() -> None:
    state_machine = StateMachine()
    histories = []
    for index in range(1, raft.TERMS_MAX + 10):
        data = pack_timestamp(index * 1000)  # the time in microseconds equals the index
        entry = raft.entry(
            term=index, index=index, type=raft.ENTRY_NORMAL, command_version=0, data=data
        )
        state_machine.apply(entry, None)
        histories.append(state_machine.history)
    restored = StateMachine.restore(state_machine.pin().pieces()).history
    assert restored == histories[-1]
    assert len(restored.terms) == raft.TERMS_MAX
    newest_term = restored.terms[-1]
    assert newest_term.index == newest_term.time == restored.last
    assert not any(restored.divergence(earlier) for earlier in histories)
