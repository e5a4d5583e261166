"""Corruption checks: incremental hashing, comparison rounds, and finding the damaged node."""

from typing import Any

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.corruption import (
    ROUND_MAX_NS,
    ContentHasher,
    CorruptionMonitor,
    HashResult,
)
from kvstore.kvd.engine.cluster.replica.interfaces import NO_CONTENT, HashedRange
from kvstore.kvd.mvcc.state_machine import StateMachine
from tests.kvstore import changes
from tests.kvstore.kvd.engine.cluster.replica.group import put
from tests.kvstore.kvd.mvcc.state_machines import apply

pytestmark = pytest.mark.core

SECOND = 1_000_000_000

MEMBERS = {1, 2, 3}


class FakeStateMachine:
    revision = 9
    compacted_revision = 4


def started_monitor(interval: int = 60, members: set[int] = MEMBERS) -> CorruptionMonitor:
    corruption_monitor = CorruptionMonitor(interval * SECOND)
    corruption_monitor.reset(0)
    state_machine: Any = FakeStateMachine()
    assert corruption_monitor.tick(60 * SECOND, state_machine, members) is None
    return corruption_monitor


def tick(corruption_monitor: CorruptionMonitor, seconds: int, members: set[int] = MEMBERS) -> Any:
    state_machine: Any = FakeStateMachine()
    return corruption_monitor.tick(seconds * SECOND, state_machine, members)


def hash_result(name: str) -> HashResult | None:
    """Return a member's result: a letter stands for a hash, and "-" for no response."""
    if name == "-":
        return None
    states = {"?": raft.HASH_UNDER_WAY, "late": raft.HASH_TOO_LATE, "": raft.HASH_NOT_ASKED}
    if name in states:
        return HashResult(states[name])
    return HashResult(raft.HASH_DONE, name.encode() * 32)


@pytest.mark.parametrize(
    ("names", "differing", "agreed"),
    [
        (("a", "a", "a"), set(), True),
        (("a", "b", "a"), {2}, False),
        (("b", "a", "a"), {1}, False),
        (("a", "b", "c"), {1, 2, 3}, False),
        (("a", "a", "-"), set(), False),
        (("a", "b", "-"), {1, 2}, False),
        (("a", "-", "-"), set(), False),
        (("a", "late", "a"), set(), False),
        (("a", "b", "late"), {1, 2}, False),
        (("late", "late", "late"), set(), False),
    ],
)
def test_members_outside_majority_are_reported(
    names: tuple[str, ...], differing: set[int], agreed: bool
) -> None:
    corruption_monitor = started_monitor()
    assert corruption_monitor.hashed_range == HashedRange(revision=9, compacted_revision=4)
    for node, name in enumerate(names, 1):
        assert tick(corruption_monitor, 61) is None
        corruption_monitor.record_hash(node, corruption_monitor.hashed_range, hash_result(name))
    report = tick(corruption_monitor, 62)
    assert (report.differing, report.agreed) == (differing, agreed)
    assert corruption_monitor.hashed_range == NO_CONTENT


