"""The two channels to another member: one for Raft messages, and one for everything else.

As in gRPC, a channel lasts, and opens a new `PeerConnection` whenever it loses one.
"""

from __future__ import annotations

import asyncio
import logging
import random
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.connection import STEP_TIMEOUT, PeerConnection
from kvstore.kvd.engine.cluster.peers.handshake import (
    RESTORED_SEPARATELY,
    STILL_STARTING,
    HandshakeError,
    VersionMismatchError,
    is_same_incarnation,
)
from kvstore.kvd.raft.messages import wrap
from rpcgen_py import parse_address
from rpcgen_py.errors import NotSentError, ReplyError, RpcError, XdrError

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.kvd.engine.cluster.peers.connection import PeerCredentials
    from kvstore.kvd.engine.cluster.peers.gossip import MemberGossip
    from kvstore.kvd.engine.cluster.peers.handshake import HandshakeRules
    from kvstore.kvd.engine.cluster.peers.interfaces import NodeInterface
    from kvstore.kvd.raft.messages import Message

log = logging.getLogger(__name__)
_MEMBERSHIP: Final = raft.RAFT_V2.RAFT_MEMBERSHIP
_MESSAGE: Final = raft.RAFT_V2.RAFT_MESSAGE
_ALIVE: Final = raft.RAFT_V2.RAFT_ALIVE
_MAX_UNSENT_BYTES: Final = 1 << 20
"""A member with more unsent bytes counts as slow."""


class ChannelContext(NamedTuple):
    """The objects that all channels of this node share.

    `address` returns a node's address, or "" if it is unknown. `warn` gets problems that only an
    operator can solve, and `on_membership` the members according to a node that rejects this one.
    `on_found` gets the hello of a member that has replied to a probe or to gossip. `clock` returns
    nanoseconds.
    """

    local_node: NodeInterface
    rules: HandshakeRules
    credentials: PeerCredentials
    gossip: MemberGossip
    address: Callable[[int], str]
    warn: Callable[[str], None]
    on_membership: Callable[[raft.membership], None]
    on_found: Callable[[raft.hello], None]
    clock: Callable[[], int]


class MemberChannels:
    """The two channels to a member: for Raft messages, and for everything else."""

    def __init__(self, context: ChannelContext, node_id: int) -> None:
        """Start to connect."""
        self.raft_channel = MemberChannel(context, node_id)
        self.bulk_channel = MemberChannel(context, node_id)

    @property
    def problem(self) -> str:
        """The problem with the connection, "" if there is none."""
        connection = self.raft_channel.connection
        if connection is None:
            return f"cannot be reached ({self.raft_channel.problem})"
        if connection.unsent > _MAX_UNSENT_BYTES:
            return f"receives messages slowly ({connection.unsent >> 20} MB are queued)"
        return ""

    def post(self, message: Message) -> bool:
        """Send a message. Return False if it is lost."""
        connection = self.raft_channel.connection
        return connection is not None and connection.post(
            _MESSAGE, raft.pack_envelope(wrap(message))
        )

    def send_keepalive(self) -> None:
        """Tell the member that this node is running."""
        connection = self.raft_channel.connection
        if connection is not None:
            connection.post(_ALIVE, b"")

    def disconnect_stale(self, incarnation: int) -> None:
        """Close each connection unless it is to this incarnation of the member."""
        self.raft_channel.disconnect_stale(incarnation)
        self.bulk_channel.disconnect_stale(incarnation)

    def reconnect(self) -> None:
        """Try to connect now."""
        self.raft_channel.reconnect()
        self.bulk_channel.reconnect()

    async def close(self) -> None:
        """Close both channels."""
        await asyncio.gather(self.raft_channel.close(), self.bulk_channel.close())


CONNECTION_LOST: Final = "the connection was lost"
"""The problem of a channel until its first attempt to reconnect has ended."""

_GOSSIP_INTERVAL: Final = 1.0
"""Seconds between two exchanges of reports about the members."""
_MIN_PAUSE: Final = 0.02
_MAX_PAUSE: Final = 1.0
"""Limits for the seconds between two attempts to connect, before jitter."""


