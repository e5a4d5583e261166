"""Elections and votes, especially after a restart.

A node that hears from a leader promises not to vote for anyone else for one election timeout. This
promise is not persisted.
"""

from collections.abc import Callable
from typing import get_args

import pytest

from kvstore._generated import kv
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node.recovery import initial_log
from kvstore.kvd.engine.results import Commit
from kvstore.kvd.mvcc.members import new_member
from kvstore.kvd.raft.messages import CLAIMS_LEADERSHIP, MAX_INDEX, Message
from kvstore.kvd.raft.options import ELECTION_TICKS
from tests.kvstore.kvd.engine.cluster.replica.group import MS, SECOND, TICK, Group, put
from tests.kvstore.kvd.raft.internals import state_of
from tests.kvstore.kvd.records import member_change, message

pytestmark = pytest.mark.core

ELECTION_TIMEOUT = ELECTION_TICKS * TICK
ELECTION_MESSAGES = {raft.vote_request, raft.vote_reply}


def time_until_election(group: Group) -> int:
    start = group.now
    group.wait_until(lambda: any(isinstance(sent, raft.vote_request) for sent in group.sent))
    return group.now - start


@pytest.mark.parametrize("seed", range(5))
def test_new_cluster_waits_for_no_earlier_leader(seed: int) -> None:
    group = Group(3, seed=seed)
    assert time_until_election(group) <= ELECTION_TIMEOUT - TICK


@pytest.mark.parametrize("seed", range(5))
def test_new_cluster_waits_for_member_that_is_still_starting(seed: int) -> None:
    group = Group(3, seed=seed, late_members={3})
    group.run(1500 * MS)
    assert not group.sent
    group.start_new(group[3])
    group.wait_until(group.leader)
    assert all(member.reachable for member in group.leader().replica.cluster_view.members())
    assert group.change(group.leader(), put(b"k"), wait=kv.KV_WAIT_ALL).durable_nodes == 3


@pytest.mark.parametrize("seed", range(5))
def test_new_cluster_gives_up_on_member_that_never_starts(seed: int) -> None:
    group = Group(3, seed=seed, late_members={3})
    assert time_until_election(group) <= 3 * SECOND
    assert group.change(group.settle(), put(b"k"), wait=kv.KV_WAIT_ALL).durable_nodes == 2


@pytest.mark.parametrize("head_start", [200 * MS, 5 * SECOND])
@pytest.mark.parametrize("seed", range(5))
def test_restarted_leader_is_reelected_immediately(seed: int, head_start: int) -> None:
    """Restart the leader and one follower, which may vote at once since it promised this leader."""
    group, leader = Group.settled(3, seed=seed)
    term = leader.replica.raft.term
    follower, other = group.followers()
    for member in group.nodes.values():
        member.crash()
    leader.start(led_term=term)
    group.run(head_start)  # the leader needs the follower's vote
    follower.start()
    follower.connect()
    start = group.now
    assert group.settle() is leader
    assert group.now - start < 2 * TICK
    assert leader.replica.raft.term == term + 1
    other.start()
    group.settle()
    assert leader.replica.raft.term == term + 1


@pytest.mark.parametrize("flags", [False, True])
def test_only_another_leader_ends_a_promise(*, flags: bool) -> None:
    """Send a follower every other type of message with a later term."""
    group, leader = Group.settled(3)
    voter, rival = group.followers()
    for kind in set(get_args(Message)) - set(CLAIMS_LEADERSHIP):
        fields = {name: flags for name in kind.__struct_fields__ if name.startswith("is_")}
        voter.replica.step(message(kind, voter.id, rival.id, term=leader.term + 1, **fields))
        assert (voter.replica.raft.leader, voter.term) == (leader.id, leader.term), kind


@pytest.mark.parametrize("leader_dies", [False, True])
def test_member_with_later_term_rejoins(*, leader_dies: bool) -> None:
    """The other follower ignores that term at first, which must not leave the member out."""
    group, leader = Group.settled(3)
    voter, rival = group.followers()
    group.lose(lambda sender, to: {sender, to} == {leader.id, rival.id})
    group.change(leader, put(b"k"))
    group.wait_until(lambda: not rival.replica.raft.leader)
    for to, sender in (rival, voter), (voter, rival):
        to.replica.step(message(raft.term_notice, to.id, sender.id, term=leader.term + 5))
    group.run(3 * ELECTION_TIMEOUT)
    assert voter.term == leader.term < rival.term
    if leader_dies:
        leader.crash()
    group.heal()
    start = group.now
    assert isinstance(group.change(group.settle(), put(b"k")), Commit)
    assert group.now - start < 5 * ELECTION_TIMEOUT


