"""Messages, calls and snapshots between members over real sockets."""

import asyncio
import itertools
import os
import time
from collections.abc import Callable, Coroutine, Sized
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest
from msgspec import structs

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.connection import PeerConnection, PeerCredentials
from kvstore.kvd.engine.cluster.peers.peers import ConnectionLog, MemberInfoSync, Peers
from kvstore.kvd.raft.messages import wrap
from rpcgen_py.lowlevel import TurnScheduler
from rpcgen_py.runtime.errors import AuthError, NotSentError, ReplyTimeout, RpcError
from rpcgen_py.runtime.transport.server.aio import stream as server_stream
from tests.kvstore.kvd import records
from tests.kvstore.kvd.engine.cluster.peers.fake_replicas import (
    ANNOUNCEMENT,
    CLUSTER,
    FORWARDED_PROGRAM,
    KEY,
    FakeReplica,
    MemberPair,
    PeerNode,
    info,
    listening_nodes,
    message,
    rules,
    wait_until,
)


async def test_messages_arrive_in_order(members: MemberPair) -> None:
    first, second = members
    for start in range(0, 3000, 100):
        for index in range(start, start + 100):
            first.connections.send(message(2, index))
        await asyncio.sleep(0)
    for index in range(3000, 3006):
        first.connections.send(message(2, index, os.urandom(1 << 20)))
    for index in range(3006, 12000):
        first.connections.send(message(2, index))
    await wait_until(lambda: len(second.replica.messages) == 12000)
    assert [message.previous_index for message in second.replica.messages] == [*range(12000)]
    assert not first.replica.unreachable


async def test_message_with_foreign_sender_is_ignored(members: MemberPair) -> None:
    first, second = members
    first.connections.send(message(2, index=5, from_=3))
    first.connections.send(message(2, index=6))
    await wait_until(lambda: second.replica.messages)
    assert [message.previous_index for message in second.replica.messages] == [6]


async def test_member_that_cannot_be_answered_is_not_active(members: MemberPair) -> None:
    first, second = members
    with patch.object(PeerConnection, "open", side_effect=OSError("a firewall")):
        second.connections.on_hello(structs.replace(first.rules.hello(), incarnation=0))
        await wait_until(lambda: not second.is_connected_to(1))
        disconnected_at = time.monotonic_ns()
        first.connections.send(message(2, index=5))
        await wait_until(lambda: second.replica.messages)
        assert second.connections.last_active(1) < disconnected_at
        # Each of the two knows that the other is running, and which direction fails.
        await wait_until(lambda: "a firewall; check its --adv" in second.connections.problem(1))
        await wait_until(lambda: "does not connect to this node" in first.connections.problem(2))
        assert second.connections.is_partitioned(1)
    await wait_until(lambda: second.connections.last_active(1) > disconnected_at)


@pytest.mark.logs_traceback("LookupError: on purpose")
async def test_member_reconnects_after_unexpected_error(caplog: pytest.LogCaptureFixture) -> None:
    async with listening_nodes(1, 2) as nodes:
        with patch.object(PeerConnection, "open", side_effect=LookupError("on purpose")):
            for node in nodes:
                node.join(CLUSTER, *(member.rules.local_info for member in nodes))
            await wait_until(lambda: "node 2: unexpected error on the connection" in caplog.text)
        await wait_until(lambda: nodes[0].is_connected_to(2))


async def test_peers_can_stop_without_having_started() -> None:
    """This happens if the node fails before it is ready."""
    peers, tasks = Peers(rules(1), PeerCredentials(KEY), time.monotonic_ns), asyncio.all_tasks()
    peers.attach(FakeReplica())
    await peers.stop()
    assert asyncio.all_tasks() == tasks


async def test_limit_on_callers_does_not_apply_to_members(third: PeerNode) -> None:
    """A node that lags accepts callers that are not in its log, but only so many."""
    third.join(CLUSTER, third.rules.local_info, structs.replace(info(2), address=""))
    hello, peers = structs.replace(third.rules.hello(), address=""), third.connections
    last = 4 + raft.MEMBERS_MAX
    for node_id in range(4, last + 1):
        peers.on_hello(structs.replace(hello, node=node_id))
    assert peers.problem(last - 1) != "it is not a member"
    assert peers.problem(last) == "it is not a member"
    async with listening_nodes(2) as (moved,):
        peers.on_hello(moved.rules.hello())
        assert peers.address(2) == moved.rules.local_info.address


