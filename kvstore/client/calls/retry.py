"""The retry policy of one call: which node to try, for how long, and when to give up.

next ──► Attempt(address, …) ──► a reply:  record_reply
  ▲                          ──► an error: record_error ──► raises it if a retry cannot help
  └──────── Sleep(seconds) ◄───────────────┘                or is unsafe
"""

from collections.abc import Callable, Sequence
from math import inf
from typing import Final, NoReturn

from msgspec import Struct

from kvstore._generated import kv
from kvstore.client.base.flow import Sleep
from kvstore.client.base.members import Members
from kvstore.client.base.rpcbind import parse_server
from kvstore.errors import (
    CompactedError,
    DeadlineExceededError,
    FutureRevisionError,
    InvalidRequestError,
    KeyNotFoundError,
    KvError,
    LeaseNotFoundError,
    NodeBusyError,
    NodeFailedError,
    NodeUnreachableError,
    NoQuorumError,
    NotLeaderError,
    ProtocolError,
    SizeLimitError,
    StaleNodeError,
    TlsHandshakeError,
    UnavailableError,
    UnknownResultError,
    WrongClusterError,
)
from rpcgen_py.lowlevel import RotatingAddress

RETRY_ELSEWHERE: Final = (
    DeadlineExceededError,
    NoQuorumError,
    NotLeaderError,
    StaleNodeError,
    UnknownResultError,
    UnavailableError,
    NodeUnreachableError,
)
"""Errors after which another node may succeed."""

TRANSIENT: Final = (NodeBusyError, *RETRY_ELSEWHERE)
"""Errors after which another attempt may succeed."""

NO_REPLY: Final = (DeadlineExceededError, UnknownResultError, NodeUnreachableError)
"""Errors that the client raises when no reply arrives."""

NODE_FAILURES: Final = (NodeFailedError, ProtocolError, TlsHandshakeError, WrongClusterError)
"""Permanent errors of one node. Other nodes are tried, and the call ends once all have failed.

Each node has its own certificate and its own authorities, so a failed handshake says nothing about
the others. Accounts and rights belong to the cluster, so a denial is final."""

FINAL_RESULTS: Final = (
    CompactedError,
    FutureRevisionError,
    InvalidRequestError,
    KeyNotFoundError,
    LeaseNotFoundError,
    SizeLimitError,
)
"""Errors that are the final result of a change. No earlier attempt can have succeeded, because
either it would have returned the same result, or the arguments are invalid."""

FIRST_ROUND: Final = 1.5
"""Per-node timeout in seconds for the first round; it doubles with each round. It starts short, so
that an unreachable node does not use up the caller's time."""

LATENCY_FACTOR: Final = 4
"""Minimum per-node timeout, as a multiple of the slowest recent reply. An abandoned attempt still
costs its node time. So with too short a timeout, a busy cluster would work only on retries."""

SLOWNESS_MEMORY: Final = 10.0
"""Seconds after a slow reply until a faster one may shorten the per-node timeout again."""

MAX_SLOWNESS_MEMORY: Final = 60.0
"""Seconds until a slow reply is forgotten even without a faster one, as in an idle client."""

CONNECT_SHARE: Final = 1 / 3
"""Fraction of the per-node timeout that connecting may take. If the network silently drops packets,
the client quickly moves on to another node."""

FIRST_PAUSE: Final = 0.01
"""Seconds between the first two rounds. The pause doubles after each round."""

LONGEST_PAUSE: Final = 0.5

NO_RETRY_SHARE: Final = 1 / 10
"""The final fraction of a call's timeout (at most `LONGEST_PAUSE`), in which a rejected change is
not retried. If the retry timed out, the caller could no longer be sure that nothing was changed."""

FIRST_AVOIDANCE: Final = 10.0
"""Seconds for which calls avoid a leader that did not reply, and go through other nodes instead.
The time doubles with each failure, because each attempt delays a call by about a second."""

LONGEST_AVOIDANCE: Final = 160.0
"""Maximum seconds for which calls avoid a leader."""

