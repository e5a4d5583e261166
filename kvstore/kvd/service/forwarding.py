"""Forwarding of calls that only the leader can execute.

A follower forwards them, and never repeats a call that the leader may have received:

    who leads? ──nobody yet──► wait ──► who leads? ... until the deadline, or until an election
        │                               should have ended: KV_NO_QUORUM
        │ another node                     │ this node: it executes the call itself
        ▼
    send ──► the leader's reply, unchanged
        │ certainly not sent: wait a little, who leads?
        │ sent, but no reply: return an error, whose `executed` is KV_EXECUTED_UNKNOWN. Do not
        │ wait for a node that is silent and no longer the leader.

On the leader, `execute_forwarded_call` passes them to the same methods as direct calls. The
follower has already authenticated and authorized the caller.
"""

from __future__ import annotations

import asyncio
import struct
from contextlib import suppress
from functools import partial
from inspect import isawaitable
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct, structs

from kvstore._generated import kv
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.errors import NodeError, feature_level_error, no_leader_error
from kvstore.kvd.engine.interface import future_callback
from kvstore.kvd.engine.queues import Slots
from kvstore.kvd.mvcc.log_commands import KINDS
from kvstore.kvd.service.in_process_calls import HEADER
from kvstore.kvd.service.limits import Limit, record_reached
from kvstore.kvd.service.procedures import FORWARDED, STATUS
from kvstore.kvd.service.requests import AuthorizedIdentity
from rpcgen_py import DeferredReply, Peer
from rpcgen_py.errors import NotSentError, RemoteSystemError, ReplyTimeout, RpcError, XdrError
from rpcgen_py.lowlevel import PLAIN_SUCCESS, Call, ServerConnection

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.kvd.engine.cluster.peers.calls import MemberCalls
    from kvstore.kvd.engine.cluster.peers.interfaces import ForwardedReply
    from kvstore.kvd.engine.interface import Engine
    from kvstore.kvd.service.procedures import AnySpec, Arguments, ProcedureSpec
    from kvstore.kvd.service.requests import Request
    from rpcgen_py.lowlevel import Handler

MAX_CALLS: Final = 1000
"""Maximum number of forwarded calls in flight. Further ones wait.

They share one connection, from which the leader takes only 1,024 calls at a time.
"""

MAX_CALLS_PER_CONNECTION: Final = 128
"""The share of one caller's connection, because the leader cannot let these take turns."""

RETRY_INTERVAL: Final = 0.02
"""Seconds between attempts to find and reach a leader."""

CHECK_INTERVAL: Final = 0.02
"""Seconds between checks for calls that are late, or whose node can no longer reply."""

MARGIN: Final = 0.05
"""Seconds before the deadline at which an error is sent, so that it arrives in time."""

REPLY_MAX: Final = 5 << 20
"""Maximum length of an array in a reply. KV_REPLY_MAX limits the items of a reply."""


_MEMBER_PEER: Final = Peer("tcp")

AUTHORIZED: Final = AuthorizedIdentity(flavor=0, peer=_MEMBER_PEER)
"""The identity of all callers whose calls come from another member."""

_POLICY_AND_CALLER: Final = struct.Struct(">2Q")
_XID: Final = bytes(4)
"""A transaction id for forwarded calls. It is not part of the results that are sent back."""

_HEADER_OFFSET: Final = 8
"""Offset of the RPC header in a reply, after the record mark and the transaction id."""

_RESULTS_OFFSET: Final = _HEADER_OFFSET + len(PLAIN_SUCCESS)

_NOT_TAKEN: Final = raft.forwarded_reply(taken=False, results=b"")


class _ForwardedCall(Struct, eq=False):
    """A call on its way to the leader. `leader` is the node of the last attempt."""

    request: Request
    arguments: bytes
    callback: Callable[[Any], None]
    waits_for_leader: bool
    leader: Any = None


