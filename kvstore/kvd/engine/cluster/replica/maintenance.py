"""Tasks that a node does by itself, a little at each tick. Only the leader proposes commands.

every node                     leader

ContentHasher  ─┐              CorruptionMonitor ──► AlarmKeeper ─┐
disk health    ─┴─ reports ──►                       Compactor   ─┼──► log
feature level  ─────────────►                     feature level  ─┘
"""

import logging
from collections.abc import Callable, Container, Iterable
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.compaction import Compactor, Retention
from kvstore.kvd.engine.cluster.replica.corruption import (
    ContentHasher,
    CorruptionMonitor,
    CorruptionReport,
    HashResult,
)
from kvstore.kvd.engine.cluster.replica.interfaces import (
    NO_CONTENT,
    Clock,
    HashedRange,
    OtherMembers,
)
from kvstore.kvd.engine.cluster.replica.membership import transfer_candidates
from kvstore.kvd.engine.cluster.replica.replica import Replica
from kvstore.kvd.engine.results import StorageHealth
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.log_commands import cluster_command
from kvstore.kvd.mvcc.members import members_of
from kvstore.kvd.mvcc.state_machine import StateMachine

log = logging.getLogger(__name__)


CHECK_NS: Final = 1_000_000_000
"""Time between two health checks by the leader."""

TRANSFER_NS: Final = 5_000_000_000
"""Minimum time for which a node leads before it transfers leadership, and between two attempts."""

CONFIRM_NS: Final = 2_500_000_000
"""Time for which a majority must have been healthier than the leader before it transfers.

If the nodes share a storage system, all disks fail and recover at about the same time. But the
leader knows its own health at once, and that of the others only after the next health checks.
"""

STALL_NS: Final = 3_000_000_000
"""Time for which a node may be behind and apply nothing. Then clients must move."""

_NO_ENTRIES: Final = "it is waiting for entries or a snapshot from the leader"


@dataclass(frozen=True, slots=True, kw_only=True)
class MaintenanceOptions:
    """The options of maintenance. `hash_check_ns` is the interval of data checks, or 0 for none."""

    node_id: int
    retention: Retention
    hash_check_ns: int


