"""Consistent reads: a reader never sees a state older than one already returned."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kvstore._generated import kv
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.reads import ReadLease
from kvstore.kvd.engine.results import Commit, ReadIndexResult
from tests.kvstore.kvd.engine.cluster.replica.group import MS, SECOND, TICK, Group, Member, put

pytestmark = pytest.mark.core

# The election timeout (20 ticks) minus one tick, reduced by a 10% margin.
LEASE = 19 * TICK * 9 // 10

NEWEST = ReadIndexResult(age_ms=0)
"""A permit to read the newest state."""


def heartbeats(group: Group, sender: Member) -> int:
    return sum(isinstance(m, raft.heartbeat) and m.from_ == sender.id for m in group.sent)


def test_waiting_reads_share_a_round() -> None:
    group, leader = Group.settled(3)
    group.run(SECOND)
    for member in (leader, group.followers()[0]):
        before = heartbeats(group, leader)
        waiting = [group.read(member) for _ in range(500)]
        assert {group.wait_for(permit) for permit in waiting} == {NEWEST}
        # One heartbeat to each of the two others, and possibly the one that was due anyway.
        assert heartbeats(group, leader) - before <= 4


def test_disconnected_read_is_dropped() -> None:
    group, leader = Group.settled(3)
    group.run(SECOND)
    group.lose(lambda sender, to: True)
    is_disconnected = False
    connected_read = group.read(leader)
    disconnected_read = group.read(
        leader, call=SimpleNamespace(peer=1, cancelled=lambda: is_disconnected)
    )
    is_disconnected = True
    leader.replica.reject_expired()
    assert group.wait_for(disconnected_read).code == kv.KV_DEADLINE
    assert not connected_read
    other = group.read(leader)
    group.heal()
    assert group.wait_for(connected_read) == group.wait_for(other) == NEWEST


def test_isolated_leader_permits_no_reads() -> None:
    group, old = Group.settled(3)
    group.cut_off(old.id)
    waiting = group.read(old, seconds=20)
    new = group.wait_for_successor(old)
    group.settle_among(new)
    commit = group.change(new, put(b"new"))
    assert isinstance(commit, Commit)
    # The read fails as soon as it is clear that no leader can be elected, before its deadline.
    start = group.now
    errors = [group.wait_for(waiting)]
    assert group.now - start < 3 * SECOND
    errors.append(group.wait_for(group.read(old, seconds=20)))
    assert group.now - start < 3 * SECOND
    for error in errors:
        assert error.code == kv.KV_NO_QUORUM
        assert len(error.unreachable) == 2
    group.heal()
    group.settle()
    assert group.wait_for(group.read(old)) == NEWEST
    assert old.replica.state_machine.revision >= commit.result.revision


# ---------------------------------------------------------------------- the lease


def has_lease(group: Group, member: Member) -> bool:
    return member.replica.read_coordinator.permit_now(kv.KV_LEASE) is not None


def leader_with_lease(group: Group) -> Member:
    """Return a leader that holds a lease."""
    leader = group.settle()
    group.wait_for(group.read(leader, kv.KV_LEASE))
    assert has_lease(group, leader)
    return leader


def test_lease_starts_before_its_round_is_sent() -> None:
    group, leader = Group.settled(3)
    group.network.delay = 100 * MS
    start = group.now
    group.wait_for(group.read(leader, kv.KV_LEASE))
    assert group.now >= start + 200 * MS
    group.lose(lambda sender, to: True)
    group.run(start + LEASE - 2 * MS - group.now)
    assert has_lease(group, leader)
    group.run(2 * MS)
    assert not has_lease(group, leader)


def test_leadership_transfer_ends_the_lease() -> None:
    """Check that the lease ends first, because the chosen follower campaigns at once."""
    group = Group(3)
    leader = leader_with_lease(group)
    follower = group.followers()[0]
    # The chosen follower learns of the transfer, but its requests for votes are lost for a while.
    group.lose(lambda sender, to: sender == follower.id and to != leader.id)
    leader.replica.transfer_leadership(follower.id)
    assert not has_lease(group, leader)
    term = leader.replica.raft.term
    while leader.replica.raft.is_leader and leader.replica.raft.term == term:
        assert not has_lease(group, leader)
        group.read(leader)
        group.run(5 * MS)
        if group.now > 60 * SECOND:
            break
    assert not has_lease(group, leader)


def test_only_a_valid_lease_is_published() -> None:
    published: list[int] = []
    lease = ReadLease(election_ticks=20, tick_ns=TICK, publish=published.append)
    # `publish` takes the leader's term and the term of the newest applied entry.
    lease.publish(3, 3)
    lease.renew(sent_at=1000, epoch=lease.epoch, term=3)
    lease.publish(3, 2)  # no entry of this term is applied yet
    lease.publish(4, 4)
    assert published == []
    lease.publish(3, 3)
    lease.publish(3, 3)
    assert published == [1000 + LEASE]
    lease.publish(4, 4)
    lease.publish(3, 3)
    assert published == [1000 + LEASE, 0, 1000 + LEASE]
    lease.suspend(3)
    assert published.pop() == 0
    # Heartbeats sent after the suspension are still answered, but must not renew the lease.
    lease.renew(sent_at=2000, epoch=lease.epoch, term=3)
    lease.publish(3, 3)
    assert published == [1000 + LEASE, 0, 1000 + LEASE]
    lease.renew(sent_at=3000, epoch=lease.epoch, term=5)
    lease.publish(5, 5)
    assert published.pop() == 3000 + LEASE


# ---------------------------------------------------------------------- local reads


def test_serializable_read_returns_the_age_of_the_state() -> None:
    group, _ = Group.settled(3)
    follower = group.followers()[0]
    assert group.read(follower, kv.KV_SERIALIZABLE) == [ReadIndexResult(kv.KV_AGE_UNKNOWN)]
    assert follower.replica.read_coordinator.permit_now(kv.KV_SERIALIZABLE, 0xFFFFFFFF) is None
    group.wait_for(group.read(follower))
    group.run(300 * MS)
    (permit,) = group.read(follower, kv.KV_SERIALIZABLE)
    assert 300 <= permit.age_ms < 320
    # The local state is too old, so the node contacts the leader.
    permit = group.wait_for(group.read(follower, kv.KV_SERIALIZABLE, max_age_ms=100))
    assert permit.age_ms < 20
    group.cut_off(follower.id)
    group.run(200 * MS)
    (permit,) = group.read(follower, kv.KV_SERIALIZABLE, max_age_ms=300)
    assert permit.age_ms >= 200
    error = group.wait_for(group.read(follower, kv.KV_SERIALIZABLE, max_age_ms=100, seconds=1))
    assert error.code == kv.KV_STALE
    assert group.read(follower, kv.KV_SERIALIZABLE)[0].age_ms >= 1200


def test_max_age_may_be_shorter_than_a_round() -> None:
    group, _ = Group.settled(3)
    follower = group.followers()[0]
    for _ in range(20):
        group.run(2 * MS)
        assert group.wait_for(group.read(follower, kv.KV_SERIALIZABLE, max_age_ms=1)) == NEWEST


def test_only_voter_permits_reads_at_once() -> None:
    leader = Group(1).settle()
    for consistency in (kv.KV_LINEARIZABLE, kv.KV_LEASE, kv.KV_SERIALIZABLE):
        assert leader.replica.read_coordinator.permit_now(consistency, max_age_ms=1) == NEWEST


@pytest.mark.parametrize("consistency", [kv.KV_LINEARIZABLE, kv.KV_LEASE, kv.KV_SERIALIZABLE])
def test_closed_replica_permits_no_reads(consistency: int) -> None:
    group, leader = Group.settled(1)
    leader.replica.close()
    assert group.wait_for(group.read(leader, consistency)).code == kv.KV_UNAVAILABLE


@pytest.mark.parametrize("is_closed", [False, True])
def test_closed_replica_caches_no_reads(is_closed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """A read may have been permitted just before, but the shared memory is about to be unmapped."""
    _, leader = Group.settled(1)
    monkeypatch.setattr(type(leader.segment.publisher), "record_read", record_read := Mock())
    if is_closed:
        leader.replica.close()
    leader.replica.read_coordinator.record_read(b"", b"k", None)
    assert record_read.called is not is_closed


def test_other_connections_do_not_wait_for_many_reads() -> None:
    group, leader = Group.settled(3)
    busy, other = (SimpleNamespace(peer=peer, cancelled=lambda: False) for peer in "ab")
    waiting = [group.read(leader, call=busy) for _ in range(200)]
    permit = group.read(leader, call=other)
    group.wait_until(lambda: permit)
    assert not waiting[-1]
    assert [group.wait_for(permit) for permit in waiting] == [NEWEST] * 200
    assert leader.replica.read_coordinator.is_idle


def test_reply_from_before_a_restart_permits_no_read() -> None:
    group, _ = Group.settled(3)
    follower = group.followers()[0]
    follower.get(b"k")
    (reply,) = [message for message in group.sent if isinstance(message, raft.read_reply)]
    follower.crash()
    follower.start()
    group.settle()
    group.cut_off(follower.id)
    responses = group.read(follower)
    group.run(10 * MS)
    follower.replica.step(reply)
    group.run(100 * MS)
    assert not responses