def test_last_voter_keeps_promise_made_after_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader that is slow to apply its own removal renews its lease with the restarted voter."""
    group, old = Group.settled(2)
    (voter,) = group.followers()
    group.change(old, put(b"k", b"old"))
    reader = old.reader()

    def read_for(ticks: int) -> None:
        for _ in range(ticks):
            group.run(TICK)
            assert reader.read_under_lease(b"k") is None or not voter.is_leader

    for _ in range(5):
        old.get(b"k")
        read_for(2)
    monkeypatch.setattr(old.core, "can_apply", lambda: False)
    group.propose_members(old, member_change(raft.CONF_CHANGE_REMOVE_NODE, old.id))
    read_for(2 * ELECTION_TICKS)
    voter.crash()
    voter.start()
    read_for(ELECTION_TICKS - 1)
    assert voter.replica.is_only_voter
    assert reader.read_under_lease(b"k") is not None
    group.cut_off(old.id)
    read_for(2 * ELECTION_TICKS + 1)
    assert voter.is_leader


@pytest.mark.parametrize("removed", [1, 2])
def test_last_voter_waits_for_removed_leaders_lease(
    removed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Check that the last voter waits, because a removed leader may lead until its lease ends."""
    group, leader = Group.settled(2, apply_slice_ns=0)
    old, last_voter = group[removed], group[3 - removed]  # the members are 1 and 2
    if leader is not old:
        leader.replica.transfer_leadership(old.id)
        group.wait_until(
            lambda: old.replica.raft.is_leader and last_voter.replica.raft.leader == old.id
        )
    group.change(old, put(b"k", b"old"))
    reader = old.reader()
    for _ in range(5):
        old.get(b"k")
        reader.read_under_lease(b"k")
        group.run(2 * TICK)
    assert reader.read_under_lease(b"k") is not None
    group.propose(old, put(b"other"))
    group.propose_members(old, member_change(raft.CONF_CHANGE_REMOVE_NODE, old.id))
    call_soon, revision = old.call_soon, old.replica.state_machine.revision

    def call_soon_unless_stuck(callback: Callable[[], None]) -> None:
        # After the put, the old leader never gets to apply its removal.
        if old.replica.state_machine.revision == revision:
            call_soon(callback)

    monkeypatch.setattr(old, "call_soon", call_soon_unless_stuck)
    group.wait_until(lambda: last_voter.replica.state_machine.conf_state.voters == (last_voter.id,))
    old.crash()
    last_voter.replica.run(last_voter.core.save_commit)
    group.run(5 * MS)  # until the commit index is on disk, too
    last_voter.crash()
    last_voter.start()
    start = group.now
    group.wait_until(lambda: last_voter.ready_count)
    assert group.now - start >= ELECTION_TIMEOUT - TICK
    assert isinstance(group.change(last_voter, put(b"k", b"new")), Commit)
    assert reader.read_under_lease(b"k") is None
    # The node waits after every restart, because it may have made a promise just before.
    last_voter.crash()
    last_voter.start()
    group.run(ELECTION_TIMEOUT - TICK)
    assert last_voter.ready_count == 0
    group.run(2 * TICK)
    assert last_voter.ready_count == 1


@pytest.mark.parametrize(("node", "is_known"), [(1, True), (5, False)])
def test_restarted_single_voter_waits_for_possible_former_members(
    node: int, *, is_known: bool
) -> None:
    """Restart the only voter after compacting its log.

    Node ids only increase. So node 1 is the first member ever, but node 5 may have had
    predecessors.
    """
    group = Group(0)
    member = group.add(node)
    info = raft.member_info(node, "", bytes(raft.DIRECTORY_ID_SIZE))
    entries, member.disk.image.hard_state = initial_log([info])
    member.disk.image.append(entries)
    member.start(fresh=True)
    group.settle()
    member.crash()
    member.start()
    group.run(50 * MS)
    assert member.ready_count == 1  # the log shows that there never was another member
    member.compact()
    member.crash()
    member.start()
    group.run(50 * MS)
    assert member.ready_count == is_known
    group.run(ELECTION_TIMEOUT)
    assert member.ready_count == 1


def test_missed_ticks_are_dropped() -> None:
    group, leader = Group.settled(3)
    follower = group.followers()[0]
    follower.is_ticking = False  # as after a pause of the whole process
    group.run(10 * SECOND)
    group.sent.clear()
    for _ in range(100):
        follower.replica.tick()
    group.run(20 * MS)
    assert not ELECTION_MESSAGES & {type(message) for message in group.sent}
    assert group.leader() is leader


