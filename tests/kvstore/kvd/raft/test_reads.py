"""Linearizable reads, and the replies that confirm them."""

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.core import Raft
from kvstore.kvd.raft.output import ReadPermit
from tests.kvstore.kvd.raft.cores import (
    begin_write,
    core_of,
    elect,
    leader_of,
    log_of,
    permits,
    sent,
    settle,
    tell,
)
from tests.kvstore.kvd.records import member_change, members

pytestmark = pytest.mark.core


def test_read_waits_for_the_first_commit() -> None:
    core = core_of(1, 2, 3, entries=log_of(1), term=1)
    elect(core, 2)
    core.request_read(b"a")
    settle(core)
    tell(core, raft.heartbeat_reply, round=1)
    assert not permits(core)
    tell(core, raft.append_accepted, index=2)
    assert permits(core) == [ReadPermit(b"a", 2)]


def test_only_a_voters_later_reply_confirms_a_read() -> None:
    core = leader_of(1, 2, 3, conf_state=members(1, 2, 3, learners=(4,)))
    core.request_read(b"a")
    core.request_read(b"b")
    tell(core, raft.heartbeat_reply, 4, round=2)
    tell(core, raft.heartbeat_reply, 2, round=1)
    assert permits(core) == [ReadPermit(b"a", 1)]


@pytest.mark.parametrize("size", [3, 4])
def test_request_confirms_itself_in_a_group_of_three(size: int) -> None:
    core = leader_of(*range(1, size + 1))
    tell(core, raft.read_request)
    assert bool(sent(core, raft.read_reply)) == (size == 3)


def test_reader_gets_the_entries_that_were_postponed() -> None:
    core = leader_of(1, 2, 3)
    core.set_preferred_followers([3])
    core.propose([b"a"])
    assert not sent(core, raft.append)
    tell(core, raft.append_accepted, 3, index=2)
    tell(core, raft.read_request)
    assert [append.commit for append in sent(core, raft.append)] == [2]


def test_smaller_majority_releases_entries_and_reads() -> None:
    core = leader_of(1, 2)
    core.propose_conf_change(member_change(raft.CONF_CHANGE_REMOVE_NODE, 2))
    core.propose([b"a"])
    tell(core, raft.append_accepted, index=2)
    settle(core)
    core.request_read(b"a")
    core.set_members(2, members(1))
    assert (core.commit_index, permits(core)) == (3, [ReadPermit(b"a", 2)])


def test_removed_reader_gets_no_reply() -> None:
    core = leader_of(1, 2, 3, conf_state=members(1, 2, 3, learners=(4,)))
    core.propose_conf_change(member_change(raft.CONF_CHANGE_REMOVE_NODE, 4))
    settle(core)
    tell(core, raft.append_accepted, index=2)
    settle(core)
    tell(core, raft.read_request, 4)
    core.request_read(b"own")
    core.set_members(2, members(1, 2, 3))
    tell(core, raft.heartbeat_reply, round=2)
    output = core.take_output()
    assert not any(isinstance(reply, raft.read_reply) for reply in output.messages)
    assert output.permits == [ReadPermit(b"own", 2)]


def test_only_voter_reads_after_its_first_write() -> None:
    core = core_of(1)
    core.campaign()
    core.written(begin_write(core).number)
    core.request_read(b"a")
    output = core.take_output()
    assert not output.permits
    core.written(output.write.number)
    assert permits(core) == [ReadPermit(b"a", 1)]


def test_waiting_reads_are_limited() -> None:
    core = leader_of(1, 2, kind=Raft)
    for number in range(5000):
        core.request_read(b"%d" % number)
    tell(core, raft.heartbeat_reply, round=5000)
    assert len(permits(core)) == 4096


def test_reads_end_with_their_term() -> None:
    core = leader_of(1, 2, 3)
    core.request_read(b"a")
    tell(core, raft.term_notice, term=2)
    elect(core, 2)
    settle(core)
    core.request_read(b"b")
    tell(core, raft.append_accepted, index=2)
    tell(core, raft.heartbeat_reply, term=1, round=1)
    assert not permits(core)
    tell(core, raft.heartbeat_reply, round=1)
    assert permits(core) == [ReadPermit(b"b", 2)]


def test_request_confirms_nothing_else() -> None:
    core = leader_of(1, 2, 3, conf_state=members(1, 2, 3, learners=(4,)), term=1)
    core.request_read(b"own")
    tell(core, raft.read_request, 4, read_id=b"learner")
    tell(core, raft.read_request, term=1, read_id=b"earlier term")
    tell(core, raft.read_request, read_id=b"voter")
    output = core.take_output()
    replies = [reply.read_id for reply in output.messages if isinstance(reply, raft.read_reply)]
    assert (replies, output.permits) == ([b"voter"], [])


def test_reader_gets_the_commit_index_that_was_postponed() -> None:
    core = leader_of(1, 2, 3)
    core.propose([b"a"])
    tell(core, raft.append_accepted, index=2)
    assert not sent(core, raft.commit_notice)
    tell(core, raft.read_request)
    assert [notice.commit for notice in sent(core, raft.commit_notice)] == [2]
