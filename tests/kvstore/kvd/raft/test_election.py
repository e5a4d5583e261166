"""Votes, pre-votes, timeouts and leadership transfer."""

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.election import Candidate
from kvstore.kvd.raft.errors import (
    ProposalDroppedError,
)
from tests.kvstore.kvd.raft.cores import (
    TIMEOUT,
    MemoryDisk,
    begin_write,
    core_of,
    elect,
    install,
    leader_of,
    log_of,
    restarted,
    sent,
    settle,
    tell,
    tick,
)
from tests.kvstore.kvd.raft.internals import role_of, state_of
from tests.kvstore.kvd.records import member_change, members

pytestmark = pytest.mark.core


def test_lonely_node_starts_no_term() -> None:
    core = core_of(1, 2, 3, term=1)
    tick(core, 5 * TIMEOUT)
    assert len(sent(core, raft.vote_request)) == 5
    assert core.term == 1


def test_late_pre_vote_is_no_vote() -> None:
    core = core_of(1, 2, 3)
    core.campaign()
    for voter in (2, 3):
        tell(core, raft.vote_reply, voter, is_pre_vote=True, is_granted=True)
        settle(core)
    assert not core.is_leader


@pytest.mark.parametrize("cause", raft.election_cause)
def test_follower_is_loyal_for_a_timeout(cause: raft.election_cause) -> None:
    core = core_of(1, 2, 3, term=1)
    tell(core, raft.heartbeat, 3)
    tick(core, TIMEOUT - 1)
    tell(core, raft.vote_request, term=2, cause=cause)
    assert bool(sent(core, raft.vote_reply)) == (cause is not raft.election_cause.ELECTION_TIMEOUT)


def test_leader_steps_down_without_a_majority() -> None:
    core = leader_of(1, 2, 3, conf_state=members(1, 2, 3, learners=(4,)))
    for _ in range(2 * TIMEOUT):
        tell(core, raft.heartbeat_reply, 4)
        tell(core, raft.read_request)
        core.tick()
    assert not core.is_leader


def test_transfer_waits_for_the_successor_and_times_out() -> None:
    core = leader_of(1, 2, 3)
    core.propose([b"a"])
    core.transfer_leadership(2)
    assert not sent(core, raft.take_over)
    tell(core, raft.append_accepted, index=2)
    assert sent(core, raft.take_over)
    with pytest.raises(ProposalDroppedError):
        core.propose([b"b"])
    tick(core, TIMEOUT)
    core.propose([b"b"])


@pytest.mark.parametrize(
    ("last_index", "last_term", "is_granted"), [(9, 1, 0), (1, 2, 0), (1, 3, 1)]
)
def test_last_term_counts_before_length(last_index: int, last_term: int, is_granted: int) -> None:
    core = core_of(1, 2, 3, entries=log_of(2, 2), term=4)
    tell(core, raft.vote_request, last_index=last_index, last_term=last_term)
    assert sent(core, raft.vote_reply)[0].is_granted == is_granted


@pytest.mark.parametrize("cause", raft.election_cause)
def test_consent_of_an_earlier_leader_ends_no_promise(cause: raft.election_cause) -> None:
    core = core_of(1, 2, 3, term=2)
    tell(core, raft.heartbeat, 3)
    tell(core, raft.vote_request, cause=cause)
    assert (core.leader, state_of(core).vote) == (3, 0)


def test_hopeless_candidate_delays_nobody() -> None:
    core = core_of(1, 2, 3, entries=log_of(1), term=1)
    for _ in range(TIMEOUT):
        tell(core, raft.vote_request, is_pre_vote=True)
        core.tick()
    assert sent(core, raft.vote_request)


def test_repeated_transfer_takes_no_longer() -> None:
    core = leader_of(1, 2, 3)
    for _ in range(TIMEOUT):
        core.transfer_leadership(2)
        core.tick()
    core.propose([b"a"])


@pytest.mark.parametrize("successor", [1, 3, 4, 9])
def test_only_another_voter_stays_the_successor(successor: int) -> None:
    core = leader_of(1, 2, 3, conf_state=members(1, 2, 3, learners=(4,)))
    core.propose_conf_change(member_change(raft.CONF_CHANGE_REMOVE_NODE, 3))
    core.transfer_leadership(successor)
    if successor == 3:
        core.set_members(2, members(1, 2))
    core.propose([b"a"])


def test_vote_survives_new_roles_and_a_restart() -> None:
    disk = MemoryDisk()
    core = restarted(disk)
    tell(core, raft.vote_request, term=1)
    disk.write(begin_write(core))
    core.written(1)
    tell(core, raft.heartbeat)
    tick(core, TIMEOUT)
    assert isinstance(role_of(core), Candidate)
    for voter in (core, restarted(disk)):
        tell(voter, raft.vote_request, 3)
        assert not sent(voter, raft.vote_reply, 3)[0].is_granted


