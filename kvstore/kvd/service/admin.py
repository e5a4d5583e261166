"""The admin program, for operators: members, leadership, snapshots and the access policy.

An operator is root or the node's own user on a Unix socket, or anyone who can prove that they have
the cluster key. Only the leader makes changes. A follower forwards them to it.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import secrets
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

from msgspec import structs

from kvstore._generated import admin, kv
from kvstore.cluster_key import admin_proof
from kvstore.kvd.access.policy import PROVED, caller_of, is_operator, log_denial, parse_policy
from kvstore.kvd.engine.addresses import member_address
from kvstore.kvd.engine.admin_snapshots import AdminSnapshots
from kvstore.kvd.engine.cluster.replica.membership import Membership
from kvstore.kvd.engine.errors import (
    NodeError,
    busy_error,
    deadline_error,
    no_leader_error,
    not_leader_error,
)
from kvstore.kvd.mvcc.command_results import ErrorResult, RequestError, TxnDone
from kvstore.kvd.mvcc.keyspace import CLUSTER, POLICY
from kvstore.kvd.mvcc.log_commands import NOTHING, replace_policy
from kvstore.kvd.service import procedures
from kvstore.kvd.service.forwarding import AUTHORIZED, ask_member
from kvstore.kvd.service.requests import RequestTracker, check_request, reply_header, to_kv_error
from rpcgen_py.errors import AuthError, AuthStat

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from msgspec import Struct

    from kvstore.kvd.access.policy import CallContext
    from kvstore.kvd.engine.cluster.node.node import Node
    from kvstore.kvd.engine.interface import Engine
    from kvstore.kvd.engine.results import MemberView
    from kvstore.kvd.mvcc.snapshot_writer import FrozenState
    from kvstore.kvd.service.forwarding import LeaderForwarder
    from kvstore.kvd.service.health import Outage
    from kvstore.kvd.service.procedures import AnySpec, Arguments, ProcedureSpec
    from kvstore.kvd.service.requests import Request
    from rpcgen_py import Context, Identity

log = logging.getLogger(__name__)

_CHALLENGE: Final = "kvstore.admin.challenge"
"""The key in a connection's state for the challenge that the caller has to answer."""

_MAX_HASH_CALLS: Final = 2
"""Maximum number of concurrent ADMIN_HASH calls. Each reads every key."""

_LIST_TIMEOUT: Final = 1.0
"""Seconds to wait for the leader's list of members before this node returns its own."""

_POLICY_TIMEOUT: Final = 2.0
"""Seconds to wait until the other members have applied a new policy.

The reply lists the members that have not.
"""

_RETRY_INTERVAL: Final = 0.05
"""Seconds between checks of the cluster's state."""

_REPLY_RESERVE: Final = 0.4
"""Seconds before the deadline at which a call stops waiting, or half its time if that is less.

The reply says what the call has waited for, and has to get through a follower on a busy host. If it
came too late, the caller would only learn that the change may still happen.
"""

_SLICE_SECONDS: Final = 0.002
"""Seconds after which hashing pauses, so that other tasks can run."""


def _method[Args: Arguments, Reply: Struct](
    spec: ProcedureSpec[Args, Reply],
) -> Callable[[AdminService, Args, Context], Awaitable[Reply]]:
    """Return the method for a procedure, which passes its calls to `AdminService._call`."""

    async def method(self: AdminService, arg: Args, context: Context) -> Reply:
        return await self._call(spec, arg, context)

    return method


