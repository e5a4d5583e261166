"""The server side of the connections between nodes: the procedures of raft.x."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any, Final

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.addresses import is_loopback
from kvstore.kvd.engine.cluster.peers.handshake import KEY_MISMATCH, HandshakeResult, Responder
from kvstore.kvd.engine.cluster.peers.peers import member_update_change
from kvstore.kvd.engine.cluster.replica.interfaces import HashedRange
from kvstore.kvd.engine.interface import future_callback
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.raft.messages import unwrap
from rpcgen_py import NO_REPLY, parse_address
from rpcgen_py.errors import AuthError, AuthStat, RemoteSystemError
from rpcgen_py.lowlevel import TRUSTED, URGENT

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kvstore.kvd.engine.cluster.peers.handshake import HandshakeRules
    from kvstore.kvd.engine.cluster.peers.interfaces import (
        ChunkReceiver,
        ForwardedCallHandler,
        ForwardedReply,
        NodeInterface,
    )
    from kvstore.kvd.engine.cluster.peers.peers import Peers
    from rpcgen_py import Context, Peer

log = logging.getLogger(__name__)

_RESPONDER_KEY: Final = "kvstore.kvd.raft"
"""The key of the `Responder` in the state of a connection."""

_PROOF_TIMEOUT: Final = 5.0
"""Seconds from a hello to its proof. A relay could otherwise keep one until it is out of date."""

_JOIN_TIMEOUT: Final = 1.0
"""Seconds to hold the reply to a new member while its directory id is being committed."""


class RaftService(raft.RAFT_V2AsyncServer):
    """The RPC program of raft.x. Until `serve` is called, it accepts only handshakes."""

    def __init__(self, rules: HandshakeRules, key: bytes) -> None:
        """Accept callers that hold `key`, according to `rules`."""
        self._rules = rules
        self._key = key
        self._node: NodeInterface | None = None
        self._peers: Peers | None = None
        self._snapshots: ChunkReceiver | None = None
        self._forwarded_call_handlers: Mapping[int, ForwardedCallHandler] = {}
        self.has_yielded = False
        """True if this node had to stop, because a working cluster claims its address."""

    def serve(
        self,
        node: NodeInterface,
        peers: Peers,
        snapshots: ChunkReceiver,
        handlers: Mapping[int, ForwardedCallHandler],
    ) -> None:
        """Pass the members' calls to these objects.

        `handlers` maps each program number to its handler for forwarded calls.
        """
        self._node = node
        self._peers = peers
        self._forwarded_call_handlers = handlers
        self._snapshots = snapshots

    def leave(self) -> None:
        """Reject the members' calls from now on, because the node was removed from its cluster."""
        self._node = self._peers = self._snapshots = None
        self._forwarded_call_handlers = {}

    # ------------------------------------------------------------------ handshake

    async def RAFT_HELLO(self, arg: raft.hello, context: Context) -> raft.hello_answer:
        responder = context.state.get(_RESPONDER_KEY)
        if responder is None:
            if context.peer.transport == "udp":  # without a connection, a proof is useless
                raise AuthError(AuthStat.AUTH_TOOWEAK)
            responder = context.state[_RESPONDER_KEY] = Responder(self._key)
        responder.deadline = asyncio.get_running_loop().time() + _PROOF_TIMEOUT
        reply: raft.hello_answer = responder.reply_to_hello(arg, self._rules.hello())
        return reply

    async def RAFT_PROVE(self, arg: raft.hello_proof, context: Context) -> raft.hello_answer:
        responder: Responder | None = context.state.get(_RESPONDER_KEY)
        if responder is None or asyncio.get_running_loop().time() > responder.deadline:
            raise AuthError(AuthStat.AUTH_TOOWEAK)
        hello = responder.verify_proof(arg)
        if hello is None:
            log.warning("%s does not hold the cluster key", context.peer)
            return raft.hello_answer(
                code=raft.HELLO_WRONG_CLUSTER,
                message=KEY_MISMATCH,
                hello=self._rules.hello(),
                hmac=bytes(raft.HMAC_SIZE),
            )
        if responder.caller is not None:
            context.state[TRUSTED] = True  # so that a crowd of clients cannot cut the members off
        if self._peers is not None and self._rules.is_claimed(hello):
            self._peers.on_address_claimed(hello)
        if self._node is not None and self._rules.must_yield(hello):
            self.has_yielded = True
            self._node.replica.fail(
                f"cluster {hello.cluster_id:016x}, to which node {hello.node} at "
                f"{hello.address} belongs, has a member at this address"
            )
        code, message = await self._check_hello(hello, context.peer)
        if code == raft.HELLO_OK and self._peers is not None:
            self._peers.on_hello(hello)
        elif code != raft.HELLO_OK:
            log.info("node %d at %s: %s", hello.node, context.peer, message)
        return responder.sign_result(hello, code, message, self._rules.hello())

    async def _check_hello(self, hello: raft.hello, peer: Peer) -> HandshakeResult:
        if is_unusable_address(hello.address, peer):
            return HandshakeResult(
                raft.HELLO_UNREACHABLE,
                f"node {hello.node} advertises {hello.address}, where other hosts cannot "
                "reach it: start it with --listen=ADDRESS or --advertise=HOST:PORT",
            )
        node = self._node
        is_leader = node is not None and node.is_leader
        is_connected = self._peers is not None and self._peers.feature_level(hello.node) is not None
        result = self._rules.check_hello(hello, is_leader=is_leader, is_connected=is_connected)
        if self._peers is not None and result.code == raft.HELLO_OK:
            return await self._peers.gossip.check_incarnation(hello)
        if node is None or not is_leader or result.code != raft.HELLO_WAIT:
            return result
        # The log must have a new member's directory id before the member takes part. Otherwise
        # nobody would notice if it lost the directory, and with it its votes.
        info = raft.member_info(
            node=hello.node, address=hello.address, directory_id=hello.directory_id
        )
        deadline = asyncio.get_running_loop().time() + _JOIN_TIMEOUT
        try:
            await node.propose_conf_change(member_update_change(info), deadline)
        except RequestError as error:
            return HandshakeResult(raft.HELLO_WAIT, f"node {info.node} cannot join yet: {error}")
        return self._rules.check_hello(hello, is_leader=node.is_leader)

    def _authenticated_member(self, context: Context) -> raft.hello:
        """Return the hello of the accepted caller on this connection, and record its activity.

        Raises `AuthError`.
        """
        responder: Responder | None = context.state.get(_RESPONDER_KEY)
        member = None if responder is None else responder.peer
        if member is None:
            raise AuthError(AuthStat.AUTH_TOOWEAK)
        if self._peers is not None:
            if not self._peers.gossip.is_accepted(member):
                raise AuthError(AuthStat.AUTH_TOOWEAK)
            self._peers.record_activity(member.node)
        return member

    def _prioritise_member(self, context: Context) -> raft.hello:
        """Do the same as `_authenticated_member`, and let the connection go before clients.

        Otherwise busy clients could make a follower forward changes faster than it stores them.
        """
        member = self._authenticated_member(context)
        context.state[URGENT] = True
        return member

    # ------------------------------------------------------------------ calls of members

    def RAFT_MESSAGE(self, arg: raft.envelope, context: Context) -> Any:
        # Not async, because it never waits.
        member = self._prioritise_member(context)
        message = unwrap(arg)
        # A member cannot vote or acknowledge entries on behalf of another.
        if self._node is not None and message.from_ == member.node:
            self._node.replica.step(message)
        return NO_REPLY

    def RAFT_ALIVE(self, context: Context) -> Any:
        # Not async, because it never waits.
        self._prioritise_member(context)
        return NO_REPLY

    async def RAFT_SNAPSHOT(
        self, arg: raft.snapshot_chunk, context: Context
    ) -> raft.snapshot_progress:
        member = self._prioritise_member(context)
        snapshot_progress: asyncio.Future[raft.snapshot_progress] = (
            asyncio.get_running_loop().create_future()
        )
        if self._snapshots is None or arg.announced.from_ != member.node:
            raise RemoteSystemError
        self._snapshots.receive(arg, future_callback(snapshot_progress))
        return await snapshot_progress

    def RAFT_HEALTH_CHECK(self, arg: raft.health_check, context: Context) -> raft.health_report:
        # Not async, because it never waits.
        self._authenticated_member(context)
        if self._node is None:
            raise RemoteSystemError
        return self._node.maintenance.health_check(
            HashedRange(arg.revision, arg.compacted_revision)
        )

    def RAFT_MEMBERSHIP(self, context: Context) -> raft.membership:
        # Not async, because it never waits.
        responder: Responder | None = context.state.get(_RESPONDER_KEY)
        caller = None if responder is None else responder.caller
        if caller is None or caller.cluster_id != self._rules.cluster_id:
            raise AuthError(AuthStat.AUTH_TOOWEAK)
        if self._node is None:
            raise RemoteSystemError
        return self._node.replica.local_membership.describe()

    def RAFT_GOSSIP(self, arg: raft.gossip, context: Context) -> raft.gossip:
        # Not async, because it never waits.
        member = self._authenticated_member(context)
        if self._peers is None:
            raise RemoteSystemError
        self._peers.on_found(member)  # an outdated list of members may have replaced its address
        self._peers.gossip.merge(member.node, arg)
        return self._peers.gossip.report()

    def RAFT_FORWARD(self, arg: raft.forwarded_call, context: Context) -> ForwardedReply:
        # Not async, because a task would cost as much as the change itself.
        self._authenticated_member(context)
        # Clients' calls take turns, even if this connection has carried a snapshot before.
        context.state.pop(URGENT, None)
        handler = self._forwarded_call_handlers.get(arg.program_number)
        if handler is None:
            return raft.forwarded_reply(taken=False, results=b"")
        return handler(arg.procedure_number, arg.arguments, arg.deadline_ms)


def is_unusable_address(address: str, peer: Peer) -> bool:
    """Return whether a caller on another host advertises a loopback address."""
    if not address or is_loopback(peer.host) or peer.host == peer.local_host:
        return False
    try:
        return is_loopback(parse_address(address).host)
    except ValueError:
        return True