class Maintenance:
    """The maintenance of one node. Use it from one thread; each call takes a few milliseconds."""

    def __init__(
        self,
        options: MaintenanceOptions,
        clock: Clock,
        replica: Replica,
        other_members: OtherMembers,
        no_space: Callable[[], str],
        slow_disk: Callable[[], str],
        is_disk_hung: Callable[[], bool],
        is_damaged: Callable[[], bool],
        max_history: Callable[[], int],
    ) -> None:
        """`no_space` returns why this node is short of space, or an empty string.

        `slow_disk` does the same for slow writes to its log, and `is_disk_hung` returns True while
        one of them hangs. `is_damaged` returns True if damaged files were found on its disk since
        the node started. `max_history` returns how many bytes of old versions it has room for.
        """
        self._options = options
        self._clock = clock
        self._replica = replica
        self._other_members = other_members
        self._no_space = no_space
        self._slow_disk = slow_disk
        self._is_disk_hung = is_disk_hung
        self._is_damaged = is_damaged
        self._max_history = max_history
        self._reported_max_history: dict[int, int] = {}
        """Each member's last `max_history`. It also counts while the member is away."""
        self._hasher = ContentHasher(clock)
        self._corruption_monitor = CorruptionMonitor(options.hash_check_ns)
        self._compactor = Compactor(options.retention)
        self._alarms = AlarmKeeper()
        self._term = 0
        """The term in which this node leads, or 0."""
        self._checked_at = 0
        self._pending_checks: set[int] = set()
        """The members that have not replied to their last health check."""
        self._pending_kinds: set[int] = set()
        """The kinds of commands that this leader has proposed, but not applied yet."""
        self._next_transfer_at = 0
        """The earliest time at which this leader may transfer leadership."""
        self._applied_index = 0
        self._progressed_at = clock.now()
        """The last time at which this node applied an entry, or had none to apply."""
        self._health = StorageHealth.GOOD
        self._update_health()

    # ------------------------------------------------------------------ any node

    def tick(self) -> None:
        """Continue all tasks."""
        replica = self._replica
        state_machine = replica.state_machine
        now = self._clock.now()
        self._update_health()
        self._check_progress(now)
        self._hasher.tick(state_machine)
        if self._no_space():
            self._hasher.give_up()
        self._compactor.set_room(min((self._max_history(), *self._reported_max_history.values())))
        self._compactor.observe(now, state_machine)
        if not replica.raft.is_leader or state_machine.applied_term != replica.raft.term:
            self._term = 0
            return
        if self._term != replica.raft.term:
            self._term = replica.raft.term
            self._start_term(now)
        self._run_leader_tasks(now, state_machine)

    def health_check(self, hashed_range: HashedRange) -> raft.health_report:
        """Return this node's reply to the leader's health check."""
        state, content_hash = self._hasher.request(hashed_range)
        if state == raft.HASH_NOT_ASKED and self._is_damaged():
            state = raft.HASH_NOT_ASKED_DISK_DAMAGED
        # A text in raft.x has at most 1024 bytes, and a character takes up to four.
        return raft.health_report(
            no_space=self._no_space()[:256],
            slow_disk=self._slow_disk()[:256],
            is_disk_hung=self._is_disk_hung(),
            max_history=self._max_history(),
            state=state,
            hash=content_hash,
        )

    def _update_health(self) -> None:
        """Check the health of this node. While it is bad, let others start elections first."""
        slow_disk = self._slow_disk()
        no_space = self._no_space()
        health = _health_of(slow_disk, no_space, is_disk_hung=self._is_disk_hung())
        if health is self._health:
            return
        self._health = health
        self._replica.raft.defers_elections = health is not StorageHealth.GOOD
        if health is StorageHealth.GOOD:
            log.info("this node can lead again")
        elif not self._replica.is_only_voter:
            log.warning("this node should not lead now: %s", slow_disk or no_space)

    def _check_progress(self, now: int) -> None:
        """Record in the cluster view if this node has stopped applying committed entries.

        The core's commit index is not enough: a follower learns it only up to the end of its log.
        """
        replica = self._replica
        applied_index = replica.state_machine.applied_index
        commit_index = max(replica.raft.commit_index, self._other_members.commit_index())
        if applied_index != self._applied_index or applied_index >= commit_index:
            self._applied_index, self._progressed_at = applied_index, now
        is_overdue = now - self._progressed_at > STALL_NS
        reason = (self._slow_disk() or self._no_space() or _NO_ENTRIES) if is_overdue else ""
        if reason and not replica.cluster_view.stall_reason:
            log.warning("this node cannot apply writes, so it redirects watches: %s", reason)
        replica.cluster_view.stall_reason = reason

    def stop(self) -> None:
        """Cancel any hash in progress, which releases the old versions that it holds."""
        self._hasher.cancel()

    # ------------------------------------------------------------------ the leader

    def _start_term(self, now: int) -> None:
        self._next_transfer_at = now + TRANSFER_NS
        self._replica.cluster_view.health.clear()
        self._replica.cluster_view.lowest_supported_level = 0
        self._corruption_monitor.reset(now)
        self._compactor.reset()
        self._alarms = AlarmKeeper()
        self._pending_kinds.clear()
        self._pending_checks.clear()
        self._reported_max_history.clear()

    def _transfer_leadership(self, now: int) -> None:
        """Transfer leadership to a healthier voter, if there is one.

        A transfer helps only if a majority is healthier, since every commit needs one. Otherwise
        this node remains the leader.
        """
        view = self._replica.cluster_view
        if not view.is_majority_healthier(self._health):
            self._next_transfer_at = max(self._next_transfer_at, now + CONFIRM_NS)
        if now < self._next_transfer_at:
            return
        candidates = transfer_candidates(view.members(), self._options.node_id)
        if candidates and candidates[0].health < self._health:
            self._next_transfer_at = now + TRANSFER_NS
            log.warning("node %d is asked to lead instead of this node", candidates[0].id)
            with suppress(RequestError):  # the node is stopping
                self._replica.transfer_leadership(candidates[0].id)

    def _run_leader_tasks(self, now: int, state_machine: StateMachine) -> None:
        self._transfer_leadership(now)
        members = members_of(state_machine.conf_state)
        previous_range = self._corruption_monitor.hashed_range
        report = self._corruption_monitor.tick(now, state_machine, members, self._hasher.cost_ns)
        if report is not None:
            self.update_alarms(report, members)
        if (
            now - self._checked_at >= CHECK_NS
            or self._corruption_monitor.hashed_range != previous_range
        ):
            self._checked_at = now
            self._send_health_checks(members)
        supported = [
            state_machine.feature_level_max
            if node_id == self._options.node_id
            else self._other_members.feature_level(node_id)
            for node_id in members
        ]
        self._replica.cluster_view.lowest_supported_level = min(filter(None, supported), default=0)
        level = next_feature_level(state_machine.feature_level, supported)
        if level is not None:
            self._propose(commands.command_change_COMMAND_FEATURE_LEVEL(level=level))
        if commands.COMMAND_COMPACT not in self._pending_kinds:
            compacted_revision = self._compactor.next_revision(
                now, state_machine, is_space_short=bool(self._no_space())
            )
            if compacted_revision is not None:
                self._propose(commands.command_change_COMMAND_COMPACT(revision=compacted_revision))
        if commands.COMMAND_ALARM not in self._pending_kinds:
            alarm = self._alarms.next_change(state_machine.alarms, members)
            if alarm is not None:
                self._propose(commands.command_change_COMMAND_ALARM(alarm=alarm))

    def _send_health_checks(self, members: AbstractSet[int]) -> None:
        """Send a health check to all members that have replied to the last one."""
        hashed_range = self._corruption_monitor.hashed_range
        local_id = self._options.node_id
        self._report_handshake_alarms(members)
        for node_id in self._reported_max_history.keys() - members:
            del self._reported_max_history[node_id]
        for node_id in members - self._pending_checks - {local_id}:
            self._pending_checks.add(node_id)
            self._other_members.check(
                node_id,
                hashed_range,
                partial(self._on_health_report, self._term, node_id, hashed_range),
            )
        self._on_health_report(self._term, local_id, hashed_range, self.health_check(hashed_range))

    def _report_handshake_alarms(self, members: AbstractSet[int]) -> None:
        """Raise and clear the alarms for duplicate members, other clusters and diverged data."""
        duplicates = self._other_members.duplicate_members()
        mismatches = self._other_members.cluster_id_mismatches()
        diverged = self._other_members.diverged_members()
        for node_id in members:
            self._alarms.report(kv.KV_ALARM_COPY, node_id, duplicates.get(node_id, ""))
            self._alarms.report(kv.KV_ALARM_STRANGER, node_id, mismatches.get(node_id, ""))
            # Clear this alarm only while the node is connected. The directory of a node that is
            # down may have the only copy of some changes.
            is_connected = self._other_members.feature_level(node_id) is not None
            if node_id in diverged or node_id == self._options.node_id or is_connected:
                self._alarms.report(kv.KV_ALARM_CONFLICT, node_id, diverged.get(node_id, ""))

    def _on_health_report(
        self, term: int, node_id: int, hashed_range: HashedRange, report: raft.health_report | None
    ) -> None:
        if term != self._term:
            return
        self._pending_checks.discard(node_id)
        health = self._replica.cluster_view.health
        if report is None:
            health.pop(node_id, None)
            self._corruption_monitor.record_hash(node_id, hashed_range, None)
            return
        self._reported_max_history[node_id] = report.max_history
        health[node_id] = _health_of(
            report.slow_disk, report.no_space, is_disk_hung=report.is_disk_hung
        )
        self._corruption_monitor.record_hash(
            node_id, hashed_range, HashResult(report.state, report.hash)
        )
        self._alarms.report(kv.KV_ALARM_NO_SPACE, node_id, report.no_space)
        slow_disk = report.slow_disk and f"node {node_id}: {report.slow_disk}"
        self._alarms.report(kv.KV_ALARM_SLOW_DISK, node_id, slow_disk)
        # Damage is reported only if no hash was requested.
        if hashed_range == NO_CONTENT:
            message = ""
            if report.state == raft.HASH_NOT_ASKED_DISK_DAMAGED:
                message = (
                    f"node {node_id} has found damaged or missing files on its disk: see its log, "
                    "check the disk, and restart the node once it has rewritten its data"
                )
            self._alarms.report(kv.KV_ALARM_DAMAGED_FILES, node_id, message)

    def update_alarms(self, report: CorruptionReport, members: AbstractSet[int]) -> None:
        """Raise and clear alarms according to the last comparison of all members' data."""
        revision, compacted_revision = report.hashed_range
        for node_id in report.behind:
            log.warning(
                "the data of node %d was not compared: it is behind, and did not reach revision %d "
                "in time",
                node_id,
                revision,
            )
        if report.differing:
            nodes = ", ".join(map(str, sorted(report.differing)))
            log.error("the content of node %s differs at revision %d", nodes, revision)
        remedy = "replace this node (kvctl member remove, then add), but keep its data directory"
        if report.differing == report.compared:
            remedy = "no majority agrees, so any node may be right; save a snapshot of each"
        for node_id in report.differing:
            self._alarms.report(
                kv.KV_ALARM_CORRUPT,
                node_id,
                f"the data of node {node_id} differs from the other nodes' between revisions "
                f"{compacted_revision} and {revision}: {remedy}",
            )
        if report.agreed:
            for node_id in members:
                self._alarms.report(kv.KV_ALARM_CORRUPT, node_id, "")

    def _propose(self, change: commands.command_change) -> None:
        """Propose a change, unless one of its kind is under way."""
        kind = change.kind
        if kind in self._pending_kinds:
            return
        self._pending_kinds.add(kind)
        try:
            self._replica.proposals.propose_internal(
                cluster_command(change), lambda: self._pending_kinds.discard(kind)
            )
        except RequestError:  # the node is stopping
            self._pending_kinds.discard(kind)