class AdminService(admin.ADMIN_V1AsyncServer):
    """The procedures of `admin.x`.

    Errors are results with a code, except that callers who are not operators get an `AuthError`.
    """

    def __init__(
        self,
        outage: Outage,
        key: bytes,
        recent_changes: Callable[[Identity | None], Awaitable[admin.admin_changes_ok]],
        log_in: Callable[[Request], Awaitable[Identity]],
    ) -> None:
        """Reject calls with the error of `outage` until `serve`. `key` is the cluster key.

        `recent_changes` returns the changes that a caller may see, or all changes for None.
        `log_in` executes a login, and returns the new identity.
        """
        self.outage: Outage | None = outage
        """The reason why calls are rejected, or None while the engine executes them."""
        self._config = outage.config
        self._key = key
        self._recent_changes = recent_changes
        self._log_in = log_in
        self.requests = RequestTracker(admin.ADMIN_V1.procedures)
        self._handlers: dict[AnySpec, Callable[[Request], Awaitable[Any]]] = {
            procedures.POLICY_GET: self._get_policy,
            procedures.POLICY_SET: self._set_policy,
            procedures.WHOAMI: self._whoami,
            procedures.CHANGES: self._changes,
            procedures.LOGIN: self._login,
        }
        """Each returns the result, or the whole reply if it comes from the leader."""

    def serve(self, engine: Engine, operations: OperatorProcedures) -> None:
        """End the outage, and serve `engine`."""
        self.outage = None
        self._engine = engine
        self._operations = operations
        self._handlers |= {
            procedures.MEMBER_LIST: operations.list_members,
            procedures.MEMBER_ADD: operations.add_member,
            procedures.MEMBER_PROMOTE: operations.promote_member,
            procedures.MEMBER_REMOVE: operations.remove_member,
            procedures.MOVE_LEADER: operations.move_leader,
            procedures.SNAPSHOT: operations.snapshot,
            procedures.HASH: operations.hash,
        }

    # ------------------------------------------------------------------ authentication

    async def ADMIN_CHALLENGE(self, context: Context) -> admin.admin_challenge:
        challenge = admin.admin_challenge(
            cluster_id=0 if self.outage else self._engine.cluster_id,
            node_id=self._config.node_id,
            nonce=secrets.token_bytes(admin.ADMIN_NONCE_SIZE),
        )
        context.state[_CHALLENGE] = challenge
        context.state.pop(PROVED, None)  # the caller has to prove again that they have the key
        return challenge

    async def ADMIN_PROVE(self, arg: admin.admin_proof, context: Context) -> bool:
        challenge = context.state.pop(_CHALLENGE, None)
        if challenge is None:
            return False
        channel = "tls" if context.peer.encrypted else context.peer.transport
        expected = admin_proof(self._key, challenge, arg.nonce, channel)
        if is_valid := hmac.compare_digest(expected, arg.hmac):
            context.state[PROVED] = True
        else:
            log.warning("%s does not hold the cluster key", context.peer)
        return is_valid

    # ------------------------------------------------------------------ the other procedures

    ADMIN_MEMBER_LIST = _method(procedures.MEMBER_LIST)
    ADMIN_MEMBER_ADD = _method(procedures.MEMBER_ADD)
    ADMIN_MEMBER_PROMOTE = _method(procedures.MEMBER_PROMOTE)
    ADMIN_MEMBER_REMOVE = _method(procedures.MEMBER_REMOVE)
    ADMIN_MOVE_LEADER = _method(procedures.MOVE_LEADER)
    ADMIN_SNAPSHOT = _method(procedures.SNAPSHOT)
    ADMIN_HASH = _method(procedures.HASH)
    ADMIN_POLICY_GET = _method(procedures.POLICY_GET)
    ADMIN_POLICY_SET = _method(procedures.POLICY_SET)
    ADMIN_WHOAMI = _method(procedures.WHOAMI)
    ADMIN_CHANGES = _method(procedures.CHANGES)
    ADMIN_LOGIN = _method(procedures.LOGIN)

    # ------------------------------------------------------------------ every call

    async def _call[Args: Arguments, Reply: Struct](
        self, spec: ProcedureSpec[Args, Reply], arg: Args, context: Context
    ) -> Reply:
        """Check a call, pass it to its handler, and return the reply.

        Raises `AuthError` unless the caller is an operator, or the call is open to all.
        """
        if not (
            spec.rights is not None
            or is_operator(context)
            or context.identity is AUTHORIZED  # another member has checked and forwarded the call
        ):
            log_denial(context.identity, f"call {spec.procedure.name}, which is for operators")
            raise AuthError(AuthStat.AUTH_TOOWEAK)
        request = self.requests.start(spec, arg, context, self._config, monotonic())
        code, location = kv.KV_FAILED, "here"
        try:
            check_request(request, None if self.outage else self._engine)
            if self.outage and spec is not procedures.WHOAMI:
                self.outage.reject()
            result = await self._handlers[spec](request)
            if hasattr(result, "header"):  # a complete reply, which the leader has sent
                code, location = result.result.code, "on the leader"
                return cast("Reply", result)
            code = result.code
        except RequestError as error:
            code = error.code
            result = spec.error_result(code, to_kv_error(error))
        finally:
            self.requests.finish(request, code, location)
        if self.outage:
            return spec.reply(self.outage.reply_header(request.age_ms), result)
        # `age_ms` is the age of the state that was read, not of the request.
        return spec.reply(reply_header(self._engine, request.age_ms), result)

    async def _changes(self, request: Request) -> admin.admin_changes_result:
        context = request.context
        changes = await self._recent_changes(None if is_operator(context) else context.identity)
        return admin.admin_changes_result_KV_OK(changes)

    # ------------------------------------------------------------------ policy

    async def _get_policy(self, request: Request) -> admin.admin_policy_result:
        engine = self._engine
        await engine.wait_until_current(request)
        header = structs.replace(request.header, name_space=CLUSTER)
        # Read with `get_later`, which needs a revision. A read of the newest value could copy the
        # policy to the shared memory, which others can read.
        item = await engine.get_later(
            structs.replace(request, header=header), POLICY, engine.state_machine.revision
        )
        if item is None:
            return _policy_result(revision=0)
        return _policy_result(item.mod_revision, item.value.decode())

    async def _set_policy(self, request: Request) -> Any:
        reply = await self._operations.ask_leader(request)
        if reply is not None:
            return reply
        text, replaces = request.arg.text, request.arg.replaces
        try:
            parse_policy(text)
        except ValueError as error:
            raise RequestError(kv.KV_INVALID, f"the policy is invalid: {error}") from None
        command = replace_policy(text, replaces)
        commit = await self._engine.propose(command, request.wait_deadline, kv.KV_WAIT_QUORUM)
        result = commit.result
        if isinstance(result, ErrorResult):
            raise procedures.rejection_error(result)
        if not (isinstance(result, TxnDone) and result.succeeded):
            raise RequestError(
                kv.KV_INVALID,
                f"the policy of revision {replaces} is no longer in force; read the current "
                "one, and try again",
            )
        # Members record an entry as committed when the next one arrives. With this empty entry, a
        # member applies the new policy even if it restarts while it is disconnected.
        with suppress(RequestError):
            await self._engine.propose(NOTHING, request.wait_deadline, kv.KV_WAIT_QUORUM)
        behind = await self._operations.wait_until_applied(request, result.revision)
        return _policy_result(result.revision, text, behind)

    async def _whoami(self, request: Request) -> admin.admin_whoami_result:
        return _caller_result(request.context.identity, request.context)

    async def _login(self, request: Request) -> admin.admin_whoami_result:
        return _caller_result(await self._log_in(request), request.context)


