"""Nodes in one process that talk over real sockets, with a fake in place of the replica.

The module also has helpers and Hypothesis strategies that create hello messages.
"""

import asyncio
import itertools
import os
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Self

from hypothesis import strategies as st

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.connection import PEER_RECORD_MAX, PeerCredentials
from kvstore.kvd.engine.cluster.peers.handshake import HandshakeRules
from kvstore.kvd.engine.cluster.peers.peers import Peers
from kvstore.kvd.engine.cluster.peers.raft_service import RaftService
from kvstore.kvd.engine.cluster.replica.interfaces import NO_CONTENT, HashedRange
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.raft.messages import Message
from rpcgen_py.runtime.transport.server.aio.server import AsyncServer
from tests.kvstore.kvd import records
from tests.kvstore.kvd.records import entry, members

KEY = bytes(range(32))
CLUSTER = 7
FORWARDED_PROGRAM = 5
"""The only RPC program whose calls the nodes forward to each other."""
MEMBERSHIP = raft.membership(index=9, members=members(1, 2), infos=())


ANNOUNCEMENT = raft.install_snapshot(2, 1, 1, raft.snapshot_metadata(7, 1, records.members(1, 2)))


def message(to: int, index: int = 0, data: bytes = b"", *, from_: int = 1) -> Message:
    entries = (entry(index + 1, data),) if data else ()
    return records.message(
        raft.append, to, from_, previous_term=1, previous_index=index, entries=entries
    )


class FakeReplica:
    """A fake node, and also its replica and their parts. It records the calls it gets."""

    # `NodeInterface` names classes for these two, not interfaces that a fake could have.
    replica: Any
    maintenance: Any

    def __init__(self) -> None:
        self.replica = self.maintenance = self.local_membership = self
        self.messages: list[Message] = []
        self.unreachable: list[int] = []
        self.calls: list[tuple[int, bytes, int]] = []
        self.results: bytes | None = b"done"
        self.delay = 0.0
        self.persisted = (1, 0)
        """The newest term and committed entry on its disk."""
        self.missing: list[tuple[int, int]] = []
        self.is_leader = False
        self.is_in_doubt = False
        self.is_in_quorum = True
        self.reported_membership = MEMBERSHIP
        self.memberships: list[raft.membership] = []
        self.proposed_infos: list[raft.member_info] = []

    async def has_quorum(self, seconds: float) -> bool:
        return self.is_in_quorum

    def step(self, message: Message) -> None:
        self.messages.append(message)

    def describe(self) -> raft.membership:
        return self.reported_membership

    def compare(self, peer_membership: raft.membership) -> None:
        self.memberships.append(peer_membership)

    def persisted_position(self) -> tuple[int, int]:
        return self.persisted

    def check_log(self, term: int, index: int) -> None:
        persisted_term, persisted_index = self.persisted
        if term > persisted_term or index > persisted_index:
            self.missing.append((term, index))

    def fail(self, reason: str) -> None:
        raise AssertionError(reason)

    def report_unreachable(self, node: int) -> None:
        self.unreachable.append(node)

    def health_check(self, hashed_range: HashedRange) -> raft.health_report:
        content_hash = hashed_range.revision.to_bytes(32, "big")
        return raft.health_report(
            no_space="",
            slow_disk="",
            is_disk_hung=False,
            max_history=1 << 30,
            state=raft.HASH_DONE,
            hash=content_hash,
        )

    async def propose_conf_change(self, change: raft.conf_change, deadline: float) -> None:
        self.proposed_infos.append(raft.member_info.from_xdr(change.context))

    async def handle_forwarded_call(
        self, procedure: int, arguments: bytes, deadline_ms: int
    ) -> raft.forwarded_reply:
        self.calls.append((procedure, arguments, deadline_ms))
        await asyncio.sleep(self.delay)
        return raft.forwarded_reply(taken=self.results is not None, results=self.results or b"")