async def test_advertise_is_not_blamed_while_members_connect() -> None:
    async with listening_nodes(1, 2) as (first, second):
        second.join(CLUSTER, first.rules.local_info, second.rules.local_info)
        with patch("time.monotonic_ns", return_value=time.monotonic_ns()):
            second.connections.on_hello(first.rules.hello())
            assert second.connections.problem(1) == "still connecting"


async def test_stopped_member_does_not_count_as_running(members: MemberPair) -> None:
    first, second = members
    await second.close()
    await wait_until(lambda: not first.is_connected_to(2))
    await wait_until(lambda: not first.connections.is_partitioned(2))
    assert "--advertise" not in first.connections.problem(2)


def test_snapshot_message_cannot_travel_without_content() -> None:
    with pytest.raises(KeyError):
        wrap(ANNOUNCEMENT)


async def test_messages_to_stalled_member_are_dropped() -> None:
    first, second = await PeerNode(1).open(), await PeerNode(2).open()
    is_flowing = asyncio.Event()
    is_flowing.set()
    relays: list[asyncio.StreamWriter] = []

    async def copy_bytes(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        while data := await source.read(1 << 16):
            await is_flowing.wait()
            sink.write(data)
            await sink.drain()
        sink.close()

    async def relay(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        relays.append(sink)
        with suppress(OSError):  # one side has closed the connection
            replies, node_writer = await asyncio.open_connection("localhost", second.port)
            directions = copy_bytes(source, node_writer), copy_bytes(replies, sink)
            await asyncio.gather(*directions, return_exceptions=True)
            node_writer.transport.abort()
        sink.transport.abort()
        relays.remove(sink)

    async with await asyncio.start_server(relay, "localhost", 0) as server:
        port = server.sockets[0].getsockname()[1]
        second.rules.local_info = structs.replace(
            second.rules.local_info, address=f"localhost:{port}"
        )
        for node in (first, second):
            node.join(CLUSTER, first.rules.local_info, second.rules.local_info)
        await wait_until(lambda: not first.connections.problem(2))
        is_flowing.clear()
        for index in range(100):
            first.connections.send(message(2, index, bytes(1 << 20)))
            await asyncio.sleep(0)
        await wait_until(lambda: 2 in first.replica.unreachable)
        is_flowing.set()
        await wait_until(lambda: second.replica.messages)
        await asyncio.sleep(0.5)  # until all messages that were not dropped have arrived
        assert len(second.replica.messages) < 30  # of 100
        await first.close()
        await second.close()
        await wait_until(lambda: not relays)


async def forward(
    caller: PeerNode, arguments: bytes = b"", *, to: int = 2, program: int = FORWARDED_PROGRAM
) -> bytes:
    """Forward a call of procedure 6 to another member."""
    future: asyncio.Future[bytes | RpcError] = asyncio.get_running_loop().create_future()
    caller.connections.calls.forward(to, program, 6, arguments, 60, future.set_result)
    results = await future
    if isinstance(results, RpcError):
        raise results
    return results


def query(caller: PeerNode, seconds: float = 60) -> Coroutine[Any, Any, bytes]:
    """Call procedure 6 of node 2."""
    return caller.connections.calls.query(2, FORWARDED_PROGRAM, 6, b"", seconds)


async def test_forwarded_call_returns_result(members: MemberPair) -> None:
    first, second = members
    assert await query(first) == b"done"  # waits for the connection
    assert await forward(first, b"args") == b"done"
    procedure, arguments, deadline_ms = second.replica.calls[1]
    assert (procedure, arguments) == (6, b"args")
    assert 30_000 <= deadline_ms < 60_000
    calls = [forward(first, b"%d" % index) for index in range(200)]
    assert await asyncio.gather(*calls) == [b"done"] * 200


async def test_failed_forwarding_reports_whether_call_was_sent(members: MemberPair) -> None:
    first, second = members
    second.replica.results = None
    with pytest.raises(NotSentError):
        await query(first)
    with pytest.raises(NotSentError):
        await forward(first)
    with pytest.raises(NotSentError):
        await forward(first, program=4)  # the node does not serve it
    second.replica.delay = 30
    with pytest.raises(ReplyTimeout):
        await query(first, seconds=0.1)
    with pytest.raises(NotSentError):
        await forward(first, to=9)  # there is no such member
    call = asyncio.create_task(forward(first))
    await wait_until(lambda: len(second.replica.calls) == 4)
    await second.close()
    with pytest.raises(RpcError) as raised:
        await call
    assert raised.value.executed == "unknown"
    with pytest.raises(NotSentError):
        await forward(first)


async def test_abandoned_calls_do_not_pile_up(members: MemberPair) -> None:
    """Never let the event loop run, so that the leader reads nothing."""
    first, _ = members
    await query(first)
    calls = first.connections.calls

    def forward_and_abandon(arguments: bytes) -> None:
        calls.forward(2, FORWARDED_PROGRAM, 6, arguments, 60, lambda _: None)()

    with pytest.raises(NotSentError, match="is not keeping up with calls"):  # noqa: PT012
        for _ in range(50):
            forward_and_abandon(bytes(4_000_000))
    forward_and_abandon(b"small")


def make_chunk(offset: int, data: bytes, total: int) -> raft.snapshot_chunk:
    return raft.snapshot_chunk(
        1, ANNOUNCEMENT, snapshot_id=7, offset=offset, total=total, data=data
    )


async def test_snapshot_chunks_arrive_in_order(members: MemberPair) -> None:
    first, second = members
    data = os.urandom(2_000_001)
    replies: list[raft.snapshot_progress | None] = []
    for offset in range(0, len(data), 250_000):
        first.connections.calls.send(
            2, make_chunk(offset, data[offset : offset + 250_000], len(data)), replies.append
        )
    assert replies == []  # `send` never calls back synchronously
    first.connections.send(message(2, index=1))  # is not queued behind the chunks
    await wait_until(lambda: second.replica.messages)
    await wait_until(lambda: len(replies) == 9)
    assert bytes(second.chunk_receiver.data) == data
    ends = [*range(250_000, 2_000_001, 250_000), 2_000_001]
    assert [reply and reply.offset for reply in replies] == ends
    assert second.chunk_receiver.chunks[0].announced == ANNOUNCEMENT


async def has_to_take_turns(send: Callable[[], object], received: Sized) -> bool:
    """Send a burst of calls to a slow server. Return whether they queue for a turn."""
    total, times = len(received) + 500, itertools.count(step=0.005)
    with (
        patch.object(server_stream, "monotonic", lambda: next(times)),
        patch.object(
            TurnScheduler, "wait_for_turn", autospec=True, side_effect=TurnScheduler.wait_for_turn
        ) as wait_for_turn,
    ):
        for _ in range(500):
            send()
        await wait_until(lambda: len(received) == total)
    return bool(wait_for_turn.called)


async def test_raft_messages_do_not_take_turns(members: MemberPair) -> None:
    first, second = members
    send = partial(first.connections.send, message(2))
    assert not await has_to_take_turns(send, second.replica.messages)


async def test_forwarded_calls_take_turns_but_snapshots_do_not(members: MemberPair) -> None:
    """Both use the same connection, so send calls before and after a snapshot."""
    first, second = members
    calls, replies = first.connections.calls, list[object]()
    send_call = partial(calls.forward, 2, FORWARDED_PROGRAM, 6, b"", 60, replies.append)
    send_chunk = partial(calls.send, 2, make_chunk(0, b"x", 1), replies.append)
    assert await has_to_take_turns(send_call, second.replica.calls)
    assert not await has_to_take_turns(send_chunk, second.chunk_receiver.chunks)
    assert await has_to_take_turns(send_call, second.replica.calls)


async def test_stranger_cannot_skip_the_turns(members: MemberPair) -> None:
    service = members[1].service
    context: Any = SimpleNamespace(state={})
    chunk = raft.snapshot_chunk(1, ANNOUNCEMENT, snapshot_id=7, offset=0, total=1, data=b"x")
    with pytest.raises(AuthError):
        service.RAFT_MESSAGE(wrap(message(2)), context)
    with pytest.raises(AuthError):
        service.RAFT_ALIVE(context)
    with pytest.raises(AuthError):
        await service.RAFT_SNAPSHOT(chunk, context)
    assert context.state == {}


async def test_chunk_without_reply_is_reported(members: MemberPair) -> None:
    first, second = members
    replies: list[raft.snapshot_progress | None] = []
    # There is no member 9.
    first.connections.calls.send(9, make_chunk(0, b"", total=1), replies.append)
    assert replies == []
    await wait_until(lambda: replies == [None])
    second.chunk_receiver.is_replying = False
    first.connections.calls.send(2, make_chunk(0, b"x", total=1), replies.append)
    await wait_until(lambda: second.chunk_receiver.chunks)
    await second.close()
    await wait_until(lambda: replies == [None, None])
    first.connections.calls.send(2, make_chunk(0, b"x", total=1), replies.append)
    await wait_until(lambda: replies == [None, None, None])


async def test_node_without_members_replies_to_callers(
    members: MemberPair, third: PeerNode
) -> None:
    first, _ = members
    third.join(CLUSTER)  # its log is empty
    first.members = {**first.members, 3: third.rules.local_info}
    await wait_until(lambda: first.is_connected_to(3) and third.is_connected_to(1))
    first.connections.send(message(3, index=1))
    third.connections.send(message(1, index=2, from_=3))
    await wait_until(lambda: third.replica.messages and first.replica.messages)


async def test_connections_survive_replay_of_old_log(members: MemberPair, third: PeerNode) -> None:
    first, second = members
    infos = first.rules.local_info, second.rules.local_info, third.rules.local_info
    for node in (first, second):
        node.members = {info.node: info for info in infos}
        node.state.highest_member = 3
    third.join(CLUSTER, *infos)  # the members that its peers reported when it joined
    await wait_until(lambda: third.is_connected_to(1) and third.is_connected_to(2))
    # The third node's log begins with node 1 as the only member, at an old address.
    third.members = {1: structs.replace(first.rules.local_info, address="old:1")}
    third.state.highest_member = 1
    third.connections.update()
    for node_id, node in ((1, first), (2, second)):
        assert not third.connections.problem(node_id)
        third.connections.send(message(node_id, index=5, from_=3))
        await wait_until(lambda node=node: node.replica.messages)
    await first.close()
    await first.open()
    first.join(CLUSTER, *infos)
    await wait_until(lambda: not third.connections.problem(1))  # the old address is not used
    third.state.highest_member = 2  # node 2 was added, and then removed
    third.connections.update()
    assert third.connections.problem(2) == "it is not a member"


async def test_member_without_cluster_is_starting(members: MemberPair, third: PeerNode) -> None:
    first, _ = members
    first.members[3] = third.rules.local_info
    first.connections.update()
    await wait_until(lambda: first.connections.is_partitioned(3))
    assert first.connections.problem(3) == "it is still starting"


async def test_seed_that_reads_its_log_causes_no_warning(
    third: PeerNode, caplog: pytest.LogCaptureFixture
) -> None:
    """The seed is a member that was added while the third node was down."""
    async with listening_nodes(4) as (seed,):
        seed.rules.has_log = True
        hello = seed.rules.hello = Mock(wraps=seed.rules.hello)
        third.seeds = [seed.rules.local_info.address]
        third.join(CLUSTER, third.rules.local_info)
        await wait_until(lambda: hello.call_count > 2)  # each handshake has two
    assert "--peers names" not in caplog.text


@pytest.mark.parametrize(
    ("is_member", "advice"), [(False, "keep both directories"), (True, "after a restore or repair")]
)
async def test_seed_of_another_cluster_causes_warning(
    third: PeerNode, caplog: pytest.LogCaptureFixture, advice: str, *, is_member: bool
) -> None:
    async with listening_nodes(4) as (seed,):
        seed.rules.join_cluster(CLUSTER + 1, dict)
        third.seeds = [seed.rules.local_info.address]
        third.join(CLUSTER, third.rules.local_info, *[seed.rules.local_info] * is_member)
        await wait_until(lambda: "--peers names node 4" in caplog.text)
    assert advice in caplog.text


async def test_unknown_members_are_found_through_seed(members: MemberPair, third: PeerNode) -> None:
    """Replace all known members while the third node is down, and give it a new address."""
    first, second = members
    first.members[3] = second.members[3] = third.rules.local_info
    first.state.highest_member = second.state.highest_member = 3
    await third.close()
    third.port = 0
    await third.open()
    third.seeds = [first.rules.local_info.address]
    first.replica.reported_membership = raft.membership(
        index=9,
        members=records.members(1, 2, 3),
        infos=(first.rules.local_info, second.rules.local_info),
    )
    third.replica.is_in_doubt = True
    third.join(CLUSTER, third.rules.local_info)
    third.state.highest_member = 0  # so the others may have been added later
    await wait_until(lambda: third.connections.last_active(1) and third.connections.last_active(2))


async def test_removed_node_learns_of_its_removal(members: MemberPair, third: PeerNode) -> None:
    first, _ = members
    third.seeds = [first.rules.local_info.address]
    first.state.highest_member, first.replica.is_leader = 3, True
    third.join(CLUSTER, third.rules.local_info)
    third.state.highest_member = 0
    await wait_until(lambda: third.replica.memberships)
    assert first.connections.last_active(3) is None


async def test_leader_updates_member_infos_in_log(members: MemberPair) -> None:
    first, second = members
    local_info, moved_info = (
        first.rules.local_info,
        structs.replace(second.rules.local_info, address="elsewhere:1"),
    )
    first.members = {
        1: structs.replace(local_info, directory_id=bytes(16)),
        2: moved_info,
    }
    await asyncio.sleep(0.15)  # three keepalive intervals
    assert not first.replica.proposed_infos  # it is not the leader
    first.replica.is_leader = second.replica.is_leader = True
    await wait_until(lambda: local_info in first.replica.proposed_infos)
    first.members = {**first.members, 1: local_info}
    await wait_until(lambda: second.rules.local_info in first.replica.proposed_infos)
    first.members = {**first.members, 2: second.rules.local_info}
    await asyncio.sleep(0.1)  # until no proposal is in flight
    count = len(first.replica.proposed_infos)
    await asyncio.sleep(0.15)  # three keepalive intervals
    assert len(first.replica.proposed_infos) == count
    assert not second.replica.proposed_infos  # its own list is correct


def leader_info_sync(*infos: raft.member_info) -> tuple[MemberInfoSync, FakeReplica]:
    """Return the parts of node 1, which leads a cluster with these other members."""
    leader_rules, replica = rules(1), FakeReplica()
    leader_rules.join_cluster(
        CLUSTER, lambda: {member.node: member for member in (info(1), *infos)}
    )
    replica.is_leader = True
    return MemberInfoSync(leader_rules, replica), replica


async def test_directory_id_in_log_is_never_replaced() -> None:
    info_sync, replica = leader_info_sync(info(2), info(3))
    info_sync.update_info(info(2, directory_id=b"x" * 16))
    info_sync.update_info(moved_info := info(3, port=8000))
    info_sync.sync()
    await wait_until(lambda: replica.proposed_infos)
    assert replica.proposed_infos == [moved_info]


async def test_stop_cancels_update_of_member_info() -> None:
    info_sync, replica = leader_info_sync(info(2))
    commit = asyncio.get_running_loop().create_future()
    replica.propose_conf_change = propose = Mock(return_value=commit)
    info_sync.update_info(info(2, port=8000))
    info_sync.sync()
    await wait_until(lambda: propose.called)
    await info_sync.stop()
    assert commit.cancelled()


SECOND = 1_000_000_000


def test_persistent_problem_and_recovery_are_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    connection_log = ConnectionLog()
    for now in range(60):
        connection_log.update(2, "cannot be reached (no route)" if now < 30 else "", now * SECOND)
        # Node 3 recovers before its problem would be logged.
        connection_log.update(3, "cannot be reached (refused)" if now < 5 else "", now * SECOND)
    assert caplog.messages == [
        "node 2 cannot be reached (no route), for 10 s now",
        "node 2 has recovered after 30 s",
    ]
