"""Automatic compaction of old revisions, with simulated time."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.kvd.engine.cluster.replica.compaction import Compactor, Retention
from kvstore.kvd.mvcc.state_machine import StateMachine
from tests.kvstore import changes
from tests.kvstore.kvd.engine.cluster.replica.group import SECOND
from tests.kvstore.kvd.mvcc.state_machines import apply

pytestmark = pytest.mark.core


class FakeStateMachine:
    """A fake state machine with only the fields that the compactor reads."""

    def __init__(self) -> None:
        self.store = self
        self.revision = 0
        self.compacted_revision = 0
        self.written_bytes = 0
        self.changes: list[tuple[int, int]] = []

    @property
    def history_bytes(self) -> int:
        return self.written_bytes  # as if each put replaced a value of the same size

    def put(self, now: int, size: int) -> None:
        self.revision += 1
        self.written_bytes += size
        self.changes.append((now, size))


def next_revision(compactor: Compactor, now: int, state_machine: Any) -> int | None:
    return compactor.next_revision(now, state_machine)


def test_low_space_compacts_nearly_everything() -> None:
    compactor, state_machine = Compactor(Retention()), FakeStateMachine()
    revisions = []
    for second in range(8):
        for _ in range(3 if second < 4 else 0):
            state_machine.put(0, 1)
        compacted_revision = compactor.next_revision(
            second * SECOND, state_machine, is_space_short=second > 0
        )
        revisions.append(compacted_revision)
        if compacted_revision == 0:
            state_machine.revision += 1
        if compacted_revision is not None:
            state_machine.compacted_revision = compacted_revision or state_machine.revision
    # The last second's changes are kept. If there were none, revision 0 compacts everything.
    assert revisions == [None, None, 6, 9, 0, None, None, None]


def test_unlimited_retention_is_kept_when_space_is_short() -> None:
    compactor, state_machine = (
        Compactor(Retention(revisions=None, written_bytes=None, seconds=None)),
        FakeStateMachine(),
    )
    for _ in range(10):
        state_machine.put(0, 1)

    def compacted_revisions(first: int) -> list[int | None]:
        seconds = range(first, first + 3)
        return [
            compactor.next_revision(second * SECOND, state_machine, is_space_short=True)
            for second in seconds
        ]

    assert compacted_revisions(0) == [None] * 3
    state_machine.compacted_revision = state_machine.revision  # as if the operator had compacted
    assert compacted_revisions(3) == [None, 0, 0]


RETENTIONS = st.builds(
    Retention,
    revisions=st.none() | st.integers(1, 40),
    written_bytes=st.none() | st.integers(1, 2000),
    seconds=st.none() | st.integers(1, 20).map(float),
)


@given(RETENTIONS, st.lists(st.tuples(st.integers(0, 3000), st.integers(0, 300)), max_size=80))
def test_revisions_within_all_limits_are_kept(
    retention: Retention, steps: list[tuple[int, int]]
) -> None:
    compactor, state_machine = Compactor(retention), FakeStateMachine()
    now = SECOND
    for pause_ms, size in steps:
        now += pause_ms * SECOND // 1000
        state_machine.put(now, size)
        compacted_revision = next_revision(compactor, now, state_machine)
        if compacted_revision is None:
            continue
        assert state_machine.compacted_revision < compacted_revision <= state_machine.revision
        # The newest compacted revision was beyond at least one of the limits.
        later_changes = state_machine.changes[compacted_revision:]
        changed_at, _ = state_machine.changes[compacted_revision - 1]
        assert (
            (retention.revisions is not None and len(later_changes) >= retention.revisions)
            or (
                retention.written_bytes is not None
                and sum(size for _, size in later_changes) >= retention.written_bytes
            )
            or (retention.seconds is not None and now - changed_at >= retention.seconds * SECOND)
        )
        state_machine.compacted_revision = compacted_revision


@pytest.mark.parametrize(
    ("retention", "max_revisions"),
    [
        # The limit, plus one compaction step (10%), plus one second of changes.
        (Retention(revisions=100, written_bytes=None), 100 + 10 + 50),
        (Retention(revisions=100, written_bytes=1_000_000, seconds=3600.0), 100 + 10 + 50),
        # Two seconds of changes, plus a few between two samples, plus one more second.
        (Retention(revisions=None, written_bytes=None, seconds=2.0), 100 + 6 + 50),
    ],
)
def test_number_of_kept_revisions_is_limited(retention: Retention, max_revisions: int) -> None:
    """Write 50 values of 100 bytes a second. The compactor may act once a second."""
    compactor, state_machine = Compactor(retention), FakeStateMachine()
    compactions = 0
    for number in range(2000):
        now = number * SECOND // 50
        state_machine.put(now, 100)
        compacted_revision = next_revision(compactor, now, state_machine)
        if compacted_revision is not None:
            compactions += 1
            state_machine.compacted_revision = compacted_revision
        if number > 400:
            assert state_machine.revision - state_machine.compacted_revision <= max_revisions
    assert 10 < compactions <= 40


@pytest.mark.parametrize(
    "retention",
    [
        Retention(revisions=None, written_bytes=None, seconds=10.0),
        Retention(revisions=None, written_bytes=1000),
    ],
)
def test_new_leader_knows_age_and_size_of_revisions(retention: Retention) -> None:
    compactor, state_machine = Compactor(retention), FakeStateMachine()
    for number in range(9):
        state_machine.put(number * SECOND, 100)
        compactor.observe(number * SECOND, state_machine)
    compactor.reset()
    compactions = []
    for number in range(9, 14):
        state_machine.put(number * SECOND, 100)
        compacted_revision = next_revision(compactor, number * SECOND, state_machine)
        if compacted_revision is not None:
            compactions.append((number, compacted_revision))
            state_machine.compacted_revision = compacted_revision
    assert compactions == [(10, 1), (11, 2), (12, 3), (13, 4)]


def test_restored_state_machine_resets_samples() -> None:
    compactor, state_machine = (
        Compactor(Retention(revisions=None, written_bytes=1000)),
        FakeStateMachine(),
    )
    for number in range(9):
        state_machine.put(number * SECOND, 100)
        assert next_revision(compactor, number * SECOND, state_machine) is None
    state_machine.written_bytes = 0  # as after restoring a snapshot
    for number in range(9, 19):
        state_machine.put(number * SECOND, 100)
        assert next_revision(compactor, number * SECOND, state_machine) is None
    state_machine.put(20 * SECOND, 100)
    assert next_revision(compactor, 20 * SECOND, state_machine) is not None


MAX_HISTORY = 20_000


class CompactedStore:
    """A real state machine that is compacted to `MAX_HISTORY`, with a change every second."""

    def __init__(self) -> None:
        self.state_machine = StateMachine()
        self._compactor = Compactor(Retention(revisions=None, written_bytes=MAX_HISTORY))

    def write(self, *writes: changes.Change) -> None:
        state_machine = self.state_machine
        for change in writes:
            apply(state_machine, change)
            now = state_machine.applied_index * SECOND
            if revision := self._compactor.next_revision(now, state_machine):
                apply(state_machine, changes.compact(revision))
                state_machine.collect(100_000)

    def load(self, prefix: bytes, count: int, size: int = 1000) -> None:
        self.write(*(changes.put(b"%s%d" % (prefix, n), bytes(size)) for n in range(count)))


@pytest.mark.parametrize("size", [0, 1000])
def test_new_keys_are_not_history(size: int) -> None:
    """Otherwise, loading them would end the lists and watches of other clients."""
    store = CompactedStore()
    store.load(b"old", 1)
    for _ in range(50):
        store.load(b"old", 1)
    revision = store.state_machine.revision
    store.load(b"new", 200, size)
    assert 0 < store.state_machine.compacted_revision < revision


def test_large_delete_is_compacted_when_its_memory_is_needed() -> None:
    store = CompactedStore()
    store.load(b"old", 20, 5000)
    revision = store.state_machine.revision
    store.write(changes.delete())
    store.load(b"new", 5)
    assert store.state_machine.compacted_revision <= revision
    store.load(b"newer", 20)
    assert store.state_machine.data_bytes < 26_000


VALUE = bytes(1000)
CHURN: dict[str, Callable[[bytes], list[changes.Change]]] = {
    "overwrite": lambda _: [changes.put(b"k", VALUE)],
    "transaction": lambda _: [changes.put_all([b"k"], VALUE)],
    "emptied": lambda key: [changes.put(key, VALUE), changes.put(key)],
    "delete": lambda key: [changes.put(key, VALUE), changes.delete()],
    "long key": lambda key: [changes.put(key + VALUE), changes.delete()],
    "revoke": lambda key: [changes.grant(1), changes.put(key, VALUE, lease=1), changes.revoke(1)],
    "expiry": lambda key: [
        changes.grant(1),
        changes.put(key, VALUE, lease=1),
        changes.advance_lease_clock(6000),
        changes.expire(1),
    ],
}


@pytest.mark.parametrize("kind", CHURN)
def test_every_kind_of_history_is_limited(kind: str) -> None:
    store = CompactedStore()
    for number in range(100):
        store.write(*CHURN[kind](b"%d" % number))
        assert store.state_machine.data_bytes < MAX_HISTORY * 1.25
    assert store.state_machine.data_bytes > MAX_HISTORY / 2
