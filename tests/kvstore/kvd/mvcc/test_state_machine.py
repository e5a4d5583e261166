"""The state machine, compared with a reference implementation on random logs.

Between commands, `state_machine` is garbage-collected, pinned and restored. None of this may have a
visible effect. `twin` applies the same commands and does nothing else.
"""

from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd.mvcc import sessions, snapshot_writer
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.events import WATCH_FLAGS
from kvstore.kvd.mvcc.log_commands import decode
from kvstore.kvd.mvcc.snapshot_writer import FrozenState
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.mvcc.versioned_store import WriteBatch
from tests.kvstore import changes
from tests.kvstore.changes import advance_lease_clock, as_command, feature_level, keepalive
from tests.kvstore.kvd import records
from tests.kvstore.kvd.mvcc.reference_state_machine import ReferenceStateMachine
from tests.kvstore.kvd.mvcc.reference_store import Limits, outcome_of
from tests.kvstore.kvd.mvcc.state_machines import (
    KEYS,
    LEASES,
    SPACES,
    content,
    is_valid,
    key_changes,
    key_ranges,
)

pytestmark = pytest.mark.core

CHANGES = key_changes(LEASES).filter(is_valid)
SESSIONS = st.sampled_from([0, 0, 0, 1, 2])
OPENED_EARLIER = st.sampled_from([0, 0, 0, 1, 2, 5, 20, -1])
"""Number of entries between the opening of a session and its first change.

With -1, a new session is rejected, because it claims to have been opened by that same change.
"""

SEQUENCES = st.integers(0, 6)
LOWEST = st.sampled_from([0, 0, 0, 1, 2, 4, 7])
SESSION_RESULTS_MAX = 2
TTLS = st.sampled_from([1, 1500, 5000])


class SmallStateMachine(StateMachine):
    """A state machine that remembers only three sessions and has a second feature level."""

    sessions_max = 3
    feature_level_max = 2


def digest(state_machine: StateMachine, revision: int) -> bytes:
    digests = [step for step in state_machine.hash(revision) if step is not None]
    assert len(digests) == 1
    return digests[0]


class SnapshotInProgress:
    """A pinned state whose pieces are being read."""

    def __init__(self, pinned: FrozenState, expected: bytes) -> None:
        self.pin = pinned
        self.expected = expected
        self.pieces: Iterator[bytes] = pinned.pieces()
        self.read = b""

    def finish(self) -> None:
        self.read += b"".join(self.pieces)
        self.pin.release()
        assert self.read == self.expected


