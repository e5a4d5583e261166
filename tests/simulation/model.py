"""The committed log, applied to the reference state machine, and checks of the nodes against it.

Comparing nodes with each other misses a bug that they all share. The log already puts all changes
in order, so each result, event and cached item has exactly one right value.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from kvstore._generated import command as commands
from kvstore._generated import kv, raft
from kvstore.hotcache.layout import split_cache_key
from kvstore.hotcache.reader import SegmentReader
from kvstore.mvcc.command_results import SESSION_RESULTS_MAX, CommandResult
from kvstore.mvcc.keyspace import CLUSTER, POLICY
from kvstore.raft.core import Raft
from tests.kvstore.mvcc.reference_state_machine import ReferenceStateMachine

if TYPE_CHECKING:
    from tests.simulation.nodes import NodeMember
    from tests.simulation.store import Nodes


class Model:
    """The expected state after each committed entry. `states` has the keys of each revision."""

    def __init__(self, world: Nodes) -> None:
        self._world = world
        self.reference = ReferenceStateMachine(world.scenario.max_sessions, SESSION_RESULTS_MAX)
        self.states = self.reference.store.states
        # Index → the result of the entry's command
        self.results: dict[int, CommandResult | int] = {}
        # (session, sequence number) → the index of the entry that executed this change
        self.index_by_change: dict[tuple[int, int], int] = {}
        # By index. The log begins with an entry for each initial member.
        self._summaries = [self._summary()] * (world.scenario.nodes + 1)
        # Node → its commit index and applied index when its cache was last checked
        self._checked: dict[int, tuple[int, int]] = {}

    def _summary(self) -> tuple[int, int, list[int]]:
        reference = self.reference
        return reference.store.revision, reference.compacted_revision, sorted(reference.leases)

    def catch_up(self, core: Raft) -> None:
        """Apply the entries that a core is the first to commit."""
        known, log = len(self._summaries) - 1, core.state.log
        for entry in log.between(known, log.committed) if known < log.committed else ():
            self._apply(entry)

    def _apply(self, entry: raft.entry) -> None:
        if entry.type == raft.ENTRY_NORMAL and entry.command_version:
            command, counts = commands.command.from_xdr(entry.data), self._world.counts
            forgotten = self.reference.forgotten
            result = self.results[entry.index] = self.reference.apply(command, entry.index)
            counts["sessions forgotten"] += self.reference.forgotten > forgotten
            if isinstance(result, int):
                counts[f"commands rejected with code {result}"] += 1
            if command.origin.session and result != kv.KV_BUSY:
                change_id = command.origin.session, command.origin.sequence
                counts["duplicate changes"] += change_id in self.index_by_change
                self.index_by_change.setdefault(change_id, entry.index)
        self._summaries.append(self._summary())

    def expect(self, member: NodeMember, what: str, actual: object, expected: object) -> None:
        """Report a violation unless a node agrees with the model."""
        self._world.counts[f"{what} checked"] += 1
        if actual != expected:
            self._world.report_violation(
                f"{member.id} has wrong {what}: {actual!r:.2000} instead of {expected!r:.2000}"
            )

    def check_state(self, member: NodeMember) -> None:
        """Check a node's revisions and leases, and the access policy that it has announced."""
        state_machine = member.replica.state_machine
        leases = [lease.id for lease in state_machine.store.leases.all()]
        actual = state_machine.revision, state_machine.compacted_revision, leases
        expected = self._summaries[state_machine.applied_index]
        self.expect(member, "revisions and leases", actual, expected)
        policy = self.states[expected[0]].get((CLUSTER, POLICY))
        self.expect(member, "policies", member.policy, policy)

    def check_cache(self, member: NodeMember) -> None:
        """Check that local readers find only the items of the newest entry known to be committed.

        Another node may acknowledge that entry before this one has applied it.
        """
        segment, committed = member.segment, member.core.state.log.committed
        position = committed, member.replica.state_machine.applied_index
        if segment is None or self._checked.get(member.id) == position:
            return
        self._checked[member.id] = position
        self.catch_up(member.core)
        state, hints = self.states[self._summaries[committed][0]], segment.memory.stats[:]
        reader = SegmentReader(segment.memory, segment.header, clock=lambda: 0, seed=2)
        for cache_key in segment.publisher.cache.slots:
            if hit := reader.read_serializable(cache_key):
                item = state.get(split_cache_key(cache_key))
                self.expect(member, "cached items", hit.item, item and replace(item, key=cache_key))
        segment.memory.stats[:] = hints  # or else this check would make all keys hot
