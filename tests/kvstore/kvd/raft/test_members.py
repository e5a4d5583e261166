"""Membership changes, and nodes that disagree about the members."""

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.election import Candidate
from kvstore.kvd.raft.errors import (
    ProposalDroppedError,
)
from kvstore.kvd.raft.follower import Follower
from kvstore.kvd.raft.members import conf_change_of
from tests.kvstore.kvd.raft.cores import (
    ADD_4,
    TIMEOUT,
    change_at,
    core_of,
    elect,
    leader_of,
    log_of,
    sent,
    settle,
    tell,
    tick,
)
from tests.kvstore.kvd.raft.internals import role_of
from tests.kvstore.kvd.records import entry, member_change, members

pytestmark = pytest.mark.core


def test_change_waits_for_the_first_entry_and_for_the_previous_change() -> None:
    core = core_of(1, 2, 3)
    elect(core, 2)
    for index in (1, 2):
        tell(core, raft.append_accepted, index=index)
        settle(core)
        with pytest.raises(ProposalDroppedError):
            core.propose_conf_change(ADD_4)
        core.applied(index)
        core.propose_conf_change(ADD_4)


@pytest.mark.parametrize(
    ("kind", "node"), [(raft.CONF_CHANGE_REMOVE_NODE, 1), (raft.CONF_CHANGE_ADD_NODE, 0), (9, 2)]
)
def test_invalid_change_is_dropped(kind: int, node: int) -> None:
    core = leader_of(1)
    with pytest.raises(ProposalDroppedError):
        core.propose_conf_change(member_change(kind, node))
    core.propose_conf_change(ADD_4)
    assert core.last_index == 2


def test_successor_applies_a_change_before_it_campaigns() -> None:
    core = core_of(1, 2, 3, term=1)
    tell(core, raft.append, commit=1, entries=(change_at(1),))
    tell(core, raft.take_over)
    assert not sent(core, raft.vote_request)
    core.set_members(1, members(1, 2, 3, 4))
    assert sent(core, raft.vote_request, 4)


def test_torn_write_leaves_no_node_two_changes_behind() -> None:
    core = core_of(1, 2, 3, entries=[change_at(1), change_at(2)], term=0)
    core.campaign()
    assert isinstance(role_of(core), Follower)
    assert (core.term, core.commit_index) == (1, 1)


def test_learner_votes_but_does_not_campaign() -> None:
    core = core_of(conf_state=members(2, 3, learners=(1,)))
    tick(core, 3 * TIMEOUT)
    assert not settle(core)
    tell(core, raft.vote_request, term=1)
    assert sent(core, raft.vote_reply)[0].is_granted


def test_removed_leader_announces_the_commit_and_steps_down() -> None:
    core = leader_of(1, 2)
    core.propose_conf_change(member_change(raft.CONF_CHANGE_REMOVE_NODE, 1))
    tell(core, raft.append_accepted, index=2)
    assert sent(core, raft.commit_notice)[-1].commit == 2
    core.propose([b"a"])
    tell(core, raft.append_accepted, index=3)
    assert not sent(core, raft.commit_notice)
    core.set_members(2, members(2))
    assert sent(core, raft.commit_notice)[-1].commit == 3
    assert not core.is_leader


@pytest.mark.parametrize("remaining", [1, 2])
def test_candidate_learns_of_a_removal_from_a_refusal(remaining: int) -> None:
    core = core_of(1, 2, entries=[change_at(1)], term=1)
    core.campaign()
    tell(core, raft.vote_reply, is_pre_vote=True, commit=1, commit_term=1)
    assert core.commit_index == 1
    core.set_members(1, members(remaining))
    settle(core)
    assert not isinstance(role_of(core), Candidate)
    assert core.is_leader == (remaining == 1)


@pytest.mark.parametrize(("count", "expected"), [(1, ADD_4), (2, None)])
def test_other_encoding_of_one_change_is_read(count: int, expected: object) -> None:
    singles = [raft.conf_change_single(ADD_4.type, ADD_4.node)] * count
    data = raft.conf_change_v2(0, singles, b"").to_xdr()
    assert conf_change_of(entry(1, data, kind=raft.ENTRY_CONF_CHANGE_V2)) == expected


def test_snapshot_is_prepared_before_a_new_member_starts() -> None:
    core = leader_of(1)
    core.compact(1)
    core.propose_conf_change(ADD_4)
    settle(core)
    core.set_members(2, members(1, 4))
    assert core.status().wants_snapshot


