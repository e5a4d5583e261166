"""Proposed changes, from the client's request to the response.

    request ──► pending ──► in the log ──► applied ──► response
                   │             └──► replaced by another leader's entry
                   └──► rejected, or expired

A change that is rejected while pending never happens. One in the log may still happen, even if this
node fails or loses its leadership, until another entry is committed in its place. It is not enough
that the entry is overwritten here, because another node may still have it.

A client can ask to wait until all nodes have its change on disk (KV_WAIT_ALL). It gets the response
earlier if the missing nodes cannot be reached, or if its deadline is near. Each response says how
many nodes are known to have the change, which is at least the quorum that committed it.

A membership change takes a second round. After a restart, a node uses the new members only if its
disk says that the change is committed, and the commit index is written with the next entry. So the
leader follows the change with an empty entry. Once that is committed too, the change is
*confirmed*: a majority of the new voters can elect a leader without the old ones.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from functools import partial
from itertools import chain, groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.lease_clock import RENEWALS, LeaseExpiry
from kvstore.kvd.engine.cluster.replica.pending_request import NEVER, PendingRequest, find_expired
from kvstore.kvd.engine.errors import (
    NodeError,
    busy_error,
    entry_overwritten_error,
    feature_level_error,
    leadership_moving_error,
    unconfirmed_error,
)
from kvstore.kvd.engine.results import Commit, StorageHealth
from kvstore.kvd.mvcc.command_results import CommandResult, RequestError
from kvstore.kvd.mvcc.log_commands import (
    KEYLESS_KINDS,
    KINDS,
    NOTHING,
    UnknownCommandError,
    cluster_command,
    may_scan_history,
    touched_keys,
)
from kvstore.kvd.raft.errors import InvariantError, ProposalDroppedError
from rpcgen_py.errors import XdrError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from kvstore.kvd.cache_writer.key_publisher import Touched
    from kvstore.kvd.engine.cluster.replica.cluster_view import ClusterView
    from kvstore.kvd.engine.cluster.replica.context import ReplicaContext
    from kvstore.kvd.engine.cluster.replica.interfaces import ReplicaInterfaces
    from kvstore.kvd.engine.cluster.replica.options import ReplicaOptions, SoftwareRelease

_MEMBERSHIP_RETRY_MS: Final = 200
"""Time after which a client should retry a rejected membership change."""

BATCH_ENTRY_OVERHEAD: Final = 20 + 28
"""Size of an entry on disk without its data: the header of its record, and the other fields.

