"""Mutants that all nodes share, or that seldom show in a history. Comparing nodes misses them.

They are detected by `model`, by `damage`, or by a check of the rule that they break.
"""

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd.mvcc import log_commands
from tests.kvstore.kvd.storage.faulty_disk import FaultyFile
from tests.simulation.mutants import mutant, replaces
from tests.simulation.scenario import CoreScenario, NodeScenario
from tests.simulation.world import MS

# Many random calls, and few faults.
RANDOM_CALLS = NodeScenario(
    duration=1_500 * MS, random_writers=6, think_time=4 * MS, clients=1, read_only_clients=1,
    spare_nodes=0, fault_interval=700 * MS, sync_failure=0.0, max_sessions=14,
)  # fmt: skip
RESTARTS = RANDOM_CALLS.but(crash=200, fault_interval=100 * MS, downtime=10 * MS, damage_share=1.0)
# Leaders that are cut off for so long that they need a snapshot.
LAGGING_LEADERS = RANDOM_CALLS.with_only(isolate_leader=1).but(
    duration=3_000 * MS, fault_duration=500 * MS, max_log_entries=20, kept_size=0
)


@mutant(RANDOM_CALLS, "hides")
@replaces("kvstore.kvd.engine.cluster.replica.proposals.ProposalQueue.touched_keys")
def hide_keys_in_default_namespace(touched_keys: Any, *entries: Any) -> Iterator[Any]:
    return ((index, b"", keys) for index, _, keys in touched_keys(*entries))


@mutant(RANDOM_CALLS, "wrong commands")
def drop_caller_in_fast_decoder(patch: pytest.MonkeyPatch) -> None:
    origin = log_commands._ORIGIN

    class OriginWithoutCaller:
        size = origin.size

        @staticmethod
        def unpack_from(data: bytes) -> tuple[int, ...]:
            return *origin.unpack_from(data)[:-1], 0

    patch.setattr(log_commands, "_ORIGIN", OriginWithoutCaller)


@mutant(RANDOM_CALLS, "has wrong")
@replaces("kvstore.kvd.mvcc.versioned_store.WriteBatch.roll_back")
def roll_back_without_leases(roll_back: Any, self: Any) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(self.leases, "move", lambda *_: None)
        roll_back(self)


@mutant(RANDOM_CALLS, "has wrong")
@replaces("kvstore.kvd.mvcc.versioned_store.leases_of")
def ignore_rights_in_else_branch(leases_of: Any, change: Any) -> Any:
    if hasattr(change, "txn"):
        change = replace(change, txn=replace(change.txn, failure=()))
    return leases_of(change)


@mutant(RANDOM_CALLS, "wrong pages")
@replaces("kvstore.kvd.mvcc.versioned_store.RangeRead")
def read_next_page_at_newest_revision(read: Any, space: Any, op: Any, *revisions: int) -> Any:
    return read(space, replace(op, page=kv.kv_page(0, op.page.after)), *revisions)


@mutant(RESTARTS.but(max_log_entries=40), "has wrong")
@replaces("kvstore.kvd.mvcc.sessions.Sessions.__init__")
def restore_sessions_without_sizes(start: Any, self: Any, *state: Any) -> None:
    start(self, *state)
    for session in self._sessions.values():
        session.result_bytes = 0


@mutant(RANDOM_CALLS, "a read")
@replaces("kvstore.kvd.engine.cluster.replica.reads.ReadIndexQueue.on_read_index")
def join_round_in_flight(on_read_index: Any, self: Any, *permit: Any) -> Any:
    """Let a round also permit the reads that have arrived after it began."""
    if self.round is not None:
        self.round.reads.extend(self.pending)
        self.pending = []
    return on_read_index(self, *permit)


@mutant(RESTARTS, "silently lost data")
@replaces("kvstore.kvd.storage.recovery.LogReader._handle_damage")
def end_log_at_damage(*_: Any) -> None:
    """Treat any damage to the log as its end."""


@mutant(RESTARTS.with_only(failing_sync=1), "a power loss")
@replaces("kvstore.kvd.storage.wal.Wal.__init__")
def recover_without_fsync(start: Any, *log: Any, **options: Any) -> None:
    """Write the last batch again at startup, but do not sync it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FaultyFile, "sync", lambda _: None)
        start(*log, **options)


@mutant(RANDOM_CALLS.but(transfer=100, fault_interval=100 * MS), "by lease", "wrong cached items")
@replaces("kvstore.hotcache.reader.SegmentReader.is_leased")
def trust_withdrawn_lease(is_leased: Any, self: Any) -> bool:
    expiry, _, _ = self.last_lease
    return bool(self.seconds() < expiry or is_leased(self))


@mutant(LAGGING_LEADERS, "rules it out")
@replaces("kvstore.kvd.engine.cluster.replica.proposals.ProposalQueue.drop_covered_by_snapshot")
def report_snapshot_as_not_executed(drop: Any, self: Any, last: int) -> None:
    self._reject_in_log(lambda index, _: index <= last, self._view.replaced_error())
    drop(self, last)


@mutant(CoreScenario(check_invariants=False, membership_change=30, kept_entries=0), "the voters")
@replaces("kvstore.kvd.raft.follower.Follower.receive")
def ignore_members_of_snapshot(receive: Any, self: Any, message: Any) -> None:
    members = self._state.members
    receive(self, message)
    self._state.members = members
