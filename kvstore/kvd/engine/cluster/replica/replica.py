"""One member of the cluster: consensus core, state machine, and the calls that wait for them.

It has no event loop, thread, clock or randomness of its own. `interfaces` injects those, as well
as the disk, the network, and `cache`, the hot keys in shared memory that local clients read.

    enqueue ──► ProposalQueue ────┐                       ┌─► Commit
                                  ▼                       │
    messages ──────────────────► Raft ──► StateMachine ───┤
                                  ▲                       │
    read ─────► ReadCoordinator ──┘                       └─► ReadIndexResult

`Replica.run` works in rounds. A round passes the waiting calls to the core, and then writes, sends
and applies what the core has ready. Work that no caller is waiting for is postponed and batched.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore._generated import kv
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.applier import Applier
from kvstore.kvd.engine.cluster.replica.cluster_view import ClusterView
from kvstore.kvd.engine.cluster.replica.first_election import FirstElection
from kvstore.kvd.engine.cluster.replica.interfaces import NodeUnavailableError, ReplicaInterfaces
from kvstore.kvd.engine.cluster.replica.leadership_messages import LeadershipLog, log_membership
from kvstore.kvd.engine.cluster.replica.membership import LocalMembership
from kvstore.kvd.engine.cluster.replica.options import THIS_RELEASE, ReplicaOptions, SoftwareRelease
from kvstore.kvd.engine.cluster.replica.pending_request import NEVER
from kvstore.kvd.engine.cluster.replica.proposals import ProposalQueue
from kvstore.kvd.engine.cluster.replica.reads import ReadCoordinator
from kvstore.kvd.engine.cluster.replica.watch_polls import WatchPolls
from kvstore.kvd.engine.errors import node_failed_error, stopping_error
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.log_commands import UnknownCommandError
from kvstore.kvd.mvcc.members import members_of
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.mvcc.terms import pack_timestamp
from kvstore.kvd.raft.core import Raft
from kvstore.kvd.raft.errors import LogConflictError, LogDamagedError, MalformedMessageError
from kvstore.kvd.raft.members import changed_members, conf_change_of
from kvstore.kvd.raft.messages import Message
from kvstore.kvd.raft.options import SavedLog
from kvstore.kvd.raft.output import Output, Write

log = logging.getLogger(__name__)

_COLLECT_NS: Final = 2_000_000
"""Time budget per tick for removing compacted versions."""
_COLLECT_STEPS: Final = 100
"""Number of compacted versions to remove before the clock is checked again."""


class Replica:
    """One member of the cluster. Use it from one thread; no call waits for the network.

    Pass changes to `proposals`, and reads to `read_coordinator`. To find out about members and the
    leader, use `cluster_view`, `local_membership` and `raft`. Implements `context.ReplicaContext`
    for these parts.

    Deadlines are on the clock of `interfaces`. A call that is rejected at once raises `NodeError`,
    and `callback` is never called. Otherwise `callback` is called once, after the call has
    returned, with the result or a `NodeError`. `cancel` on the returned object drops the callback,
    although a change may still be applied.

    A replica serves until `stop`, then only finishes its changes, and is `stopped` for good after
    `close` or `fail`. Rounds never nest, or a later `Output` could overtake an earlier one. Until
    the replica is stopped, these invariants hold between rounds:

    - applied index <= `_invalidated_index` == commit index. Another node may acknowledge a write as
      soon as it is committed, so the cache must drop the old value then, not when it is applied.
    - Only a leader holds a read lease, or local readers would miss the writes of its successor.
    - While `applier` has entries, a slice is scheduled or a snapshot is being loaded. The core
      hands out each entry once, so they would otherwise wait for the next write.

    A stopped replica holds no lease, and a failed one has no waiting callers, because no round will
    withdraw the lease or answer them.
    """

    def __init__(
        self,
        options: ReplicaOptions,
        interfaces: ReplicaInterfaces,
        state_machine: StateMachine,
        saved_log: SavedLog,
        hard_state: raft.hard_state,
        *,
        fresh: bool,
        led_term: int = 0,
        on_ready: Callable[[], None],
        on_failure: Callable[[str], None],
        release: SoftwareRelease = THIS_RELEASE,
    ) -> None:
        """Resume from the data on disk. Call `start` next.

        `state_machine` is restored from the newest snapshot, or empty. Later entries of the log are
        applied step by step. `fresh` is True for a new log: this node cannot have voted or
        confirmed a lease before, so it need not wait before it votes. `led_term` is the newest term
        in which this node was the leader.

        `on_ready` is called once, when all entries known to be committed are applied. If this node
        is the only voter, it must also be the leader. `on_failure` is called at most once, with the
        reason, when the replica cannot continue.
        """
        self._options, self._node_id = options, options.node_id
        self._interfaces = interfaces
        self._on_ready: Callable[[], None] | None = on_ready
        self._on_failure = on_failure
        self._failure_reason = ""
        self.has_lost_entries = False
        """True if the replica has failed because its log lacks committed entries."""
        self._is_stopping = False
        self.stopped = False
        """True once the replica ignores all events."""
        self.state_machine = state_machine
        """The state machine. A received snapshot replaces it."""
        self._leadership_log = LeadershipLog(options.node_id, interfaces.clock)
        self.raft = core = Raft(
            options,
            saved_log,
            hard_state=hard_state,
            members=state_machine.conf_state,
            random_below=interfaces.random_below,
            applied=state_machine.applied_index,
            led_term=led_term,
            first_entry_data=lambda: pack_timestamp(interfaces.unix_ns()),
            observer=self._leadership_log,
        )
        # The commit index at startup, and the last entry whose cached keys were invalidated.
        self._start_commit = self._invalidated_index = core.commit_index
        self.first_election = FirstElection(
            options, interfaces, core, state_machine, fresh=fresh, led_term=led_term
        )
        # The log is idle while its last entry and commit index stay the same from tick to tick.
        self._log_position = core.last_index, core.commit_index
        self._commit_due_at = NEVER
        self._ticked_at = interfaces.clock.now()

        self._round_queued = self._is_running = self._apply_queued = self._flush_queued = False
        # The commit index when postponed work was last done.
        self._commit_at_last_flush = 0
        # True while entries are committed in quick succession, so that work is postponed.
        self._is_busy = False
        self.applier = Applier(options, interfaces)
        self.cluster_view = ClusterView(options, interfaces, self)
        self.proposals = ProposalQueue(options, interfaces, self, self.cluster_view, release)
        self.local_membership = LocalMembership(
            options, self, self.proposals.is_membership_confirmed
        )
        self.read_coordinator = ReadCoordinator(options, interfaces, self, self.cluster_view)
        self._polls = WatchPolls(state_machine, interfaces)

    # ------------------------------------------------------------------ calls

    def transfer_leadership(self, to: int) -> None:
        """If this node leads, start handing over to a voter. `raft.leader` shows the result."""
        self.check_serving()
        self.read_coordinator.lease.suspend(self.raft.term)
        self.raft.transfer_leadership(to)
        self.wake()

    def watch_policy(self, on_policy: Callable[[kv.kv_item], object]) -> None:
        """Call `on_policy` with the access policy, if there is one, and with each later one."""
        store = self.state_machine.store
        store.on_policy = on_policy
        if store.policy is not None:
            on_policy(store.policy)

    def start_watch(
        self,
        watch: kv.kv_watch_args,
        position: kv.kv_watch_position,
        callback: Callable[[kv.kv_watch_ok | RequestError], None],
    ) -> Callable[[], None]:
        """Start a long poll, and return the function that ends it. See `Engine.start_watch`."""
        self.check_serving()
        return self._polls.start(watch, position, callback)

    def stop(self) -> None:
        """Stop accepting calls. Changes in flight continue."""
        self._is_stopping = True
        self._polls.reject_all(stopping_error())
        self.read_coordinator.reject_all(stopping_error())

    def abort_changes(self) -> None:
        """Reject the changes in flight."""
        self.proposals.reject_all(stopping_error(), stopping_error(executed=kv.KV_EXECUTED_UNKNOWN))

    def close(self) -> None:
        """Ignore all further events, because the interfaces are about to be closed."""
        self.read_coordinator.lease.withdraw()
        self.stopped = True

    def check_serving(self) -> None:
        """Raise `NodeError` if this node is no longer accepting calls."""
        if self.stopped or self._is_stopping:
            raise (
                node_failed_error(self._failure_reason)
                if self._failure_reason
                else stopping_error()
            )

    # ------------------------------------------------------------------ state

    @property
    def is_only_voter(self) -> bool:
        """True if this node is the only voter."""
        return self.state_machine.only_voter == self._node_id

    @property
    def has_pending_requests(self) -> bool:
        """True if any caller's deadline has to be checked."""
        return not (self.proposals.is_idle and self.read_coordinator.is_idle)

    def _awaits_state(self) -> bool:
        """Return True if a caller, a reader of shared memory or the leader needs newer state."""
        return bool(
            self.read_coordinator.reads.awaiting_apply
            or self._polls.sleeping
            or self.proposals.has_any_in_log
            or self._interfaces.cache.has_invalidated
            or self.raft.is_taking_over
            or self._on_ready is not None
        )

    # ------------------------------------------------------------------ time and messages

    def start(self) -> None:
        """Apply the committed entries; start an election if this is the only voter."""
        self._interfaces.cache.tick(self._interfaces.clock.now())
        self.first_election.campaign_if_alone(self.state_machine)
        self._apply_committed()
        self._report_ready()

    def tick(self) -> None:
        """Advance time by one tick, unless the last one was too recent.

        Missed ticks are skipped. A timer may fire early, so 98% of the interval counts as a tick.
        """
        now, tick_ns = self._interfaces.clock.now(), self._options.tick_ns
        if self.stopped or now - self._ticked_at < tick_ns - tick_ns // 50:
            return
        self._ticked_at = now
        self.run(self._tick)

    def _tick(self) -> None:
        if self.first_election.tick(self.state_machine, self.cluster_view):
            self.raft.tick()
        clock = self._interfaces.clock
        deadline = clock.now() + _COLLECT_NS
        while self.state_machine.collect(_COLLECT_STEPS) and clock.now() < deadline:
            pass
        self._interfaces.snapshots.on_applied()
        self.cluster_view.choose_preferred_followers()
        # The term may be new.
        self._interfaces.cache.publish_state(self.state_machine, self.raft.term)
        self._interfaces.cache.tick(clock.now())
        self.read_coordinator.tick()
        self.proposals.lease_expiry.propose_due()
        position = self.raft.last_index, self.raft.commit_index
        if position != self._log_position:
            self._log_position = position
            self._commit_due_at = self._ticked_at + self._options.election_ns
        elif self._ticked_at >= self._commit_due_at:
            # After a restart, this node serves what its disk says is committed. The commit index
            # is usually written with the next entry, but none has come.
            self._commit_due_at = NEVER
            self.raft.save_commit()

    def reject_expired(self) -> None:
        """Reject calls whose deadline has passed, and reads whose callers have disconnected."""
        now = self._interfaces.clock.now()
        self.proposals.reject_expired(now)
        self.read_coordinator.reject_expired(now)

    def step(self, message: Message) -> None:
        """Process a message from another member.

        Pass an `install_snapshot` only when all of the snapshot's data has arrived.
        """
        self.run(partial(self._step, message))

    def _step(self, message: Message) -> None:
        election = self.first_election
        if isinstance(message, raft.append):
            if message.entries and (
                self.raft.is_overloaded(self._options.max_log_bytes)
                or not self._interfaces.space.accepts(message)
            ):
                return  # the leader sends these entries again later
        elif (
            isinstance(message, (raft.vote_request, raft.take_over))
            and election.is_abstaining
            and not (isinstance(message, raft.vote_request) and election.may_vote(message))
        ):
            return
        try:
            self.raft.receive(message)
        except MalformedMessageError as error:
            log.warning("ignored a message from node %d: %s", message.from_, error)

    def report_unreachable(self, node_id: int) -> None:
        """Record that messages to a member were probably lost."""
        self.run(partial(self.raft.report_unreachable, node_id))

    def report_snapshot(self, node_id: int, *, failed: bool) -> None:
        """Record that a snapshot was delivered to a member, or that sending it failed."""
        self.run(partial(self.raft.report_snapshot, node_id, failed=failed))

    def check_log(self, term: int, index: int) -> None:
        """Stop if the log lacks this term or entry, which this node is known to have had."""
        own_term, last = self.raft.term, self.raft.last_index
        if term > own_term or index > last:
            self._fail_with(
                LogDamagedError(
                    f"this node had entry {index} and term {term} on its disk, but now has entry "
                    f"{last} and term {own_term}: the log is damaged or truncated, or the data "
                    "directory is an old copy (if you have a newer one, start the node on that "
                    "instead)"
                )
            )

    # ------------------------------------------------------------------ rounds

    def wake(self) -> None:
        """Schedule one round to handle all calls from this event loop iteration."""
        if not self._round_queued and not self.stopped:
            self._round_queued = True
            self._interfaces.scheduler.call_soon(self._run_scheduled)

    def _run_scheduled(self) -> None:
        self._round_queued = False
        self.run()

    def run(self, work: Callable[[], object] | None = None) -> None:
        """Run one round: `work`, then the waiting calls, then everything that the core has ready.

        If a round is already running, run only `work`; the outer round does the rest.
        """
        if self.stopped:
            return
        if self._is_running:
            if work is not None:
                work()
            return
        self._is_running = True
        try:
            if work is not None:
                work()
            if self.proposals.pending:
                self.proposals.propose_pending()
            if self.proposals.applied:
                # These callers wait until more members have stored their change.
                self.proposals.respond()
            if self.read_coordinator.needs_heartbeats:
                self.read_coordinator.start_round()
            while not self.stopped and (output := self.raft.take_output()) is not None:
                self._carry_out(output)
            self._schedule_rest()
        except Exception as error:  # noqa: BLE001 (whatever it is, the node has to stop)
            self._fail_with(error)
        finally:
            self._is_running = False

    def _schedule_rest(self) -> None:
        """Schedule the remaining work: now if someone is waiting for it, otherwise in a few ms.

        After an idle period, the work is also done immediately. An isolated change thus reaches
        all members without delay, at no extra cost.
        """
        is_deferred = self.raft.can_apply()
        if is_deferred and not self._apply_queued and self._awaits_state():
            self._apply_queued = True
            self._interfaces.scheduler.call_soon(self._apply_committed)
        elif is_deferred or self.raft.has_postponed:
            if not self._flush_queued:
                self._flush_queued = True
                self._interfaces.scheduler.call_after_batch_delay(self._flush_batch)
            if not self._is_busy and self.raft.commit_index > self._commit_at_last_flush:
                self._is_busy = True
                self._interfaces.scheduler.call_soon(self._do_postponed)

    def _apply_committed(self) -> None:
        """Apply committed entries now, even on a follower, which otherwise defers this."""
        self._apply_queued = False
        self.raft.defers_applying = False
        self.run(self._apply)
        self.raft.defers_applying = not self.raft.is_leader

    def _flush_batch(self) -> None:
        """Do the postponed work, and schedule this again while the node is busy."""
        self._is_busy = self._flush_queued = self.raft.commit_index > self._commit_at_last_flush
        if self._is_busy:
            self._interfaces.scheduler.call_after_batch_delay(self._flush_batch)
        self._do_postponed()

    def _do_postponed(self) -> None:
        """Do the postponed work: send messages to other members, and apply entries."""
        self._commit_at_last_flush = self.raft.commit_index
        self.run(self.raft.send_postponed)
        if not self._apply_queued:
            self._apply_committed()

    # ------------------------------------------------------------------ the core's output

    def _carry_out(self, output: Output) -> None:
        # Local readers must lose old values, and a deposed leader's lease, before a message can
        # let another node acknowledge a newer write. The order of the rest only affects speed.
        if output.has_new_commit:
            self._invalidate(output.write)
        if output.has_new_role:
            self._on_new_role()
        for message in output.messages:
            if isinstance(message, raft.install_snapshot):
                self._interfaces.snapshots.send(message)
            else:
                self._interfaces.network.send(message)
        if output.write is not None:
            # On a fast disk, the log may sync at once, and so call `_on_written` within this round.
            self._interfaces.log.append(output.write, partial(self._on_written, output.write))
        if output.to_apply:
            self.applier.pending.append(output.to_apply)
            self._apply()
        if output.permits:
            self.read_coordinator.on_permits(output.permits)

    def _invalidate(self, write: Write | None) -> None:
        """Invalidate the cached copies of the keys that newly committed entries change."""
        cache, proposals = self._interfaces.cache, self.proposals
        if write is not None and write.snapshot is not None:
            self._invalidated_index = write.snapshot.index
            cache.invalidate_all()
        first, last = self._invalidated_index + 1, self.raft.commit_index
        if first <= last:
            self._invalidated_index = last
            cache.invalidate(first, last, lambda: proposals.touched_keys(first, last))

    def _on_new_role(self) -> None:
        """Withdraw the read lease. On a new leader, also restart the client lease timers."""
        self._leadership_log.on_leader(self.raft.leader, self.raft.term)
        # A follower sends its messages before applying entries, since the leader is waiting.
        self.raft.defers_applying = not self.raft.is_leader
        self.cluster_view.choose_preferred_followers()
        self.cluster_view.on_leader_changed()
        self.read_coordinator.on_leader_changed()
        if self.raft.is_leader:
            self.proposals.lease_expiry.reset()
        self.wake()

    def _on_written(self, write: Write, error: Exception | None) -> None:
        if error is not None:
            self.fail(str(error))
            return
        if write.snapshot is not None:
            self.run(partial(self._install_snapshot, write.snapshot))
        self.run(partial(self.raft.written, write.number))

    def _install_snapshot(self, snapshot: raft.snapshot_metadata) -> None:
        """Start loading a received snapshot, which will replace the state machine."""
        self.applier.load(snapshot, lambda loaded: self.run(partial(self._switch_state, loaded)))

    # ------------------------------------------------------------------ the state

    def _switch_state(self, state_machine: StateMachine) -> None:
        """Switch to the state of a received snapshot.

        Pending changes that the snapshot covers fail, because their results are unknown.
        """
        previous, self.state_machine = self.state_machine, state_machine
        log_membership(self._node_id, previous.conf_state, state_machine.conf_state)
        self.watch_policy(previous.store.on_policy)
        self._polls.replace_state(state_machine)
        self.first_election.record_other_members()
        self.read_coordinator.lease.withdraw()
        self.proposals.drop_covered_by_snapshot(state_machine.applied_index)
        self.cluster_view.choose_preferred_followers()
        self._on_applied()
        self._apply()

    def _apply(self) -> None:
        """Apply entries for one time slice, and respond to the callers waiting for them."""
        if self._apply_queued or self.applier.loading or not self.applier.pending:
            return
        self.applier.apply_some(
            self.raft, self.state_machine, self.proposals.apply, self._change_members
        )
        self.state_machine.store.collect_for_changes()
        self._on_applied()
        if self.applier.pending:
            self._apply_queued = True
            self._interfaces.scheduler.call_soon(self._apply_committed)
        elif not self.first_election.is_over:
            self.first_election.campaign_if_alone(self.state_machine)

    def _change_members(self, entry: raft.entry) -> None:
        """Apply a membership change, and update everything that depends on the members."""
        change = conf_change_of(entry)
        if change is None:
            raise UnknownCommandError(f"it is of type {entry.type}")
        self.read_coordinator.lease.withdraw()  # a different majority can now elect a leader
        conf_state = changed_members(self.state_machine.conf_state, change)
        self.raft.set_members(entry.index, conf_state)
        if entry.index > self._start_commit:  # not when the log is replayed after a restart
            log_membership(self._node_id, self.state_machine.conf_state, conf_state)
        self.state_machine.apply_members(entry, conf_state, change)
        if members_of(conf_state) - {self._node_id}:
            self.first_election.record_other_members()
        self.cluster_view.choose_preferred_followers()
        self.proposals.apply_conf_change(entry)

    def _on_applied(self) -> None:
        """Publish the new state in the shared memory, then respond to changes and reads."""
        read_coordinator = self.read_coordinator
        lease = read_coordinator.lease
        self._interfaces.cache.publish(self.state_machine, self.raft.term)
        self.proposals.respond()
        if read_coordinator.reads.awaiting_apply or lease.expires_at != lease.published_expiry:
            read_coordinator.on_applied()
        if self.proposals.lease_expiry.lease_clock.needs_recheck:
            self.proposals.lease_expiry.propose_due()
        if self.proposals.pending:
            self.wake()
        if self._on_ready is not None:
            self._report_ready()

    def _report_ready(self) -> None:
        """Call `on_ready` once, when the entries committed before startup are applied."""
        if self._on_ready is None or self.state_machine.applied_index < self._start_commit:
            return
        if self.is_only_voter and not (
            self.raft.is_leader and self.state_machine.applied_term == self.raft.term
        ):
            return
        on_ready, self._on_ready = self._on_ready, None
        on_ready()

    # ------------------------------------------------------------------ failures

    def _fail_with(self, error: Exception) -> None:
        self.has_lost_entries |= isinstance(error, LogDamagedError | LogConflictError)
        if isinstance(error, NodeUnavailableError | LogConflictError):
            self.fail(str(error))
        elif isinstance(error, LogDamagedError):
            self.fail(
                f"{error}; remove this node from its cluster "
                f"(kvctl member remove {self._node_id}), and add it again under a new id "
                "(kvctl member add HOST:PORT). Keep its directory"
            )
        else:
            log.error("the node cannot continue", exc_info=error)
            self.fail(f"an entry of the log could not be processed: {error!r}")

    def fail(self, reason: str) -> None:
        """Stop permanently, reject all calls, and report the reason."""
        if self.stopped:
            return
        self.stopped = True
        self._failure_reason = reason
        self.read_coordinator.lease.withdraw()
        error = node_failed_error(reason)
        self.proposals.reject_all(error, node_failed_error(reason, executed=kv.KV_EXECUTED_UNKNOWN))
        self.read_coordinator.reject_all(error)
        self._polls.reject_all(error)
        self._on_failure(reason)
