"""Forwarding of changes to the leader. A follower never retries one that may have arrived."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from kvstore._generated import kv
from kvstore.kvd.mvcc import command_results
from kvstore.kvd.service import forwarding
from kvstore.kvd.service.forwarding import LeaderForwarder
from kvstore.kvd.service.kv_service import KvService
from kvstore.kvd.service.limits import Limit, reached_counts
from rpcgen_py import DeferredReply, RpcError
from rpcgen_py.errors import RemoteSystemError
from rpcgen_py.runtime.errors import ConnectionLostError, NotSentError, ReplyTimeout
from tests.kvstore.changes import put_op, txn_op
from tests.kvstore.cluster import eventually
from tests.kvstore.kvd.limits.page import documented
from tests.kvstore.kvd.service.calls import PROCEDURES, REPLICATED, arguments, header
from tests.kvstore.kvd.service.fake_node import (
    FakeMemberCalls,
    FakeNode,
    call_service,
    client_of,
    forwarded_results,
    policy_item,
)

pytestmark = pytest.mark.core

COMMON_RESULT = command_results.rejection_result(kv.KV_LEASE_UNKNOWN, "the leader's log says no")
"""A result that any change can have."""


def two_nodes() -> tuple[FakeNode, FakeNode, FakeMemberCalls, KvService]:
    """Return a leader, a follower, the calls between them, and the follower's service."""
    leader, follower = FakeNode(1), FakeNode(2)
    leader.result = COMMON_RESULT
    member_calls = FakeMemberCalls({1: KvService(leader)})
    return (
        leader,
        follower,
        member_calls,
        KvService(follower, LeaderForwarder(follower, member_calls)),
    )


@pytest.mark.parametrize("procedure", PROCEDURES)
async def test_only_changes_are_forwarded(procedure: str) -> None:
    leader, follower, member_calls, service = two_nodes()
    reply = await call_service(service, procedure, head=header(deadline_ms=20_000))
    assert follower.proposals == []
    if procedure not in REPLICATED:
        assert (member_calls.calls, reply.header.node_id) == ([], 2)
        return
    ((node_id, _, packed, deadline_ms),) = member_calls.calls
    (arg,), _ = PROCEDURES[procedure].unpack_args(packed, 0, len(packed), len(packed))
    assert (node_id, arg.header.hops) == (1, 1)
    assert arg.header.trace_id != bytes(16)
    assert 10_000 < deadline_ms <= 20_000
    assert reply.header.node_id == 1
    assert reply.result.code == kv.KV_LEASE_UNKNOWN
    assert len(leader.proposals) == 1


@pytest.mark.parametrize("policy", ["", '[[allow]]\noperations = ["write"]'], ids=["open", "rules"])
async def test_leader_learns_whose_session_it_is(policy: str, tmp_path: Path) -> None:
    leader, follower, member_calls, service = two_nodes()
    if policy:
        leader.policy = follower.policy = policy_item(policy, revision=5)
        service.follow_policy()
        member_calls.services[1].follow_policy()
    put = arguments("KV_PUT", head=header(session=8, session_opened=7, sequence=1))
    for node in (service, member_calls.services[1]):
        for address in ("tcp://127.0.0.1:0", f"unix://{tmp_path}/s"):
            async with client_of(node, address) as client:
                await client.KV_PUT(put)
    callers = [command.origin.caller for command, _ in leader.proposals]
    assert callers[:2] == callers[2:]
    assert len({0, *callers}) == 3


UNCERTAIN_ERRORS: list[tuple[RpcError, int]] = [
    (ConnectionLostError("reset"), kv.KV_NO_QUORUM),
    (ReplyTimeout("no reply"), kv.KV_DEADLINE),
]


@pytest.mark.parametrize(("error", "code"), UNCERTAIN_ERRORS, ids=["lost", "timed-out"])
async def test_possibly_sent_change_is_not_retried(error: RpcError, code: int) -> None:
    _, _, member_calls, service = two_nodes()
    member_calls.error = error
    reply = await call_service(service, "KV_PUT")
    result = reply.result
    assert (result.code, result.error.executed) == (code, kv.KV_EXECUTED_UNKNOWN)
    assert result.error.unreachable == (kv.kv_node(1, "host1:9001"),)
    assert len(member_calls.calls) == 1