def _caller_result(identity: Identity, context: CallContext) -> admin.admin_whoami_result:
    caller = caller_of(identity)
    return admin.admin_whoami_result_KV_OK(
        admin.admin_caller(
            transport=caller.transport,
            host=caller.host,
            user=caller.uid,
            groups=caller.gids,
            verified=caller.is_verified,
            principal=caller.principal,
            certificate=caller.certificate,
            is_operator=is_operator(context),
        )
    )


def _policy_result(
    revision: int, text: str = "", behind: tuple[kv.kv_node, ...] = ()
) -> admin.admin_policy_result:
    return admin.admin_policy_result_KV_OK(admin.admin_policy_ok(revision, text, behind))


class OperatorProcedures(Protocol):
    """The procedures of `admin.x` that only operators may call.

    Each returns the result, or the whole reply if it comes from another node. All raise
    `RequestError`.
    """

    async def list_members(self, request: Request, /) -> Any: ...
    async def add_member(self, request: Request, /) -> Any: ...
    async def promote_member(self, request: Request, /) -> Any: ...
    async def remove_member(self, request: Request, /) -> Any: ...
    async def move_leader(self, request: Request, /) -> Any: ...
    async def snapshot(self, request: Request, /) -> admin.admin_snapshot_result: ...
    async def hash(self, request: Request, /) -> admin.admin_hash_result: ...
    async def ask_leader(self, request: Request, /) -> Any:
        """Forward a change to the leader and return the reply, or None if this node can make it."""

    async def wait_until_applied(
        self, request: Request, revision: int, /
    ) -> tuple[kv.kv_node, ...]:
        """Wait until all members have applied a revision. Return those that did not confirm it."""


class _StateContent:
    """This node's frozen state, for an operator's snapshot. Implements `SnapshotContent`."""

    def __init__(self, state: FrozenState) -> None:
        self._state = state
        self.release = state.release

    async def pieces(self) -> AsyncIterator[bytes]:
        for piece in self._state.pieces():
            yield piece
            await asyncio.sleep(0)  # let other tasks run, which may apply entries


