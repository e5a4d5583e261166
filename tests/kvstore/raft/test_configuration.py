"""Quorums and membership changes, compared with slow reference implementations."""

from __future__ import annotations

from itertools import starmap

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore._generated import raft
from kvstore.raft.configuration import (
    Configuration,
    apply_conf_change,
    simple,
)
from kvstore.raft.errors import InvalidConfChangeError
from kvstore.raft.progress import (
    Tracker,
    VoteResult,
    joint_index,
    joint_vote,
    majority_index,
    majority_vote,
)
from tests.kvstore.raft.quorums import (
    LEARNER,
    VOTER,
    Roles,
    learners,
    majorities,
    reference_change,
    reference_index,
    reference_vote,
    voters,
)
from tests.kvstore.records import members

pytestmark = pytest.mark.core

INDICES = st.lists(st.integers(0, 6), max_size=7)

VOTES = st.lists(st.sampled_from([True, False, None]), max_size=7)


@given(INDICES, INDICES)
def test_commit_index_matches_reference(incoming: list[int], outgoing: list[int]) -> None:
    assert majority_index(list(incoming)) == reference_index(incoming)
    assert joint_index(list(incoming), list(outgoing)) == min(
        reference_index(incoming), reference_index(outgoing)
    )


@given(VOTES, VOTES)
def test_vote_result_matches_reference(
    incoming: list[bool | None], outgoing: list[bool | None]
) -> None:
    assert majority_vote(incoming) is reference_vote(incoming)
    halves = {reference_vote(incoming), reference_vote(outgoing)}
    expected = next(
        result
        for result in (VoteResult.LOST, VoteResult.PENDING, VoteResult.WON)
        if result in halves
    )
    assert joint_vote(incoming, outgoing) is expected


NODES = st.integers(0, 5)

CHANGES = st.lists(
    st.builds(
        raft.conf_change_single,
        st.sampled_from(
            [
                raft.CONF_CHANGE_ADD_NODE,
                raft.CONF_CHANGE_REMOVE_NODE,
                raft.CONF_CHANGE_UPDATE_NODE,
                raft.CONF_CHANGE_ADD_LEARNER_NODE,
            ]
        ),
        NODES,
    ),
    max_size=6,
)

ROLES = st.dictionaries(st.integers(1, 5), st.sampled_from([VOTER, LEARNER]), min_size=1).filter(
    voters
)


def configuration_of(roles: Roles) -> Configuration:
    return Configuration(frozenset(voters(roles)), learners=frozenset(learners(roles)))


@given(ROLES, CHANGES)
def test_simple_change_keeps_overlapping_majorities(
    roles: Roles, changes: list[raft.conf_change_single]
) -> None:
    after = reference_change(roles, changes)
    try:
        result = simple(configuration_of(roles), changes).configuration
    except InvalidConfChangeError:
        assert not voters(after) or len(voters(roles) ^ voters(after)) > 1
        return
    assert result == configuration_of(after)
    for before in majorities(sorted(voters(roles))):
        for later in majorities(sorted(voters(after))):
            assert set(before) & set(later)


ADD, REMOVE = raft.CONF_CHANGE_ADD_NODE, raft.CONF_CHANGE_REMOVE_NODE
DEMOTE = raft.CONF_CHANGE_ADD_LEARNER_NODE
START = Configuration(frozenset({1, 2}), learners=frozenset({3}))


def change_of(
    *steps: tuple[int, int], transition: int = raft.TRANSITION_AUTO
) -> raft.conf_change_v2:
    return raft.conf_change_v2(transition, tuple(starmap(raft.conf_change_single, steps)), b"")


def joint(*voters: int, **learners: tuple[int, ...]) -> raft.conf_state:
    return members(*voters, old=(1, 2), auto_leave=True, **learners)


@pytest.mark.parametrize(
    ("change", "expected", "new_members"),
    [
        (change_of((REMOVE, 3)), members(1, 2), set()),
        (change_of((ADD, 3)), members(1, 2, 3), set()),
        (change_of((ADD, 4), (DEMOTE, 5)), joint(1, 2, 4, learners=(3, 5)), {4, 5}),
        (change_of((DEMOTE, 2), (ADD, 3)), joint(1, 3, later=(2,)), set()),
        (change_of((DEMOTE, 2), (ADD, 2)), joint(1, 2, learners=(3,)), set()),
        (change_of((DEMOTE, 2), (REMOVE, 2)), joint(1, learners=(3,)), set()),
        (change_of((REMOVE, 3), (ADD, 3)), joint(1, 2, 3), {3}),
        (
            change_of((ADD, 3), transition=raft.TRANSITION_JOINT_EXPLICIT),
            members(1, 2, 3, old=(1, 2)),
            set(),
        ),
    ],
)
def test_change_gives_configuration(
    change: raft.conf_change_v2, expected: raft.conf_state, new_members: set[int]
) -> None:
    result = apply_conf_change(START, change)
    assert (result.configuration.conf_state(), result.new_members) == (expected, new_members)


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (change_of((REMOVE, 1), (REMOVE, 2)), "removed all voters"),
        (change_of((99, 1)), "unexpected conf type"),
        (change_of(*((DEMOTE, node) for node in range(3, raft.MEMBERS_MAX + 2))), "more than"),
        (change_of(), "non-joint"),
    ],
)
def test_invalid_change_is_rejected(change: raft.conf_change_v2, error: str) -> None:
    with pytest.raises(InvalidConfChangeError, match=error):
        apply_conf_change(START, change)


def test_joint_configuration_needs_both_majorities() -> None:
    tracker = Tracker(max_count=1, max_bytes=0)
    change = change_of((REMOVE, 1), (REMOVE, 2), (ADD, 3))
    tracker.switch(apply_conf_change(START, change), last_index=9)
    assert not tracker.singleton
    for matches in ((5, 9, 9), (9, 9, 5)):
        for progress, match in zip(tracker.progress.values(), matches, strict=True):
            progress.match, progress.recent_active = match, match == 9
        assert (tracker.committed(), tracker.quorum_active()) == (5, False)
