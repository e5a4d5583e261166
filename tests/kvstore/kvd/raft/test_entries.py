"""Replication: commits, the repair of logs, and flow control."""

from typing import Any

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.errors import (
    LogConflictError,
    LogDamagedError,
    ProposalDroppedError,
)
from tests.kvstore.kvd.raft.cores import (
    core_of,
    elect,
    leader_of,
    log_of,
    sent,
    settle,
    tell,
    tick,
)
from tests.kvstore.kvd.raft.internals import state_of
from tests.kvstore.kvd.records import entry, members

pytestmark = pytest.mark.core


def test_earlier_term_is_not_committed_by_counting() -> None:
    core = core_of(1, 2, 3, entries=log_of(1), term=1)
    elect(core, 2)
    settle(core)
    for index, committed in ((1, 0), (2, 2)):
        tell(core, raft.append_accepted, index=index)
        assert core.commit_index == committed


def test_former_leader_only_learns_the_term() -> None:
    core = core_of(1, 2, 3, entries=log_of(2), term=2)
    tell(core, raft.append, term=1, entries=log_of(1))
    assert settle(core) == [raft.term_notice(2, 1, 2)]
    assert core.status().last_term == 2


def test_both_sides_skip_whole_terms() -> None:
    follower = core_of(1, 2, 3, entries=log_of(1, 2, 2, 4, 4, 4), term=5)
    tell(follower, raft.append, previous_index=6, previous_term=3)
    assert settle(follower) == [raft.append_rejected(2, 1, 5, 0, hint_index=3, hint_term=2)]
    leader = core_of(1, 2, 3, entries=log_of(1, 3, 3, 3, 3, 3), term=4)
    elect(leader, 2)
    settle(leader)
    for _ in range(3):
        tell(leader, raft.append_rejected, hint_index=3, hint_term=2)
    assert [append.previous_index for append in sent(leader, raft.append)] == [1]


@pytest.mark.parametrize("limit", [{"max_inflight": 2}, {"max_inflight_bytes": 200}])
def test_window_limits_appends(limit: dict[str, Any]) -> None:
    core = leader_of(1, 2, 3, max_message_size=0, **limit)
    core.propose([bytes(100)] * 5)
    assert len(sent(core, raft.append)) == 2
    tell(core, raft.append_accepted, index=2)
    assert len(sent(core, raft.append)) == 1


def test_backlog_is_limited_but_admits_one_proposal() -> None:
    core = leader_of(1, 2, 3, max_backlog_bytes=10)
    core.propose([bytes(100)])
    with pytest.raises(ProposalDroppedError):
        core.propose([b"a"])
    assert core.last_index == 2


def test_contradiction_of_the_committed_log_stops_the_node() -> None:
    core = core_of(1, 2, 3, entries=log_of(1), term=2)
    tell(core, raft.heartbeat, commit=1)
    with pytest.raises(LogDamagedError):
        tell(core, raft.heartbeat, commit=2)
    for other in (entry(1, term=2), entry(1, b"other")):
        with pytest.raises(LogConflictError, match="entry 1"):
            tell(core, raft.append, entries=(other,))
    with pytest.raises(LogConflictError, match="entry 1"):
        tell(core, raft.append, previous_index=1, previous_term=2)


@pytest.mark.parametrize("base", [0, 1])
def test_late_append_neither_cuts_nor_commits_the_tail(base: int) -> None:
    core = core_of(1, 2, 3, entries=log_of(1, 1, 1), term=2)
    tell(core, raft.heartbeat, commit=base)
    settle(core)
    core.applied(base)
    core.compact(base)
    tell(core, raft.append, commit=3, entries=log_of(1))
    tell(core, raft.commit_notice, commit=3, commit_term=2)
    assert settle(core) == [raft.append_accepted(2, 1, 2, index=1)]
    assert (core.commit_index, core.last_index) == (1, 3)


