"""Calls of the kv and admin programs, from arrival to reply: checks, statistics and log lines.

KV_STATUS and the metrics endpoint read the statistics here.
"""

import logging
import math
import random
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from time import monotonic
from typing import Any, Final

from kvstore._generated import kv
from kvstore.item import quote_key
from kvstore.kvd._generated import command as commands
from kvstore.kvd.access.policy import CallContext, log_denial
from kvstore.kvd.config import EngineConfig
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.histogram import BOUNDS, Histogram
from kvstore.kvd.engine.interface import NodeView, StatusSource
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.log_commands import ANY_POLICY
from kvstore.kvd.service.procedures import CODE_NAMES, WATCH, AnySpec
from rpcgen_py import DeferredReply, Identity, Procedure

log: Final = logging.getLogger("kvstore.requests")
slow_log: Final = logging.getLogger("kvstore.slow_requests")

CONSISTENCIES: Final = frozenset({kv.KV_LINEARIZABLE, kv.KV_LEASE, kv.KV_SERIALIZABLE})
_NO_TRACE: Final = bytes(16)

_CONTACT_TIME: Final = 2.0
"""Seconds after which all members have tried to connect to a node that has just started."""


class AuthorizedIdentity(Identity, frozen=True):
    """A caller whose call has already been authorized elsewhere in the cluster.

    Only `forwarding` creates one, for a call from another member. The service tests for this exact
    class, so no authentication flavor can produce such a caller.
    """


class Request(DeferredReply):
    """A call of the kv or admin program, which can reply later.

    `start_time` and `wait_deadline` come from `monotonic`. `age_ms` is the maximum age of the
    state that the reply was read from. `policy_revision` is the revision of the policy that allows
    the call, or `ANY_POLICY` if every policy does. If the call uses leases, and the policy
    restricts the caller, `rule_set` and `lease_rights` are the caller's (`access.lease_rights`).
    `caller_id` is set for a change in a session, and tells whose session it is.
    """

    spec: AnySpec
    arg: Any
    header: kv.kv_request_header
    context: CallContext
    start_time: float
    """The time from which latency is measured. A watch advances it by its wait for events."""
    wait_deadline: float
    age_ms: int = kv.KV_AGE_UNKNOWN
    trace_id: bytes = _NO_TRACE
    policy_revision: int = ANY_POLICY
    caller_id: int = 0
    rule_set: bytes = b""
    lease_rights: commands.command_rights | None = None

    def now(self) -> float:
        """Return the current time, on the clock of `start_time` and `wait_deadline`."""
        return monotonic()  # uvloop's own clock does not advance within a loop iteration

    @property
    def peer(self) -> object:
        """The caller's address, which differs for each connection."""
        return self.context.peer

    def cancelled(self) -> bool:
        """Return whether the caller has stopped waiting."""
        return self.context.cancelled()

    def on_cancel(self, callback: Callable[[], object]) -> None:
        """Call `callback` if the caller stops waiting."""
        self.context.on_cancel(callback)

    def ensure_trace_id(self) -> bytes:
        """Return the trace id that all nodes log. Generate one if the client sent none."""
        if self.trace_id == _NO_TRACE:
            self.trace_id = random.randbytes(16)  # noqa: S311 (no secret, and no system call)
        return self.trace_id


def check_request(request: Request, engine: NodeView | None) -> None:
    """Raise `RequestError` if a call is not for this node, or its header is invalid.

    Without an `engine`, the call may be for any cluster.
    """
    header, size = request.header, request.context.size
    if size > kv.KV_REQUEST_MAX:
        raise RequestError(
            kv.KV_TOO_LARGE,
            f"the request has {size} bytes; at most {kv.KV_REQUEST_MAX} are allowed",
        )
    if engine is not None and header.cluster_id != engine.cluster_id:
        _check_cluster(header, engine)
    if header.consistency not in CONSISTENCIES or header.name_space.startswith(b"\0"):
        raise _invalid_header_error(header)
    for extension in header.extensions:
        if extension.critical:  # the extensions that a node knows are all optional
            raise RequestError(
                kv.KV_UNKNOWN_EXTENSION,
                f"this node does not support the critical extension {extension.id}",
            )
    spec = request.spec
    if spec.change is None or spec.change.replay_safe:
        return
    if header.session:
        if not header.sequence:
            raise RequestError(
                kv.KV_INVALID, "a write in a session needs a sequence number of 1 or more"
            )
    elif request.context.peer.transport == "udp":
        # A datagram may arrive twice. Without a session, the node would not recognise the copy.
        raise RequestError(
            kv.KV_SESSION_REQUIRED,
            "over UDP a write needs a session, because a datagram may arrive twice; open one, "
            "or use TCP",
        )


