"""Lease reads by callers with restricted rights."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

import pytest

from kvstore._generated import kv
from kvstore.kvd.access.lease_rights import LeaseRights
from kvstore.kvd.access.policy import Operation, parse_policy
from kvstore.kvd.engine.cluster.node.node import Node
from tests.kvstore.changes import as_command, grant, put
from tests.kvstore.kvd.engine.cluster.node.single_node import error_codes, serving, soon
from tests.kvstore.kvd.service.calls import arguments, header
from tests.kvstore.kvd.service.plain_call import PlainCall

POLICY = '[[allow]]\noperations = ["read"]\nprefixes = ["own/"]\n'
RIGHTS = LeaseRights(parse_policy(POLICY)).rights(bytes([1]), Operation.READ)
OWN, FOREIGN = 1, 2


@pytest.fixture
def node(tmp_path: Path) -> AbstractAsyncContextManager[Node]:
    @asynccontextmanager
    async def with_leases() -> AsyncIterator[Node]:
        async with serving(tmp_path) as node:
            for command in (
                as_command(grant(OWN, ttl_ms=600_000)),
                as_command(grant(FOREIGN, ttl_ms=600_000)),
                as_command(put(b"own/a", lease=OWN)),
                as_command(put(b"own/b", lease=OWN), namespace=b"b"),
                as_command(put(b"own/c", lease=FOREIGN)),
                as_command(put(b"other", lease=FOREIGN)),
            ):
                await node.propose(command, soon())
            yield node

    return with_leases()


async def test_keys_of_foreign_lease_are_not_shown(node: Node) -> None:
    arg = arguments("KV_LEASE_TTL", lease=FOREIGN, keys=True)
    code, _ = await error_codes(node.lease_ttl(PlainCall(wait_deadline=soon()), arg, RIGHTS))
    assert code == kv.KV_DENIED


async def test_only_keys_in_callers_namespace_are_shown(node: Node) -> None:
    call = PlainCall(wait_deadline=soon(), header=header(name_space=b"b"))
    ok = await node.lease_ttl(call, arguments("KV_LEASE_TTL", lease=OWN, keys=True), RIGHTS)
    assert ok.keys == (kv.kv_lease_key(b"own/b"),)


async def test_foreign_lease_is_not_listed(node: Node) -> None:
    page = await node.lease_list(PlainCall(wait_deadline=soon()), 0, RIGHTS)
    assert [info.lease for info in page.leases] == [OWN]
