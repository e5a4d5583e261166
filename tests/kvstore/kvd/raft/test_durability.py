"""Slow and torn writes, and the messages that wait for them."""

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.errors import (
    InvariantError,
)
from tests.kvstore.kvd.raft.cores import (
    TIMEOUT,
    MemoryDisk,
    begin_write,
    core_of,
    leader_of,
    log_of,
    restarted,
    sent,
    settle,
    tell,
    tick,
)
from tests.kvstore.kvd.raft.internals import state_of
from tests.kvstore.kvd.records import entry

pytestmark = pytest.mark.core


def test_vote_waits_for_the_disk_and_is_cast_once() -> None:
    core = core_of(1, 2, 3)
    tell(core, raft.vote_request, term=1)
    write = begin_write(core)
    assert write.hard_state == raft.hard_state(1, 2, 0)
    core.written(write.number)
    assert sent(core, raft.vote_reply)[0].is_granted
    tell(core, raft.vote_request, 3)
    assert not sent(core, raft.vote_reply, 3)[0].is_granted


def test_only_voter_leads_once_its_term_is_on_disk() -> None:
    core = core_of(1)
    core.campaign()
    write = begin_write(core)
    tell(core, raft.vote_reply)
    assert core.leader == 0
    core.written(write.number)
    assert core.is_leader


def test_entry_that_was_replaced_and_restored_is_not_durable_yet() -> None:
    core, writes = core_of(1, 2, 3), []
    for term, leader, entry_term in ((1, 2, 1), (2, 3, 2), (3, 2, 1)):
        tell(core, raft.append, leader, term=term, entries=log_of(entry_term))
        writes.append(begin_write(core))
    for write, count in zip(writes, (0, 0, 1), strict=True):
        core.written(write.number)
        assert core.status().durable == len(settle(core)) == count


def test_commit_index_waits_for_the_next_write() -> None:
    core = core_of(1, 2, 3, entries=log_of(1), term=1)
    tell(core, raft.heartbeat, commit=1)
    assert state_of(core).is_durable
    settle(core)
    core.save_commit()
    assert begin_write(core).hard_state == raft.hard_state(1, 0, 1)
    core.save_commit()
    assert core.take_output() is None


def test_repeated_requests_get_one_reply_after_the_write() -> None:
    core = core_of(1, 2, 3, term=2)
    for _ in range(10):
        tell(core, raft.vote_request)
        tell(core, raft.append, entries=log_of(1))
        tell(core, raft.heartbeat, 3, term=1)
        output = core.take_output()
        assert output is None or not output.messages
    core.written(1)
    assert [*map(type, settle(core))] == [raft.vote_reply, raft.append_accepted, raft.term_notice]


def test_candidates_timeout_begins_after_its_write() -> None:
    core = core_of(1, 2, 3)
    core.campaign()
    settle(core)
    tell(core, raft.vote_reply, is_pre_vote=True, is_granted=True)
    tick(core, 100 * TIMEOUT)
    core.written(begin_write(core).number)
    tick(core, TIMEOUT - 1)
    assert [request.is_pre_vote for request in sent(core, raft.vote_request)] == [False]
    core.tick()
    assert [request.is_pre_vote for request in sent(core, raft.vote_request)] == [True]


@pytest.mark.parametrize(
    ("size", "followers", "committed"), [(1, [], 1), (3, [2], 1), (3, [2, 3], 2)]
)
def test_leaders_copy_counts_only_on_disk(size: int, followers: list[int], committed: int) -> None:
    core = leader_of(*range(1, size + 1))
    core.propose([b"a"])
    write = core.take_output().write
    for follower in followers:
        tell(core, raft.append_accepted, follower, index=2)
    assert core.commit_index == committed
    core.written(write.number)
    assert core.commit_index == 2


def test_write_of_an_earlier_term_releases_no_reply() -> None:
    core = core_of(1, 2, 3)
    tell(core, raft.vote_request, term=1)
    first = begin_write(core)
    tell(core, raft.vote_request, 3, term=2)
    second = begin_write(core)
    core.written(first.number)
    assert not settle(core)
    core.written(second.number)
    assert [(reply.to, reply.term) for reply in settle(core)] == [(3, 2)]


def test_unwritten_entry_is_neither_applied_nor_dropped() -> None:
    core = core_of(1, 2, 3, term=1)
    tell(core, raft.append, commit=1, entries=log_of(1))
    output = core.take_output()
    assert (output.has_new_commit, output.to_apply) == (True, ())
    with pytest.raises(InvariantError):
        core.compact(1)
    core.written(output.write.number)
    assert core.take_output().to_apply == log_of(1)


def test_stored_commit_index_may_lag_behind_the_state_machine() -> None:
    disk = MemoryDisk()
    disk.append(log_of(1, 1, 1))
    disk.hard_state = raft.hard_state(1, 0, commit=1)
    core = restarted(disk, applied=2)
    assert core.take_output() is None
    tell(core, raft.heartbeat, commit=3)
    assert core.take_output().to_apply == [entry(3)]


@pytest.mark.parametrize("written", range(4))
def test_torn_write_commits_no_wrong_entry(written: int) -> None:
    disk = MemoryDisk()
    disk.append(log_of(1, 1, 1))
    disk.hard_state = raft.hard_state(1, 0, 0)
    core = restarted(disk)
    tell(core, raft.append, term=2, commit=3, entries=log_of(2, 2))
    write = begin_write(core)
    disk.append(write.entries[:written])
    if written > 2:
        disk.write(write)
    log = state_of(restarted(disk)).log
    assert [*log.between(0, log.committed)] == (log_of(2, 2) if written > 2 else [])


def test_nothing_leads_to_a_snapshot_before_the_term_is_stored() -> None:
    """The driver makes snapshots of applied entries, and the leader sends one after a rejection."""
    core = core_of(1, 2, 3, entries=log_of(1), term=1)
    tell(core, raft.append, term=3, previous_index=9, previous_term=3)
    tell(core, raft.commit_notice, commit=1, commit_term=1)
    output = core.take_output()
    assert (output.messages, output.to_apply) == ([], ())
    core.written(output.write.number)
    output = core.take_output()
    assert ([*map(type, output.messages)], output.to_apply) == ([raft.append_rejected], log_of(1))


def test_voters_timeout_begins_after_its_write() -> None:
    core = core_of(1, 2, 3)
    tell(core, raft.vote_request, term=1)
    tick(core, 100 * TIMEOUT)
    assert not sent(core, raft.vote_request)
    tick(core, TIMEOUT)
    assert sent(core, raft.vote_request)
