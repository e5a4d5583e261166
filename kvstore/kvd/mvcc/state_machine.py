"""The replicated state machine, which only log entries can change."""

from collections.abc import Generator, Iterable, Mapping
from types import MappingProxyType
from typing import ClassVar, Final, Self, assert_never

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft, snapshot
from kvstore.kvd.mvcc import events
from kvstore.kvd.mvcc.command_results import (
    CLOCK_STEP_MAX_MS,
    POLICY_CHANGED,
    SESSIONS_MAX,
    CommandResult,
    CompactDone,
    LeaseGranted,
    LeaseKept,
    LeaseRevoked,
    MaintenanceDone,
    RequestError,
)
from kvstore.kvd.mvcc.log_commands import (
    CLIENT_KINDS,
    FEATURE_LEVEL_MAX,
    KeyChange,
    UnknownCommandError,
)
from kvstore.kvd.mvcc.members import members_after, members_of, snapshot_members
from kvstore.kvd.mvcc.sessions import Sessions
from kvstore.kvd.mvcc.snapshot_reader import SnapshotReader
from kvstore.kvd.mvcc.snapshot_writer import ITEM_OVERHEAD, FrozenState, content_hash
from kvstore.kvd.mvcc.terms import TermHistory
from kvstore.kvd.mvcc.versioned_store import VersionedStore

NO_MEMBERS: Final = raft.conf_state((), (), (), (), unused_3=False)
"""The configuration of a cluster without members."""