def test_lost_window_is_sent_again_at_the_pace_of_the_clock() -> None:
    core = leader_of(1, 2, 3, max_message_size=0, max_inflight=2)
    core.propose([b"a"] * 5)
    settle(core)
    for read_round in range(1, 9):
        core.request_read(bytes(read_round))
        tell(core, raft.heartbeat_reply, round=read_round)
    assert not sent(core, raft.append)
    tick(core, 2)
    assert [append.entries for append in sent(core, raft.append)] == [()]
    tell(core, raft.append_rejected, hint_index=1, hint_term=1)
    assert [append.entries[0].index for append in sent(core, raft.append)] == [2]


def test_append_fits_the_wire_format() -> None:
    core = leader_of(1, 2, max_message_size=1 << 30)
    core.propose([b""] * (raft.APPEND_ENTRIES_MAX + 1))
    assert [len(append.entries) for append in sent(core, raft.append)] == [
        raft.APPEND_ENTRIES_MAX,
        1,
    ]


@pytest.mark.parametrize("limit", [0, 1])
def test_large_entries_are_applied_one_by_one(limit: int) -> None:
    core = core_of(1, 2, 3, entries=log_of(1, 1, 1), term=1, max_applying_bytes=limit)
    tell(core, raft.heartbeat, commit=3)
    for index in (1, 2, 3):
        settle(core)
        assert state_of(core).log.applying == index
        core.applied(index)


def test_old_replies_undo_no_progress() -> None:
    core = leader_of(1, 2, 3)
    core.propose([b"a"] * 5)
    tell(core, raft.append_accepted, index=6)
    settle(core)
    tell(core, raft.append_accepted, index=2)
    tell(core, raft.append_rejected, hint_index=1, hint_term=1)
    tick(core, 2)
    assert core.match_indices()[2] == 6
    assert not any(append.entries for append in sent(core, raft.append))


def test_leader_knows_nothing_from_its_earlier_term() -> None:
    core = leader_of(1, 2, 3)
    tell(core, raft.term_notice, term=2)
    elect(core, 2)
    settle(core)
    tell(core, raft.append_accepted, term=1, index=2)
    assert core.match_indices() == {1: 2, 2: 0, 3: 0}


def test_clock_recovers_a_lost_reply_and_a_lost_commit_notice() -> None:
    core = leader_of(1, 2)
    core.propose([b"a"])
    settle(core)
    tick(core, 2)
    assert sent(core, raft.append)[0].previous_index == 2
    tell(core, raft.append_accepted, index=2)
    core.send_postponed()
    settle(core)
    core.tick()
    assert settle(core) == [raft.heartbeat(2, 1, 1, commit=2, round=0)]


def test_heartbeat_commits_only_what_the_follower_has_accepted() -> None:
    core = leader_of(1, 2, conf_state=members(1, 2, 3))
    core.tick()
    assert (core.commit_index, sent(core, raft.heartbeat, 3)[0].commit) == (1, 0)


def test_first_entry_of_a_term_ignores_the_backlog() -> None:
    core = core_of(1, 2, 3, entries=[entry(1, bytes(100))], term=1, max_backlog_bytes=0)
    elect(core, 2)
    assert core.status().last_term == 2


@pytest.mark.parametrize("event", ["send_postponed", "tick"])
def test_postponed_entries_need_no_preferred_follower(event: str) -> None:
    core = leader_of(1, 2, 3)
    core.set_preferred_followers([3])
    core.propose([b"a"])
    assert (sent(core, raft.append), core.has_postponed) == ([], True)
    getattr(core, event)()
    assert sent(core, raft.append)[-1].entries[0].data == b"a"


def test_unreachable_follower_gets_only_probes_until_it_replies() -> None:
    core = leader_of(1, 2, 3)
    core.report_unreachable(2)
    core.propose([b"a"])
    core.tick()
    assert [append.entries for append in sent(core, raft.append)] == [()]
    tell(core, raft.append_accepted, index=1)
    assert sent(core, raft.append)[0].entries


def test_oversized_command_rejects_the_whole_proposal() -> None:
    """No follower could decode its entry."""
    core = leader_of(1, 2, 3)
    with pytest.raises(ValueError, match="a command has more than"):
        core.propose([b"a", bytes(raft.ENTRY_DATA_MAX + 1)])
    assert core.last_index == 1
