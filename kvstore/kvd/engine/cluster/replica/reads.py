"""Permission for reads: by a round of heartbeats, by the lease, or from the local state.

Linearizable reads wait for a read index (Raft dissertation, section 6.4):

    read ──► pending ──► round, which requests one index ──► index known ──► applied ──► permitted
                ▲                │ leader changed
                └────────────────┘

Only one round is in flight at a time. So the more reads there are, the more of them share a round.
If no response comes in time, the node retries the request. It still accepts a response to the first
one, because the members may be so busy that every response is late.

The leader's lease permits reads without contacting other nodes. A voter that has responded to a
heartbeat votes for no other node for an election timeout, less one tick because of rounding. So
after a quorum has responded, no other leader can exist for that long, counted from just before the
heartbeats were sent. This assumes that no clock runs much faster than another, hence the margin. A
transfer of leadership ends the lease.
"""

from __future__ import annotations

from collections import deque
from heapq import heappop, heappush
from itertools import chain, count
from typing import TYPE_CHECKING, Final, NamedTuple

from kvstore._generated import kv
from kvstore.kvd.engine.cluster.replica.pending_request import PendingRequest, find_expired
from kvstore.kvd.engine.errors import disconnect_error, stale_error, stalled_error
from kvstore.kvd.engine.results import ReadIndexResult

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from kvstore.kvd.engine.cluster.replica.cluster_view import ClusterView
    from kvstore.kvd.engine.cluster.replica.context import ReplicaContext
    from kvstore.kvd.engine.cluster.replica.interfaces import ReadWaiter, ReplicaInterfaces
    from kvstore.kvd.engine.cluster.replica.options import ReplicaOptions
    from kvstore.kvd.engine.errors import NodeError
    from kvstore.kvd.raft.output import ReadPermit


_MARGIN_DIVISOR: Final = 10
"""The lease is shortened by one tenth, because clocks drift apart."""


_RETRY_TICKS: Final = 4
"""Ticks after which the node requests an index again, because its messages may be lost."""


_AGE_TICKS: Final = 2
"""Ticks after which a round confirms again that the state in shared memory is current.

This happens only while other processes make serializable reads.
"""


_MAX_AT_ONCE: Final = 64
"""Maximum number of reads to permit before heartbeats and other calls get a turn."""


_RUN_ID_BYTES: Final = 16
"""Length of the random id that distinguishes this run's read ids from earlier runs'."""


_MS: Final = 1_000_000


_NEWEST: Final = ReadIndexResult(age_ms=0)
"""The permission to read the newest state."""


