"""The calls of raft.x that a connection may make after each outcome of its handshake."""

from contextlib import suppress
from inspect import isawaitable
from typing import Any
from unittest.mock import patch

import pytest
from msgspec import structs

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.handshake import ClusterKeyMismatchError, Initiator, Responder
from kvstore.kvd.raft.messages import wrap
from rpcgen_py.errors import AuthError, RemoteSystemError
from tests.kvstore.kvd.engine.cluster.peers.fake_replicas import (
    ANNOUNCEMENT,
    CLUSTER,
    KEY,
    MemberPair,
    PeerNode,
    message,
    rules,
)
from tests.kvstore.kvd.service.plain_call import PlainCall

CHUNK = raft.snapshot_chunk(1, ANNOUNCEMENT, 1, 0, 0, b"")
MEMBER_CALLS = {p.name for p in raft.RAFT_V2.procedures if p.number} - {"RAFT_HELLO", "RAFT_PROVE"}


async def shake_hands(node: PeerNode, hello: raft.hello, *, is_probe: bool = False) -> Any:
    """Return the context of a connection whose caller has proved that it holds the key."""
    context: Any = PlainCall()
    initiator = Initiator(KEY, hello, listener=None if is_probe else node.rules.hello())
    reply = await node.service.RAFT_HELLO(hello, context)
    await node.service.RAFT_PROVE(initiator.verify_responder(reply), context)
    return context


async def accepted_calls(members: MemberPair, context: Any) -> set[str]:
    """Make each call at the second member, and return the names of those that it accepts."""
    first, second = members
    arguments = {
        "RAFT_MESSAGE": [wrap(message(2))],
        "RAFT_SNAPSHOT": [CHUNK],
        "RAFT_FORWARD": [raft.forwarded_call(5, 6, 1000, b"")],
        "RAFT_HEALTH_CHECK": [raft.health_check(0, 0)],
        "RAFT_GOSSIP": [first.connections.gossip.report()],
    }
    names = set()
    for name in MEMBER_CALLS:
        with suppress(AuthError):
            if isawaitable(
                reply := getattr(second.service, name)(*arguments.get(name, ()), context)
            ):
                await reply
            names.add(name)
    return names


@pytest.mark.parametrize(
    ("changes", "is_probe", "calls"),
    [
        ({}, False, MEMBER_CALLS),
        ({}, True, set()),
        ({"cluster_id": CLUSTER + 1}, False, set()),
        # A rejected node of this cluster may ask whether it has been removed.
        ({"directory_id": b"x" * raft.DIRECTORY_ID_SIZE}, False, {"RAFT_MEMBERSHIP"}),
    ],
    ids=["member", "probe", "other cluster", "other directory"],
)
async def test_handshake_decides_the_calls(
    members: MemberPair, changes: dict[str, Any], is_probe: bool, calls: set[str]
) -> None:
    first, second = members
    hello = structs.replace(first.rules.hello(), **changes)
    context = await shake_hands(second, hello, is_probe=is_probe)
    assert await accepted_calls(members, context) == calls


async def test_no_call_is_accepted_before_the_proof(members: MemberPair) -> None:
    first, second = members
    assert not await accepted_calls(members, PlainCall())
    context = await shake_hands(second, first.rules.hello())
    await second.service.RAFT_HELLO(first.rules.hello(), context)  # it starts a new handshake
    assert not await accepted_calls(members, context)


async def test_displaced_incarnation_loses_its_connection(members: MemberPair) -> None:
    first, second = members
    context = await shake_hands(second, first.rules.hello())
    with patch.object(second.connections.gossip, "is_accepted", return_value=False):
        assert await accepted_calls(members, context) == {"RAFT_MEMBERSHIP"}


async def test_snapshot_with_foreign_sender_is_rejected(members: MemberPair) -> None:
    first, second = members
    context = await shake_hands(second, first.rules.hello())
    chunk = structs.replace(CHUNK, announced=structs.replace(ANNOUNCEMENT, from_=3))
    with pytest.raises(RemoteSystemError):
        await second.service.RAFT_SNAPSHOT(chunk, context)
    assert not second.chunk_receiver.chunks


def test_node_with_another_key_gets_no_proof() -> None:
    hello = rules(1).hello()
    reply = Responder(b"another key").reply_to_hello(hello, rules(2).hello())
    with pytest.raises(ClusterKeyMismatchError):
        Initiator(KEY, hello).verify_responder(reply)
