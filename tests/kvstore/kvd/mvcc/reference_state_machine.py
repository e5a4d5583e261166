"""A reference implementation of the state machine, as simple as possible.

It adds leases, sessions and the cluster's own commands to `reference_store`.
"""

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from typing import NamedTuple, assert_never

from kvstore._generated import kv
from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd._generated import command as commands
from kvstore.kvd.mvcc import command_results as results
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.keyspace import CLUSTER, POLICY
from tests.kvstore.kvd.mvcc.reference_store import (
    DEFAULT_LIMITS,
    KeyChange,
    Limits,
    Outcome,
    ReferenceStore,
    check_lease_rights,
    matches,
    returned_items,
    size_of,
    tombstone,
)

RevisionOrLeaseChange = (
    commands.command_change_COMMAND_COMPACT
    | commands.command_change_COMMAND_LEASE_GRANT
    | commands.command_change_COMMAND_LEASE_REVOKE
    | commands.command_change_COMMAND_LEASE_KEEPALIVE
)

Maintenance = (
    commands.command_change_COMMAND_EXPIRE
    | commands.command_change_COMMAND_CLOCK
    | commands.command_change_COMMAND_ALARM
    | commands.command_change_COMMAND_FEATURE_LEVEL
    | commands.command_change_COMMAND_TIME
)
"""The changes that nodes make themselves. A session protects all others from being repeated."""

_OVERHEAD = 128
"""The bytes that a session is charged for each result, operation, item and error message."""
_MIN_TTL_MS = 1000
_MAX_CLOCK_STEP_MS = 10_000


class ReferenceLease(NamedTuple):
    """A lease. Times are in milliseconds of the replicated clock."""

    ttl: int
    renewed_at: int
    renewals: int = 0

    def time_left(self, now: int) -> int:
        return max(self.renewed_at + self.ttl - now, 0)


class StoredResult(NamedTuple):
    """The outcome of a change in a session, and the bytes that it is charged for."""

    checksum: int
    outcome: Outcome
    size: int


def _stored(checksum: int, outcome: Outcome) -> StoredResult:
    items = returned_items(outcome)
    operations = outcome.results if isinstance(outcome, results.TxnDone) else ()
    parts = 1 + len(operations) + len(items) + isinstance(outcome, int)
    return StoredResult(checksum, outcome, parts * _OVERHEAD + size_of(items))


class ReferenceSession(NamedTuple):
    """A session, which is never changed in place. `results` are by sequence number."""

    opened: int
    caller: int
    idle_since: int
    lowest_unanswered: int
    results: dict[int, StoredResult]

    @property
    def size(self) -> int:
        return sum(result.size for result in self.results.values())