class LeaderForwarder:
    """Forwards calls to the leader. At most `MAX_CALLS` are in flight.

    It uses callbacks and one timer for all calls, because a task and timeouts for each call would
    cost as much as the change itself.
    """

    def __init__(self, engine: Engine, members: MemberCalls) -> None:
        """Forward calls through `members` to the leader that `engine` knows."""
        self._engine = engine
        self._members = members
        self.forwarded = 0
        """The number of calls answered since startup."""
        self._slots = Slots(
            MAX_CALLS,
            "the write was queued behind other calls to the leader",
            MAX_CALLS_PER_CONNECTION,
        )
        self._sent_calls: dict[_ForwardedCall, Callable[[], bool]] = {}
        """The calls that wait for a reply, each with the function that abandons it."""
        self._timer: asyncio.TimerHandle | None = None

    @property
    def pending(self) -> int:
        """The number of calls in flight."""
        return self._slots.count

    def start(
        self, request: Request, callback: Callable[[Any], None], *, wait_for_leader: bool = True
    ) -> None:
        """Forward a call.

        `callback` gets the leader's reply, None if this node has become the leader, or a
        `NodeError`, whose `executed` says whether the leader may have received the call.
        """
        # Both nodes log the same trace id. `hops` prevents a second forward.
        header = structs.replace(
            request.header,
            hops=1,
            trace_id=request.ensure_trace_id(),
            extensions=(
                policy_extension(request.policy_revision, request.rule_set, request.caller_id),
            ),
        )
        arguments = request.spec.procedure.pack_args(structs.replace(request.arg, header=header))

        def send(finish: Callable[[Any], None]) -> None:
            self._send(_ForwardedCall(request, arguments, finish, wait_for_leader))

        if not self._slots.run(request.peer, request.wait_deadline - MARGIN, send, callback):
            record_reached(Limit.FORWARDED_CALLS)

    async def forward(self, request: Request, *, wait_for_leader: bool = True) -> Any:
        """Return what `start` passes to its callback, or raise it if it is an error."""
        if self._engine.is_leader:
            return None
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self.start(request, future_callback(future), wait_for_leader=wait_for_leader)
        return await future

    async def query_member[Args: Arguments, Reply: Struct](
        self, node_id: int, spec: ProcedureSpec[Args, Reply], arg: Args, seconds: float
    ) -> Reply:
        """Call a member on behalf of this node, not of a client, and return the reply.

        Raises `RpcError`, `XdrError`.
        """
        procedure = spec.procedure
        results = await self._members.query(
            node_id, procedure.program, procedure.number, procedure.pack_args(arg), seconds
        )
        reply, _ = procedure.unpack_result(results, 0, len(results), REPLY_MAX)
        return reply

    async def wait_for_term(self, node_id: int, seconds: float) -> None:
        """Wait until a member knows this node's term, and so forwards nothing to an earlier leader.

        Give up after `seconds`, or if the member cannot be reached.
        """
        ask = partial(self.query_member, node_id, STATUS, kv.kv_status_args(HEADER), seconds)
        with suppress(RpcError, XdrError, TimeoutError):
            async with asyncio.timeout(seconds):
                while (await ask()).header.term < self._engine.term:  # noqa: ASYNC110 (it is remote)
                    await asyncio.sleep(RETRY_INTERVAL)
                await ask()  # its last forwarded calls may have left only after that reply

    def _send(self, call: _ForwardedCall) -> None:
        engine = self._engine
        leader = call.leader = engine.leader
        if engine.is_leader:
            call.callback(None)
        elif leader is None or leader.node == engine.node_id:
            self._retry(call, problem="")
        else:
            procedure = call.request.spec.procedure
            try:
                self._sent_calls[call] = self._members.forward(
                    leader.node,
                    procedure.program,
                    procedure.number,
                    call.arguments,
                    call.request.wait_deadline - monotonic(),
                    partial(self._on_results, call),
                )
            except NotSentError as error:
                self._on_results(call, error)
            if self._timer is None:
                self._schedule_check()

    def _retry(self, call: _ForwardedCall, problem: str) -> None:
        """Send a call again soon, unless its deadline is near. No leader has received it."""
        engine, request = self._engine, call.request
        if (
            not call.waits_for_leader
            or engine.is_leaderless
            or monotonic() + RETRY_INTERVAL + MARGIN >= request.wait_deadline
            or request.cancelled()
        ):
            call.callback(no_leader_error(engine.node_id, engine.members(), problem))
        else:
            asyncio.get_running_loop().call_later(RETRY_INTERVAL, self._send, call)

    def _on_results(self, call: _ForwardedCall, results: bytes | RpcError) -> None:
        self._sent_calls.pop(call, None)
        if isinstance(results, bytes):
            self.forwarded += 1
            call.callback(_unpack_reply(call, results))
        elif not isinstance(results, NotSentError):
            code = kv.KV_DEADLINE if isinstance(results, ReplyTimeout) else kv.KV_NO_QUORUM
            call.callback(_no_reply_error(code, call.leader, str(results)))
        elif error := self._old_leader_error(call):
            call.callback(error)
        else:
            self._retry(call, f"cannot reach the leader, node {call.leader.node}: {results}")

    def _old_leader_error(self, call: _ForwardedCall) -> NodeError | None:
        """Return the error for a change that the leader's release does not know, or else None."""
        change, level = call.request.spec.change, self._members.feature_level(call.leader.node)
        if change is None or level is None:
            return None
        required_level = KINDS[change.command(call.request.arg).kind].level
        if required_level <= level:
            return None
        return feature_level_error(required_level, level, may_rise=False)

    def _schedule_check(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(CHECK_INTERVAL, self._give_up_lost_calls)

    def _give_up_lost_calls(self) -> None:
        """Abandon late calls, and calls to nodes that are unreachable and no longer the leader."""
        if not self._sent_calls:
            self._timer = None
            return
        self._schedule_check()
        leader, now = self._engine.leader, monotonic()
        silent = {member.id for member in self._engine.members() if not member.reachable}
        silent.discard(0 if leader is None else leader.node)
        for call, abandon in list(self._sent_calls.items()):
            error: RpcError
            if call.request.wait_deadline <= now + CHECK_INTERVAL:
                error = ReplyTimeout(f"no reply in {now - call.request.start_time:.1f} s")
            elif call.leader.node in silent:
                error = RpcError("it stopped replying and is no longer the leader")
            else:
                continue
            self._on_results(call, error if abandon() else NotSentError(str(error)))


async def ask_member(
    forwarder: LeaderForwarder | None, node_id: int, spec: AnySpec, arg: Any, seconds: float
) -> Any:
    """Return a member's reply, or None if the call fails in any way or there is no forwarder."""
    if forwarder is None:
        return None
    try:
        reply = await forwarder.query_member(node_id, spec, arg, seconds)
    except RpcError, XdrError:
        return None
    return reply if reply.result.code == kv.KV_OK else None


def _unpack_reply(call: _ForwardedCall, results: bytes) -> Any:
    """Return the leader's reply, or a `NodeError` if it is invalid."""
    try:
        reply, end = call.request.spec.procedure.unpack_result(results, 0, len(results), REPLY_MAX)
    except XdrError as error:
        return _no_reply_error(kv.KV_FAILED, call.leader, str(error))
    if end != len(results):
        return _no_reply_error(kv.KV_FAILED, call.leader, "its reply has trailing bytes")
    return reply


def _no_reply_error(code: int, leader: raft.member_info, reason: str) -> NodeError:
    """Return the error for a call that the leader may have received, but did not reply to."""
    return NodeError(
        code,
        f"the leader, node {leader.node} ({leader.address}), was sent the change and did not "
        f"reply: {reason}",
        executed=kv.KV_EXECUTED_UNKNOWN,
        unreachable=(kv.kv_node(id=leader.node, address=leader.address),),
    )


def policy_extension(policy_revision: int, rule_set: bytes, caller: int) -> kv.kv_extension:
    """Return a header extension with the revision of the policy that allows a call."""
    value = _POLICY_AND_CALLER.pack(policy_revision, caller) + rule_set
    return kv.kv_extension(raft.POLICY_EXTENSION, critical=False, value=value)


def read_policy_extension(request: Request) -> bytes:
    """Set the `policy_revision` and `caller` of a forwarded call, and return its rule set."""
    for extension in request.header.extensions:
        value, size = extension.value, _POLICY_AND_CALLER.size
        if extension.id == raft.POLICY_EXTENSION and len(value) >= size:
            request.policy_revision, request.caller_id = _POLICY_AND_CALLER.unpack_from(value)
            return value[size:]
    return b""


def execute_forwarded_call(
    service: Handler, procedure_number: int, arguments: bytes, deadline_ms: int
) -> ForwardedReply:
    """Execute a call from another member; see `ForwardedCallHandler`.

    The call is not taken, and changes nothing, if it is invalid or must not be forwarded. If the
    service fails, the error is `RemoteSystemError`.
    """
    spec = FORWARDED.get((service.version.program, procedure_number))
    if spec is None:
        return _NOT_TAKEN
    procedure = spec.procedure
    try:
        args, end = procedure.unpack_args(arguments, 0, len(arguments), kv.KV_REQUEST_MAX)
    except XdrError:
        return _NOT_TAKEN
    if end != len(arguments):
        return _NOT_TAKEN
    (arg,) = args
    if not arg.header.hops:  # never forward the call again
        args = (structs.replace(arg, header=structs.replace(arg.header, hops=1)),)
    method = getattr(service, procedure.name)
    deadline = monotonic() + deadline_ms / 1000
    connection = ServerConnection(_MEMBER_PEER)
    size = len(arguments)
    call = Call(connection, procedure, method, _XID, AUTHORIZED, args, REPLY_MAX, deadline, size)
    result = method(*args, call)
    if not isinstance(result, DeferredReply):
        return _wait_for_reply(call, result)
    if result.done:
        return _forwarded_reply(result.reply_to(call))
    deferred_reply = DeferredReply()
    result.pending_call = call, partial(_send_reply, deferred_reply)
    return deferred_reply


async def _wait_for_reply(call: Call, result: Any) -> raft.forwarded_reply:
    return _forwarded_reply(call.reply(await result if isawaitable(result) else result))


def _send_reply(deferred_reply: DeferredReply, _: Call, packed_reply: bytes | None) -> None:
    try:
        reply = _forwarded_reply(packed_reply)
    except RemoteSystemError as error:
        deferred_reply.set_exception(error)
    else:
        deferred_reply.set_result(reply)


def _forwarded_reply(packed_reply: bytes | None) -> raft.forwarded_reply:
    """Return the results in a whole packed reply. Raises `RemoteSystemError` if it has none."""
    if packed_reply is None or not packed_reply.startswith(PLAIN_SUCCESS, _HEADER_OFFSET):
        raise RemoteSystemError
    return raft.forwarded_reply(taken=True, results=packed_reply[_RESULTS_OFFSET:])