_MAX_AVOIDED: Final = 64
"""Maximum number of addresses to avoid at the same time."""


class Attempt(Struct, frozen=True):
    """One attempt: send the call to `address`, and wait at most `seconds` for the reply.

    The timeout restarts whenever data arrives. Connecting may take at most `connect_timeout`
    seconds. `hops` is a header field: if it is 1, a node that is not the leader replies with the
    leader's address instead of forwarding the call.
    """

    address: str
    seconds: float
    connect_timeout: float
    hops: int


class RetryPlan:
    """The attempts of one call. All times use the same clock as `deadline`."""

    def __init__(
        self,
        nodes: NodeSelector,
        deadline: float,
        *,
        is_write: bool,
        repeatable: bool,
        random: Callable[[], float],
        max_node_wait: float = 0.0,
        first_address: str | None = None,
        has_receipt: bool = True,
    ) -> None:
        """Plan a call, which may change data if `is_write`, and is safe to retry if `repeatable`.

        `random` returns a number from 0 to 1. A node may wait for `max_node_wait` seconds before it
        replies. The first attempt goes to `first_address`, or by default to the node that replied
        last. For `has_receipt`, see `StoreCall`.
        """
        self._nodes = nodes
        self.deadline = deadline
        self._is_write = is_write
        self._repeatable = repeatable
        self._final_results = FINAL_RESULTS if has_receipt else ()
        self._random = random
        self._max_node_wait = max_node_wait
        self._address = first_address or nodes.preferred
        # With `hops`, a reinstalled node doesn't take in a client that has no cluster yet. Only the
        # first attempt will show whether a host name stands for several nodes.
        may_have_several = nodes.has_several or (nodes.rotations and not nodes.members.cluster_id)
        # Nodes name their leader by its TCP address.
        self._hops = 1 if may_have_several and nodes.members.uses_tcp else 0
        self._tried_addresses: set[str] = set()
        self._failed_addresses: set[str] = set()
        self._consecutive_failures: dict[str, int] = {}
        self._failure_time = -inf
        self._named_leader: str | None = None
        """The leader's address as reported by a node, to try after the configured addresses."""
        self._has_tried_member = False
        self._round_seconds = FIRST_ROUND
        self._pause = FIRST_PAUSE
        self._next_pause = self._requested_pause = 0.0
        self._last_error: KvError | None = None
        self._informative_error: KvError | None = None
        """An earlier error that is more informative than `_last_error`, if there is one."""
        self._may_have_executed = False
        self._timeout = 0.0
        """The seconds that were left at the first attempt."""
        self._attempt_time = 0.0
        self._has_connected = False

    def next(self, now: float) -> Attempt | Sleep:
        """Return the next step. Raises the last error if no time is left."""
        remaining = self.deadline - now
        if self._last_error is None:
            self._timeout = remaining
        needed = self._next_pause
        if self._is_write and self._last_error is not None and not self._may_have_executed:
            needed += min(self._timeout * NO_RETRY_SHARE, LONGEST_PAUSE)
        if remaining <= needed:
            self._give_up()
        if self._next_pause:
            pause, self._next_pause = self._next_pause, 0.0
            return Sleep(pause)
        self._attempt_time = now
        self._round_seconds = max(self._round_seconds, FIRST_ROUND * self._nodes.slowness(now))
        return self._plan_attempt(remaining)

    def _plan_attempt(self, remaining: float) -> Attempt:
        """Return the next attempt, leaving time for another in case it hangs."""
        # Even a node that waits for an event must leave time for its reply.
        node_wait = self._max_node_wait and min(self._max_node_wait, remaining * 0.8)
        if self._nodes.has_others:
            share = (remaining - node_wait) * 0.5
            if self._repeatable and share > self._round_seconds:
                share = self._round_seconds
            seconds = node_wait + share
            connect_timeout = min(seconds, self._round_seconds * CONNECT_SHARE)
        else:
            part = 0.75 if self._repeatable else 1.0
            seconds = connect_timeout = node_wait + (remaining - node_wait) * part
        # If the call cannot be retried, there is no reason to leave time for another attempt.
        return Attempt(
            self._address, seconds if self._repeatable else remaining, connect_timeout, self._hops
        )

    def skip_pause(self) -> None:
        """Continue without a pause, because the call has waited elsewhere."""
        self._next_pause = 0.0

    def record_reply(self) -> None:
        """Record that the node of the last attempt replied."""
        self._nodes.record_reply(self._address)

    def record_latency(self, start_time: float, now: float) -> None:
        """Record how long the successful attempt took, unless the node was asked to wait."""
        if not self._max_node_wait:
            self._nodes.record_latency(now - start_time, now)

    def record_error(self, error: KvError, now: float) -> None:
        """Record the error of the last attempt. Raises it if a retry cannot help or is unsafe."""
        if not self._is_write or error.code == kv.KV_SESSION_UNKNOWN:
            error.may_have_executed = False  # this attempt did nothing; an earlier one may have
        nodes = self._nodes
        has_failed = isinstance(error, NODE_FAILURES)  # a member's failure counts too
        # An error has a `code` only if a node sent it.
        if self._address not in nodes.addresses and error.code is None:
            error = _as_no_reply(error)
        self._avoid_failed_node(error, now, has_failed=has_failed)
        had_unknown_result, has_unknown_result = self._may_have_executed, error.may_have_executed
        self._may_have_executed = had_unknown_result or has_unknown_result
        have_all_failed = self._failed_addresses.issuperset(
            (*nodes.addresses, *nodes.members.addresses)
        )
        if not isinstance(error, TRANSIENT) and (
            have_all_failed or not isinstance(error, NODE_FAILURES)
        ):
            if had_unknown_result and not isinstance(error, self._final_results):
                error.may_have_executed = True
            raise error
        if has_unknown_result and not self._repeatable:
            raise error
        # Keep the most informative error: prefer the leader's own failure to a redirect, a reply
        # timeout to a failed connection, and any error to a last attempt with no time to connect.
        had_no_time = self.deadline - self._attempt_time < self._timeout * NO_RETRY_SHARE
        explains_less = isinstance(error, NotLeaderError) or (
            (had_no_time or isinstance(self._last_error, DeadlineExceededError))
            and isinstance(error, NodeUnreachableError)
        )
        if self._last_error is None or not explains_less:
            self._last_error = error
        if isinstance(error, (NoQuorumError, StaleNodeError, *NODE_FAILURES)):
            self._informative_error = error
        elif isinstance(error, NodeBusyError | UnavailableError):
            self._informative_error = None  # this error is newer and just as informative
        self._has_connected = self._has_connected or not isinstance(error, NodeUnreachableError)
        self._tried_addresses.add(self._address)
        self._choose_next_node(error, now)

    def _avoid_failed_node(self, error: KvError, now: float, *, has_failed: bool) -> None:
        """Steer later attempts away from a node that is at fault, also those of other calls."""
        if has_failed or (isinstance(error, NO_REPLY) and error.code is None):
            self._nodes.record_failure(self._address, now)
        is_at_fault = has_failed or isinstance(error, RETRY_ELSEWHERE)
        rotation = self._nodes.rotations.get(self._address)
        if rotation is not None and is_at_fault and not isinstance(error, NotLeaderError):
            rotation.move_on(self._attempt_time, now)
        # A name for several nodes has failed for good only if they all fail, one after the other.
        # Calls share the rotation, so another one may have met the node that can still recover.
        if rotation is not None and not has_failed:
            self._nodes.recoverable_time = now
        count = self._consecutive_failures.get(self._address, 0) + 1 if has_failed else 0
        if self._nodes.recoverable_time > self._failure_time:
            count = min(count, 1)
        self._consecutive_failures[self._address], self._failure_time = count, now
        if count >= (1 if rotation is None else rotation.address_count):
            self._failed_addresses.add(self._address)

    def _choose_next_node(self, error: KvError, now: float) -> None:
        """Choose the next node, and a pause if all have been tried."""
        nodes = self._nodes
        if self._hops and error.code in {kv.KV_NOT_LEADER, kv.KV_UNAVAILABLE} and nodes.is_one_node:
            self._hops = 0  # so that the node serves or forwards the call
            return
        if error.leader_address:
            leader = nodes.usable_leader(error.leader_address, now)
            if leader in nodes.addresses and leader not in self._tried_addresses:
                self._address = leader
                return
            if self._hops and leader is None:
                # The leader does not reply to this client. Let this node forward the call.
                self._hops = 0
                return
            self._named_leader = leader
        self._requested_pause = max(self._requested_pause, error.retry_after)
        # All changes go to the leader, so another node cannot help if the leader is busy.
        has_room_elsewhere = isinstance(error, NodeBusyError) and not self._is_write
        may_succeed_elsewhere = has_room_elsewhere or isinstance(
            error, (*RETRY_ELSEWHERE, *NODE_FAILURES)
        )
        if may_succeed_elsewhere:
            self._address = nodes.next_after(self._address)
        named_leader = self._named_leader
        if (
            self._address in self._tried_addresses
            and named_leader is not None
            and named_leader not in self._tried_addresses
        ):
            # Try it only after the configured nodes: one of them may be the leader under another
            # name, and resolving a name that this host does not know can be very slow.
            self._address = named_leader
            return
        if (
            self._address in self._tried_addresses
            and may_succeed_elsewhere
            and not self._has_tried_member
        ):
            # Try only one other member per round, since members may be unreachable from here.
            self._has_tried_member = True
            member = nodes.members.next_address(self._tried_addresses)
            if member is not None:
                self._address = member
                return
        if self._address in self._tried_addresses:
            # All nodes have been tried. Wait at least as long as any of them requested, with
            # jitter, so that clients do not all retry at once.
            jitter = self._random()
            self._next_pause = max(
                self._requested_pause * (1 + jitter), self._pause * (0.5 + jitter)
            )
            self._requested_pause = 0.0
            self._pause = min(self._pause * 2, LONGEST_PAUSE)
            self._round_seconds *= 2
            self._tried_addresses.clear()
            self._has_tried_member = False

    def _give_up(self) -> NoReturn:
        # An error that names the missing nodes is more informative than later timeouts.
        error = self._informative_error or self._last_error
        if error is None:
            raise DeadlineExceededError("timed out before the call could be sent")
        if not self._has_connected:
            error.unreachable = self._nodes.addresses  # all of them, not only the last one
            if others := [address for address in error.unreachable if address != error.server]:
                names = ", ".join(address.removeprefix("tcp://") for address in others)
                error.details += (f"other unreachable nodes: {names}",)
        error.may_have_executed = self._may_have_executed
        raise error