@dataclass
class ReferenceSessions:
    """All sessions. The most recently used one is the last of `by_id`."""

    max_count: int
    limits: Limits
    by_id: dict[int, ReferenceSession] = field(default_factory=dict)
    forgotten: int = 0
    """The highest `opened` index of any evicted session."""
    second: int = 0
    """The newest Unix time in the log."""

    def copy(self) -> ReferenceSessions:
        return replace(self, by_id=dict(self.by_id))

    def start_change(self, origin: commands.command_origin, index: int) -> Outcome | None:
        """Return the stored result or an error code, or None if the change must be executed."""
        session = self.by_id.pop(origin.session, None)
        if session is None:
            if origin.session_opened <= self.forgotten or origin.session_opened >= index:
                return kv.KV_SESSION_UNKNOWN
            session = ReferenceSession(origin.session_opened, origin.caller, 0, 0, {})
            if len(self.by_id) == self.max_count:
                self._evict(lambda _: 1)
        lowest = max(session.lowest_unanswered, origin.lowest_unanswered)
        kept = {number: result for number, result in session.results.items() if number >= lowest}
        session = session._replace(idle_since=0, lowest_unanswered=lowest, results=kept)
        self.by_id[origin.session] = session
        if stored := kept.get(origin.sequence):
            return stored.outcome if stored.checksum == origin.checksum else kv.KV_INVALID
        if origin.sequence == 0:
            return kv.KV_INVALID
        if origin.sequence < lowest:
            return kv.KV_OUTCOME_FORGOTTEN
        oldest = max(lowest, 1)  # there is always room for this change
        is_full = (
            len({*kept, origin.sequence, oldest}) > self.limits.results_per_session
            or session.size >= self.limits.bytes_per_session
        )
        return kv.KV_BUSY if is_full and origin.sequence != oldest else None

    def finish_change(self, origin: commands.command_origin, outcome: Outcome) -> None:
        self._store(origin.session, origin.sequence, _stored(origin.checksum, outcome))
        while self._size() > self.limits.bytes_of_all_sessions:
            self._evict(lambda session: session.size)

    def _store(self, session_id: int, sequence: int, result: StoredResult) -> None:
        session = self.by_id[session_id]
        self.by_id[session_id] = session._replace(results=session.results | {sequence: result})

    def _size(self) -> int:
        return sum(session.size for session in self.by_id.values())

    def _evict(self, weight: Callable[[ReferenceSession], int]) -> None:
        """Evict an abandoned session, or else the idlest one of the heaviest caller."""
        shares: Counter[int] = Counter()
        for session in self.by_id.values():
            shares[session.caller] += weight(session)
        victim, idlest = next(iter(self.by_id.items()))
        if not idlest.idle_since or self.second - idlest.idle_since < self.limits.abandoned_after:
            victim = max(self.by_id, key=lambda session_id: shares[self.by_id[session_id].caller])
        self.forgotten = max(self.forgotten, self.by_id.pop(victim).opened)

    def set_time(self, second: int) -> None:
        self.second = second
        for session_id, session in self.by_id.items():
            self.by_id[session_id] = session._replace(idle_since=session.idle_since or second)

    def compact(self, revision: int) -> None:
        """While all results take too much room, let large sessions forget their old large ones."""
        limit = self.limits.bytes_after_compaction
        for session_id, session in self.by_id.items():
            if self._size() <= limit or session.size <= limit // self.max_count:
                continue
            for sequence, (checksum, outcome, size) in session.results.items():
                error = _stored(checksum, kv.KV_OUTCOME_FORGOTTEN)
                newest = max(getattr(outcome, name, 0) for name in ("revision", "seen_revision"))
                if size > error.size and newest < revision:
                    self._store(session_id, sequence, error)