def test_malformed_messages_are_ignored() -> None:
    group, leader = Group.settled(3)
    other = group.followers()[0].id
    for kind, from_ in (
        (raft.append, 0),  # 0 is not a valid node id
        (raft.heartbeat, other),  # the term has a leader already
        (raft.append_accepted, 77),  # there is no such member
    ):
        leader.replica.step(message(kind, leader.id, from_, term=leader.term))
    group.run(SECOND)
    assert not leader.failure_reason
    commit = group.change(leader, put(b"k"), wait=kv.KV_WAIT_ALL)
    assert commit.durable_nodes == 3


def test_faulty_member_cannot_exhaust_the_terms() -> None:
    group, leader = Group.settled(3)
    other = group.followers()[0].id
    for member in group.nodes.values():
        member.replica.step(message(raft.vote_reply, member.id, other, term=MAX_INDEX))
    leader.crash()
    group.run(SECOND)
    leader.start()
    assert isinstance(group.change(group.settle(), put(b"k")), Commit)


def test_time_under_a_leader_is_measured() -> None:
    group, leader = Group.settled(3)
    follower = group.followers()[0]

    def leader_known_ns() -> int:
        return follower.replica.cluster_view.leader_known_ns(group.now)

    group.run(10 * SECOND)
    assert 10 * SECOND <= leader_known_ns() < 11 * SECOND
    leader.crash()
    group.wait_until(lambda: not follower.replica.raft.leader)
    group.run(0)
    assert leader_known_ns() == 0
    group.settle()
    group.run(SECOND)
    assert SECOND <= leader_known_ns() < 10 * SECOND


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("seconds", [2.5, 40])
def test_election_waits_for_a_slow_voter(size: int, seconds: float) -> None:
    """The slow voter misses a write, so it cannot win, and no majority is left without it."""
    group, leader = Group.settled(size)
    slow, *others = group.followers()
    slow.disk_delay = lambda: int(seconds * SECOND)
    group.cut_off(slow.id)
    group.change(leader, put(b"k"))
    for member in (leader, *others[: size // 2 - 1]):
        member.crash()
    group.heal()
    # It writes the entry, and then a term and a vote for each election. The first one may be split.
    group.wait_until(group.leader, 6 * seconds * SECOND)


def test_leader_outlasts_transfer_to_a_hung_disk() -> None:
    """The successor starts a term that it cannot store, so no election can replace the leader."""
    group, leader = Group.settled(3)
    group.run(3 * SECOND)
    successor, term = group.followers()[0], leader.term
    group.hold_disks(successor)
    leader.replica.transfer_leadership(successor.id)
    group.run(5 * SECOND)
    assert (successor.term, leader.term, leader.is_leader) == (term + 1, term, True)


def test_restarted_voter_keeps_its_promise() -> None:
    group, leader = Group.settled(3)
    voter, rival = group.followers()
    voter.crash()
    group.cut_off(voter.id)
    voter.start()
    term = leader.term + 1
    for duration, vote in ((ELECTION_TIMEOUT - MS, False), (2 * MS, True)):
        group.run(duration)
        voter.replica.step(
            message(raft.vote_request, voter.id, rival.id, term=term, last_term=term)
        )
        assert ((voter.term, state_of(voter.core).vote) == (term, rival.id)) == vote


def test_survivors_of_a_promotion_elect_a_leader() -> None:
    """The voters get the commit but not the next write, and the learner only gets that write."""
    group, leader = Group.settled(3)
    voters, learner = group.followers(), group.add(4)
    info = new_member(4, "host4:9000").to_xdr()
    addition = member_change(raft.CONF_CHANGE_ADD_LEARNER_NODE, 4, info)
    assert group.wait_for(group.propose_members(leader, addition)) is None
    group.start_new(learner)
    group.run(SECOND)

    group.hold_disks(*voters)
    group.propose_members(leader, member_change(raft.CONF_CHANGE_ADD_NODE, 4, info))
    group.run(20 * MS)
    group.lose(lambda sender, to: sender == leader.id and to != learner.id)
    group.propose(leader, put(b"k"))
    group.run(20 * MS)
    group.cut_off(learner.id)
    group.release_disks()
    group.wait_until(lambda: learner.id in leader.members.voters)
    leader.crash()
    group.run(20 * MS)
    assert [learner.id in node.members.voters for node in (*voters, learner)] == [True, True, False]

    group.heal()
    assert group.settle() is learner
    assert voters[0].get(b"k") is not None
