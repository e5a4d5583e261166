"""Corruption checks: the leader compares hashes of all members' data.

round:  revisions to hash ──► health checks to all members ──► hashes ──► report
               ▲                                                            │
               └─────────────────────── a pause ────────────────────────────┘

The pause is the interval. It is shorter after a compaction, and longer if the data is large or has
not changed.
"""

from collections import Counter
from collections.abc import Generator
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.interfaces import NO_CONTENT, Clock, HashedRange
from kvstore.kvd.mvcc.state_machine import StateMachine

ROUND_MAX_NS: Final = 600_000_000_000
"""Maximum duration of a round. Members whose hashes are not ready by then are skipped."""

_COMPACTED_DIVISOR: Final = 6
"""After a compaction, the next round starts after a sixth of the interval."""

_UNCHANGED_FACTOR: Final = 60
"""While the members have the data that they last agreed on, the pause is this many intervals."""

_COST_FACTOR: Final = 200
"""The pause is at least this many times the time spent on the last hash: 0.5 % of a core."""


class CorruptionReport(NamedTuple):
    """The result of a round. `differing` are the nodes whose contents seem to be wrong.

    `behind` are those that did not reach the revision in time. `agreed` is True if all members were
    compared and none differs.
    """

    hashed_range: HashedRange
    compared: frozenset[int]
    differing: frozenset[int]
    behind: frozenset[int]
    agreed: bool


class CorruptionMonitor:
    """The schedule and results of comparisons, on the leader. Times are boot-clock nanoseconds."""

    def __init__(self, interval_ns: int) -> None:
        """Compare every `interval_ns` nanoseconds, or never if it is 0."""
        self._interval_ns = interval_ns
        self.hashed_range = NO_CONTENT
        """The revisions whose hashes are being compared, or `NO_CONTENT` between two rounds."""
        self.reset(0)

    def reset(self, now: int) -> None:
        """Start over: this node has become the leader."""
        self.hashed_range = NO_CONTENT
        self._started_at = self._ended_at = now
        self._last_compacted_revision = 0
        self._members: frozenset[int] = frozenset()
        self._results: dict[int, HashResult | None] = {}
        self._agreed_range = NO_CONTENT
        """The revisions of the last round, if all members agreed and have responded ever since."""
        self._min_pause_ns = 0

    def tick(
        self, now: int, state_machine: StateMachine, members: AbstractSet[int], cost_ns: int = 0
    ) -> CorruptionReport | None:
        """Start a round if one is due, or return the result of a finished one.

        `cost_ns` is the time that this node has spent on the hash of the round.
        """
        if self.hashed_range == NO_CONTENT:
            if self._is_due(now, state_machine, members) and len(members) > 1:
                self.hashed_range = HashedRange(
                    state_machine.revision, state_machine.compacted_revision
                )
                self._started_at = now
                self._members = frozenset(members)
                self._results = {}
            return None
        if not self._is_over(now, members):
            return None
        report = self._create_report()
        self._last_compacted_revision = self.hashed_range.compacted_revision
        self._agreed_range = self.hashed_range if report.agreed else NO_CONTENT
        self._min_pause_ns = cost_ns * _COST_FACTOR
        self._ended_at = now
        self.hashed_range = NO_CONTENT
        return report

    def record_hash(
        self, node_id: int, hashed_range: HashedRange, result: HashResult | None
    ) -> None:
        """Record a member's result, or None if it did not respond."""
        if result is None:  # it may restart, and then has the data of its disk
            self._agreed_range = NO_CONTENT
        if hashed_range == self.hashed_range and node_id in self._members:
            self._results[node_id] = result

    def _is_due(self, now: int, state_machine: StateMachine, members: AbstractSet[int]) -> bool:
        if not self._interval_ns:
            return False
        current_range = HashedRange(state_machine.revision, state_machine.compacted_revision)
        pause = self._interval_ns
        if current_range.compacted_revision != self._last_compacted_revision:
            pause //= _COMPACTED_DIVISOR
        elif current_range == self._agreed_range and members == self._members:
            pause *= _UNCHANGED_FACTOR
        return now - self._ended_at >= max(pause, self._min_pause_ns)

    def _is_over(self, now: int, members: AbstractSet[int]) -> bool:
        if now - self._started_at >= ROUND_MAX_NS:
            return True
        remaining_members = self._members & members  # without those removed since the start
        return self._results.keys() >= remaining_members and not any(
            result is not None and result.state in {raft.HASH_UNDER_WAY, raft.HASH_NOT_ASKED}
            for result in self._results.values()
        )

    def _create_report(self) -> CorruptionReport:
        hashes = {
            node_id: result.hash
            for node_id, result in self._results.items()
            if result is not None and result.state == raft.HASH_DONE
        }
        votes = Counter(hashes.values())
        # Only a majority's hash counts as right. Without one, any node may be wrong.
        differing = frozenset(node for node in hashes if 2 * votes[hashes[node]] <= len(hashes))
        compared = frozenset(hashes)
        agreed = compared == self._members and not differing
        behind = frozenset(
            node_id
            for node_id, result in self._results.items()
            if result is not None and result.state == raft.HASH_UNDER_WAY
        )
        return CorruptionReport(self.hashed_range, compared, differing, behind, agreed)