def _as_no_reply(error: KvError) -> KvError:
    """Convert the error to one that means "no reply".

    The address came from a node, and another program may listen there now.
    """
    if isinstance(error, TRANSIENT):
        return error
    error_class = UnknownResultError if error.may_have_executed else NodeUnreachableError
    no_reply = error_class(error.args[0], may_have_executed=error.may_have_executed)
    no_reply.server = error.server
    return no_reply


def _has_name(address: str) -> bool:
    """Return True if the host of an address is a name that may stand for several nodes.

    `localhost` is one node, and another user may listen at its second address.
    """
    host = parse_server(address).host
    return ":" not in host and host.strip("0123456789.") not in {"", "localhost"}


class NodeSelector:
    """The configured nodes, tracking which one replied last and which recently failed to reply.

    A client may be unable to reach the leader when other nodes can: the leader's address may be
    valid only in their network (for example, between containers), or a link may be down. The other
    nodes then forward calls to it.
    """

    def __init__(self, addresses: Sequence[str], members: Members | None = None) -> None:
        """Prefer the first address. There must be at least one."""
        self.addresses = tuple(dict.fromkeys(addresses))
        self.has_several = len(self.addresses) > 1
        """True if there is more than one node, so that it matters which one leads."""
        self.members = members or Members(addresses)
        self.preferred = self.addresses[0]
        self._connect_addresses = {a: RotatingAddress(a) for a in self.addresses if _has_name(a)}
        self.rotations = self._connect_addresses
        """The addresses whose host names may stand for several nodes, which calls may try."""
        self.recoverable_time = -inf
        """When a node behind a host name last had an error that may pass."""
        self._found: dict[str, str] = {}
        self._avoided: dict[str, tuple[float, float]] = {}
        """For each address: the time until which calls avoid it, and the length of that period."""
        self._slowness = 1.0
        self._slow_reply_time = -inf

    @property
    def is_one_node(self) -> bool:
        """True if there is one address, and its host has not turned out to be several."""
        return not self.has_several and all(r.address_count == 1 for r in self.rotations.values())

    @property
    def has_others(self) -> bool:
        """True if the client can try another node when one does not reply."""
        return self.has_several or bool(self.members.addresses)

    def record_latency(self, seconds: float, now: float) -> None:
        """Record that a successful attempt took `seconds`."""
        slowness = max(1.0, seconds * LATENCY_FACTOR / FIRST_ROUND)
        if slowness >= self._slowness or now >= self._slow_reply_time + SLOWNESS_MEMORY:
            self._slowness, self._slow_reply_time = slowness, now

    def slowness(self, now: float) -> float:
        """Return the factor by which slow replies have lengthened the time that a node gets."""
        return self._slowness if now < self._slow_reply_time + MAX_SLOWNESS_MEMORY else 1.0

    def connect_address(self, address: str) -> str:
        """Return `address` as a driver must pass it to `connect`, so that it can rotate."""
        return self._found.get(address) or self._connect_addresses.get(address, address)

    def record_lookup(self, address: str, found: str) -> None:
        """Keep the result of `look_up_port`, so that further connections need no rpcbind."""
        self._found[address] = found
        if isinstance(found, RotatingAddress):
            self.rotations[address] = found

    def stay_with(self, other: NodeSelector) -> None:
        """For each host name, use the node that `other` uses, even after it has failed."""
        self._connect_addresses, self.rotations = other.rotations, {}
        self._found = other._found

    def next_after(self, address: str) -> str:
        """Return the node to try after `address`."""
        addresses = self.addresses
        if address not in addresses:
            return addresses[0]
        return addresses[(addresses.index(address) + 1) % len(addresses)]

    def usable_leader(self, address: str, now: float) -> str | None:
        """Return a leader's address in this client's notation, or None if it is unusable.

        An address is unusable if `Members` rejects it, or it recently did not reply. While any
        configured node is being avoided, addresses that are not configured are unusable too, since
        they may be aliases of that node.
        """
        leader = self.members.usable_address(address)
        if leader is None:
            return None
        suspects = (leader,) if leader in self.addresses else (leader, *self.addresses)
        return None if any(self._is_avoided(suspect, now) for suspect in suspects) else leader

    def _is_avoided(self, address: str, now: float) -> bool:
        end_time, _ = self._avoided.get(address, (now, 0.0))
        return end_time > now

    def prefer_other_than(self, address: str) -> None:
        """Let the next call begin with another node, if there is one."""
        if self.preferred == address:
            self.preferred = self.next_after(address)

    def record_failure(self, address: str, now: float) -> None:
        """Record that `address` did not reply, or leads to no working node of this cluster."""
        self.prefer_other_than(address)
        if self._is_avoided(address, now):
            return  # another call has already recorded this failure
        _, previous_seconds = self._avoided.pop(address, (0.0, 0.0))
        if len(self._avoided) >= _MAX_AVOIDED:
            self._avoided.clear()
        seconds = min(max(2 * previous_seconds, FIRST_AVOIDANCE), LONGEST_AVOIDANCE)
        self._avoided[address] = (now + seconds, seconds)

    def record_reply(self, address: str) -> None:
        """Record that `address` replied, so that the next call tries it first."""
        self.preferred = address
        self._avoided.pop(address, None)