class MemberChannel:
    """The channel from this node to another one.

    `connection` is set while messages can be sent. `incarnation` and `feature_level` come from the
    other node's last hello. An *incarnation* is one run of a node's process.
    """

    def __init__(self, context: ChannelContext, node_id: int) -> None:
        """Start to connect."""
        self.connection: PeerConnection | None = None
        self.lost_at = 0
        """The time at which the last connection was lost, or 0 if there has been none."""
        self.incarnation = 0
        self.feature_level = 0
        self.problem = "not connected yet"
        self.is_rejected = False
        """True if the other node is running, but one of the two nodes rejects the other."""
        self.cluster_id_mismatch = ""
        """A message if a node of another cluster uses the member's address."""
        self._context = context
        self._node_id = node_id
        self._last_hello: raft.hello | None = None
        self._connected = asyncio.Event()
        self._retry_requested = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(self._stay_connected())

    async def ready(self, seconds: float) -> PeerConnection:
        """Return the connection; wait up to `seconds` for it. Raises `NotSentError`."""
        try:
            async with asyncio.timeout(seconds):
                while (connection := self.connection) is None:
                    await self._connected.wait()
        except TimeoutError:
            raise NotSentError(f"node {self._node_id} cannot be reached: {self.problem}") from None
        return connection

    def disconnect_stale(self, incarnation: int) -> None:
        """Close the connection unless it is to this incarnation of the node."""
        if self.connection is not None and self.incarnation != incarnation:
            self.connection.start_close()

    def reconnect(self) -> None:
        """Reconnect at once, because the node has sent a message."""
        self._retry_requested.set()

    async def close(self) -> None:
        """Close the connection for good."""
        self._task.cancel()
        with suppress(asyncio.CancelledError):
            await self._task

    async def _stay_connected(self) -> None:
        pause = _MIN_PAUSE
        while True:
            self._retry_requested.clear()
            try:
                was_connected = await self._connect_once()
            except (OSError, ValueError, RpcError, XdrError, HandshakeError) as error:
                was_connected = False
                self.cluster_id_mismatch = ""
                self._set_problem(str(error), is_rejected=isinstance(error, HandshakeError))
                if isinstance(error, VersionMismatchError):
                    self._context.warn(f"node {self._node_id}: {error}")
            except Exception:  # keep reconnecting after any error
                was_connected = False
                log.exception("node %d: unexpected error on the connection", self._node_id)
            pause = _MIN_PAUSE if was_connected else min(pause * 2, _MAX_PAUSE)
            with suppress(TimeoutError):
                async with asyncio.timeout(pause * random.uniform(0.5, 1.0)):  # noqa: S311 (jitter, not cryptography)
                    await self._retry_requested.wait()
                    # Limit the rate of attempts if the node sends many messages.
                    await asyncio.sleep(_MIN_PAUSE)

    def _set_problem(self, problem: str, *, is_rejected: bool = False) -> None:
        if problem != self.problem:
            log.info("node %d: %s", self._node_id, problem)
        self.problem, self.is_rejected = problem, is_rejected

    async def _connect_once(self) -> bool:
        """Connect, and wait until the connection is lost. Return False if the handshake failed.

        The first connection to an incarnation is only a probe, which the next one follows at once.
        Raises `OSError`, `ValueError`, `RpcError`, `XdrError`, `HandshakeError`.
        """
        context = self._context
        address = context.address(self._node_id)
        if not address:
            self._set_problem("its address is not known")
            return False
        last_hello = self._last_hello
        listener = last_hello if last_hello and last_hello.address == address else None
        connection = await PeerConnection.open(
            parse_address(address), context.credentials, STEP_TIMEOUT
        )
        try:
            reply = await connection.handshake(context.rules.hello(), self._node_id, listener)
            self._last_hello = reply.hello
            is_probe = not is_same_incarnation(reply.hello, listener)
            if is_probe and context.rules.should_connect(reply):
                context.on_found(reply.hello)
                self.reconnect()
            if not self._accept(reply) or is_probe:
                if reply.code == raft.HELLO_NOT_A_MEMBER and not is_probe:
                    context.on_membership(await connection.call(_MEMBERSHIP, STEP_TIMEOUT))
                if self.cluster_id_mismatch and await context.local_node.has_quorum(STEP_TIMEOUT):
                    # `has_quorum` tells a stray cluster at this member's address to stop.
                    await connection.handshake(context.rules.hello(has_quorum=True), self._node_id)
                return False
            result = await context.gossip.check_incarnation(reply.hello)
            if result.code != raft.HELLO_OK:
                self._set_problem(result.message, is_rejected=True)
                return False
            await context.gossip.exchange(connection, self._node_id)
            self.incarnation = reply.hello.incarnation
            self.feature_level = reply.hello.feature_high
            self.connection = connection
            self.problem, self.is_rejected = "", False
            log.info("node %d: connected at %s", self._node_id, address)
            self._connected.set()
            while not connection.lost.done():
                await asyncio.wait([connection.lost], timeout=_GOSSIP_INTERVAL)
                with suppress(NotSentError, ReplyError):
                    await context.gossip.exchange(connection, self._node_id)
                    context.on_found(reply.hello)
            self._set_problem(CONNECTION_LOST)
            return True
        finally:
            if self.connection is not None:
                self.lost_at = context.clock()
            self.connection = None
            self._connected.clear()
            await connection.close()

    def _accept(self, reply: raft.hello_answer) -> bool:
        """Return True if both nodes accept each other as members of one cluster."""
        context, peer_cluster_id = self._context, reply.hello.cluster_id
        self.cluster_id_mismatch = ""
        if context.rules.is_restored_separately(reply.hello):
            self.cluster_id_mismatch = f"node {self._node_id}: {RESTORED_SEPARATELY}"
        elif peer_cluster_id not in {0, context.rules.cluster_id}:
            self.cluster_id_mismatch = (
                f"node {self._node_id} at {context.address(self._node_id)} belongs to cluster "
                f"{peer_cluster_id:016x}, but this node to cluster "
                f"{context.rules.cluster_id:016x}: one of them was first started without --peers, "
                "or on the data directory of another cluster or another restore; stop the one that "
                "you do not need"
            )
        if self.cluster_id_mismatch:
            context.warn(self.cluster_id_mismatch)
        if reply.code in {raft.HELLO_UNREACHABLE, raft.HELLO_COPY, raft.HELLO_CONFLICT}:
            context.warn(reply.message)
        if reply.code != raft.HELLO_OK:
            self._set_problem(reply.message, is_rejected=True)
            return False
        if not peer_cluster_id:
            self._set_problem(STILL_STARTING.message, is_rejected=True)
            return False
        result = context.rules.check_hello(reply.hello, is_leader=context.local_node.is_leader)
        if result.code != raft.HELLO_OK:
            self._set_problem(result.message, is_rejected=True)
        return result.code == raft.HELLO_OK
