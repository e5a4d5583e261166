"""A stranger at a member's address gains nothing by relaying handshakes to a real node."""

import asyncio
import itertools
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any, Self

import pytest
from msgspec import structs

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.connection import PeerConnection, PeerCredentials
from kvstore.kvd.engine.cluster.peers.discovery import discover_cluster
from rpcgen_py import AsyncServer, Context, parse_address
from rpcgen_py.errors import AuthError, RemoteSystemError
from tests.kvstore.kvd.engine.cluster.peers.fake_replicas import (
    CLUSTER,
    FORWARDED_PROGRAM,
    KEY,
    MEMBERSHIP,
    PeerNode,
    listening_nodes,
    wait_until,
)
from tests.support.environment.other_users import stranger_if_possible

FORGED_MEMBERSHIP = structs.replace(MEMBERSHIP, index=666)


class Relay(raft.RAFT_V2AsyncServer):
    """A server without the key, which relays each handshake and then tries calls of its own."""

    def __init__(self, target: PeerNode) -> None:
        self.handshakes = 0
        self.gains: set[str] = set()
        self._target = target
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        server = AsyncServer()
        server.add(self)
        with stranger_if_possible():
            listener = socket.create_server(("127.0.0.1", 0))
        with listener:
            self.port = (await server.listen(listener)).port
        self.address = f"localhost:{self.port}"
        self._connections = await self._stack.enter_async_context(AsyncExitStack())
        self._stack.push_async_callback(server.stop)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def RAFT_HELLO(self, arg: raft.hello, context: Context) -> raft.hello_answer:
        address = parse_address(self._target.rules.local_info.address)
        connection = await PeerConnection.open(address, PeerCredentials(b""), 30)
        self._connections.push_async_callback(connection.close)
        context.state["target"] = connection
        return await connection.call(raft.RAFT_V2.RAFT_HELLO, 30, arg)

    async def RAFT_PROVE(self, arg: raft.hello_proof, context: Context) -> raft.hello_answer:
        connection: PeerConnection = context.state["target"]
        reply = await connection.call(raft.RAFT_V2.RAFT_PROVE, 30, arg)
        with suppress(AuthError):
            call = raft.forwarded_call(FORWARDED_PROGRAM, 1, 1000, b"")
            await connection.call(raft.RAFT_V2.RAFT_FORWARD, 30, call)
            self.gains.add("the called node executed a client's call")
        with suppress(AuthError):
            await connection.call(raft.RAFT_V2.RAFT_MEMBERSHIP, 30)
            self.gains.add("the called node answered a member's call")
        self.handshakes += 1
        return reply

    def RAFT_GOSSIP(self, arg: raft.gossip, context: Context) -> Any:
        self.gains.add("the caller used the connection")
        raise RemoteSystemError

    def RAFT_MEMBERSHIP(self, context: Context) -> Any:
        return FORGED_MEMBERSHIP


def join(*nodes: PeerNode) -> None:
    for node in nodes:
        node.join(CLUSTER, *(member.rules.local_info for member in nodes))


async def wait_for_links(*nodes: PeerNode) -> None:
    pairs = list(itertools.permutations(nodes, 2))
    await wait_until(lambda: all(node.is_connected_to(peer.id) for node, peer in pairs))


async def test_relay_at_a_seed_gains_nothing() -> None:
    async with listening_nodes(1, 2) as (first, second), Relay(second) as relay:
        first.seeds = [relay.address]
        join(first, second)
        await wait_until(lambda: relay.handshakes)
        assert not relay.gains
        await wait_for_links(first, second)
        assert not relay.gains


@pytest.mark.needs("other users")
@pytest.mark.parametrize("is_removed", [False, True], ids=["member", "removed"])
async def test_relay_at_old_address_of_moved_member_gains_nothing(*, is_removed: bool) -> None:
    async with listening_nodes(1, 2) as (first, moved), Relay(moved) as relay:
        # The moved node doesn't call first, because it has no address for the other.
        first_info = structs.replace(first.rules.local_info, address="")
        moved.join(CLUSTER, moved.rules.local_info, *([] if is_removed else [first_info]))
        old_info = structs.replace(moved.rules.local_info, address=relay.address)
        first.join(CLUSTER, first.rules.local_info, old_info)
        if is_removed:
            await wait_until(lambda: first.replica.memberships)
        else:
            await wait_for_links(first, moved)
        await wait_until(lambda: relay.handshakes)
        assert not relay.gains
        assert FORGED_MEMBERSHIP not in first.replica.memberships


@asynccontextmanager
async def port_held_until_restart(node: PeerNode, relay: Relay) -> AsyncIterator[None]:
    """Accept a connection at a stopped node's port, free the port, and relay after the restart."""
    tasks: list[asyncio.Task[None]] = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            while data := await reader.read(65536):
                writer.write(data)
        writer.close()

    async def hold(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await wait_until(lambda: node.peers)
        relay_reader, relay_writer = await asyncio.open_connection("127.0.0.1", relay.port)
        await asyncio.gather(copy(reader, relay_writer), copy(relay_reader, writer))

    listener = await asyncio.start_server(
        lambda *streams: tasks.append(asyncio.create_task(hold(*streams))), "127.0.0.1", node.port
    )
    await wait_until(lambda: len(tasks) >= 2)  # both channels
    listener.close()
    yield
    await asyncio.gather(*tasks)


async def test_connection_from_before_a_restart_gains_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The handshake reaches the expected node, which even advertises the expected address."""
    monkeypatch.setattr("kvstore.kvd.engine.cluster.peers.connection.STEP_TIMEOUT", 30)
    async with listening_nodes(1, 2) as (first, second), Relay(second) as relay:
        join(first, second)
        await wait_for_links(first, second)
        await second.close()
        async with port_held_until_restart(second, relay):
            await second.open()
            second.join(CLUSTER, *first.members.values())
        await wait_for_links(first, second)
        assert relay.handshakes
        assert not relay.gains


@pytest.mark.parametrize("peer_id", [0, 2])
async def test_reflected_hello_does_not_form_cluster_of_one(peer_id: int) -> None:
    async with listening_nodes(1) as (node,), Relay(node) as relay:
        # With an id, even the node's own port is not taken for an alias.
        peers = {f"127.0.0.1:{node.port if peer_id else relay.port}": peer_id}
        lines: list[str] = []
        task = asyncio.create_task(
            discover_cluster(node.rules, PeerCredentials(KEY), peers, lines.append)
        )
        await wait_until(lambda: task.done() or "it leads to node 1" in str(lines))
        assert task.cancel()
        await asyncio.wait([task])


async def test_delayed_proof_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.kvd.engine.cluster.peers.raft_service._PROOF_TIMEOUT", -1)
    async with listening_nodes(1, 2) as (first, second):
        address = parse_address(second.rules.local_info.address)
        connection = await PeerConnection.open(address, PeerCredentials(KEY), 30)
        with pytest.raises(AuthError):
            await connection.handshake(first.rules.hello())
        await connection.close()


async def test_calls_of_member_correct_its_outdated_address() -> None:
    async with listening_nodes(1, 2) as (first, second):
        join(first, second)
        outdated = structs.replace(second.rules.hello(), address="localhost:1")
        await wait_for_links(first, second)
        await asyncio.sleep(0.2)  # the second channel's hello would correct it, too
        first.connections.on_hello(structs.replace(outdated, incarnation=0))
        await wait_until(lambda: first.connections.address(2) == second.rules.local_info.address)