@pytest.mark.parametrize("last_index", [8, 9])
def test_snapshot_counts_as_the_end_of_the_log(last_index: int) -> None:
    core = core_of(1, 2, 3, term=2)
    install(core, 9, 1, 2, 3, term=2)
    tick(core, TIMEOUT)
    tell(core, raft.vote_request, 3, term=3, last_index=last_index, last_term=2)
    assert sent(core, raft.vote_reply, 3)[0].is_granted == (last_index == 9)


def test_pre_vote_changes_no_term_vote_or_timer() -> None:
    core = core_of(1, 2, 3, term=1)
    for _ in range(TIMEOUT):
        tell(core, raft.vote_request, is_pre_vote=True)
        assert sent(core, raft.vote_reply)[0].is_granted
        core.tick()
    assert sent(core, raft.vote_request)
    assert (core.term, state_of(core).vote) == (1, 0)


def test_each_voter_counts_once() -> None:
    core = core_of(conf_state=members(1, 2, 3, 4, 5, learners=(6,)))
    core.campaign()
    for is_pre_vote in (True, False):
        settle(core)
        role = role_of(core)
        for voter in (2, 2, 6, 7, 3):
            assert role_of(core) is role
            tell(core, raft.vote_reply, voter, is_pre_vote=is_pre_vote, is_granted=True)
    assert core.is_leader


def test_node_with_the_best_log_learns_the_highest_term() -> None:
    ahead = core_of(1, 2, 3, term=9)
    tell(ahead, raft.vote_request, term=1, is_pre_vote=True, last_index=1, last_term=1)
    assert settle(ahead) == [raft.term_notice(2, 1, 9)]
    complete = core_of(1, 2, 3, entries=log_of(1), term=1)
    complete.campaign()
    tell(complete, raft.term_notice, term=9)
    elect(complete, 2)
    assert complete.term == 10


def test_each_round_draws_a_new_timeout() -> None:
    draws = [0, 9, 0, 4]
    core = core_of(1, 2, 3, random_below=lambda _: draws.pop())
    for extra_ticks in (4, 0, 9):
        tick(core, TIMEOUT + extra_ticks - 1)
        assert not settle(core)
        core.tick()
        assert sent(core, raft.vote_request)


def test_late_vote_elects_a_candidate_but_no_former_leader() -> None:
    core = core_of(1, 2, 3)
    core.campaign()
    tell(core, raft.vote_reply, is_pre_vote=True, is_granted=True)
    for voter in (2, 3):
        settle(core)
        tick(core, 100 * TIMEOUT)
        assert role_of(core).is_pre_vote
        tell(core, raft.vote_reply, voter, is_granted=True)
        assert (core.term, core.is_leader) == (1, voter == 2)


def test_voter_refuses_pre_votes_while_it_stores_its_vote() -> None:
    core = core_of(1, 2, 3, term=1)
    tell(core, raft.vote_request)
    for is_stored in (False, True):
        tell(core, raft.vote_request, 3, is_pre_vote=True)
        assert sent(core, raft.vote_reply, 3)[0].is_granted == is_stored


def test_rival_learns_of_a_term_that_is_still_being_written() -> None:
    core = core_of(1, 2, 3, term=1)
    core.campaign()
    settle(core)
    tell(core, raft.vote_reply, is_pre_vote=True, is_granted=True)
    assert begin_write(core).hard_state == raft.hard_state(2, 1, 0)
    tell(core, raft.vote_request, 3, term=1, is_pre_vote=True)
    output = core.take_output()
    assert output is not None
    assert output.messages == [raft.term_notice(3, 1, 2)]


@pytest.mark.parametrize(("term", "cause"), [(2, "ELECTION_RESTART"), (3, "ELECTION_TIMEOUT")])
def test_restarted_leader_claims_only_the_next_term(term: int, cause: str) -> None:
    disk = MemoryDisk()
    disk.hard_state = raft.hard_state(term, 0, 0)
    core = restarted(disk, led_term=2)
    core.campaign()
    assert sent(core, raft.vote_request)[0].cause.name == cause


def test_leader_ignores_a_returning_node_unless_it_is_ahead() -> None:
    core = leader_of(1, 2, 3)
    tell(core, raft.vote_request, is_pre_vote=True, last_index=1, last_term=1)
    tell(core, raft.term_notice, 9, term=5)
    assert (settle(core), core.is_leader) == ([], True)
    tell(core, raft.term_notice, term=5)
    assert (core.term, core.is_leader) == (5, False)
