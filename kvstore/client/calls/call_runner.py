"""The call runner, which retries each call until it succeeds, fails permanently, or times out.

It has no sockets or threads of its own. A driver performs each step.
"""

from __future__ import annotations

import sys
import threading
import time
from math import inf
from typing import TYPE_CHECKING, Any, Final
from weakref import ref

from msgspec.structs import replace

from _sunrpc_stdlib.locks import signal_safe
from kvstore._generated import kv
from kvstore.client.base.error_mapping import check_reply
from kvstore.client.base.flow import CHANGE, READ, Flow, Freshness, Send, Sleep, store_call, success
from kvstore.client.base.members import Members, unseeded_random
from kvstore.client.calls import reads
from kvstore.client.calls.call_queues import CHECK_INTERVAL, CallQueues, Deadline
from kvstore.client.calls.retry import FIRST_PAUSE, TRANSIENT, NodeSelector, RetryPlan
from kvstore.errors import (
    FutureRevisionError,
    InvalidRequestError,
    KvError,
    NoQuorumError,
    SessionExpiredError,
    SizeLimitError,
    UnsupportedError,
    WrongClusterError,
)
from rpcgen_py.errors import XdrError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kvstore.client.base.flow import StoreCall, WakeEvent
    from kvstore.client.base.settings import Settings
    from kvstore.client.results import StatusReply


MAX_REDIRECTED_SIZE: Final = 1 << 16
"""Maximum size in bytes of a request that a follower redirects to the leader. The follower forwards
larger ones itself, because resending them takes too long on a slow connection."""

_REPORT_INTERVAL: Final = 60.0
"""Minimum seconds between outage reports, across all calls of a client."""

_NO_TRACE: Final = bytes(16)
_KEEPALIVE: Final = kv.KV_V1.KV_LEASE_KEEPALIVE


def clock() -> float:
    """Return monotonic time in seconds, for deadlines and leases.

    This clock keeps running while the machine is suspended. If a laptop's lease expires in the
    cluster while the lid is closed, the client must notice.
    """
    if sys.platform == "linux":
        now = time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "darwin":
        now = time.clock_gettime(time.CLOCK_MONOTONIC)
    else:
        now = time.monotonic()
    return now