def _health_of(slow_disk: str, no_space: str, *, is_disk_hung: bool) -> StorageHealth:
    if slow_disk:
        return StorageHealth.HUNG_DISK if is_disk_hung else StorageHealth.SLOW_DISK
    return StorageHealth.NO_SPACE if no_space else StorageHealth.GOOD


class AlarmKeeper:
    """The reported problems of all nodes, from which alarms are raised and cleared one by one."""

    def __init__(self) -> None:
        self._messages: dict[tuple[int, int], str] = {}

    def report(self, kind: int, node_id: int, message: str) -> None:
        """Report a problem (KV_ALARM_...) of a node; an empty message reports that it is solved.

        Repeat the report for as long as it is true, because a proposal may fail.
        """
        self._messages[kind, node_id] = message

    def next_change(
        self, alarms: Iterable[kv.kv_alarm], members: Container[int]
    ) -> commands.command_alarm | None:
        """Return the next alarm to raise or clear, or None."""
        raised_alarms = {(alarm.kind, alarm.node_id) for alarm in alarms}
        while self._messages:
            (kind, node_id), message = self._messages.popitem()
            is_raised = (kind, node_id) in raised_alarms
            if node_id in members and bool(message) is not is_raised:
                return commands.command_alarm(
                    kind=kind,
                    node_id=node_id,
                    raised=bool(message),
                    message=message[: kv.KV_TEXT_MAX // 4],  # a character has up to 4 bytes
                )
        return None


def next_feature_level(current_level: int, supported: Iterable[int | None]) -> int | None:
    """Return the feature level to activate, or None to keep the current one.

    `supported` has the highest level of each member, or None if it is unknown. The level stays
    until all are known. That includes learners, because they apply the log, too.
    """
    common = min((level or 0 for level in supported), default=0)
    return common if common > current_level else None
