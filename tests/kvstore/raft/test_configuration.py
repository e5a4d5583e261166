"""Quorums and membership changes, compared with slow reference implementations."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore._generated import raft
from kvstore.raft.configuration import (
    Configuration,
    simple,
)
from kvstore.raft.errors import InvalidConfChangeError
from kvstore.raft.progress import (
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