def _check_cluster(header: kv.kv_request_header, engine: NodeView) -> None:
    """Raise `RequestError` if a call is, or may be, for another cluster.

    A reinstalled node may have started a cluster of its own. Clients that know several nodes
    therefore retry until the members of the original cluster have had time to contact it.
    """
    if header.cluster_id:
        if header.cluster_id not in engine.state_machine.clusters:
            raise RequestError(
                kv.KV_WRONG_CLUSTER,
                f"this node belongs to cluster {engine.cluster_id:#018x}, "
                f"and the call is for {header.cluster_id:#018x}; check the address, or restart the "
                "client if the cluster was wiped",
            )
    elif (
        header.hops  # set by clients that know several nodes, to prevent forwarding
        and engine.seconds_with_leader() < _CONTACT_TIME
        and [member.voter for member in engine.members()] == [True]  # it is the only member
    ):
        raise NodeError(
            kv.KV_UNAVAILABLE,
            "this node has just started as a cluster of its own, but the client knows several "
            "nodes",
            retry_after_ms=100,
        )


def _invalid_header_error(header: kv.kv_request_header) -> RequestError:
    """Return the error for an unknown consistency or a reserved namespace."""
    text = "namespaces that begin with NUL are reserved; use another name"
    if header.consistency not in CONSISTENCIES:
        text = f"unknown consistency {header.consistency}"
    return RequestError(kv.KV_INVALID, text)


def reply_header(engine: NodeView, age_ms: int) -> kv.kv_reply_header:
    """Return the header of a reply, which describes this node and its state."""
    state_machine = engine.state_machine
    return kv.kv_reply_header(
        cluster_id=engine.cluster_id,
        node_id=engine.node_id,
        term=engine.term,
        revision=state_machine.revision,
        compacted_revision=state_machine.compacted_revision,
        applied_index=state_machine.applied_index,
        age_ms=age_ms,
        extensions=(),
    )


def to_kv_error(error: RequestError) -> kv.kv_error:
    """Convert an error to its wire form. The code goes in the enclosing result."""
    return kv.kv_error(
        message=_truncate(error.message),
        reason=error.reason,
        lease=error.lease,
        retry_after_ms=error.retry_after_ms,
        leader_address=error.leader_address,
        executed=error.executed,
        unreachable=error.unreachable,
    )


def _truncate(message: str) -> str:
    """Return the message, truncated to the maximum length in a reply."""
    encoded = message.encode(errors="surrogateescape")
    if len(encoded) <= kv.KV_TEXT_MAX:
        return message
    return encoded[: kv.KV_TEXT_MAX].decode(errors="ignore")


class Latencies(Histogram):
    """The latencies of one procedure's calls, and the number of calls by result code."""

    __slots__ = ("codes",)

    def __init__(self) -> None:
        super().__init__()
        self.codes: defaultdict[int, int] = defaultdict(int)

    def count_call(self, seconds: float, code: int) -> None:
        """Count a call that took `seconds`."""
        self.buckets[bisect_left(BOUNDS, seconds)] += 1
        self.seconds += seconds
        self.codes[code] += 1