class StateMachine:
    """The state after a number of log entries.

    `applied_index` and `applied_term` identify the last applied entry. `clock_ms` is the
    replicated time, and `feature_level` the level that all members support. `members` describes the
    nodes in `conf_state`, and `highest_member` is the highest node id that was ever used.
    """

    feature_level_max: ClassVar[int] = FEATURE_LEVEL_MAX
    sessions_max: ClassVar[int] = SESSIONS_MAX

    def __init__(self, reader: SnapshotReader | None = None) -> None:
        """Start empty, or with the snapshot that `reader` has read completely.

        Raises `MalformedSnapshotError`.
        """
        self.store = VersionedStore()
        self.applied_index = 0
        self.applied_term = 0
        self.clock_ms = 0
        self.feature_level = 1
        self.conf_state = NO_MEMBERS
        self._members: dict[int, raft.member_info] = {}
        self.highest_member = 0
        self.clusters: tuple[int, ...] = ()
        """The id of this cluster, then the ids of those that it has replaced, newest first."""
        self._sessions = Sessions(self.sessions_max)
        self._terms: tuple[raft.term_start, ...] = ()
        self._alarms: dict[tuple[int, int], kv.kv_alarm] = {}
        """At most one for each node and kind."""
        if reader is not None:
            head, sessions, self.store = reader.finish()
            self.applied_index = head.index
            self.applied_term = head.term
            self.clock_ms = head.clock_ms
            self.feature_level = head.feature_level
            self.conf_state = head.configuration
            member_ids = members_of(head.configuration)
            self._members = {info.node: info for info in head.members if info.node in member_ids}
            self.highest_member = max((info.node for info in head.members), default=0)
            self._sessions = Sessions(
                self.sessions_max, sessions, head.sessions_forgotten, head.unix_time
            )
            self._alarms = {(alarm.node_id, alarm.kind): alarm for alarm in head.alarms}
            self.clusters = tuple(head.clusters)
            self._terms = head.terms
        # Bound directly, to save a call for each read.
        self.get = self.store.get
        self.range = self.store.range
        self.changed_since = self.store.changed_since
        self.collect = self.store.collect

    @property
    def revision(self) -> int:
        """The newest revision."""
        return self.store.revision

    @property
    def compacted_revision(self) -> int:
        """The oldest readable revision."""
        return self.store.compacted_revision

    @property
    def data_bytes(self) -> int:
        """The size of all stored keys and values, including old versions."""
        return self.store.data_bytes

    @property
    def snapshot_bytes(self) -> int:
        """The approximate size of a snapshot. Deleted keys count until they are collected."""
        keys = sum(space.stored_key_count for space in self.store.spaces.values())
        return self.data_bytes + ITEM_OVERHEAD * keys

    @property
    def written_bytes(self) -> int:
        """The memory of all versions written since this object was created, in bytes.

        It never decreases, so the difference between two values is the size of everything written
        in between. Each node has its own value.
        """
        return self.store.written_bytes

    @property
    def keys(self) -> int:
        """The number of existing keys in all namespaces."""
        return self.store.keys

    @property
    def members(self) -> Mapping[int, raft.member_info]:
        """The members by node id, sorted."""
        return MappingProxyType(self._members)

    @property
    def only_voter(self) -> int:
        """The node id of the only voter, or 0 if there is not exactly one."""
        state = self.conf_state
        return state.voters[0] if len(state.voters) == 1 else 0

    @property
    def alarms(self) -> tuple[kv.kv_alarm, ...]:
        """The active alarms, sorted by node and kind."""
        return tuple(self._alarms[alarm_id] for alarm_id in sorted(self._alarms))

    @property
    def history(self) -> TermHistory:
        """The terms of all applied entries."""
        return TermHistory(self._terms, self.applied_index)

    @property
    def needs_time(self) -> bool:
        """True if there are leases. Nothing else needs the replicated clock."""
        return bool(self.store.leases)

    def known_result(self, command: commands.command) -> CommandResult | None:
        """Return the result of a command that needs no log entry, or None.

        A command needs none if it was already applied, or if its session is forgotten.
        """
        if not command.origin.session or command.change.kind not in CLIENT_KINDS:
            return None
        return self._sessions.find_result(command.origin)

    # ------------------------------------------------------------------ applying

    def apply(self, entry: raft.entry, command: commands.command | None) -> CommandResult | None:
        """Apply a normal entry, whose `command` comes from `log_commands.decode`.

        Return None for the first entry of a term. Raises `UnknownCommandError`, and `ValueError`
        if this is not the next entry.
        """
        index, term = entry.index, entry.term
        if index != self.applied_index + 1 or term < self.applied_term:
            raise self._order_error(entry)
        result: CommandResult | None = None
        if command is not None:
            origin = command.origin
            is_protected = origin.session and command.change.kind in CLIENT_KINDS
            if origin.policy < self.store.policy_revision:  # authorized under an outdated policy
                # The session does not keep this result, so the client may retry the change.
                is_protected, result = False, POLICY_CHANGED
            elif is_protected:
                result = self._sessions.start_change(origin, index)
            if result is None:
                try:
                    result = self._perform(command)
                except RequestError as error:
                    result = error.to_result()
                if is_protected:
                    self._sessions.finish_change(origin, result)
        elif term > self.applied_term and entry.type == raft.ENTRY_NORMAL:
            self._terms = self.history.terms_with(entry, self.revision)
        self.applied_index = index
        self.applied_term = term
        return result

    def apply_members(
        self,
        entry: raft.entry,
        conf_state: raft.conf_state,
        change: raft.conf_change,
    ) -> None:
        """Apply a membership change, which leads to the members in `conf_state`.

        Raises `ValueError` if this is not the next entry.
        """
        if entry.index != self.applied_index + 1 or entry.term < self.applied_term:
            raise self._order_error(entry)
        self._members = members_after(self._members, conf_state, change)
        self.highest_member = max(self.highest_member, *self._members, 0)
        self._alarms = {
            alarm_id: alarm
            for alarm_id, alarm in self._alarms.items()
            if alarm.node_id in self._members
        }
        self.conf_state = conf_state
        self.applied_index = entry.index
        self.applied_term = entry.term

    def _order_error(self, entry: raft.entry) -> ValueError:
        return ValueError(
            f"entry {entry.index} of term {entry.term} cannot follow entry "
            f"{self.applied_index} of term {self.applied_term}"
        )

    def _perform(self, command: commands.command) -> CommandResult:  # noqa: C901 (one case for each kind)
        """Apply a command. If this raises `RequestError`, nothing has changed."""
        change = command.change
        if isinstance(change, KeyChange):
            return self.store.apply(command)
        now, leases = self.clock_ms, self.store.leases
        self.store.authorize_leases(command)
        match change:
            case commands.command_change_COMMAND_COMPACT(revision=revision):
                self.store.compact(revision)
                self._sessions.compact(self.compacted_revision)
                return CompactDone()
            case commands.command_change_COMMAND_LEASE_GRANT(grant=grant):
                lease = leases.grant(grant.lease, grant.ttl_ms, now)
                return LeaseGranted(lease.id, lease.ttl_ms)
            case commands.command_change_COMMAND_LEASE_REVOKE(revoked=lease_id):
                leased = leases.remove(lease_id)
                return LeaseRevoked(self.store.delete_leased(leased), len(leased))
            case commands.command_change_COMMAND_LEASE_KEEPALIVE(kept=lease_id):
                return LeaseKept(leases.renew(lease_id, now).ttl_ms)
            case commands.command_change_COMMAND_CLOCK(elapsed_ms=elapsed_ms):
                self.clock_ms += min(elapsed_ms, CLOCK_STEP_MAX_MS)
                # Renewals do not update the queue of expiring leases. This call updates part of the
                # queue, so that a new leader finds the expired leases at once.
                self.expired_leases()
            case commands.command_change_COMMAND_EXPIRE(expire=expire):
                self.store.delete_leased(leases.expire(expire, now))
            case commands.command_change_COMMAND_ALARM(alarm=alarm):
                self._set_alarm(alarm)
            case commands.command_change_COMMAND_FEATURE_LEVEL(level=level):
                self._raise_feature_level(level)
            case commands.command_change_COMMAND_TIME(second=second):
                self._sessions.set_time(second)
            case _:
                assert_never(change)
        return MaintenanceDone()

    def _set_alarm(self, alarm: commands.command_alarm) -> None:
        alarm_id = alarm.node_id, alarm.kind
        if not alarm.raised:
            self._alarms.pop(alarm_id, None)
        elif alarm_id not in self._alarms and len(self._alarms) >= kv.KV_ALARMS_MAX:
            raise RequestError(kv.KV_TOO_LARGE, f"there are already {kv.KV_ALARMS_MAX} alarms")
        else:
            self._alarms[alarm_id] = kv.kv_alarm(alarm.kind, alarm.node_id, alarm.message)

    def _raise_feature_level(self, level: int) -> None:
        if level > self.feature_level_max:
            raise UnknownCommandError(
                f"it begins feature level {level}, but only levels up to "
                f"{self.feature_level_max} are known"
            )
        self.feature_level = max(self.feature_level, level)

    def expired_leases(self, grace_ms: int = 0) -> commands.command_expire | None:
        """Return a command that ends the leases which expired at least `grace_ms` ago, or None.

        The leader proposes it. The leases remain due until it is applied. If there are too many for
        one command, call this again afterwards.
        """
        return self.store.leases.find_expired(self.clock_ms - grace_ms)

    # ------------------------------------------------------------------ reading

    def events(
        self,
        namespace: bytes,
        ranges: tuple[kv.kv_key_range, ...],
        position: kv.kv_watch_position,
        limit: int,
        flags: int,
    ) -> kv.kv_watch_ok:
        """Return some of the events from `position` on, doing bounded work.

        The reply may be empty even if more events remain. There are none left once its
        `next.revision` is above `revision`. A position below the compacted revision is allowed if
        no event was missed. Raises `RequestError`: KV_INVALID, KV_COMPACTED.
        """
        compacted_revision = self.compacted_revision
        if 0 < position.revision < compacted_revision and self.store.can_skip_compacted(
            namespace, ranges, position.revision
        ):
            position = kv.kv_watch_position(revision=compacted_revision, offset=0)
        return events.events(
            self.store.space(namespace),
            self.revision,
            compacted_revision,
            ranges,
            position,
            limit,
            flags,
        )

    def lease_ttl(
        self, lease: int, namespace: bytes, *, keys: bool, after: bytes
    ) -> kv.kv_lease_ttl_ok:
        """Return a lease's remaining time and, if `keys`, its keys in `namespace` past `after`.

        Raises `RequestError` (KV_LEASE_UNKNOWN).
        """
        return self.store.leases.ttl(lease, self.clock_ms, namespace if keys else None, after)

    def lease_list(self, after: int) -> kv.kv_lease_list_ok:
        """Return the leases with ids above `after`."""
        return self.store.leases.list_after(after, self.clock_ms)

    # ------------------------------------------------------------------ snapshots

    def pin(self) -> FrozenState:
        """Pin the current state, so that a snapshot of it can be written."""
        return FrozenState(self.store, self.head(), self._sessions.freeze())

    def head(self) -> snapshot.snapshot_head:
        """Return the first record of a snapshot."""
        return snapshot.snapshot_head(
            format_version=snapshot.SNAPSHOT_VERSION,
            index=self.applied_index,
            term=self.applied_term,
            revision=self.revision,
            compacted_revision=self.compacted_revision,
            clock_ms=self.clock_ms,
            unix_time=self._sessions.now,
            sessions_forgotten=self._sessions.forgotten_up_to,
            feature_level=self.feature_level,
            configuration=self.conf_state,
            members=snapshot_members(self._members, self.highest_member),
            alarms=self.alarms,
            clusters=self.clusters,
            terms=self._terms,
        )

    @classmethod
    def restore(cls, pieces: Iterable[bytes]) -> Self:
        """Rebuild a state from the pieces of a snapshot, which may be split at any byte.

        Raises `MalformedSnapshotError`.
        """
        reader = cls.reader()
        for piece in pieces:
            reader.feed(piece)
        return cls.read(reader)

    @classmethod
    def reader(cls) -> SnapshotReader:
        """Return a reader for one snapshot. Feed all of it to the reader, then call `read`."""
        return SnapshotReader(cls.feature_level_max)

    @classmethod
    def read(cls, reader: SnapshotReader) -> Self:
        """Return the state that a reader has read. Raises `MalformedSnapshotError`."""
        return cls(reader)

    def hash(self, revision: int) -> Generator[bytes | None]:
        """Yield None after each slice of work, and finally the SHA-256 of all keys.

        It covers everything readable from the compacted revision to `revision` (0 for the newest),
        so nodes with the same compacted revision get the same hash. Raises `RequestError`
        (KV_FUTURE_REVISION, KV_COMPACTED) at the first step.
        """
        return content_hash(self.store, revision)