def test_round_waits_for_hashes_until_timeout() -> None:
    corruption_monitor = started_monitor()
    for node, name in ((1, "a"), (2, "?"), (3, "b")):
        corruption_monitor.record_hash(node, corruption_monitor.hashed_range, hash_result(name))
    assert tick(corruption_monitor, 61) is None
    # A hash from another round is ignored.
    corruption_monitor.record_hash(
        2, HashedRange(revision=8, compacted_revision=4), hash_result("b")
    )
    assert tick(corruption_monitor, 62) is None
    report = tick(corruption_monitor, 61 + ROUND_MAX_NS // SECOND)
    assert (report.compared, report.differing, report.behind) == ({1, 3}, {1, 3}, {2})


def test_interval_is_shorter_after_a_compaction() -> None:
    state_machine: Any = FakeStateMachine()
    corruption_monitor = started_monitor()
    for node in MEMBERS:
        corruption_monitor.record_hash(node, corruption_monitor.hashed_range, hash_result("a"))
    assert tick(corruption_monitor, 100).agreed
    state_machine.revision = 10
    for seconds in range(101, 160):
        assert corruption_monitor.tick(seconds * SECOND, state_machine, MEMBERS) is None
        assert corruption_monitor.hashed_range == NO_CONTENT
    corruption_monitor.tick(160 * SECOND, state_machine, MEMBERS)
    assert corruption_monitor.hashed_range != NO_CONTENT
    for node in MEMBERS:
        corruption_monitor.record_hash(node, corruption_monitor.hashed_range, hash_result("a"))
    tick(corruption_monitor, 161)
    # After a compaction, the pause between two rounds is a sixth of the interval.
    state_machine.compacted_revision = 5
    corruption_monitor.tick(170 * SECOND, state_machine, MEMBERS)
    assert corruption_monitor.hashed_range == NO_CONTENT
    corruption_monitor.tick(171 * SECOND, state_machine, MEMBERS)
    assert corruption_monitor.hashed_range == HashedRange(revision=10, compacted_revision=5)


@pytest.mark.parametrize(
    ("names", "members", "pause"),
    [
        ("aaa", MEMBERS, 3600),
        ("aab", MEMBERS, 60),
        ("aa-", MEMBERS, 60),
        ("aaa", MEMBERS | {4}, 60),
    ],
)
def test_unchanged_data_is_compared_seldom(names: str, members: set[int], pause: int) -> None:
    corruption_monitor = started_monitor()
    for node, name in enumerate(names, 1):
        corruption_monitor.record_hash(node, corruption_monitor.hashed_range, hash_result(name))
    assert tick(corruption_monitor, 100)
    tick(corruption_monitor, 99 + pause, members)
    assert corruption_monitor.hashed_range == NO_CONTENT
    tick(corruption_monitor, 100 + pause, members)
    assert corruption_monitor.hashed_range != NO_CONTENT


def test_member_that_was_away_is_compared_soon() -> None:
    corruption_monitor = started_monitor()
    for node in MEMBERS:
        corruption_monitor.record_hash(node, corruption_monitor.hashed_range, hash_result("a"))
    assert tick(corruption_monitor, 100).agreed
    corruption_monitor.record_hash(2, NO_CONTENT, None)
    tick(corruption_monitor, 160)
    assert corruption_monitor.hashed_range != NO_CONTENT


def test_no_round_for_single_or_disabled_members() -> None:
    assert started_monitor(members={1}).hashed_range == NO_CONTENT
    assert started_monitor(interval=0).hashed_range == NO_CONTENT


class Clock:
    """A clock that advances by a millisecond each time it is read."""

    def __init__(self) -> None:
        self.time = 0

    def now(self) -> int:
        self.time += 1_000_000
        return self.time


def state_machine_of_puts(count: int = 5000) -> StateMachine:
    state_machine = StateMachine()
    for number in range(count):
        apply(state_machine, put(b"%d" % (number % 3000)).change)
    return state_machine


def compact(state_machine: StateMachine, revision: int) -> None:
    apply(state_machine, changes.compact(revision))


def full_hash(state_machine: StateMachine, revision: int) -> bytes:
    hashes = [step for step in state_machine.hash(revision) if step is not None]
    return hashes[0]


def test_hash_waits_for_revision_or_is_too_late() -> None:
    state_machine, hasher = state_machine_of_puts(100), ContentHasher(Clock())
    hashed_range = HashedRange(revision=101, compacted_revision=50)
    for change in (put(b"k").change, changes.compact(50)):
        hasher.request(hashed_range)
        hasher.tick(state_machine)
        assert hasher.request(hashed_range).state == raft.HASH_UNDER_WAY
        apply(state_machine, change)
    while hasher.request(hashed_range).state == raft.HASH_UNDER_WAY:
        hasher.tick(state_machine)
    assert hasher.request(hashed_range) == HashResult(raft.HASH_DONE, full_hash(state_machine, 101))
    compact(state_machine, 60)
    assert hasher.request(NO_CONTENT).state == raft.HASH_NOT_ASKED
    hasher.request(hashed_range)
    hasher.tick(state_machine)
    assert hasher.request(hashed_range).state == raft.HASH_TOO_LATE


def test_hash_keeps_pace_with_changes() -> None:
    """The hash keeps old versions, so the changes meanwhile must be no larger than the data."""
    state_machine, hasher = StateMachine(), ContentHasher(Clock())
    for number in range(100):
        apply(state_machine, put(b"%d" % number, bytes(100_000)).change)
    size, hashed_range = state_machine.data_bytes, HashedRange(state_machine.revision, 0)
    while hasher.request(hashed_range).state == raft.HASH_UNDER_WAY:
        apply(state_machine, put(b"k", bytes(1_000_000)).change)
        hasher.tick(state_machine)
    assert state_machine.data_bytes < 2 * size


def test_hash_that_is_given_up_releases_old_versions() -> None:
    state_machine, hasher = state_machine_of_puts(), ContentHasher(Clock())
    size, hashed_range = state_machine.data_bytes, HashedRange(state_machine.revision, 0)
    hasher.request(hashed_range)
    hasher.tick(state_machine)
    compact(state_machine, state_machine.revision)
    hasher.give_up()
    state_machine.collect(100_000)
    assert state_machine.data_bytes < size
    assert hasher.request(hashed_range).state == raft.HASH_TOO_LATE