class RequestTracker:
    """Counts requests, with their latencies and result codes, since the node started.

    `slow_requests` logs the slow ones.
    """

    def __init__(
        self, procedures: Iterable[Procedure[..., Any]], slow_requests: SlowRequests | None = None
    ) -> None:
        self.latencies = {procedure.name: Latencies() for procedure in procedures}
        self.call_count = 0
        """The number of calls, including those in flight."""
        self.fast_gets = 0
        """The number of gets that took the fast path."""
        self._slow_requests = slow_requests
        self._slow_after = math.inf if slow_requests is None else slow_requests.threshold
        self._logs_calls = log.isEnabledFor(logging.DEBUG)  # look it up once, because that is slow
        self.log_after = 0.0 if self._logs_calls else self._slow_after
        """Calls that take at least this many seconds are logged."""

    @property
    def under_way(self) -> int:
        """The number of calls in flight."""
        return self.call_count - sum(latencies.count for latencies in self.latencies.values())

    def start(
        self, spec: AnySpec, arg: Any, context: CallContext, config: EngineConfig, now: float
    ) -> Request:
        """Count a call that arrives `now`, and return it with its deadline."""
        self.call_count += 1
        header = arg.header
        seconds = config.default_deadline
        if header.deadline_ms:
            seconds = min(header.deadline_ms / 1000, config.max_deadline)
        deadline = now + seconds
        if context.deadline is not None:
            deadline = min(deadline, context.deadline)
        return Request(spec, arg, header, context, now, deadline, trace_id=header.trace_id)

    def finish(self, request: Request, code: int, location: str = "here") -> None:
        """Count a call that ends with `code`, and log it.

        `location` says which node executed it: "here" for this one, or "on the leader".
        """
        seconds = monotonic() - request.start_time
        self.latencies[request.spec.procedure.name].count_call(seconds, code)
        if request.rule_set and code == kv.KV_DENIED:
            identity = request.context.identity
            if type(identity) is not AuthorizedIdentity:  # or else the forwarding node logs it
                log_denial(identity, "use a lease that holds forbidden keys")
        if seconds >= self.log_after:
            self._log(request, code, seconds, location)

    def _log(self, request: Request, code: int, seconds: float, location: str) -> None:
        context = request.context
        fields = {
            "request_id": request.ensure_trace_id().hex(),
            "procedure": request.spec.procedure.name,
            "peer": str(context.peer),
            "xid": f"{context.xid:#010x}",
            "uid": context.identity.uid,
            "result": CODE_NAMES.get(code, str(code)),
            "latency_ms": round(seconds * 1000, 3),
            "done": location,
        }
        if self._slow_requests is not None and seconds >= self._slow_after:
            self._slow_requests.report(request, seconds, fields)
        if self._logs_calls:
            log.debug(
                "%s from %s: %s in %.3f ms",
                fields["procedure"],
                fields["peer"],
                fields["result"],
                seconds * 1000,
                extra=fields,
            )

    def reply_counts(self) -> Iterator[tuple[str, str, int]]:
        """Yield each procedure and result code, with its number of replies."""
        for procedure, latencies in sorted(self.latencies.items()):
            for code, count in sorted(latencies.codes.items()):
                yield procedure, CODE_NAMES.get(code, str(code)), count


class SlowRequests:
    """Logs requests to `engine` that take `threshold` seconds or more.

    With `includes_keys`, the log has the first key of each request. Time spent waiting for a
    leader does not count, since the node logs elections itself.
    """

    def __init__(self, threshold: float) -> None:
        self.threshold = threshold
        self.engine: StatusSource | None = None
        self.includes_keys = True

    def report(self, request: Request, seconds: float, fields: dict[str, Any]) -> None:
        """Log a request if it was slow. `fields` are structured data for the log."""
        engine, needs_leader = self.engine, request.header.consistency != kv.KV_SERIALIZABLE
        if engine is not None and needs_leader:
            seconds = min(seconds, engine.seconds_with_leader())
        if seconds < self.threshold or request.spec is WATCH:  # watches wait on purpose
            return
        key = _first_key(request) if self.includes_keys else None
        write_seconds = engine.longest_log_write(request.start_time) if engine else 0.0
        slow_log.warning(
            "slow request: %s%s from %s, xid %s: %s after %.0f ms%s",
            fields["procedure"],
            "" if key is None else f" of {quote_key(key)}",
            fields["peer"],
            fields["xid"],
            fields["result"],
            seconds * 1000,
            f"; a write to the log took {write_seconds * 1000:.0f} ms" if write_seconds else "",
            extra=fields,
        )


def _first_key(request: Request) -> bytes | None:
    """Return the first key that a request reads or writes, or None if there is none."""
    rights = request.spec.rights
    if rights is None:
        return None
    return next((keys.key for _, keys in rights(request.arg) if keys is not None), None)
