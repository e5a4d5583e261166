"""Gets on the fast path, which share ReadIndex rounds, and gets that need the slow path."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest

from kvstore._generated import admin, kv
from kvstore.cluster_key import admin_proof as compute_proof
from kvstore.kvd.access.policy import parse_policy
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.mvcc.versioned_store import VersionedStore
from kvstore.kvd.service.admin import AdminService
from kvstore.kvd.service.fast_path import MAX_PENDING
from kvstore.kvd.service.kv_service import KvService
from rpcgen_py import AsyncServer, connect_async
from tests.kvstore.changes import as_command, put
from tests.kvstore.cluster import eventually
from tests.kvstore.kvd.service.calls import Calls, arguments, header
from tests.kvstore.kvd.service.fake_node import (
    FakeNode,
    FakeReadIndex,
    outage_of,
    policy_item,
    serving,
)

pytestmark = pytest.mark.core

ONLY_A = '[[allow]]\noperations = ["read"]\nprefixes = ["a"]\n'


class Server:
    """A service with two keys, whose reads wait for rounds that the test controls."""

    def __init__(self, policy: str = "", **options: Any) -> None:
        self.keys = VersionedStore()
        for key in (b"a", b"b"):
            self.put(key, b"old")
        self.node = FakeNode()
        self.node.state_machine.get = self.keys.get  # type: ignore[method-assign]
        self.reads = self.node.shared_reads = FakeReadIndex(self.keys.get)
        options |= {"policy": parse_policy(policy)} if policy else {}
        self.service = KvService(self.node, **options)

    def put(self, key: bytes, value: bytes) -> None:
        self.keys.apply(as_command(put(key, value)))

    @property
    def fast_gets(self) -> int:
        return self.service.requests.fast_gets

    async def wait_for_calls(self, count: int) -> None:
        """Wait until exactly `count` calls are in progress."""
        await eventually(lambda: self.service.requests.under_way == count)

    @asynccontextmanager
    async def clients(self, count: int = 1) -> AsyncIterator[list[Calls]]:
        """Yield clients that have made their first get, which takes the slow path."""
        async with AsyncExitStack() as stack:
            (address,) = await stack.enter_async_context(serving(self.service))
            connections = [await connect_async(address) for _ in range(count)]
            for connection in connections:
                await stack.enter_async_context(connection)
            clients = [Calls(kv.KV_V1, connection) for connection in connections]
            assert [await value(client) for client in clients] == [b"old"] * count
            yield clients


async def value(client: Calls, key: bytes = b"a", **fields: Any) -> bytes | int | None:
    """Return the value of a key, None if the key does not exist, or the code of an error."""
    result = (await client.KV_GET(arguments("KV_GET", key=key, **fields))).result
    if isinstance(result, kv.kv_get_result_default):
        return result.code
    return result.item.value if isinstance(result, kv.kv_get_result_KV_OK) else None


@pytest.mark.parametrize("consistency", [kv.KV_LEASE, kv.KV_SERIALIZABLE])
@pytest.mark.parametrize("may_read", [True, False])
async def test_get_without_a_round_is_fast_if_the_node_may_read(
    consistency: int, may_read: bool
) -> None:
    server, head = Server(), header(consistency=consistency)
    server.reads.is_single_node = may_read
    async with server.clients() as (client,):
        assert [await value(client, head=head) for _ in range(3)] == [b"old"] * 3
    assert server.fast_gets == (2 if may_read else 0)


async def test_lease_get_on_a_follower_waits_for_a_round() -> None:
    server, head = Server(), header(consistency=kv.KV_LEASE)
    async with server.clients() as (client,):
        assert await value(client, head=head) == b"old"
        server.node.leader_id = 2
        pending_get = asyncio.create_task(value(client, head=head))
        await server.wait_for_calls(1)
        server.put(b"a", b"new")
        server.reads.start_round()
        server.reads.finish_round()
        assert await pending_get == b"new"
    assert server.fast_gets == 1


async def test_new_policy_applies_to_gets_without_a_round() -> None:
    server, head = Server(), header(consistency=kv.KV_SERIALIZABLE)
    server.reads.is_single_node = True
    async with server.clients() as (client,):
        assert [await value(client, b"b", head=head) for _ in range(2)] == [b"old"] * 2
        server.node.policy = policy_item(ONLY_A, revision=9)
        server.service.follow_policy()
        assert await value(client, b"b", head=head) == kv.KV_DENIED
    assert server.fast_gets == 1


async def test_outage_ends_the_fast_path() -> None:
    server = Server()
    async with server.clients() as (client,):
        pending_get = asyncio.create_task(value(client))
        await server.wait_for_calls(1)
        server.service.leave(outage_of(server.node))
        server.reads.start_round()
        server.reads.finish_round()
        assert [await pending_get, await value(client)] == [kv.KV_UNAVAILABLE] * 2


async def test_get_does_not_join_a_started_round() -> None:
    server = Server()
    async with server.clients(2) as (first_client, second_client):
        first = asyncio.create_task(value(first_client))
        await server.wait_for_calls(1)
        server.reads.start_round()
        server.put(b"a", b"new")  # the round started earlier, and does not confirm this revision
        second = asyncio.create_task(value(second_client))
        await server.wait_for_calls(2)
        assert server.reads.request_count == 2, "the second get joined the round that had started"
        server.reads.finish_round()
        assert await first == b"new"
        assert not second.done()
        server.reads.start_round()
        server.reads.finish_round()
        assert await second == b"new"
        assert server.fast_gets == 2


async def test_concurrent_gets_share_a_round() -> None:
    server = Server()
    async with server.clients() as (client,):
        gets = [asyncio.create_task(value(client, key)) for key in (b"a", b"b", b"missing")]
        await server.wait_for_calls(3)
        assert server.reads.request_count == 1
        server.reads.start_round()
        server.reads.finish_round()
        assert await asyncio.gather(*gets) == [b"old", b"old", None]
        assert server.fast_gets == 3


async def test_large_replies_of_a_round_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.kvd.service.fast_path.MAX_REPLY_BYTES", 1500)
    server = Server()
    async with server.clients() as (client,):
        server.put(b"a", bytes(1000))
        gets = [asyncio.create_task(value(client)) for _ in range(5)]
        await server.wait_for_calls(5)
        server.reads.start_round()
        server.reads.finish_round()
        assert await asyncio.gather(*gets) == [bytes(1000)] * 5
        assert server.fast_gets == 2


async def test_rejected_gets_take_the_slow_path() -> None:
    server = Server()
    async with server.clients() as (client,):
        pending_get = asyncio.create_task(value(client))
        await server.wait_for_calls(1)
        server.reads.start_round()
        server.reads.finish_round(NodeError(kv.KV_DEADLINE, "no replies"))
        assert await pending_get == b"old"
        server.reads.error = NodeError(kv.KV_NO_QUORUM, "there is no leader")
        assert await value(client) == b"old"
        assert server.fast_gets == 0
        assert server.service.requests.under_way == 0


async def test_rules_are_checked_for_each_key() -> None:
    server = Server(ONLY_A)
    async with server.clients() as (client,):
        assert await value(client, b"b") == kv.KV_DENIED
        pending_get = asyncio.create_task(value(client))
        await server.wait_for_calls(1)
        server.reads.start_round()
        server.reads.finish_round()
        assert await pending_get == b"old"
        assert server.fast_gets == 1


@pytest.mark.parametrize(("namespace", "own_key"), [(b"", b"d"), (b"other", b"f")])
async def test_fast_path_serves_exactly_the_readable_keys(namespace: bytes, own_key: bytes) -> None:
    server = Server(
        f'{ONLY_A}[[allow]]\noperations = ["write"]\nkeys = ["w"]\n'
        '[[allow]]\noperations = ["read"]\nkeys = ["d"]\nnamespaces = [""]\n'
        '[[allow]]\noperations = ["read"]\nkeys = ["f"]\nnamespaces = ["other"]\n'
    )
    server.reads.is_single_node = True
    head = header(name_space=namespace)
    async with server.clients() as (client,):
        await value(client, head=head)  # the node learns this header
        for key in b"`\xff", b"a", b"a\xff", b"b", b"c\xff", b"d", b"d\0", b"f", b"f\0", b"w":
            is_readable, fast_gets = key.startswith(b"a") or key == own_key, server.fast_gets
            assert (await value(client, key, head=head) != kv.KV_DENIED) == is_readable, key
            assert server.fast_gets - fast_gets == is_readable, key


async def test_new_policy_applies_to_pending_gets() -> None:
    server = Server(ONLY_A)
    async with server.clients() as (client,):
        pending_get = asyncio.create_task(value(client))
        await server.wait_for_calls(1)
        server.reads.start_round()
        only_b = ONLY_A.replace('["a"]', '["b"]')
        server.node.policy = policy_item(only_b, revision=9)
        server.service.follow_policy()
        server.reads.finish_round()
        assert await pending_get == kv.KV_DENIED
        assert await value(client) == kv.KV_DENIED
        assert await value(client, b"b") == b"old"
        assert server.fast_gets == 0


async def test_number_of_pending_gets_is_limited() -> None:
    server = Server()
    async with server.clients(9) as clients:  # with 60 gets each, together more than MAX_PENDING
        gets = [asyncio.create_task(value(client)) for client in clients for _ in range(60)]
        await eventually(lambda: sum(get.done() for get in gets) == len(gets) - MAX_PENDING)
        assert server.reads.request_count == 1
        server.reads.start_round()
        server.reads.finish_round()
        assert await asyncio.gather(*gets) == [b"old"] * len(gets)
        assert server.fast_gets == MAX_PENDING


async def test_single_node_answers_gets_immediately() -> None:
    server = Server()
    server.reads.is_single_node = True
    async with server.clients() as (client,):
        # Build the arguments once. That is slow, and each call's timeout would run meanwhile.
        get = arguments("KV_GET", key=b"a")
        replies = await asyncio.gather(*(client.KV_GET(get) for _ in range(2 * MAX_PENDING)))
        assert {reply.result.item.value for reply in replies} == {b"old"}
        assert server.fast_gets > MAX_PENDING
        assert server.service.requests.under_way == 0


async def test_operator_can_give_up_its_rights() -> None:
    server, key, nonce = Server(ONLY_A), bytes(range(32)), bytes(32)
    server.reads.is_single_node = True
    rpc = AsyncServer()
    rpc.add(server.service)
    service = server.service
    rpc.add(AdminService(outage_of(server.node), key, service.recent_changes, service.log_in))
    async with rpc, await connect_async(str(await rpc.listen("tcp://127.0.0.1:0"))) as connection:
        client, operator = Calls(kv.KV_V1, connection), Calls(admin.ADMIN_V1, connection)
        challenge = await operator.ADMIN_CHALLENGE()
        assert await operator.ADMIN_PROVE(
            admin.admin_proof(nonce, compute_proof(key, challenge, nonce, "tcp"))
        )
        assert await value(client, b"b") == b"old"
        await operator.ADMIN_CHALLENGE()  # a new challenge revokes the previous proof
        assert await value(client, b"b") == kv.KV_DENIED


@pytest.mark.timed
async def test_slow_get_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    server = Server(slow_request=0.5)
    async with server.clients() as (client,):
        pending_get = asyncio.create_task(value(client))
        await server.wait_for_calls(1)
        await asyncio.sleep(0.6)
        server.reads.start_round()
        server.reads.finish_round()
        assert await pending_get == b"old"
        (line,) = caplog.messages
        assert int(line.partition("after ")[2].split()[0]) >= 600


async def test_get_ends_when_client_disconnects() -> None:
    server = Server()
    async with server.clients() as (client,):
        pending_get = asyncio.create_task(value(client))
        await server.wait_for_calls(1)
        pending_get.cancel()
    server.reads.start_round()
    server.reads.finish_round()
    assert server.service.requests.under_way == 0


async def test_stopping_server_answers_pending_gets() -> None:
    server, loop = Server(), asyncio.get_running_loop()
    async with AsyncExitStack() as stack:
        async with serving(server.service) as (address,):
            connection = await stack.enter_async_context(await connect_async(address))
            client = Calls(kv.KV_V1, connection)
            assert await value(client) == b"old"
            pending_get = asyncio.create_task(value(client))
            await server.wait_for_calls(1)
            loop.call_later(0.05, server.reads.start_round)
            loop.call_later(0.05, server.reads.finish_round)
        assert await pending_get == b"old", "the server stopped without replying"