class FakeChunkReceiver:
    """A fake snapshot receiver that concatenates the chunks."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.chunks: list[raft.snapshot_chunk] = []
        self.is_replying = True

    def receive(
        self, chunk: raft.snapshot_chunk, callback: Callable[[raft.snapshot_progress], None]
    ) -> None:
        self.chunks.append(chunk)
        if chunk.offset == len(self.data):
            self.data += chunk.data
        progress = raft.snapshot_progress(chunk.snapshot_id, len(self.data))
        if self.is_replying:
            asyncio.get_running_loop().call_soon(callback, progress)


class PeerNode:
    """A node: a server on a free port, its handshake rules, and its connections to peers."""

    def __init__(self, node: int, *, directory_id: bytes | None = None, key: bytes = KEY) -> None:
        self.id = node
        self.directory_id = directory_id or os.urandom(16)
        self.key = key
        self.port = 0
        self.incarnation = 0
        self.replica = FakeReplica()
        self.chunk_receiver = FakeChunkReceiver()
        self.peers: Peers | None = None
        self.seeds: list[str] = []
        self.clock_speed = 1

    async def open(self, host: str = "localhost") -> Self:
        """Start listening. The port stays the same after a restart."""
        self.incarnation += 1
        self.server = AsyncServer(max_record=PEER_RECORD_MAX)
        address = (
            await self.server.listen(f"tcp://{host}:0")
            if not self.port
            else (await self.server.listen(f"tcp://{host}:{self.port}"))
        )
        self.port = address.port
        local_info = raft.member_info(
            node=self.id, address=f"localhost:{self.port}", directory_id=self.directory_id
        )
        self.rules = HandshakeRules(local_info, self.incarnation, os.urandom)
        self.service = RaftService(self.rules, self.key)
        self.server.add(self.service)
        return self

    def join(self, cluster_id: int, *infos: raft.member_info) -> None:
        """Become a member of a cluster, and connect to the others."""
        self.members = {info.node: info for info in infos}
        self.state = StateMachine()
        self.state.highest_member = max(self.members, default=0)
        self.rules.join_cluster(cluster_id, lambda: self.members, lambda: self.state)
        credentials = PeerCredentials(self.key)
        self.peers = Peers(
            self.rules,
            credentials,
            lambda: self.clock_speed * time.monotonic_ns(),
            keepalive=0.05,
            seeds=self.seeds,
        )
        self.peers.attach(self.replica)
        self.service.serve(
            self.replica,
            self.peers,
            self.chunk_receiver,
            {FORWARDED_PROGRAM: self.replica.handle_forwarded_call},
        )
        self.peers.start()

    @property
    def connections(self) -> Peers:
        assert self.peers is not None
        return self.peers

    def is_connected_to(self, node: int) -> bool:
        """Return whether this node has heard from `node`, and can send it Raft messages.

        Each direction has its own connection, and a message that is sent too early is dropped.
        """
        peers = self.connections
        return bool(peers.last_active(node)) and peers.feature_level(node) is not None

    async def close(self) -> None:
        if self.peers is not None:
            await self.peers.stop()
            self.peers = None
        await self.server.stop(grace=0)


async def wait_until(condition: Callable[[], object], seconds: float = 60.0) -> None:
    async with asyncio.timeout(seconds):
        while not condition():  # noqa: ASYNC110 (there is no event to wait for)
            await asyncio.sleep(0.005)


MemberPair = tuple[PeerNode, PeerNode]


@asynccontextmanager
async def listening_nodes(*node_ids: int) -> AsyncIterator[list[PeerNode]]:
    """Yield nodes that listen, but do not belong to a cluster yet."""
    nodes = [await PeerNode(node_id).open() for node_id in node_ids]
    try:
        yield nodes
    finally:
        for listening_node in nodes:
            await listening_node.close()


@asynccontextmanager
async def connected_members(*node_ids: int, clock_speed: int = 1) -> AsyncIterator[list[PeerNode]]:
    """Yield members that are connected to each other.

    Their clocks run at `clock_speed` times real time.
    """
    async with listening_nodes(*node_ids) as nodes:
        for node in nodes:
            node.clock_speed = clock_speed
            node.join(CLUSTER, *[member.rules.local_info for member in nodes])
        pairs = list(itertools.permutations(nodes, 2))
        await wait_until(lambda: all(node.is_connected_to(peer.id) for node, peer in pairs))
        replies: list[object] = [None]
        while replies == [None]:  # until the first member has its second connection, too
            replies.clear()
            nodes[0].connections.check(2, NO_CONTENT, replies.append)
            await wait_until(lambda: replies)
        yield nodes


def counting_bytes() -> Callable[[int], bytes]:
    """Return a deterministic stand-in for `os.urandom` that never repeats itself."""
    counter = itertools.count(1)
    return lambda size: next(counter).to_bytes(size)


def info(node: int, directory_id: bytes | None = None, port: int = 9000) -> raft.member_info:
    default_id = (
        bytes([node % 256]) * raft.DIRECTORY_ID_SIZE if directory_id is None else directory_id
    )
    return raft.member_info(node=node, address=f"localhost:{port + node}", directory_id=default_id)


def rules(node: int, *, directory_id: bytes | None = None, incarnation: int = 1) -> HandshakeRules:
    return HandshakeRules(info(node, directory_id), incarnation, counting_bytes())


U64 = st.integers(0, 2**64 - 1)

INFOS = st.builds(
    raft.member_info,
    node=U64,
    address=st.text("abc:0123", max_size=20),
    directory_id=st.binary(min_size=16, max_size=16),
)

HELLOS = st.builds(
    raft.hello,
    cluster_id=U64,
    node=U64,
    directory_id=st.binary(min_size=16, max_size=16),
    incarnation=U64,
    address=st.text("abc:0123", max_size=20),
    feature_low=st.integers(0, 9),
    feature_high=st.integers(0, 9),
    initial_members=st.lists(INFOS, max_size=3).map(tuple),
    expected=st.integers(0, 9),
    initial_policy=U64,
    applied=U64,
    terms=st.lists(st.builds(raft.term_start, U64, U64, U64, U64), max_size=3).map(tuple),
    has_quorum=st.booleans(),
    nonce=st.binary(min_size=32, max_size=32),
)

KEYS = st.binary(min_size=32, max_size=40)