class CallRunner:
    """The runner of one client's calls. Its methods return flows, which a driver performs.

    `clock` returns the time in seconds, and `random` returns a number from 0 to 1.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        settings: Settings,
        *,
        new_event: Callable[[], WakeEvent],
        clock: Callable[[], float] = clock,
        random: Callable[[], float] = unseeded_random,
        members: Members | None = None,
        call_soon: Callable[[Callable[[], None]], object] | None = None,
    ) -> None:
        """Create the runner. The driver's `Sleep` steps must accept the events of `new_event`.

        With an event loop, `call_soon` runs a function in its next iteration.
        """
        self.clock = clock
        self._members = members or Members(addresses, settings.cluster_id)
        self._members.has_plain_password = bool(settings.account and settings.account.is_plain)
        self.nodes = NodeSelector(addresses, self._members)
        self._settings = settings
        self._random = random
        self._call_soon = call_soon
        self._new_deadlines: list[tuple[Deadline, float]] = []
        self.queues = CallQueues(new_event, clock, shares_timers=call_soon is not None)
        self._session: RequestSequence | None = None
        self._mutex = signal_safe(threading.RLock())  # a signal handler may make a call
        self._next_report_times = {True: -inf, False: -inf}

    @property
    def addresses(self) -> Sequence[str]:
        """The configured nodes, beginning with the one that replied last."""
        nodes = self.nodes
        other_addresses = (address for address in nodes.addresses if address != nodes.preferred)
        return (nodes.preferred, *other_addresses)

    @property
    def cluster_id(self) -> int:
        """The id of the cluster that replied last. A restored cluster has a new one."""
        return self._members.cluster_id

    @property
    def may_have_sent_changes(self) -> bool:
        """False if this client has certainly sent no change yet."""
        return self._session is not None or not self._settings.exactly_once

    def ask_status(self, address: str, seconds: float) -> Flow[StatusReply]:
        """Ask one node for its status, without retrying. Keep to its cluster if it has a leader.

        Raises `WrongClusterError` unless the node then belongs to this client's cluster.
        """
        call = reads.status()
        hops = int(self.nodes.has_several)  # a reinstalled node then rejects the call
        header = self._make_header(seconds, hops, call, session=None, sequence=0)
        send = Send(
            address=address,
            seconds=seconds,
            stall_timeout=seconds,
            connect_timeout=seconds,
            procedure=call.procedure,
            arguments=_pack_arguments(call, header),
            is_write=False,
        )
        reply = call.parse_reply(check_reply((yield send)))
        if reply.status.leader.id and header.cluster_id == self.cluster_id:
            self._members.adopt_cluster(reply.header.cluster_id)
        if reply.header.cluster_id != self.cluster_id:
            raise WrongClusterError(
                f"{address} has no leader, or belongs to another cluster; check kvctl status"
            )
        return reply

    def run[R](
        self, call: StoreCall[R], seconds: float, first_address: str | None = None
    ) -> Flow[R]:
        """Return the result of a call within `seconds`, not counting the wait in a queue.

        The first attempt goes to `first_address`, or by default to the node that replied last.
        """
        # A long poll must end on time, because it tells the holder of a lock about its loss.
        deadline = (
            Deadline(self.clock() + seconds) if call.max_node_wait else self.deadline_in(seconds)
        )
        return self.run_until(call, deadline, first_address)

    def run_until[R](
        self, call: StoreCall[R], deadline: Deadline, first_address: str | None = None
    ) -> Flow[R]:
        """Wait for a slot, and return the result of a call before `deadline`."""
        if call.max_node_wait:  # a long poll would keep its slot for seconds
            return (yield from self._run_attempts(call, deadline, first_address))
        queues = self.queues
        if call.kind == READ:
            queue = queues.pages if call.is_page else queues.reads
        else:
            queue = queues.urgent if call.is_urgent else queues.changes
        has_reply = False
        try:
            yield from queue.acquire(deadline)
            if call.kind == CHANGE and self._settings.exactly_once:
                result = yield from self._run_in_session(call, deadline, first_address)
            else:
                result = yield from self._run_attempts(call, deadline, first_address)
            has_reply = True
        except KvError as error:
            has_reply = not isinstance(error, TRANSIENT)
            error.is_write = call.kind != READ
            raise
        finally:
            queue.release(deadline, has_reply=has_reply)
        return result

    def deadline_in(self, seconds: float) -> Deadline:
        """Return a deadline that is `seconds` from now, or from the event loop's next iteration.

        An event loop sends nothing before then. It may first start thousands of other calls.
        """
        deadline = Deadline(self.clock() + seconds)
        if self._call_soon is not None:
            if not self._new_deadlines:
                self._call_soon(self._start_deadlines)
            self._new_deadlines.append((deadline, seconds))
        return deadline

    def _start_deadlines(self) -> None:
        now = self.clock()
        for deadline, seconds in self._new_deadlines:
            deadline.time = now + seconds
        self._new_deadlines.clear()

    def report_outage(self, error: KvError) -> None:
        """Report why an operation is waiting for the cluster.

        Reports are rate-limited, but an outage does not delay the report of a lasting error.
        """
        now, is_transient = self.clock(), isinstance(error, TRANSIENT)
        if now >= self._next_report_times[is_transient]:
            self._next_report_times[is_transient] = now + _REPORT_INTERVAL
            self._settings.on_outage(error)

    def _run_in_session[R](
        self, call: StoreCall[R], deadline: Deadline, first_address: str | None
    ) -> Flow[R]:
        """Run a change in a session, so that the cluster executes it at most once.

        If the cluster has dropped the session, open a new one. If an earlier attempt may have been
        executed, raise the error instead: in a new session, the change could happen twice.

        A full etcd has no room for the receipt of a delete. Then send the delete without a session.
        """
        while True:
            session = self._session
            if session is None:
                session = self._session = yield from self._run_attempts(OPEN_SESSION, deadline)
            change = session.start_change()
            try:
                return (
                    yield from self._run_attempts(
                        call, deadline, first_address, session, change.sequence
                    )
                )
            except SessionExpiredError as error:
                if self._session is session:
                    self._session = None
                pause = FIRST_PAUSE * (0.5 + self._random())
                if error.may_have_executed or self.clock() + pause >= deadline.time:
                    raise
            except UnsupportedError as error:
                if error.reason != kv.KV_REASON_NO_RECEIPT or error.may_have_executed:
                    raise
                break
            finally:
                session.finish_change(change)
            yield Sleep(pause)
        return (yield from self._run_attempts(call, deadline, first_address))

    def _run_attempts[R](
        self,
        call: StoreCall[R],
        deadline: Deadline,
        first_address: str | None = None,
        session: RequestSequence | None = None,
        sequence: int = 0,
    ) -> Flow[R]:
        """Send a call until it succeeds, or until its `RetryPlan` raises an error."""
        plan = RetryPlan(
            self.nodes,
            deadline.time,
            is_write=call.kind != READ,
            repeatable=call.kind != CHANGE or session is not None,
            random=self._random,
            max_node_wait=call.max_node_wait,
            first_address=first_address,
            has_receipt=call.has_receipt,
        )
        while True:
            now, plan.deadline = self.clock(), deadline.time
            step = plan.next(now)
            if isinstance(step, Sleep):
                yield step
                continue
            header = self._make_header(step.seconds, step.hops, call, session, sequence)
            # As long as data keeps flowing, this attempt may run until the call's deadline.
            send = Send(
                address=step.address,
                seconds=deadline.time - now,
                stall_timeout=step.seconds,
                connect_timeout=step.connect_timeout,
                procedure=call.procedure,
                arguments=_pack_arguments(call, header),
                is_write=call.kind != READ,
                is_long_poll=call.max_node_wait > 0,
                slowness=self.nodes.slowness(now),
                overlapped_work=call.overlapped_work,
            )
            try:
                reply = yield send
                self._accept_reply(call, header, reply)
            except KvError as error:
                if isinstance(error, SessionExpiredError):
                    plan.record_reply()  # prefer this node for opening a new session
                elif isinstance(error, NoQuorumError) and not self._members.is_confirmed:
                    self._members.adopt_cluster(0)  # another address may lead to its successor
                elif isinstance(error, FutureRevisionError) and call.freshness.sees_own_writes:
                    # Restoring etcd may lower the revision below that of this client's last write.
                    newest = Freshness(kv.KV_LINEARIZABLE, call.freshness.min_revision)
                    call = call._replace(freshness=newest)
                    continue
                plan.record_error(error, self.clock())
                if session and error.reason == kv.KV_REASON_SESSION_FULL:
                    self.queues.changes.slow_down()  # or else new changes keep it full
                    yield from self._wait_until_oldest(session, sequence, deadline)
                    plan.skip_pause()
                continue
            plan.record_reply()
            plan.record_latency(now, self.clock())
            if session and session.has_waiters:
                self.queues.change_progress.record()
            if call.kind != READ and call.procedure is not _KEEPALIVE:  # that changes no key
                self._record_change(reply.header.revision)
            return call.parse_reply(reply)

    def _accept_reply(
        self, call: StoreCall[Any], request: kv.kv_request_header, reply: Any
    ) -> None:
        """Raise the error of a reply if it has one, or else keep to its cluster.

        Raises `WrongClusterError` if this client uses another cluster.
        """
        members, cluster_id = self._members, reply.header.cluster_id
        try:
            check_reply(reply)
        except KvError as error:
            # A write may fail because an earlier attempt has succeeded, as a revocation does. Later
            # reads must see that write, and the node that rejects the retry has applied it. A write
            # that only ran into an outage must not keep them from using hot keys.
            has_outcome = error.progress or not isinstance(error, TRANSIENT)
            if call.kind != READ and has_outcome and cluster_id == members.cluster_id:
                self._record_change(reply.header.revision)
            raise
        if not cluster_id or (members.is_confirmed and cluster_id == members.cluster_id):
            return
        # A concurrent call may have chosen one meanwhile.
        if members.cluster_id not in {0, request.cluster_id, cluster_id}:
            raise WrongClusterError(
                f"this node belongs to cluster {cluster_id:#018x}, but the client uses "
                f"{self.cluster_id:#018x}; check the addresses, or restart the client if the "
                "cluster was wiped",
                may_have_executed=call.kind != READ,
            )
        # If the call named a cluster, the node belongs to one restored from it. An age of 0 means
        # that the node has a leader. Without one, its cluster may be abandoned, so it counts only
        # if the caller gets its data, and only until it reports that it has no quorum.
        has_data = call.procedure in (kv.KV_V1.KV_GET, kv.KV_V1.KV_RANGE, kv.KV_V1.KV_WATCH)
        if request.cluster_id or not reply.header.age_ms or has_data:
            members.adopt_cluster(cluster_id)
            members.is_confirmed |= not reply.header.age_ms

    def _record_change(self, revision: int) -> None:
        members = self._members
        with self._mutex:
            members.last_change_time = self.clock()
            if revision > members.last_change_revision:  # noqa: PLR1730 (a signal can follow `max`)
                members.last_change_revision = revision

    def _wait_until_oldest(
        self, session: RequestSequence, sequence: int, deadline: Deadline
    ) -> Flow[None]:
        """Wait for all earlier changes, because even a full session accepts its oldest one."""
        event = self.queues.new_event()
        session.wake_when_oldest(sequence, event)
        yield from self.queues.wait_until(
            lambda: session.lowest_unanswered() == sequence,
            event,
            deadline,
            (self.queues.change_progress,),
            CHECK_INTERVAL,
        )

    def _make_header(
        self,
        seconds: float,
        hops: int,
        call: StoreCall[Any],
        session: RequestSequence | None,
        sequence: int,
    ) -> kv.kv_request_header:
        freshness = call.freshness
        min_revision, max_age_ms = freshness.min_revision, freshness.max_age_ms
        if freshness.sees_own_writes and min_revision >= 0:  # the codec rejects a negative one
            min_revision, max_age_ms = self._require_own_writes(min_revision, max_age_ms)
        # Let the node give up a little earlier than this client, because the node's error is more
        # informative than a local timeout.
        deadline_ms = int((seconds - 0.1 if seconds > 2.0 else seconds * 0.95) * 1000) or 1
        return kv.kv_request_header(
            cluster_id=self._members.cluster_id,
            session=0 if session is None else session.session_id,
            session_opened=0 if session is None else session.log_index,
            sequence=sequence,
            lowest_unanswered=0 if session is None else session.lowest_unanswered(),
            consistency=freshness.consistency,
            min_revision=min_revision,
            max_age_ms=max_age_ms,
            deadline_ms=min(deadline_ms, 0xFFFFFFFF),
            hops=hops,
            trace_id=_NO_TRACE,
            name_space=self._settings.namespace,
            extensions=(),
        )

    def _require_own_writes(self, min_revision: int, max_age_ms: int) -> tuple[int, int]:
        """Return a revision and a maximum age that only a state with this client's writes meets.

        A restored etcd reuses revisions, so a node that is cut off from etcd can't vouch for one.
        For a write that is over a second old, ask it for a state that is younger instead.
        """
        members = self._members
        if members.uses_etcd and members.last_change_revision and max_age_ms:
            # The node's clock may run 0.1 % slower.
            write_age_ms = int((self.clock() - members.last_change_time) * 999)
            if write_age_ms > 1000:
                return min_revision, min(max_age_ms, write_age_ms)
        return max(min_revision, members.last_change_revision), max_age_ms


def _pack_arguments(call: StoreCall[Any], header: kv.kv_request_header) -> bytes:
    try:
        packed: bytes = call.procedure.pack_args(call.make_arguments(header))
    except XdrError as error:
        raise InvalidRequestError(str(error)) from error
    if len(packed) > kv.KV_REQUEST_MAX:
        raise SizeLimitError(
            f"the request has {len(packed)} bytes; at most {kv.KV_REQUEST_MAX} are allowed"
        )
    # A follower forwards only calls with `hops=0`. It answers all others with the leader's address.
    if header.hops and len(packed) > MAX_REDIRECTED_SIZE:
        return _pack_arguments(call, replace(header, hops=0))
    return packed


def _parse_session(reply: kv.kv_session_open_reply) -> RequestSequence:
    ok = success(reply.result)
    return RequestSequence(ok.session, ok.session_opened)


OPEN_SESSION: Final = store_call(
    kv.KV_V1.KV_SESSION_OPEN, kv.kv_session_open_args, _parse_session, READ
)
"""This counts as a read, because the cluster stores a session only with its first change."""


class ChangeInProgress:
    """A change in progress. `RequestSequence` notices when it is garbage-collected."""

    __slots__ = ("__weakref__", "sequence")

    sequence: int


class RequestSequence:
    """The sequence numbers of one session, which let the cluster detect duplicate changes.

    `log_index` is the last log entry that the node had applied when it opened the session.
    """

    def __init__(self, session_id: int, log_index: int) -> None:
        """Start at sequence number 1."""
        self.session_id = session_id
        self.log_index = log_index
        self._next = 1
        self._lowest = 1  # all lower numbers are answered
        # The references are weak, because an exception such as Ctrl-C can end a change before it
        # calls `finish_change`.
        self._unanswered: dict[int, ref[ChangeInProgress]] = {}
        self._waiting: dict[int, WakeEvent] = {}
        self._mutex = signal_safe(threading.RLock())  # a signal handler may make a call

    @property
    def has_waiters(self) -> bool:
        """True if a change waits until it is the oldest."""
        return bool(self._waiting)

    def start_change(self) -> ChangeInProgress:
        """Return a new change. Hold a reference to it until `finish_change`."""
        change = ChangeInProgress()
        reference = ref(change)
        with self._mutex:
            # This block calls no function, so no signal handler can start a change within it.
            change.sequence = self._next
            self._unanswered[self._next] = reference
            self._next += 1
        return change

    def finish_change(self, change: ChangeInProgress) -> None:
        """Forget a change that got a reply, or that will not be retried.

        The cluster ignores all changes below the lowest unanswered number. So an abandoned change
        has no effect if it arrives late.
        """
        self._unanswered.pop(change.sequence, None)
        self._waiting.pop(change.sequence, None)
        if self._waiting and (event := self._waiting.pop(self.lowest_unanswered(), None)):
            event.set()

    def wake_when_oldest(self, sequence: int, event: WakeEvent) -> None:
        """Set `event` when the last change before `sequence` finishes."""
        self._waiting[sequence] = event

    def lowest_unanswered(self) -> int:
        """Return the lowest number that is still unanswered, or else the next one."""
        sequence = self._lowest
        while sequence < self._next:
            reference = self._unanswered.get(sequence)
            if reference is not None and reference() is not None:
                break
            self._unanswered.pop(sequence, None)
            sequence += 1
        self._lowest = sequence  # if another thread was further, the next search is only longer
        return sequence
