"""Snapshots, as the leader sends them and a follower installs them."""

import pytest

from kvstore.kvd._generated import raft
from tests.kvstore.kvd.raft.cores import (
    TIMEOUT,
    begin_write,
    change_at,
    core_of,
    install,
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


def test_lost_snapshot_is_sent_again() -> None:
    core = leader_of(1, 2, conf_state=members(1, 2, 3))
    core.compact(1)
    tell(core, raft.append_rejected, 3)
    assert core.status().wants_snapshot
    core.offer_snapshot(raft.snapshot_metadata(1, 1, members(1, 2, 3)))
    for _ in range(2):
        core.tick()
        (probe,) = sent(core, raft.append, 3)
        tell(core, raft.append_rejected, 3, attempt=probe.attempt)
        assert sent(core, raft.install_snapshot, 3)
        core.propose([b"a"])
        core.tick()
        core.report_snapshot(3, failed=True)
        assert not sent(core, raft.append, 3)


@pytest.mark.parametrize(("term", "last_index", "durable"), [(1, 3, 3), (2, 2, 0)])
def test_snapshot_replaces_only_a_log_that_lacks_it(
    term: int, last_index: int, durable: int
) -> None:
    core = core_of(1, 2, 3, entries=log_of(1, 1, 1), term=2)
    tell(core, raft.install_snapshot, snapshot=raft.snapshot_metadata(2, term, members(1, 2, 3)))
    log = state_of(core).log
    assert (log.committed, log.last_index, log.durable) == (2, last_index, durable)
    assert settle(core) == [raft.append_accepted(2, 1, 2, index=2)]


def test_snapshot_overtakes_a_change_that_is_being_applied() -> None:
    core = core_of(1, 2, 3, term=1)
    tell(core, raft.append, commit=1, entries=(change_at(1),))
    settle(core)
    tell(core, raft.install_snapshot, snapshot=raft.snapshot_metadata(9, 1, members(1, 2)))
    core.set_members(1, members(1, 2, 3, 4))
    settle(core)
    core.applied(1)
    assert (state_of(core).members, core.status().applied) == (members(1, 2), 9)


def test_everything_waits_for_the_second_of_two_snapshots() -> None:
    core, writes = core_of(1, 2, 3), []
    for term, index in ((1, 5), (2, 9)):
        point = raft.snapshot_metadata(index, 1, members(1, 2, 3))
        tell(core, raft.install_snapshot, term=term, snapshot=point)
        entries = (entry(index + 1),)
        tell(core, raft.append, previous_index=index, previous_term=1, commit=20, entries=entries)
        writes.append(begin_write(core))
    core.written(writes[0].number)
    core.campaign()
    assert core.take_output() is None
    core.written(writes[1].number)
    assert [reply.index for reply in sent(core, raft.append_accepted)] == [9, 10]
    assert state_of(core).log.applying == 10


def test_only_an_acceptance_ends_the_wait_for_a_snapshot() -> None:
    core = leader_of(1, 2, conf_state=members(1, 2, 3))
    core.compact(1)
    core.offer_snapshot(raft.snapshot_metadata(1, 1, members(1, 2)))
    tell(core, raft.append_rejected, 3)
    assert sent(core, raft.install_snapshot, 3)
    core.propose([b"a"])
    core.report_snapshot(3, failed=False)
    assert core.match_indices()[3] == 0
    tell(core, raft.append_accepted, 3, index=1)
    assert [len(append.entries) for append in sent(core, raft.append, 3)] == [0, 1]


def test_outdated_snapshot_is_only_answered() -> None:
    core = core_of(1, 2, 3, term=1)
    install(core, 9, 1, 2, 3)
    settle(core)
    install(core, 5, 2, 3)
    assert settle(core) == [raft.append_accepted(2, 1, 1, index=9)]
    assert (core.last_index, state_of(core).members) == (9, members(1, 2, 3))


def test_snapshot_from_before_joining_replaces_log_and_members() -> None:
    core = core_of(1, 2, 3, entries=log_of(1, 1, 1), term=2)
    install(core, 2, 2, 4, term=2)
    write = begin_write(core)
    assert write.snapshot == raft.snapshot_metadata(2, 2, members(2, 4))
    assert (core.last_index, state_of(core).members) == (2, members(2, 4))
    core.written(write.number)
    assert settle(core) == [raft.append_accepted(2, 1, 2, index=2)]


def test_follower_that_catches_up_otherwise_gets_entries_again() -> None:
    core = leader_of(1, 2, conf_state=members(1, 2, 3))
    core.compact(1)
    core.offer_snapshot(raft.snapshot_metadata(1, 1, members(1, 2, 3)))
    tell(core, raft.append_rejected, 3)
    assert sent(core, raft.install_snapshot, 3)
    tell(core, raft.append_accepted, 3, index=1)
    core.propose([b"a"])
    assert sent(core, raft.append, 3)[0].entries


def test_silent_follower_pins_no_entries_and_gets_no_snapshot() -> None:
    core = leader_of(1, 2, 3)
    core.report_unreachable(3)
    core.propose([b"a"])
    for _ in range(TIMEOUT + 1):
        tell(core, raft.append_accepted, index=2)
        assert core.last_unneeded_index(max_silence=1) == 1
        core.tick()
    assert core.last_unneeded_index(max_silence=1) == 2
    settle(core)
    core.applied(2)
    core.compact(2)
    core.offer_snapshot(raft.snapshot_metadata(2, 1, members(1, 2, 3)))
    tick(core, 3)
    assert not sent(core, raft.install_snapshot, 3)


def test_follower_pins_the_entries_after_the_snapshot_that_it_needs() -> None:
    core = leader_of(1, 2, conf_state=members(1, 2, 3))
    log = state_of(core).log
    core.propose([b"a"] * 3)
    tell(core, raft.append_accepted, index=4)
    settle(core)
    core.applied(4)
    log.compact(2)
    log.snapshot_made(raft.snapshot_metadata(2, 1, members(1, 2, 3)))
    assert core.last_unneeded_index(max_silence=1) == 2
    tell(core, raft.append_rejected, 3)
    assert sent(core, raft.install_snapshot, 3)
    log.snapshot_made(raft.snapshot_metadata(3, 1, members(1, 2, 3)))
    tell(core, raft.append_accepted, 3, index=1)  # a late reply, which must not end the transfer
    tick(core, 2)
    assert not sent(core, raft.append, 3)
    assert core.last_unneeded_index(max_silence=1) == 2