@pytest.mark.parametrize("results", [b"", b"\0" * 7, b"\xff" * 400])
async def test_invalid_reply_leaves_result_unknown(results: bytes) -> None:
    _, _, member_calls, service = two_nodes()
    member_calls.results = results
    reply = await call_service(service, "KV_PUT")
    assert reply.result.code == kv.KV_FAILED
    assert reply.result.error.executed == kv.KV_EXECUTED_UNKNOWN


async def test_leader_whose_service_fails_has_taken_the_call(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The follower would send a call again that was not taken, although it may be in the log."""
    service, reply = KvService(FakeNode(1)), DeferredReply()
    reply.set_exception(RemoteSystemError())
    monkeypatch.setattr(KvService, "KV_PUT", lambda *_: reply)
    packed = PROCEDURES["KV_PUT"].pack_args(arguments("KV_PUT"))
    with pytest.raises(RemoteSystemError):
        await forwarded_results(service, PUT_NUMBER, packed, 60_000)


async def test_unsent_change_goes_to_next_leader() -> None:
    _, follower, member_calls, service = two_nodes()
    third = FakeNode(3, leader=3)
    third.result = COMMON_RESULT
    member_calls.services[3] = KvService(third)
    member_calls.error = NotSentError("connection refused")

    def start_election() -> None:
        if len(member_calls.calls) == 2:
            follower.leader_id = None
            asyncio.get_running_loop().call_later(0.05, finish_election)

    def finish_election() -> None:
        follower.leader_id = 3
        member_calls.error = None

    member_calls.on_call = start_election
    reply = await call_service(service, "KV_PUT")
    assert [node_id for node_id, *_ in member_calls.calls] == [1, 1, 3]
    assert reply.header.node_id == 3


async def test_change_that_the_leader_does_not_know_is_refused() -> None:
    _, _, member_calls, service = two_nodes()
    member_calls.error = NotSentError("node 1 does not accept calls now")
    member_calls.feature_level = lambda _: 1
    result = (await call_service(service, "KV_INCREMENT")).result
    assert (result.code, result.error.executed) == (kv.KV_UNSUPPORTED, kv.KV_EXECUTED_NO)
    assert len(member_calls.calls) == 1


async def test_new_leader_executes_pending_change() -> None:
    _, follower, member_calls, service = two_nodes()
    follower.leader_id = None
    follower.result = COMMON_RESULT
    asyncio.get_running_loop().call_later(0.05, setattr, follower, "leader_id", 2)
    reply = await call_service(service, "KV_PUT")
    assert (reply.header.node_id, member_calls.calls) == (2, [])


@pytest.mark.timed
@pytest.mark.parametrize("leader", [None, 1])
async def test_no_quorum_error_lists_unreachable_nodes(leader: int | None) -> None:
    _, follower, member_calls, service = two_nodes()
    follower.leader_id = leader
    follower.unreachable = {1, 3}
    member_calls.error = NotSentError("connection refused")
    async with client_of(service) as client:
        loop = asyncio.get_running_loop()
        start = loop.time()
        reply = await client.KV_PUT(arguments("KV_PUT", head=header(deadline_ms=300)))
        assert loop.time() - start < 0.3
    error = reply.result.error
    assert (reply.result.code, error.executed) == (kv.KV_NO_QUORUM, kv.KV_EXECUTED_NO)
    assert [node.id for node in error.unreachable] == [1]  # node 3 is not a voter
    assert "host1:9001" in error.message
    assert "repair" not in error.message
    assert error.message.startswith(
        "no quorum; cannot reach node 1 at" if leader is None else "node 2 cannot reach the leader"
    )


@pytest.mark.parametrize("connections", [1, 10])
async def test_excess_calls_wait_until_their_deadline(connections: int) -> None:
    total_limit, connection_limit = documented("forwarded_calls")
    limit = min(total_limit, connections * connection_limit)
    _, follower, _, service = two_nodes()
    follower.leader_id = None
    before = reached_counts[Limit.FORWARDED_CALLS]
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(client_of(service)) for _ in range(connections)]
        args = arguments("KV_PUT", head=header(deadline_ms=60_000))
        calls = [asyncio.ensure_future(clients[i % connections].KV_PUT(args)) for i in range(limit)]
        await eventually(lambda: service.forwarder.pending == limit)
        assert reached_counts[Limit.FORWARDED_CALLS] == before
        calls.append(asyncio.ensure_future(clients[0].KV_PUT(args)))
        late = (await clients[0].KV_PUT(arguments("KV_PUT", head=header(deadline_ms=100)))).result
        assert (late.code, late.error.executed) == (kv.KV_DEADLINE, kv.KV_EXECUTED_NO)
        await eventually(lambda: reached_counts[Limit.FORWARDED_CALLS] == before + 2)
        assert service.forwarder.pending == limit
        follower.leader_id = 1
        assert {reply.result.code for reply in await asyncio.gather(*calls)} == {COMMON_RESULT.code}
        assert service.forwarder.pending == 0


PUT_NUMBER = PROCEDURES["KV_PUT"].number


@pytest.mark.parametrize(
    ("procedure_number", "packed"),
    [
        (0, b""),
        (PROCEDURES["KV_GET"].number, arguments("KV_GET").to_xdr()),  # not a change
        (99, b""),
        (PUT_NUMBER, b""),
        (PUT_NUMBER, arguments("KV_PUT").to_xdr()[:-4]),
        (PUT_NUMBER, arguments("KV_PUT").to_xdr() + b"\0\0\0\0"),
    ],
)
async def test_invalid_forwarded_call_is_ignored(procedure_number: int, packed: bytes) -> None:
    leader = FakeNode(1)
    assert await forwarded_results(KvService(leader), procedure_number, packed, 1000) is None
    assert leader.proposals == []


async def test_too_long_forwarded_call_is_rejected() -> None:
    leader, _, member_calls, _ = two_nodes()
    codec = PROCEDURES["KV_TXN"]
    txn = txn_op(*[put_op(b"k", bytes(kv.KV_VALUE_MAX))] * 4)
    packed = codec.pack_args(arguments("KV_TXN", head=header(hops=1), txn=txn))
    results = await forwarded_results(member_calls.services[1], codec.number, packed, 1000)
    assert results is not None
    reply, _ = codec.unpack_result(results, 0, len(results), 1 << 20)
    assert reply.result.code == kv.KV_TOO_LARGE
    assert leader.proposals == []


async def test_silent_leader_is_abandoned_after_election() -> None:
    _, follower, member_calls, service = two_nodes()

    member_calls.forward = lambda *_: lambda: True  # the leader is frozen
    async with client_of(service) as client:
        args = arguments("KV_PUT", head=header(deadline_ms=60_000))
        pending = asyncio.ensure_future(client.KV_PUT(args))
        await eventually(lambda: service.forwarder.pending)
        follower.unreachable = {1}
        done, _ = await asyncio.wait([pending], timeout=5 * forwarding.CHECK_INTERVAL)
        assert not done  # the leader may only be slow
        follower.leader_id = 3
        reply = await pending
    code, executed = reply.result.code, reply.result.error.executed
    assert (code, executed) == (kv.KV_NO_QUORUM, kv.KV_EXECUTED_UNKNOWN)


@pytest.mark.parametrize(
    ("is_sent", "code", "executed"),
    [(True, kv.KV_DEADLINE, kv.KV_EXECUTED_UNKNOWN), (False, kv.KV_NO_QUORUM, kv.KV_EXECUTED_NO)],
)
async def test_call_to_frozen_leader_ends_at_its_deadline(
    is_sent: bool, code: int, executed: int
) -> None:
    _, _, member_calls, service = two_nodes()
    member_calls.forward = lambda *_: lambda: is_sent
    result = (await call_service(service, "KV_PUT", head=header(deadline_ms=100))).result
    assert (result.code, result.error.executed) == (code, executed)
    assert service.forwarder.pending == 0


async def test_waiting_connections_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarding, "MAX_CALLS", 1)
    _, follower, member_calls, service = two_nodes()
    follower.leader_id = None
    async with client_of(service) as first, client_of(service) as second:
        calls = []
        for client, key in [(first, b"first")] * 4 + [(second, b"second")]:
            args = arguments("KV_PUT", head=header(deadline_ms=60_000), put=put_op(key, b""))
            calls.append(asyncio.ensure_future(client.KV_PUT(args)))
            await eventually(lambda: service.requests.call_count == len(calls))
        follower.leader_id = 1
        await asyncio.gather(*calls)
    is_second = [b"second" in packed for _, _, packed, _ in member_calls.calls]
    assert is_second == [False, False, True, False, False]


async def test_former_leader_waits_until_a_member_knows_the_term() -> None:
    member, node, member_calls, _ = two_nodes()
    node.term = member.term + 1
    waiting = asyncio.create_task(LeaderForwarder(node, member_calls).wait_for_term(1, 50.0))
    await eventually(lambda: len(member_calls.calls) > 1)
    member.term = node.term
    await waiting