class ClusterOperations:
    """The operations on a Raft cluster. Implements `OperatorProcedures`."""

    def __init__(self, node: Node, forwarder: LeaderForwarder) -> None:
        self._node = node
        self._forwarder = forwarder
        self._snapshots = AdminSnapshots()
        self._hash_calls = 0
        """The number of ADMIN_HASH calls in progress."""

    def stop(self) -> None:
        """Release the snapshots that operators are reading."""
        self._snapshots.stop()

    async def ask_leader(self, request: Request) -> Any:
        """Forward a change to the leader and return the reply, or None if this is the leader.

        If the leader first transfers its leadership, for instance because it is the member to be
        removed, forward the change to the next leader.
        """
        node = self._node
        while not node.is_leader:
            leader = node.leader
            if not request.header.hops:  # the call has not been forwarded yet
                reply = await self._forwarder.forward(request)
                if reply is None or reply.result.code != kv.KV_NOT_LEADER:
                    return reply
            elif leader is not None and leader.node != node.node_id:
                raise not_leader_error(leader.node, leader.address)
            if node.is_leaderless or not _has_time_to_wait(request):
                raise no_leader_error(node.node_id, node.members(), problem="")
            await asyncio.sleep(_RETRY_INTERVAL)
        return None

    async def wait_until_applied(self, request: Request, revision: int) -> tuple[kv.kv_node, ...]:
        """Wait until all members have applied a revision. Return those that did not confirm it."""
        seconds = min(_POLICY_TIMEOUT, (request.wait_deadline - request.now()) / 2)
        header = structs.replace(
            request.header, consistency=kv.KV_SERIALIZABLE, min_revision=revision
        )

        async def is_behind(member: MemberView) -> bool:
            if not member.reachable:
                return True
            arg = admin.admin_call(header)
            reply = await ask_member(
                self._forwarder, member.id, procedures.POLICY_GET, arg, seconds
            )
            return reply is None

        peers = [member for member in self._node.members() if member.id != self._node.node_id]
        results = await asyncio.gather(*map(is_behind, peers))
        return tuple(
            kv.kv_node(peer.id, peer.address)
            for peer, is_late in zip(peers, results, strict=True)
            if is_late
        )

    # ------------------------------------------------------------------ members

    async def list_members(self, request: Request) -> Any:
        """Return the leader's list, since only the leader knows the progress of each member.

        If the leader does not reply soon, return this node's own list.
        """
        if not request.header.hops:
            now = request.now()
            early_deadline = now + min(_LIST_TIMEOUT, (request.wait_deadline - now) / 2)
            try:
                reply = await self._forwarder.forward(
                    structs.replace(request, wait_deadline=early_deadline), wait_for_leader=False
                )
            except NodeError:
                reply = None
            if reply is not None and reply.result.code == kv.KV_OK:
                return reply
        return self._members_result()

    async def add_member(self, request: Request) -> Any:
        def make_change() -> Any:
            arg = request.arg
            try:
                address = member_address(arg.address)
            except ValueError as problem:
                # An invalid address would stay in the log, and clients could not parse the members.
                raise RequestError(kv.KV_INVALID, f"a member needs HOST:PORT: {problem}") from None
            return self._membership().add(arg.node_id, address)

        return await self._change_members(request, make_change)

    async def promote_member(self, request: Request) -> Any:
        return await self._change_members(
            request, lambda: self._membership().promote(request.arg.node_id)
        )

    async def remove_member(self, request: Request) -> Any:
        node, node_id = self._node, request.arg.node_id
        if node.is_leader and node_id == node.node_id:
            # Transfer the leadership first. Otherwise the others would have no leader for an
            # election timeout, and might not learn that the change was committed.
            await self._wait_until_ready(request)
            self._membership().remove(node_id)  # validate before giving up leadership
            await self._transfer(target=0, deadline=request.wait_deadline)
        # Under load, a healthy follower always lacks the newest entries, so keep this index fixed.
        commit_index = node.status().commit_index
        try:
            return await self._change_members(
                request, lambda: self._membership().remove(node_id, commit_index)
            )
        except NodeError as error:
            if error.executed == kv.KV_EXECUTED_UNKNOWN:
                error.message += (
                    f"; keep node {node_id} and its data directory until kvctl member list shows "
                    "the same MATCH for all voters"
                )
            raise

    async def _change_members(self, request: Request, make_change: Callable[[], Any]) -> Any:
        """Forward the call to the leader, or propose the change that `make_change` returns.

        Retry while `make_change` raises KV_BUSY, because a member may be about to catch up.
        The leader may change between attempts.
        """
        while True:
            reply = await self.ask_leader(request)
            if reply is not None:
                return reply
            await self._wait_until_ready(request)
            try:
                change = make_change()
                break
            except NodeError as error:
                if (
                    error.code != kv.KV_BUSY
                    or request.cancelled()
                    or not _has_time_to_wait(request)
                ):
                    raise
            await asyncio.sleep(_RETRY_INTERVAL)
        await self._node.propose_conf_change(change, request.wait_deadline)
        return self._members_result()

    async def _wait_until_ready(self, request: Request) -> None:
        """Wait until a new leader has applied an entry of its own term.

        Until then, it cannot change membership. If the time runs out, the next step raises the
        error.
        """
        node = self._node
        while (  # noqa: ASYNC110 (there is no event to wait for)
            node.is_leader
            and node.state_machine.applied_term != node.term
            and _has_time_to_wait(request)
        ):
            await asyncio.sleep(_RETRY_INTERVAL)

    def _membership(self) -> Membership:
        node = self._node
        state_machine = node.state_machine
        return Membership(
            node.members(),
            state_machine.members.values(),
            leader=node.node_id,
            commit_index=node.status().commit_index,
            highest=state_machine.highest_member,
        )

    def _members_result(self) -> admin.admin_members_result_KV_OK:
        leader = self._node.leader
        members = tuple(
            admin.admin_member(
                node_id=member.id,
                address=member.address,
                voter=member.voter,
                reachable=member.reachable,
                match_index=member.match_index,
            )
            for member in self._node.members()
        )
        ok = admin.admin_members_ok(leader=leader.node if leader else 0, members=members)
        return admin.admin_members_result_KV_OK(ok=ok)

    # ------------------------------------------------------------------ leadership

    async def move_leader(self, request: Request) -> Any:
        reply = await self.ask_leader(request)
        if reply is not None:
            return reply
        leader = await self._transfer(request.arg.node_id, request.wait_deadline)
        return admin.admin_move_leader_result_KV_OK(ok=admin.admin_move_leader_ok(leader))

    async def _transfer(self, target: int, deadline: float) -> int:
        """Transfer leadership to `target` (0: the best other voter), and return the new leader."""
        successor = self._membership().successor(target)
        if successor != self._node.node_id:
            await self._node.transfer_leadership(successor, deadline)
        return successor

    # ------------------------------------------------------------------ this node's content

    def _freeze(self) -> _StateContent:
        # Look up the state machine each time, because a received snapshot replaces it.
        return _StateContent(self._node.state_machine.pin())

    async def snapshot(self, request: Request) -> admin.admin_snapshot_result:
        arg = request.arg
        snapshot_id = arg.snapshot_id
        if not snapshot_id:
            # Include all changes that were acknowledged before the call.
            await self._node.wait_until_current(request)
            snapshot_id = self._snapshots.start(self._freeze)
        ok = await self._snapshots.read(snapshot_id, arg.offset, request.cancelled)
        return admin.admin_snapshot_result_KV_OK(ok=ok)

    async def hash(self, request: Request) -> admin.admin_hash_result:
        if self._hash_calls >= _MAX_HASH_CALLS:
            raise busy_error("hashes", retry_after_ms=1000)
        self._hash_calls += 1
        state_machine = self._node.state_machine
        revision = request.arg.revision or state_machine.revision
        compacted = state_machine.compacted_revision
        slices = state_machine.hash(revision)
        last_pause = monotonic()
        try:
            for digest in slices:  # None until all keys have been hashed
                if digest is not None:
                    ok = admin.admin_hash_ok(revision, compacted, digest)
                    return admin.admin_hash_result_KV_OK(ok=ok)
                if request.cancelled() or request.now() >= request.wait_deadline:
                    raise deadline_error(activity="hashing the data")
                if monotonic() - last_pause > _SLICE_SECONDS:
                    await asyncio.sleep(0)
                    last_pause = monotonic()
            raise TypeError("the hash ended without a result")
        finally:
            self._hash_calls -= 1
            slices.close()  # an open generator delays compaction


def _has_time_to_wait(request: Request) -> bool:
    """Return True if a call can wait for another `_RETRY_INTERVAL`, and still reply in time."""
    reserve = min(_REPLY_RESERVE, (request.wait_deadline - request.start_time) / 2)
    return request.now() + _RETRY_INTERVAL + reserve < request.wait_deadline