def test_new_voter_gets_a_timeout_to_reply() -> None:
    core = leader_of(1)
    tick(core, TIMEOUT - 1)
    core.propose_conf_change(ADD_4)
    settle(core)
    core.set_members(2, members(1, 4))
    tick(core, TIMEOUT)
    assert core.is_leader
    tick(core, TIMEOUT)
    assert not core.is_leader


def test_unapplied_change_delays_an_election() -> None:
    core = core_of(1, 2, 3, entries=[change_at(1)], term=1)
    tell(core, raft.heartbeat, commit=1)
    tick(core, 3 * TIMEOUT)
    assert (sent(core, raft.vote_request), core.leader) == ([], 0)
    core.set_members(1, members(1, 2, 3, 4))
    core.tick()
    assert sent(core, raft.vote_request, 4)


def test_request_to_take_over_ends_with_its_term() -> None:
    core = core_of(1, 2, 3, term=1)
    tell(core, raft.append, commit=1, entries=(change_at(1),))
    tell(core, raft.take_over)
    tell(core, raft.heartbeat, 3, term=2)
    settle(core)
    core.set_members(1, members(1, 2, 3, 4))
    assert core.leader == 3


def test_copies_of_learners_and_strangers_commit_nothing() -> None:
    core = leader_of(1, 2, conf_state=members(1, 2, learners=(3,)))
    core.propose([b"a"])
    settle(core)
    for node in (3, 9):
        tell(core, raft.append_accepted, node, index=2)
    assert core.commit_index == 1


def test_unknown_node_can_be_elected_and_followed() -> None:
    core = core_of(1, 2, 3, term=1)
    tell(core, raft.vote_request, 9)
    assert sent(core, raft.vote_reply, 9)[0].is_granted
    tell(core, raft.append, 9, entries=log_of(1))
    assert settle(core) == [raft.append_accepted(9, 1, 1, index=1)]


def test_reports_about_strangers_are_ignored() -> None:
    for core in (leader_of(1, 2), core_of(1, 2)):
        core.report_unreachable(9)
        core.report_snapshot(9, failed=False)
        assert core.take_output() is None


def test_refusal_names_the_commit() -> None:
    core = leader_of(1, 2)
    core.propose_conf_change(member_change(raft.CONF_CHANGE_REMOVE_NODE, 1))
    core.propose([b"a"])
    tell(core, raft.append_accepted, index=2)
    settle(core)
    core.set_members(2, members(2))
    tell(core, raft.vote_request, is_pre_vote=True, last_index=2, last_term=1)
    (reply,) = sent(core, raft.vote_reply)
    assert (reply.is_granted, reply.commit, reply.commit_term) == (False, 2, 1)


@pytest.mark.parametrize(
    ("is_granted", "voters_commit", "is_sent"),
    [(False, 0, True), (False, 1, False), (True, 0, False)],
)
def test_refused_candidate_names_the_commit(
    is_granted: bool, voters_commit: int, is_sent: bool
) -> None:
    core = core_of(1, 2, 3, 4, entries=log_of(1, 1), term=1)
    tell(core, raft.heartbeat, commit=1)
    core.campaign()
    tell(core, raft.vote_reply, 4, is_pre_vote=True, is_granted=is_granted, commit=voters_commit)
    notices = [raft.commit_notice(4, 1, term=1, commit=1, commit_term=1)]
    assert sent(core, raft.commit_notice, 4) == notices * is_sent


@pytest.mark.parametrize("is_candidate", [False, True])
@pytest.mark.parametrize(
    ("term", "commit", "commit_term", "expected"),
    [(3, 2, 2, 2), (3, 2, 1, 0), (3, 4, 2, 0), (2, 2, 2, 0)],
    ids=["same entry", "another entry", "missing entry", "earlier term"],
)
def test_commit_notice_counts_from_any_node(
    is_candidate: bool, term: int, commit: int, commit_term: int, expected: int
) -> None:
    core = core_of(1, 2, 3, entries=log_of(1, 2, 2), term=3)
    if is_candidate:
        core.campaign()
    role = role_of(core)
    tell(core, raft.commit_notice, term=term, commit=commit, commit_term=commit_term)
    assert (core.commit_index, role_of(core), core.leader) == (expected, role, 0)


def test_request_to_take_over_expires() -> None:
    core = core_of(1, 2, 3, term=1)
    tell(core, raft.append, commit=1, entries=(change_at(1),))
    tell(core, raft.take_over)
    for _ in range(TIMEOUT):
        tell(core, raft.heartbeat)
        core.tick()
    settle(core)
    core.set_members(1, members(1, 2, 3, 4))
    assert core.leader == 2