The data is XDR, so it needs no padding.
"""

_COLLECT_STEPS: Final = 500
"""Number of compacted versions to remove before the clock is checked again."""

_SECOND: Final = 1_000_000_000
_WAIT_ALL: Final = kv.KV_WAIT_ALL
_wait_of: Final = attrgetter("wait")
_TXN: Final = commands.command_change_COMMAND_TXN

type _RequestId = tuple[int, int, int]


class ProposedChange(PendingRequest[Commit]):
    """A change and its caller.

    `data` and `version` are the contents of its log entry. `term` is the entry's term, 0 before it
    is proposed. `earlier_call` is an earlier request for the same change. Both get the same
    response.
    """

    command: commands.command
    version: int
    data: bytes
    wait: int = kv.KV_WAIT_QUORUM
    term: int = 0
    earlier_call: ProposedChange | None = None

    def attach_to(self, earlier: ProposedChange) -> None:
        """Share the entry of an earlier request for the same change.

        This happens at most once, because a request that has an earlier call is then the first in
        the queue for its change, which has no entry of this term.
        """
        self.command, self.version, self.data = earlier.command, earlier.version, earlier.data
        self.term, self.earlier_call = earlier.term, earlier

    def respond(self, result: Commit | NodeError) -> None:
        """Send the response to all callers that are still waiting for this change."""
        change: ProposedChange | None = self
        while change is not None:
            PendingRequest.respond(change, result)
            # A change with an earlier call counts as awaited, and would still be proposed.
            change.earlier_call, change = None, change.earlier_call


class ProposedConfChange(PendingRequest[None]):
    """A membership change in the log that is not confirmed yet, with the term of its entry."""

    term: int


class ProposalQueue:
    """The changes requested from this node. Times are in nanoseconds of the boot clock.

    A change is in at most one of `pending`, `_in_log` and `applied`, and never moves back. Between
    the replica's rounds, these invariants hold:

    - A pending change has no entry, so its `term` is 0. Otherwise we could tell a client that a
      write was not executed, and then commit it.
    - A change in `_in_log` has the term of its entry. Another leader may reuse the index, so by the
      index alone a caller could get the result of someone else's write.
    - `_index_by_request` points only to changes in `_in_log` with that request id, because a retry
      shares their response. It may lack some, whose retries the state machine then detects.
    - `_in_log` and `_decoded` hold no applied commands, which would stay in memory. Only a
      membership change remains in `_in_log`, until it is confirmed.
    - `pending_bytes` is the size of the data in `pending`, which the disk must have room for.
    """

    def __init__(
        self,
        options: ReplicaOptions,
        interfaces: ReplicaInterfaces,
        replica: ReplicaContext,
        cluster_view: ClusterView,
        release: SoftwareRelease,
    ) -> None:
        self._options = options
        self._release = release
        self._now = interfaces.clock.now
        self._unix_ns = interfaces.unix_ns
        self._space = interfaces.space
        self._replica = replica
        self._core = replica.raft
        self._view = cluster_view
        self.pending: deque[ProposedChange] = deque()
        """Changes that are not proposed yet, oldest first."""
        self.pending_bytes = 0
        """Total size in bytes of the pending changes' data."""
        self._in_log: dict[int, ProposedChange | ProposedConfChange] = {}
        """Proposed changes by the index of their entries, oldest first."""
        self._index_by_request: dict[_RequestId, int] = {}
        """The indices of changes in the log that belong to a session."""
        self._decoded: dict[int, commands.command | None] = {}
        """Commands by index, decoded to invalidate their keys and kept until they are applied."""
        self._applied_term = 0
        """Term of the newest applied entry."""
        self._unconfirmed = 0, 0
        """The leader's term and the index of the newest membership change, until it's confirmed."""
        self._timestamp_due = 0
        self.applied: list[tuple[int, ProposedChange, CommandResult, int]] = []
        """Applied changes that still need a response, oldest first.

        Each has its index, its result, and the minimum number of nodes that have it on disk.
        """
        self.lease_expiry = LeaseExpiry(interfaces.clock, replica, self.queue_internal)
        # The quorum of the current members, and the smallest quorum that may have committed the
        # entries that are applied next.
        self._quorum = self._min_quorum = _quorum_of(replica.state_machine.conf_state)

    @property
    def has_any_in_log(self) -> bool:
        """True if any change of this node is in the log and not applied."""
        return bool(self._in_log)

    def is_membership_confirmed(self) -> bool:
        """Return True if this node leads, and the membership changes that it applied are confirmed.

        The first entry of its term confirms those that it had applied before its election.
        """
        term = self._core.term
        return self._core.is_leader and self._applied_term == term != self._unconfirmed[0]

    @property
    def is_idle(self) -> bool:
        """True if no caller is waiting for a response. Internal commands have no caller."""
        return not self.applied and all(
            change.deadline == NEVER for change in chain(self.pending, self._in_log.values())
        )

    # ------------------------------------------------------------------ calls

    def enqueue(
        self,
        command: commands.command,
        deadline: int,
        callback: Callable[[Commit | NodeError], None],
        wait: int = kv.KV_WAIT_QUORUM,
    ) -> ProposedChange:
        """Queue a command; `callback` gets a `Commit` when it is applied here.

        `propose_pending` passes queued commands to Raft as one batch, in the replica's next round
        in which the disk is idle. If no leader is known, the command waits for one, but no longer
        than an election may take.

        Errors: KV_NOT_LEADER if another node leads, KV_NO_QUORUM, KV_NO_SPACE,
        KV_TOO_LARGE, KV_DEADLINE, KV_UNAVAILABLE, KV_FAILED. The error's `executed` says whether
        the change may still happen.
        """
        replica = self._replica
        replica.check_serving()
        if not self._core.is_leader:
            if self._core.leader:
                raise self._view.not_leader_error()
            if self._view.is_leaderless(self._now()):
                raise self._view.timeout_error("waiting for a leader", executed=kv.KV_EXECUTED_NO)
        elif command.change.kind in RENEWALS:
            self.lease_expiry.prepare_renewal()
        level = replica.state_machine.feature_level
        if (required_level := KINDS[command.change.kind].level) > level:
            # A new cluster begins at level 1, until its leader has heard from all members.
            may_rise = not 0 < self._view.lowest_supported_level < required_level
            raise feature_level_error(required_level, level, may_rise=may_rise)
        version, encode = self._release.encodings[level - 1]
        data = encode(command)
        size = len(data)
        if size > self._options.max_entry_bytes:
            raise RequestError(
                kv.KV_TOO_LARGE,
                f"a change of {size} bytes does not fit into the log, which takes at most "
                f"{self._options.max_entry_bytes}",
            )
        error = self._space.check_command(command, size)
        if error is not None:
            try:
                raise self._space_error(error)
            finally:
                del error  # or its traceback and this frame, which has the value, form a cycle
        change = ProposedChange(deadline, callback, command, version, data, wait)
        self.pending.append(change)
        self.pending_bytes += size
        replica.wake()
        return change

    def _space_error(self, error: NodeError) -> NodeError:
        """Return `error`, or a retryable error if a node with free space is about to take over."""
        if self._core.is_leader and self._view.is_majority_healthier(StorageHealth.NO_SPACE):
            return leadership_moving_error()
        return error

    def propose_internal(self, command: commands.command, on_settled: Callable[[], None]) -> None:
        """Propose an internal command ahead of all pending changes. Leader only.

        `on_settled` is called when the command is applied, or when this node abandons it. Errors:
        KV_FAILED, KV_UNAVAILABLE.
        """
        self._replica.check_serving()
        self.queue_internal(command, on_settled)
        self._replica.wake()

    def queue_internal(self, command: commands.command, on_settled: Callable[[], None]) -> None:
        """Prepend an internal command to the queue."""
        self._prepend(command, lambda _: on_settled())

    def _prepend(
        self, command: commands.command, callback: Callable[[Commit | NodeError], None]
    ) -> None:
        version, encode = self._release.encodings[self._replica.state_machine.feature_level - 1]
        self._put_back([ProposedChange(NEVER, callback, command, version, encode(command))])

    def propose_conf_change(
        self,
        change: raft.conf_change,
        deadline: int,
        callback: Callable[[NodeError | None], None],
    ) -> None:
        """Propose a membership change; `callback` gets None when it is confirmed.

        Errors: those of `enqueue`, and KV_BUSY if another membership change is in progress.
        """
        self._replica.check_serving()
        if not self._core.is_leader:
            if self._core.leader:
                raise self._view.not_leader_error()
            raise self._view.timeout_error("waiting for a leader", executed=kv.KV_EXECUTED_NO)
        if any(isinstance(logged, ProposedConfChange) for logged in self._in_log.values()):
            raise busy_error("changes of membership", _MEMBERSHIP_RETRY_MS)
        try:
            self._core.propose_conf_change(change)
        except ProposalDroppedError:
            raise busy_error("changes of membership", _MEMBERSHIP_RETRY_MS) from None
        index = self._core.last_index
        self._reject_overwritten(range(index, index + 1))
        self._in_log[index] = ProposedConfChange(deadline, callback, self._core.term)
        self._replica.wake()

    # ------------------------------------------------------------------ into the log

    def propose_pending(self) -> None:
        """Propose the pending changes if the core can accept them now.

        While one batch is being written to disk, the next one grows. So the slower the disk is, the
        larger the batches are.
        """
        if not self._core.is_leader:
            if self._core.leader:
                self._reject_pending(self._view.not_leader_error())
            return
        room = self._options.max_in_log - len(self._in_log)
        if self._core.is_writing or len(self._replica.applier.pending) > 1 or room <= 0:
            return
        now = self._now()
        if now >= self._timestamp_due:
            self._propose_time(now)
        batch = self._deduplicate(self._take_batch(min(self._options.max_batch, room), now), now)
        # Versions differ only just after the feature level has changed.
        for version, group in groupby(batch, attrgetter("version")):
            changes = list(group)
            try:
                self._core.propose([change.data for change in changes], version)
            except ProposalDroppedError:
                # Too much is uncommitted, or leadership is being transferred. Both end soon.
                self._put_back([change for change in batch if not change.term])
                return
            self._record_entries(changes)
        if _WAIT_ALL in map(_wait_of, batch):
            # KV_WAIT_ALL needs every follower, so do not postpone sending to any of them.
            self._core.send_postponed()

    def _propose_time(self, now: int) -> None:
        """Prepend a timestamp to the pending writes. It tells which sessions are abandoned."""
        if all(change.command.change.kind in KEYLESS_KINDS for change in self.pending):
            return
        self._timestamp_due = now + _SECOND
        second = self._unix_ns() // _SECOND
        # The field is 32 bits wide, which is enough until 2106.
        time = commands.command_change_COMMAND_TIME(second=second & 0xFFFFFFFF)
        self.queue_internal(cluster_command(time), lambda: None)

    def _take_batch(self, max_count: int, now: int) -> list[ProposedChange]:
        """Remove and return the next batch of pending changes, oldest first.

        It has at least one change, whatever its size.
        """
        pending, room = self.pending, self._options.max_batch_bytes
        batch = []
        count = 0
        while pending and count < max_count:
            size = len(pending[0].data)
            if size + BATCH_ENTRY_OVERHEAD > room and count:
                break
            change = pending.popleft()
            self.pending_bytes -= size
            batch.append(change)
            # `_deduplicate` removes changes that nobody is waiting for, so they take no room.
            if change.deadline > now and (
                change.callback is not None or change.earlier_call is not None
            ):
                room -= size + BATCH_ENTRY_OVERHEAD
                count += 1
        return batch

    def _put_back(self, changes: list[ProposedChange]) -> None:
        """Prepend changes to the queue."""
        self.pending.extendleft(reversed(changes))
        self.pending_bytes += sum([len(change.data) for change in changes])

    def _deduplicate(self, batch: Iterable[ProposedChange], now: int) -> list[ProposedChange]:
        """Return the changes that need a new log entry, and whose callers are still waiting.

        A change may be a retry of an earlier request. If that request is in the log or in this
        batch, both get the same response. If it was already applied, the response is its stored
        result.
        """
        unique_changes: list[ProposedChange] = []
        positions: dict[_RequestId, int] = {}
        for change in batch:
            if change.callback is None and change.earlier_call is None:
                continue
            if change.deadline <= now:
                self._reject_with_timeout(change)
            elif not change.command.origin.session:
                unique_changes.append(change)
            elif not self._answer_repeated(change):
                request_id = _request_id(change)
                position = positions.setdefault(request_id, len(unique_changes))
                if position < len(unique_changes):
                    change.attach_to(unique_changes[position])
                    unique_changes[position] = change
                else:
                    unique_changes.append(change)
        return unique_changes

    def _answer_repeated(self, repeat: ProposedChange) -> bool:
        """Attach a retried change to the earlier request, or respond with the stored result.

        Return False if the change needs an entry.
        """
        index = self._index_by_request.get(_request_id(repeat), 0)
        earlier = self._in_log.get(index)
        if isinstance(earlier, ProposedChange) and earlier.term == self._core.term:
            repeat.attach_to(earlier)
            self._in_log[index] = repeat
            return True
        state_machine = self._replica.state_machine
        if state_machine.applied_term != self._core.term:
            return False  # a new leader does not know yet how many nodes have the change
        result = state_machine.known_result(repeat.command)
        if result is None:
            return False
        if repeat.wait == _WAIT_ALL:
            self._limit_wait(repeat)
        self.applied.append((state_machine.applied_index, repeat, result, self._min_quorum))
        return True

    def _record_entries(self, changes: list[ProposedChange]) -> None:
        """Record the entries that the core has just appended for these changes."""
        term, end = self._core.term, self._core.last_index + 1
        indices = range(end - len(changes), end)
        self._reject_overwritten(indices)
        in_log = self._in_log
        for index, change in zip(indices, changes, strict=True):
            change.term = term
            in_log[index] = change
            if change.command.origin.session:
                self._index_by_request[_request_id(change)] = index

    def _reject_overwritten(self, indices: range) -> None:
        """Give up on the changes whose entries this node has just overwritten as a new leader."""
        if not self._in_log.keys().isdisjoint(indices):
            self._reject_in_log(lambda index, _: index in indices, entry_overwritten_error())

    def _remove_logged(self, index: int) -> ProposedChange | ProposedConfChange | None:
        change = self._in_log.pop(index, None)
        if isinstance(change, ProposedChange) and change.command.origin.session:
            self._index_by_request.pop(_request_id(change), None)
        return change

    # ------------------------------------------------------------------ out of the log

    def touched_keys(self, first: int, last: int) -> Iterator[Touched]:
        """Yield the keys that the committed entries `first` to `last` may change."""
        for entry in self._core.entries(first - 1, last):
            if entry.type != raft.ENTRY_NORMAL:
                continue
            try:
                command = self._command_of(entry)
            except UnknownCommandError, XdrError:
                # Applying the entry will report the error. None means that any key may change.
                yield entry.index, b"", None
                continue
            if command is not None:
                yield entry.index, command.origin.name_space, touched_keys(command.change)

    def _command_of(self, entry: raft.entry) -> commands.command | None:
        """Return the command in a committed entry. Raises `UnknownCommandError`, `XdrError`."""
        change = self._in_log.get(entry.index)
        if isinstance(change, ProposedChange) and change.term == entry.term:
            return change.command
        command = self._decoded[entry.index] = self._release.decode(entry)
        return command

    def apply(self, entry: raft.entry) -> bool:
        """Apply a normal entry, and queue the response if this node proposed it.

        Return False if the entry is not applied yet, so that the caller can check the time and try
        again. A transaction that reads an old revision has to skip all compacted versions that are
        still in memory, so these are removed first, incrementally.
        """
        state_machine, index = self._replica.state_machine, entry.index
        if entry.term != self._applied_term:
            self._applied_term = entry.term
            self._give_up_older(entry)
        change = self._in_log.get(index)
        proposed: ProposedChange | None = None
        command: commands.command | None
        if type(change) is ProposedChange and change.term == entry.term:
            proposed = change
            command = proposed.command
        else:
            command = self._decoded.pop(index, None) or self._release.decode(entry)
        if (
            command is not None
            and type(command.change) is _TXN
            and may_scan_history(command.change.txn)
            and state_machine.collect(_COLLECT_STEPS)
        ):
            if proposed is None:
                self._decoded[index] = command
            return False
        result = state_machine.apply(entry, command)
        if proposed is not None:
            if result is None:
                raise InvariantError(f"entry {index} has a command, but applying it had no result")
            del self._in_log[index]
            if proposed.command.origin.session:
                self._index_by_request.pop(_request_id(proposed), None)
            if proposed.wait == _WAIT_ALL:
                self._limit_wait(proposed)
            self.applied.append((index, proposed, result, self._min_quorum))
            return True
        if change is not None:
            self._remove_logged(index)
            change.respond(self._view.replaced_error())
        return True

    def apply_conf_change(self, entry: raft.entry) -> None:
        """On the leader, begin to confirm a membership change that was just applied."""
        # The leader may commit the following entries before it applies this change.
        previous_quorum = self._quorum
        self._quorum = _quorum_of(self._replica.state_machine.conf_state)
        self._min_quorum = min(previous_quorum, self._quorum)
        self._reject_in_log(
            lambda index, term: index == entry.index and term != entry.term,
            self._view.replaced_error(),
        )
        position = self._core.term, entry.index
        if self._core.is_leader:
            self._unconfirmed = position
            self._prepend(NOTHING, partial(self._on_confirmation, position))
        else:
            self._on_confirmation(position, unconfirmed_error())

    def _on_confirmation(self, position: tuple[int, int], result: Commit | NodeError) -> None:
        """Respond to the caller of a membership change. `result` is that of the empty entry."""
        is_confirmed = isinstance(result, Commit)
        if is_confirmed and self._unconfirmed == position:
            self._unconfirmed = 0, 0
        change = self._remove_logged(position[1])
        if isinstance(change, ProposedConfChange):
            change.respond(None if is_confirmed else unconfirmed_error())

    def _give_up_older(self, entry: raft.entry) -> None:
        """Reject changes whose entries follow this one, but have an earlier term.

        Terms never decrease in a log, so these entries can no longer be committed. They may not be
        replaced for a long time, so their callers get the error now.
        """
        self._reject_in_log(
            lambda index, term: index > entry.index and term < entry.term,
            self._view.replaced_error(),
        )

    def drop_covered_by_snapshot(self, last: int) -> None:
        """Reject changes up to `last`. A snapshot has their effects, but not their results."""
        self._quorum = self._min_quorum = _quorum_of(self._replica.state_machine.conf_state)
        self._decoded = {index: command for index, command in self._decoded.items() if index > last}
        self._reject_in_log(
            lambda index, _: index <= last,
            self._view.timeout_error("the log was replaced", executed=kv.KV_EXECUTED_UNKNOWN),
        )

    # ------------------------------------------------------------------ responses

    def respond(self) -> None:
        """Respond to the callers of applied changes that do not wait for more nodes."""
        applied, self.applied = self.applied, []
        # Only a leader knows which other nodes have an entry.
        is_leader = self._core.is_leader
        match_indices = sorted(self._core.match_indices().values()) if is_leader else []
        for pending_response in applied:
            index, change, result, durable_nodes = pending_response
            if is_leader:
                if change.wait == _WAIT_ALL and self._is_entry_missing(index, change.deadline):
                    self.applied.append(pending_response)
                    continue
                # It doesn't know of a copy on a removed member, or one from before its election.
                known_copies = len(match_indices) - bisect_left(match_indices, index)
                durable_nodes = max(durable_nodes, known_copies)
            change.respond(Commit(result, durable_nodes))

    def _limit_wait(self, change: ProposedChange) -> None:
        """Reserve the last quarter of the remaining time for sending the response."""
        change.deadline -= (change.deadline - self._now()) // 4

    def _is_entry_missing(self, index: int, deadline: int) -> bool:
        """Return True if a reachable node lacks an entry, and the deadline has not passed."""
        now = self._now()
        return now < deadline and any(
            match_index < index and self._view.is_reachable(node_id, now)
            for node_id, match_index in self._core.match_indices().items()
        )

    # ------------------------------------------------------------------ errors

    def reject_expired(self, now: int) -> None:
        """Reject changes whose deadline has passed. If leaderless too long, reject all."""
        view = self._view
        # `NEVER` is the latest deadline, so at that time all changes have expired.
        expired_changes = find_expired(self.pending, NEVER if view.is_leaderless(now) else now)
        for change in expired_changes:
            self._reject_with_timeout(change)
        if expired_changes:
            self._drop_answered()
        for logged in find_expired(self._in_log.values(), NEVER if view.has_given_up(now) else now):
            logged.respond(
                view.timeout_error(
                    "writing the change to a majority of the disks", executed=kv.KV_EXECUTED_UNKNOWN
                )
            )
        self.respond()

    def _drop_answered(self) -> None:
        """Remove the pending changes that have a response, or they pile up while the disk hangs."""
        changes = self._take_pending()
        self._put_back([change for change in changes if change.callback or change.earlier_call])

    def _take_pending(self) -> deque[ProposedChange]:
        """Remove and return all pending changes."""
        changes, self.pending = self.pending, deque()
        self.pending_bytes = 0
        return changes

    def _reject_with_timeout(self, change: ProposedChange) -> None:
        change.respond(
            self._view.timeout_error("the write was queued for the log", executed=kv.KV_EXECUTED_NO)
        )

    def reject_all(self, pending_error: NodeError, proposed_error: NodeError) -> None:
        """Reject pending changes with `pending_error`, and all others with `proposed_error`."""
        self._reject_pending(pending_error)
        self._reject_in_log(lambda _index, _term: True, proposed_error)
        applied, self.applied = self.applied, []
        for _, change, _, _ in applied:
            change.respond(proposed_error)

    def _reject_pending(self, error: NodeError) -> None:
        for change in self._take_pending():
            change.respond(error)

    def _reject_in_log(self, should_reject: Callable[[int, int], bool], error: NodeError) -> None:
        """Reject and remove the changes for whose index and term `should_reject` returns True."""
        indices = [
            index for index, change in self._in_log.items() if should_reject(index, change.term)
        ]
        for logged in filter(None, map(self._remove_logged, indices)):
            logged.respond(error)


def _request_id(change: ProposedChange) -> _RequestId:
    """Return the session, sequence number and checksum, which a change shares with its retries."""
    origin = change.command.origin
    return origin.session, origin.sequence, origin.checksum


def _quorum_of(state: raft.conf_state) -> int:
    """Return the minimum number of nodes that have an entry on disk once it is committed."""
    return len(state.voters) // 2 + 1