class ReferenceStateMachine:
    def __init__(self, max_sessions: int, limits: Limits = DEFAULT_LIMITS) -> None:
        self.leases: dict[int, ReferenceLease] = {}
        self.sessions = ReferenceSessions(max_sessions, limits)
        self.store = ReferenceStore(self.leases, limits)
        self.clock = 0
        self.level = 1
        self.alarms: dict[tuple[int, int], str] = {}

    @property
    def compacted_revision(self) -> int:
        return self.store.compacted_revision

    def apply(self, command: commands.command, index: int) -> Outcome:
        """Apply the command of an entry. Return its result, or an error code if it is rejected."""
        origin, policy = command.origin, self.store.states[-1].get((CLUSTER, POLICY))
        if policy is not None and origin.policy < policy.mod_revision:
            return kv.KV_BUSY
        if not origin.session or isinstance(command.change, Maintenance):
            return self._perform(command)
        outcome = self.sessions.start_change(origin, index)
        if outcome is None:
            outcome = self._perform(command)
            self.sessions.finish_change(origin, outcome)
        return outcome

    def _perform(self, command: commands.command) -> Outcome:
        change = command.change
        if isinstance(change, KeyChange):
            used_leases = self._used_leases()
            outcome = self.store.apply(command)
            self._end_leases(used_leases - self._used_leases())
            return outcome
        if isinstance(change, Maintenance):
            self._maintain(change)
            return results.MaintenanceDone()
        # A new kind gets here only once the random commands include it.
        assert isinstance(change, RevisionOrLeaseChange), f"the model lacks {change}"
        try:
            return self._change_revisions_or_leases(change, command.origin.lease_rights)
        except RequestError as error:
            return error.code

    def _used_leases(self) -> set[int]:
        """Return those leases with keys that end when they lose their last key."""
        leases = {item.lease for item in self.store.states[-1].values()}
        return {lease for lease in leases if LEASE_OF_KEYS <= lease < 1 << 63}

    def _change_revisions_or_leases(
        self, change: RevisionOrLeaseChange, rights: commands.command_rights | None
    ) -> Outcome:
        match change:
            case commands.command_change_COMMAND_COMPACT(revision=revision):
                self._compact(revision)
                return results.CompactDone()
            case commands.command_change_COMMAND_LEASE_GRANT(grant=grant):
                if grant.lease in self.leases:
                    return kv.KV_LEASE_EXISTS
                if len(self.leases) == self.store.limits.leases:
                    return kv.KV_TOO_LARGE
                ttl_ms = max(grant.ttl_ms, _MIN_TTL_MS)
                self.leases[grant.lease] = ReferenceLease(ttl_ms, self.clock)
                return results.LeaseGranted(grant.lease, ttl_ms)
            case commands.command_change_COMMAND_LEASE_REVOKE(revoked=lease):
                self._use_lease(lease, rights)
                count = self._end_leases([lease])
                return results.LeaseRevoked(count and self.store.revision, count)
            case commands.command_change_COMMAND_LEASE_KEEPALIVE(kept=lease):
                old = self._use_lease(lease, rights)
                self.leases[lease] = ReferenceLease(old.ttl, self.clock, old.renewals + 1)
                return results.LeaseKept(old.ttl)
            case _:
                assert_never(change)

    def _compact(self, revision: int) -> None:
        store = self.store
        if revision > store.revision:
            raise RequestError(kv.KV_FUTURE_REVISION, "")
        if not revision:
            store.states.append(store.states[-1])
            store.events.append([])
        store.compacted_revision = max(store.compacted_revision, revision or store.revision)
        self.sessions.compact(store.compacted_revision)

    def _use_lease(self, lease: int, rights: commands.command_rights | None) -> ReferenceLease:
        if lease not in self.leases:
            raise RequestError(kv.KV_LEASE_UNKNOWN, "")
        check_lease_rights(self.store.states[-1], [lease], rights)
        return self.leases[lease]

    def _maintain(self, change: Maintenance) -> None:
        match change:
            case commands.command_change_COMMAND_EXPIRE(expire=expire):
                named = set(zip(expire.leases, expire.renewals, strict=True))
                expired = self.expired_leases()
                self._end_leases([n for n in expired if (n, self.leases[n].renewals) in named])
            case commands.command_change_COMMAND_CLOCK(elapsed_ms=elapsed):
                self.clock += min(elapsed, _MAX_CLOCK_STEP_MS)
            case commands.command_change_COMMAND_ALARM(alarm=alarm):
                self.alarms.pop((alarm.node_id, alarm.kind), None)
                if alarm.raised:
                    self.alarms[alarm.node_id, alarm.kind] = alarm.message
            case commands.command_change_COMMAND_FEATURE_LEVEL(level=level):
                self.level = max(self.level, level)
            case commands.command_change_COMMAND_TIME(second=second):
                self.sessions.set_time(second)
            case _:
                assert_never(change)

    def _end_leases(self, leases: Collection[int]) -> int:
        """End some leases, and delete their keys in order, as one revision. Return their number."""
        state = self.store.states[-1]
        for lease in leases:
            del self.leases[lease]
        leased_keys = sorted(key for key, item in state.items() if item.lease in leases)
        if leased_keys:
            revision = self.store.revision + 1
            events = [(space, tombstone(key, revision)) for space, key in leased_keys]
            remaining = {key: item for key, item in state.items() if key not in leased_keys}
            self.store.states.append(remaining)
            self.store.events.append(events)
        return len(leased_keys)

    def events_since(
        self, space: bytes, ranges: tuple[kv.kv_key_range, ...], first: int, flags: int
    ) -> list[kv.kv_event]:
        """Return the matching events of a namespace, starting at revision `first`."""
        events = []
        for revision in range(max(first, 1), self.store.revision + 1):
            for owner, item in self.store.events[revision]:
                if owner != space or not (
                    not ranges or any(matches(keys, item.key) for keys in ranges)
                ):
                    continue
                if flags & (kv.KV_WATCH_NO_PUTS if item.key_version else kv.KV_WATCH_NO_DELETES):
                    continue
                previous = self.store.states[revision - 1].get((space, item.key))
                events.append(
                    kv.kv_event(
                        kind=kv.KV_EVENT_PUT if item.key_version else kv.KV_EVENT_DELETE,
                        item=item,
                        previous=previous if flags & kv.KV_PREVIOUS else None,
                    )
                )
        return events

    def expired_leases(self) -> set[int]:
        """Return the ids of the expired leases."""
        return {n for n, lease in self.leases.items() if not lease.time_left(self.clock)}