SLICE_NS: Final = 2_000_000
"""Time spent on hashing at each tick."""

_WRITTEN_BYTES_PER_STEP: Final = 32 << 10
"""A hash takes at least one step, of about 64 KiB, for this many bytes that changes write.

No old version is removed during a hash. At a fixed rate, enough writers would fill the memory
before it ends.
"""

_NO_HASH: Final = bytes(raft.CONTENT_HASH_SIZE)


class HashResult(NamedTuple):
    """The state of a hash (HASH_...), with the hash itself if it is HASH_DONE."""

    state: int
    hash: bytes = _NO_HASH


_NOT_REQUESTED: Final = HashResult(raft.HASH_NOT_ASKED)

_UNDER_WAY: Final = HashResult(raft.HASH_UNDER_WAY)

_TOO_LATE: Final = HashResult(raft.HASH_TOO_LATE)


class ContentHasher:
    """The computation of the last requested hash, in time slices between changes.

    Meanwhile, the state machine keeps the old versions that the hash covers.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._hashed_range = NO_CONTENT
        self._result = _NOT_REQUESTED
        self._state_machine: StateMachine | None = None
        self._slices: Generator[bytes | None] | None = None
        self._written_bytes = 0
        """The state machine's `written_bytes` that the hash keeps pace with so far."""
        self.cost_ns = 0
        """The time spent on the last requested hash, without its last slice."""

    def request(self, hashed_range: HashedRange) -> HashResult:
        """Return the hash of these revisions if it is ready, otherwise let `tick` compute it."""
        if hashed_range != self._hashed_range:
            self.cancel()
            self._hashed_range = hashed_range
            self.cost_ns = 0
            self._result = _NOT_REQUESTED if hashed_range == NO_CONTENT else _UNDER_WAY
        return self._result

    def tick(self, state_machine: StateMachine) -> None:
        """Compute for one time slice, once the state machine has reached the requested revision."""
        if self._result.state != raft.HASH_UNDER_WAY:
            return
        if state_machine is not self._state_machine:  # a snapshot has replaced it, so start again
            self.cancel()
            self._state_machine = state_machine
        hashed_range = self._hashed_range
        if self._slices is None:
            if state_machine.compacted_revision > hashed_range.compacted_revision:
                self._result = _TOO_LATE
                return
            if (
                state_machine.compacted_revision < hashed_range.compacted_revision
                or state_machine.revision < hashed_range.revision
            ):
                return  # this node has not applied these revisions yet
            self._slices = state_machine.hash(hashed_range.revision)
            self._written_bytes = state_machine.written_bytes
        deadline = self._clock.now() + SLICE_NS
        for content_hash in self._slices:
            if content_hash is not None:
                self._result = HashResult(raft.HASH_DONE, content_hash)
                self.cancel()
                return
            self._written_bytes += _WRITTEN_BYTES_PER_STEP
            overtime = self._clock.now() - deadline
            if overtime >= 0 and self._written_bytes >= state_machine.written_bytes:
                self.cost_ns += SLICE_NS + overtime
                return

    def give_up(self) -> None:
        """End a hash in progress without a result, because its old versions take needed space."""
        if self._slices is not None:
            self._result = _TOO_LATE
            self.cancel()

    def cancel(self) -> None:
        """Stop computing, and release the state machine's old versions."""
        if self._slices is not None:
            self._slices.close()
            self._slices = None