class Machines(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.patch = pytest.MonkeyPatch()
        # These limits are so small that a few keys fill several batches and pieces.
        self.patch.setattr(snapshot_writer, "BATCH_BYTES", 150)
        self.patch.setattr(snapshot_writer, "KEYS_PER_STEP", 2)
        self.patch.setattr(snapshot_writer, "PIECE_MIN", 60)
        self.patch.setattr(snapshot_writer, "PIECE_MAX", 100)
        self.patch.setattr(sessions, "SESSION_RESULTS_MAX", SESSION_RESULTS_MAX)
        self.state_machine: StateMachine = SmallStateMachine()
        self.twin = SmallStateMachine()
        limits = Limits(results_per_session=SESSION_RESULTS_MAX)
        self.reference = ReferenceStateMachine(SmallStateMachine.sessions_max, limits)
        self.reads: list[SnapshotInProgress] = []
        # A restored state machine has no record of changes compacted before the snapshot.
        self.known_from = 0

    def apply(
        self, change: commands.command_change, opened_earlier: int = 0, **origin: Any
    ) -> None:
        session_opened = max(self.state_machine.applied_index - opened_earlier, 0)
        # Random changes are rarely equal, so let those of one kind count as retries of each other.
        command = as_command(change, session_opened=session_opened, checksum=change.kind, **origin)
        known_result = self.state_machine.known_result(command)
        entry = records.entry(self.state_machine.applied_index + 1, command.to_xdr())
        result = self.state_machine.apply(entry, decode(entry))
        assert result is not None
        assert result == self.twin.apply(entry, command)
        assert known_result is None or known_result == result
        assert outcome_of(result) == self.reference.apply(command, entry.index)

    # ------------------------------------------------------------------ commands

    @initialize()
    def begin(self) -> None:
        """Grant a lease, because most commands would be rejected without it."""
        self.grant(lease=1, ttl_ms=5000)

    @rule(changes=st.lists(CHANGES, min_size=4, max_size=8), namespace=SPACES)
    def change_keys(self, changes: list[commands.command_change], namespace: bytes) -> None:
        for change in changes:
            self.apply(change, namespace=namespace)

    @rule(
        changes=st.lists(
            st.tuples(
                CHANGES, st.sampled_from([1, 1, 1, 2, 3, 4, 5]), OPENED_EARLIER, SEQUENCES, LOWEST
            ),
            max_size=6,
        ),
        namespace=SPACES,
    )
    def change_keys_under_sessions(
        self, changes: list[tuple[commands.command_change, int, int, int, int]], namespace: bytes
    ) -> None:
        for change, session, opened_earlier, sequence, lowest in changes:
            self.apply(
                change,
                opened_earlier,
                namespace=namespace,
                session=session,
                caller=session % 2,
                sequence=sequence,
                lowest_unanswered=lowest,
            )

    @rule(
        revisions_back=st.sampled_from([-1, 0, 0, 1, 2, 3, 10]),
        session=SESSIONS,
        sequence=SEQUENCES,
    )
    def compact(self, revisions_back: int, **origin: int) -> None:
        revision = max(self.reference.store.revision - revisions_back, 0)
        self.apply(changes.compact(revision), **origin)

    @rule(lease=st.integers(1, 2), ttl_ms=TTLS, session=SESSIONS, sequence=SEQUENCES)
    def grant(self, lease: int, ttl_ms: int, **origin: int) -> None:
        self.apply(changes.grant(lease, ttl_ms), **origin)

    @rule(
        lease=st.integers(1, 2),
        revoke=st.sampled_from([False, False, True]),
        session=SESSIONS,
        sequence=SEQUENCES,
    )
    def revoke_or_keep_alive(self, lease: int, revoke: bool, **origin: int) -> None:
        if revoke:
            self.apply(changes.revoke(lease), **origin)
        else:
            self.apply(keepalive(lease), **origin)

    @rule(elapsed_ms=st.sampled_from([100, 900, 1500, 4000, 20_000]))
    def advance_clock(self, elapsed_ms: int) -> None:
        self.apply(advance_lease_clock(elapsed_ms))

    @rule(second=st.integers(1, 20) | st.integers(600, 620))
    def set_time_of_day(self, second: int) -> None:
        self.apply(changes.set_unix_time(second))

    @rule(lease=st.integers(1, 2), renewal=st.integers(0, 3))
    def expire_possibly_renewed_lease(self, lease: int, renewal: int) -> None:
        """Apply the expiry of a lease that may have been renewed since."""
        self.apply(changes.expire(lease, renewal=renewal))

    @rule()
    def expire(self) -> None:
        due = self.state_machine.expired_leases()
        leases = self.reference.expired_leases()
        if due is None:
            assert not leases
            return
        assert set(due.leases) == leases
        self.apply(changes.expire_due(due))
        assert self.state_machine.expired_leases() is None

    @rule(
        kind=st.integers(1, 2),
        node_id=st.integers(1, 2),
        raised=st.booleans(),
        level=st.integers(1, 2),
    )
    def maintain(self, kind: int, node_id: int, raised: bool, level: int) -> None:
        self.apply(changes.alarm(node_id, kind, raised=raised, message="m"))
        self.apply(feature_level(level))

    # ------------------------------------------------------------------ no visible effect

    @rule(steps=st.integers(1, 20))
    def collect(self, steps: int) -> None:
        self.state_machine.collect(steps)

    @rule()
    def collect_all(self) -> None:
        while self.state_machine.collect(5):
            pass

    @precondition(lambda self: len(self.reads) < 3)
    @rule()
    def pin(self) -> None:
        self.reads.append(SnapshotInProgress(self.state_machine.pin(), content(self.twin)))

    @precondition(lambda self: self.reads)
    @rule(data=st.data(), pieces=st.integers(1, 4))
    def read_pieces(self, data: st.DataObject, pieces: int) -> None:
        reading = data.draw(st.sampled_from(self.reads))
        for _ in range(pieces):
            piece = next(reading.pieces, None)
            if piece is None:
                reading.finish()
                self.reads.remove(reading)
                return
            assert len(piece) <= snapshot_writer.PIECE_MAX
            reading.read += piece

    @rule(cut=st.integers(1, 50))
    def restore(self, cut: int) -> None:
        snapshot = content(self.state_machine)
        self.state_machine = SmallStateMachine.restore(
            snapshot[start : start + cut] for start in range(0, len(snapshot), cut)
        )
        assert content(self.state_machine) == snapshot
        self.known_from = self.reference.compacted_revision

    # ------------------------------------------------------------------ the visible state

    @invariant()
    def properties_agree(self) -> None:
        state_machine, reference = self.state_machine, self.reference
        assert state_machine.revision == reference.store.revision
        assert state_machine.compacted_revision == reference.compacted_revision
        assert state_machine.keys == len(reference.store.states[-1])
        assert state_machine.clock_ms == reference.clock
        assert state_machine.head().unix_time == reference.sessions.second
        assert state_machine.feature_level == reference.level
        assert state_machine.needs_time == bool(reference.leases)
        assert {(a.node_id, a.kind): a.message for a in state_machine.alarms} == reference.alarms

    @rule(namespace=SPACES, key=KEYS)
    def read_all_revisions(self, namespace: bytes, key: bytes) -> None:
        for revision in range(1, self.reference.store.revision + 1):
            if revision < self.reference.compacted_revision:
                with pytest.raises(RequestError) as error:
                    self.state_machine.get(namespace, key, revision)
                assert error.value.code == kv.KV_COMPACTED
            else:
                expected = self.reference.store.states[revision].get((namespace, key))
                assert self.state_machine.get(namespace, key, revision) == expected

    @rule(
        namespace=SPACES,
        ranges=st.lists(key_ranges, max_size=2).map(tuple),
        first=st.integers(0, 20),
        limit=st.integers(0, 3),
        flags=st.integers(0, WATCH_FLAGS),
    )
    def watch(
        self,
        namespace: bytes,
        ranges: tuple[kv.kv_key_range, ...],
        first: int,
        limit: int,
        flags: int,
    ) -> None:
        """Check that the replies add up to all events, from any position."""
        if first:  # `first` was drawn as a distance from the newest revision
            first = max(self.reference.store.revision + 3 - first, 1)
        position = kv.kv_watch_position(revision=first, offset=0)
        if 0 < first < self.reference.compacted_revision:
            missed = self.reference.events_since(namespace, ranges, first, 0)
            if first < self.known_from or any(
                event.item.mod_revision < self.reference.compacted_revision for event in missed
            ):
                with pytest.raises(RequestError) as error:
                    self.state_machine.events(namespace, ranges, position, limit, flags)
                assert error.value.code == kv.KV_COMPACTED
                return
        events: list[kv.kv_event] = []
        newest = self.state_machine.revision
        while True:
            reply = self.state_machine.events(namespace, ranges, position, limit, flags)
            assert len(reply.events) <= (limit or kv.KV_EVENTS_MAX)
            events += reply.events
            assert reply.next != position or reply.next.revision > newest
            position = reply.next
            if position.revision > newest:
                break
        begin = first or newest + 1
        assert position.revision == max(begin, newest + 1)
        assert events == self.reference.events_since(namespace, ranges, begin, flags)

    @rule(namespace=SPACES)
    def leases_agree(self, namespace: bytes) -> None:
        lease_list = self.state_machine.lease_list(0)
        assert [info.lease for info in lease_list.leases] == sorted(self.reference.leases)
        state = self.reference.store.states[-1]
        for info in lease_list.leases:
            lease = self.reference.leases[info.lease]
            ttl_ms = lease.time_left(self.reference.clock)
            assert (info.granted_ttl_ms, info.ttl_ms) == (lease.ttl, ttl_ms)
            ttl_reply = self.state_machine.lease_ttl(info.lease, namespace, keys=True, after=b"a")
            assert [leased.key for leased in ttl_reply.keys] == sorted(
                key
                for (space, key), item in state.items()
                if space == namespace and item.lease == info.lease and key > b"a"
            )
            assert (ttl_reply.ttl_ms, ttl_reply.more) == (ttl_ms, False)

    @rule(data=st.data())
    def compare_hashes(self, data: st.DataObject) -> None:
        revision = data.draw(
            st.integers(self.reference.compacted_revision, self.reference.store.revision)
        )
        assert digest(self.state_machine, revision) == digest(self.twin, revision)

    @rule(namespace=SPACES, keys=key_ranges)
    def read_counts_agree(self, namespace: bytes, keys: kv.kv_key_range) -> None:
        """Check that the number of keys read by a change depends only on the log."""
        reads = []
        for state_machine in (self.state_machine, self.twin):
            store = state_machine.store
            space = store.space(namespace)
            batch = WriteBatch(space, namespace, store.leases, store.revision + 1, max_keys=1 << 20)
            span = (keys.key, keys.end or None)
            items = list(batch.read_range(span))
            reads.append((batch.keys_read, items))
            assert all(span[0] <= item.key for item in items)
        assert reads[0] == reads[1]

    def teardown(self) -> None:
        try:
            for reading in self.reads:
                reading.finish()
            assert content(self.state_machine) == content(self.twin)
            while self.state_machine.collect(1000):
                pass
            assert content(self.state_machine) == content(self.twin)
            self.check_remaining_size()
        finally:
            self.patch.undo()

    def check_remaining_size(self) -> None:
        """Check that the only versions left are those that a read or a watch can still return."""
        compacted_revision = self.reference.compacted_revision
        readable = {
            (space, item.key, item.mod_revision): item
            for revision in range(max(compacted_revision - 1, 0), self.reference.store.revision + 1)
            for (space, _), item in self.reference.store.states[revision].items()
        }
        size = sum(len(item.key) + len(item.value) for item in readable.values())
        size += sum(
            len(item.key)
            for events in self.reference.store.events[compacted_revision:]
            for _, item in events
            if not item.key_version
        )
        assert self.state_machine.data_bytes == size


TestMachines = Machines.TestCase
TestMachines.settings = settings(stateful_step_count=50, suppress_health_check=list(HealthCheck))