class ReadCoordinator:
    """The reads of this node. Times are in nanoseconds of the boot clock."""

    def __init__(
        self,
        options: ReplicaOptions,
        interfaces: ReplicaInterfaces,
        replica: ReplicaContext,
        cluster_view: ClusterView,
    ) -> None:
        run_id = bytes(interfaces.random_below(256) for _ in range(_RUN_ID_BYTES))
        self._node_id = options.node_id
        self._cache = interfaces.cache
        self.lease = ReadLease(
            options.election_ticks, options.tick_ns, interfaces.cache.publish_lease
        )
        self.reads = ReadIndexQueue(options.node_id.to_bytes(8, "big") + run_id)
        self._clock = interfaces.clock
        self._scheduler = interfaces.scheduler
        self._is_responding = False
        self._replica = replica
        self._view = cluster_view
        self._published_fresh_at: int | None = None
        """The value of `reads.fresh_at` last published to the shared memory."""
        self._renew_age_ns = _AGE_TICKS * options.tick_ns
        self._retry_ns = _RETRY_TICKS * options.tick_ns
        self.needs_heartbeats = False
        """True if `start_round` is due: reads are waiting, or the lease is about to expire."""

    @property
    def is_idle(self) -> bool:
        """True if no reads are waiting."""
        return not any(self.reads)

    # ------------------------------------------------------------------ requests

    def permit_now(self, consistency: int, max_age_ms: int = 0) -> ReadIndexResult | None:
        """Permit a read that needs no other node; return None if it has to wait."""
        if (
            consistency == kv.KV_LINEARIZABLE
            and len(self._replica.state_machine.conf_state.voters) > 1
        ):
            return None  # the usual case: this takes a round
        if self._replica.stopped:
            return None
        if consistency == kv.KV_SERIALIZABLE:
            if self._replica.applier.loading:
                return None  # the store of a new member is still empty
            age_ms = self._age_ms()
            is_fresh = not max_age_ms or (age_ms <= max_age_ms and age_ms != kv.KV_AGE_UNKNOWN)
            return ReadIndexResult(age_ms) if is_fresh else None
        if self._is_confirmed_leader(consistency):
            state_machine, core = self._replica.state_machine, self._replica.raft
            # Clients may already know of changes that are committed but not applied here.
            return _NEWEST if state_machine.applied_index >= core.commit_index else None
        return None

    def permit_later(
        self,
        consistency: int,
        max_age_ms: int,
        deadline: int,
        callback: Callable[[ReadIndexResult | NodeError], None],
        call: ReadWaiter | None = None,
    ) -> Read:
        """Permit a read later, unless the caller of `call` disconnects first.

        Errors: KV_NO_QUORUM, KV_DEADLINE, KV_STALE if the state is older than `max_age_ms`,
        KV_UNAVAILABLE, KV_FAILED.
        """
        self._replica.check_serving()
        serializable = consistency == kv.KV_SERIALIZABLE
        # Without a maximum age, a serializable read has to wait only while a snapshot is loaded. It
        # then gets the newest state, like other reads.
        read = Read(deadline, callback, (max_age_ms or None) if serializable else None, call)
        if self._view.is_leaderless(self._clock.now()):
            raise self._timeout_error(read)
        if consistency == kv.KV_LEASE and self._is_confirmed_leader(consistency):
            self.reads.await_index([read], self._replica.raft.commit_index, self._clock.now())
        else:
            self.reads.pending.append(read)
            self.needs_heartbeats = True
        self._replica.wake()
        return read

    def record_read(self, namespace: bytes, key: bytes, item: kv.kv_item | None) -> None:
        """Record that a key was read and found to be `item`; frequently read keys are cached."""
        replica = self._replica
        if not replica.stopped:
            is_settled = replica.state_machine.applied_index >= replica.raft.commit_index
            self._cache.record_read(namespace, key, item, is_settled=is_settled)

    def _is_confirmed_leader(self, consistency: int) -> bool:
        """Return True if this node knows, without a round, that it is the only leader."""
        replica = self._replica
        if not replica.raft.is_leader:
            return False
        applied_term = replica.state_machine.applied_term
        if replica.is_only_voter and applied_term == replica.raft.term:
            return True
        if consistency != kv.KV_LEASE:
            return False
        now = self._clock.now()
        if not self.lease.is_valid(now, replica.raft.term, applied_term):
            return False
        if self.lease.should_renew(now) and not self.needs_heartbeats:
            # Renew the lease early, so that no read has to wait for that.
            self.needs_heartbeats = True
            replica.wake()
        return True

    def _age_ms(self) -> int:
        """Return an upper bound for the age of this node's state."""
        if self._is_confirmed_leader(kv.KV_LINEARIZABLE):  # it is the only voter
            return 0
        fresh_at = self.reads.fresh_at
        if fresh_at is None:
            return kv.KV_AGE_UNKNOWN
        return min((self._clock.now() - fresh_at) // _MS + 1, kv.KV_AGE_UNKNOWN)

    # ------------------------------------------------------------------ rounds

    def start_round(self) -> None:
        """Request a read index for all pending reads, unless a round is in flight.

        Without reads, this only renews the lease.
        """
        core = self._replica.raft
        if self.reads.round is not None or not core.leader:
            return
        self.needs_heartbeats = False
        led_term = core.term if core.is_leader else 0
        # The lease counts from this time, so read the clock before anything is sent.
        read_id = self.reads.start_round(self._clock.now(), led_term, self.lease.epoch)
        core.request_read(read_id)

    def on_permits(self, permits: Sequence[ReadPermit]) -> None:
        """Process the core's read indexes, and renew the lease."""
        replica = self._replica
        for permit in permits:
            finished_round = self.reads.on_read_index(permit.read_id, permit.index)
            if (
                finished_round is not None
                and replica.raft.is_leader
                and finished_round.led_term == replica.raft.term
            ):
                self.lease.renew(
                    finished_round.sent_at, finished_round.lease_epoch, finished_round.led_term
                )
        self.on_applied()
        if self.reads.pending:
            replica.wake()

    def on_applied(self) -> None:
        """Permit the reads whose read index is applied now, and publish the lease.

        You can skip this if the lease is published and `reads.awaiting_apply` is empty.
        """
        replica = self._replica
        if self.lease.expires_at and replica.raft.is_leader:
            self.lease.publish(replica.raft.term, replica.state_machine.applied_term)
        if not self.reads.awaiting_apply:
            return
        ready = self.reads.on_applied(replica.state_machine.applied_index)
        fresh_at = self.reads.fresh_at
        if fresh_at is not None and fresh_at != self._published_fresh_at:
            self._published_fresh_at = fresh_at
            self._cache.publish_fresh_time(fresh_at)
        if ready:
            self._respond(ready)

    def _respond(self, reads: list[Read]) -> None:
        # A round begins after its reads, so it satisfies any maximum age, however long it takes.
        for read in reads:
            read.respond(_NEWEST)
        if self.reads.permitted and not self._is_responding:
            self._is_responding = True
            self._scheduler.call_soon(self._respond_to_more)

    def _respond_to_more(self) -> None:
        self._is_responding = False
        self._respond(self.reads.take_permitted())

    def on_leader_changed(self) -> None:
        """Give up the lease, and request read indexes from the new leader."""
        self.lease.withdraw()
        self.reads.give_up_round()
        self.needs_heartbeats = bool(self.reads.pending)

    def tick(self) -> None:
        """Retry an overdue round, and start one if reads or shared-memory readers need it."""
        now = self._clock.now()
        core = self._replica.raft
        if core.leader and (read_id := self.reads.retry_round(now, now - self._retry_ns)):
            core.request_read(read_id)
        if self.reads.pending or self._is_renewal_due(now):
            self.needs_heartbeats = True
            self._replica.wake()

    def _is_renewal_due(self, now: int) -> bool:
        """Return True if shared-memory readers use a lease or an age that is about to expire."""
        cache = self._cache
        if cache.lease_wanted and self._replica.raft.is_leader and self.lease.should_renew(now):
            return True
        fresh_at = self.reads.fresh_at
        return cache.age_wanted and (fresh_at is None or now - fresh_at > self._renew_age_ns)

    # ------------------------------------------------------------------ errors

    def reject_expired(self, now: int) -> None:
        """Reject reads whose deadline has passed or whose caller has disconnected.

        If there has been no leader for too long, or this node has stalled, reject all reads.
        """
        # Without a leader, the lack of a quorum is the more useful error.
        if self._view.stall_reason and not self._view.is_leaderless(now):
            self.reject_all(stalled_error(self._node_id, self._view.stall_reason))
        expired_reads = (
            list(self.reads) if self._view.is_leaderless(now) else find_expired(self.reads, now)
        )
        for read in expired_reads:
            read.respond(self._timeout_error(read))
        cancelled_reads = self.reads.take_cancelled()
        for read in cancelled_reads:
            read.respond(disconnect_error())
        if expired_reads or cancelled_reads:
            self.reads.drop_finished()

    def _timeout_error(self, read: Read) -> NodeError:
        if read.max_age_ms is not None:
            age_ms = self._age_ms()
            age = "unknown" if age_ms == kv.KV_AGE_UNKNOWN else f"{age_ms} ms"
            return stale_error(f"this node cannot reach a leader, and the age of its data is {age}")
        return self._view.timeout_error("the read was waiting", executed=kv.KV_EXECUTED_NO)

    def reject_all(self, error: NodeError) -> None:
        """Reject all waiting reads."""
        for read in list(self.reads):
            read.respond(error)
        self.reads.drop_finished()


class Read(PendingRequest[ReadIndexResult]):
    """A read that waits for permission. `max_age_ms` is None if it must see the newest state.

    `call.cancelled` is polled. Most reads wait for less than a millisecond, so a callback for
    disconnections would cost more.
    """

    max_age_ms: int | None
    call: ReadWaiter | None = None


class ReadIndexRound(NamedTuple):
    """A requested read index, and the reads that wait for it.

    `read_id` identifies the first request. `sent_at` is a time just before it was sent, and
    `requested_at` the time of the last request. `led_term` is the term in which this node was the
    leader, or 0 if it sent the request to another leader. `lease_epoch` is the epoch of the read
    lease at that time.
    """

    read_id: bytes
    sent_at: int
    requested_at: int
    led_term: int
    lease_epoch: int
    reads: list[Read]


class ReadIndexQueue:
    """All waiting reads. Times are in nanoseconds of the boot clock."""

    def __init__(self, run_id: bytes) -> None:
        """`run_id` is unique to this run of this node. All read ids begin with it."""
        self._run_id = run_id
        self._serial_numbers = count(1)
        self.pending: list[Read] = []
        """Reads that wait for a round to begin."""
        self.rounds = 0
        """The number of rounds that have begun."""
        self.round: ReadIndexRound | None = None
        """The current round, until its read index is known."""
        self.awaiting_apply: list[tuple[int, int, int, list[Read]]] = []
        """Reads whose read index is known, but not applied yet.

        A heap of read index, serial number, start time of the round, and its reads.
        """
        self.permitted: deque[list[Read]] = deque()
        """Reads whose index is applied, but whose responses are deferred to let other work run."""
        self.fresh_at: int | None = None
        """The last time at which the applied state was known to be current, or None."""

    def __iter__(self) -> Iterator[Read]:
        return chain.from_iterable(self._batches())

    def _batches(self) -> Iterator[list[Read]]:
        yield self.pending
        if self.round is not None:
            yield self.round.reads
        for _, _, _, reads in self.awaiting_apply:
            yield reads
        yield from self.permitted

    def await_index(self, reads: list[Read], index: int, now: int) -> None:
        """Let reads wait until `index`, the commit index at time `now`, is applied."""
        heappush(self.awaiting_apply, (index, next(self._serial_numbers), now, reads))

    def start_round(self, now: int, led_term: int, lease_epoch: int) -> bytes:
        """Start a round for all waiting reads; return its unique read id.

        A round without reads only renews the lease.
        """
        read_id = self._next_read_id()
        self.rounds += 1
        reads, self.pending = self.pending, []
        self.round = ReadIndexRound(read_id, now, now, led_term, lease_epoch, reads)
        return read_id

    def _next_read_id(self) -> bytes:
        return self._run_id + next(self._serial_numbers).to_bytes(8, "big")

    def retry_round(self, now: int, requested_before: int) -> bytes:
        """Return a new read id for the current round, or b"" if no retry is due."""
        if self.round is None or self.round.requested_at >= requested_before:
            return b""
        self.round = self.round._replace(requested_at=now)
        return self._next_read_id()

    def on_read_index(self, read_id: bytes, index: int) -> ReadIndexRound | None:
        """Record a read index; return its round, or None if the round was abandoned."""
        finished_round = self.round
        # Ids increase, so the first one of this round and all later ones belong to it.
        if (
            finished_round is None
            or read_id < finished_round.read_id
            or not read_id.startswith(self._run_id)
        ):
            return None
        self.round = None
        self.await_index(finished_round.reads, index, finished_round.sent_at)
        return finished_round

    def give_up_round(self) -> None:
        """Abandon the current round, and requeue its reads."""
        if self.round is not None:
            self.pending[:0] = [read for read in self.round.reads if read.callback is not None]
            self.round = None

    def on_applied(self, index: int) -> list[Read]:
        """Return the reads whose index is at most `index`.

        If a round has many reads, return the first one of each connection, and move the others to
        `permitted`.
        """
        heap = self.awaiting_apply
        ready: list[Read] = []
        while heap and heap[0][0] <= index:  # the lowest read index
            _, _, sent_at, reads = heappop(heap)
            if len(reads) > _MAX_AT_ONCE:
                reads, later_reads = _split_by_connection(reads)
                if later_reads:
                    self.permitted.append(later_reads)
            if self.fresh_at is None or sent_at > self.fresh_at:
                self.fresh_at = sent_at
            ready += reads
        return ready

    def take_permitted(self) -> list[Read]:
        """Remove and return some of the `permitted` reads."""
        reads = self.permitted.popleft()
        if len(reads) > _MAX_AT_ONCE:
            self.permitted.appendleft(reads[_MAX_AT_ONCE:])
            reads = reads[:_MAX_AT_ONCE]
        return reads

    def take_cancelled(self) -> list[Read]:
        """Return the reads whose clients have disconnected. The caller must respond to them."""
        return [
            read
            for read in self
            if read.callback is not None and read.call is not None and read.call.cancelled()
        ]

    def drop_finished(self) -> None:
        """Remove the reads that got a response."""
        for reads in self._batches():
            reads[:] = [read for read in reads if read.callback is not None]


def _split_by_connection(reads: list[Read]) -> tuple[list[Read], list[Read]]:
    """Return the first read of each connection, and the others."""
    first_reads: dict[object, Read] = {}
    later_reads = []
    for read in reads:
        peer = None if read.call is None else read.call.peer
        if first_reads.setdefault(peer, read) is not read:
            later_reads.append(read)
    return list(first_reads.values()), later_reads


class ReadLease:
    """The leader's lease, which permits reads without a round. Times are boot-clock nanoseconds."""

    def __init__(self, election_ticks: int, tick_ns: int, publish: Callable[[int], None]) -> None:
        """Call `publish` with the time until which other processes may use the lease, or 0."""
        self._publish = publish
        self.published_expiry = 0
        """The lease expiry last published to other processes, or 0."""
        max_length = (election_ticks - 1) * tick_ns
        self._length = max_length - max_length // _MARGIN_DIVISOR
        self.expires_at = 0
        self._term = 0
        self._suspended_term = 0
        self.epoch = 0
        """Increases when the lease ends. A round of an earlier epoch does not renew it."""

    def renew(self, sent_at: int, epoch: int, term: int) -> None:
        """Extend the lease. A quorum has responded to a round that was sent after `sent_at`.

        `epoch` is the lease's epoch at that time, `term` the term in which this node leads.
        """
        if epoch == self.epoch:
            self.expires_at = max(self.expires_at, sent_at + self._length)
            self._term = term

    def withdraw(self) -> None:
        """End the lease: this node has lost leadership, or the membership has changed."""
        self.expires_at = 0
        self.epoch += 1
        if self.published_expiry:
            self.published_expiry = 0
            self._publish(0)

    def suspend(self, term: int) -> None:
        """End the lease until the next term: another node was asked to start an election."""
        self.withdraw()
        self._suspended_term = term

    def is_valid(self, now: int, term: int, applied_term: int) -> bool:
        """Return True if reads may be served at `now`.

        `term` is the term in which this node leads, `applied_term` that of the newest applied
        entry. Until they are equal, changes of earlier leaders may be missing.
        """
        return now < self.expires_at and self._term == term == applied_term != self._suspended_term

    def publish(self, term: int, applied_term: int) -> None:
        """Let other processes read under the lease if the conditions of `is_valid` hold.

        Before this, all entries known to be committed must be applied, or their keys invalidated in
        the shared memory.
        """
        is_allowed = self._term == term == applied_term != self._suspended_term
        deadline = self.expires_at if is_allowed else 0
        if deadline != self.published_expiry:
            self.published_expiry = deadline
            self._publish(deadline)

    def should_renew(self, now: int) -> bool:
        """Return True if more than half of the lease has passed, so that it should be renewed."""
        return now + self._length // 2 > self.expires_at
