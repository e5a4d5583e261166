"""Two processes on copies of one data directory, and nodes that have lost part of their log."""

import tracemalloc
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
from msgspec import structs

from kvstore.kvd._generated import raft
from tests.kvstore.kvd.engine.cluster.peers.fake_replicas import (
    CLUSTER,
    MemberPair,
    PeerNode,
    connected_members,
    message,
    wait_until,
)

ThreeMembers = tuple[PeerNode, PeerNode, PeerNode]


@pytest.fixture
@asynccontextmanager
async def three_members() -> AsyncIterator[ThreeMembers]:
    """Yield three members that are connected to each other. Their clocks run twice as fast."""
    async with connected_members(1, 2, 3, clock_speed=2) as (first, second, third):
        yield first, second, third


def all_connected(nodes: list[PeerNode]) -> bool:
    return not any(
        node.connections.problem(peer.id) for node in nodes for peer in nodes if node is not peer
    )


@asynccontextmanager
async def copy_of(node: PeerNode, *others: PeerNode) -> AsyncIterator[PeerNode]:
    """Start another process on a copy of a node's directory, at a different address."""
    copy = PeerNode(node.id, directory_id=node.directory_id)
    copy.incarnation = node.incarnation + 100
    await copy.open()
    copy.join(CLUSTER, node.rules.local_info, *[other.rules.local_info for other in others])
    try:
        yield copy
    finally:
        await copy.close()


async def test_copy_is_rejected_and_reported(three_members: ThreeMembers) -> None:
    first, second, third = three_members
    # One member has no connection to the copy, but learns of it from another member.
    async with copy_of(third, first) as copy:
        await wait_until(lambda: "copy of its data directory" in copy.connections.problem(1))
        for member in three_members:
            await wait_until(
                lambda member=member: (
                    copy.rules.local_info.address
                    in member.connections.duplicate_members().get(3, "")
                )
            )
        copy.connections.send(message(1, from_=3))
        second.connections.send(message(3, index=5, from_=2))
        await wait_until(lambda: third.replica.messages)
    assert not first.replica.messages
    assert not copy.replica.messages
    for member in three_members:
        await wait_until(lambda member=member: not member.connections.duplicate_members())


async def test_copy_replaces_stopped_node(three_members: ThreeMembers) -> None:
    first, second, third = three_members
    async with copy_of(third, first, second) as copy:
        await wait_until(lambda: copy.connections.problem(1) and copy.connections.problem(2))
        await third.close()
        await wait_until(
            lambda: not copy.connections.problem(1) and not copy.connections.problem(2)
        )
        for member in (first, second):  # as if the leader had recorded it in the log
            member.members = {**member.members, 3: copy.rules.local_info}
        await third.open()
        third.join(CLUSTER, first.rules.local_info, second.rules.local_info, third.rules.local_info)
        await wait_until(lambda: "copy of its data directory" in third.connections.problem(1))
        await wait_until(lambda: not first.connections.problem(3))
        first.connections.send(message(3, index=5))
        await wait_until(lambda: copy.replica.messages)
        assert not third.replica.messages


async def test_copy_is_accepted_after_node_stops(
    three_members: ThreeMembers, caplog: pytest.LogCaptureFixture
) -> None:
    first, second, third = three_members
    async with copy_of(third, first, second) as copy:
        for member in (first, second):
            await wait_until(
                lambda member=member: "copy of its" in copy.connections.problem(member.id)
            )
        await copy.close()
        await third.close()
        caplog.clear()
        await copy.open()
        copy.join(CLUSTER, first.rules.local_info, second.rules.local_info, copy.rules.local_info)
        await wait_until(lambda: all_connected([first, second, copy]))
        assert not copy.connections.duplicate_members()
    assert "already runs" not in caplog.text


async def test_restarted_node_displaces_copy(three_members: ThreeMembers) -> None:
    first, second, third = three_members
    await third.close()
    async with copy_of(third, first, second) as copy:
        await wait_until(
            lambda: not copy.connections.problem(1) and not first.connections.problem(3)
        )
        await third.open()
        third.join(CLUSTER, first.rules.local_info, second.rules.local_info, third.rules.local_info)
        await wait_until(lambda: "copy of its data directory" in copy.connections.problem(1))
        await wait_until(
            lambda: not third.connections.problem(1) and not first.connections.problem(3)
        )
        copy.connections.send(message(1, index=4, from_=3))
        third.connections.send(message(1, index=5, from_=3))
        first.connections.send(message(3, index=6))
        await wait_until(lambda: first.replica.messages and third.replica.messages)
        assert [message.previous_index for message in first.replica.messages] == [5]
        assert not copy.replica.messages


async def test_copy_is_detected_through_other_members(three_members: ThreeMembers) -> None:
    first, second, third = three_members
    await first.close()
    await first.open()
    # There is no connection between the first node and the third.
    third.members = {node: info for node, info in third.members.items() if node != 1}
    third.state.highest_member = 3
    third.connections.update()
    unreachable_info = structs.replace(third.rules.local_info, address="localhost:1")
    first.join(CLUSTER, first.rules.local_info, second.rules.local_info, unreachable_info)
    await wait_until(lambda: not first.connections.problem(2))
    async with copy_of(third, first) as copy:
        await wait_until(lambda: "copy of its data directory" in copy.connections.problem(1))


async def do_nothing(_: ThreeMembers) -> None:
    pass


async def restart_second_member(three_members: ThreeMembers) -> None:
    """Restart a member, which must then learn the state of all members again."""
    _, second, _ = three_members
    await second.close()
    await second.open()
    second.join(CLUSTER, *[member.rules.local_info for member in three_members])
    await wait_until(lambda: not second.connections.problem(1))


@pytest.mark.parametrize("meanwhile", [do_nothing, restart_second_member])
@pytest.mark.parametrize(
    ("before", "after", "is_missing"),
    [
        # Each pair is the newest term and committed entry on the node's disk.
        ((3, 90), (3, 90), False),
        ((3, 90), (4, 95), False),
        ((3, 90), (3, 89), True),
        ((3, 90), (2, 90), True),
        ((3, 90), (1, 0), True),
    ],
)
async def test_node_notices_lost_entries(
    three_members: ThreeMembers,
    before: tuple[int, int],
    after: tuple[int, int],
    meanwhile: Callable[[ThreeMembers], Awaitable[None]],
    *,
    is_missing: bool,
) -> None:
    _, _, third = three_members
    third.replica.persisted = before
    await third.close()
    await third.open()
    # The node reports its log position as soon as it connects.
    third.join(CLUSTER, *[member.rules.local_info for member in three_members])
    await wait_until(lambda: not third.connections.problem(1) and not third.connections.problem(2))
    await third.close()
    await meanwhile(three_members)
    third.replica.persisted = after
    await third.open()
    third.join(CLUSTER, *[member.rules.local_info for member in three_members])
    await wait_until(lambda: not third.connections.problem(2))
    assert set(third.replica.missing) == ({before} if is_missing else set())


async def test_reports_about_unknown_nodes_are_dropped(members: MemberPair) -> None:
    member, _ = members
    tracemalloc.start()
    try:
        for first in range(1000, 30_000, raft.MEMBERS_MAX):
            node_ids = range(first, first + raft.MEMBERS_MAX)
            reports = [
                raft.member_gossip(node_id, incarnation=1, term=1, index=1, copy="")
                for node_id in node_ids
            ]
            member.connections.gossip.merge(2, raft.gossip(reports))
        current_bytes, _ = tracemalloc.get_traced_memory()
        assert current_bytes < 1 << 20
    finally:
        tracemalloc.stop()
