"""Recent changes by caller and by key: what is counted, how it is grouped, and who sees it."""

from typing import Any

import pytest
from prometheus_client import generate_latest

from kvstore._generated import admin
from kvstore.kvd.access.policy import parse_policy
from kvstore.kvd.api.monitoring.prometheus import NodeMetrics
from kvstore.kvd.mvcc.command_results import PutDone
from kvstore.kvd.service import recent_changes
from kvstore.kvd.service.forwarding import AUTHORIZED
from kvstore.kvd.service.kv_service import KvService
from kvstore.kvd.service.requests import AuthorizedIdentity
from rpcgen_py.runtime._generated.rpc_msg import auth_flavor
from rpcgen_py.runtime.programs.context import Identity, Peer, ProcessCredentials
from tests.kvstore.changes import delete_op, prefix, put_op, single, txn_op
from tests.kvstore.kvd.service.calls import arguments, header
from tests.kvstore.kvd.service.fake_node import FakeNode
from tests.kvstore.kvd.service.plain_call import PlainCall

pytestmark = pytest.mark.core

AUTH_NONE = auth_flavor.AUTH_NONE


def web_client(port: int) -> Identity:
    return Identity(AUTH_NONE, Peer("tcp", "192.0.2.7", port, certificate="CN=web"))


@pytest.fixture
def service(monkeypatch: pytest.MonkeyPatch) -> KvService:
    """Return a service with a frozen clock, so that no change ages out.

    Rates are averaged over `MAX_AGE` (10 seconds), so one change counts as 0.1 per second. A
    `viewer` of None may see everything.
    """
    monkeypatch.setattr(recent_changes, "monotonic", lambda: 0.0)
    node = FakeNode()
    node.result = PutDone(7, None)
    return KvService(node)


def make_change(
    service: KvService, caller: Identity, procedure: str = "KV_PUT", space: bytes = b"", **arg: Any
) -> None:
    args = arguments(procedure, head=header(name_space=space), **arg)
    getattr(service, procedure)(args, PlainCall(caller.peer, identity=caller))


def callers(changes: admin.admin_changes_ok) -> list[str]:
    return [row.caller for row in changes.callers]


def keys(changes: admin.admin_changes_ok) -> list[tuple[bytes, bytes]]:
    return [(row.name_space, row.prefix) for row in changes.keys]


async def test_small_rows_are_grouped(service: KvService) -> None:
    for number in range(40):
        make_change(service, web_client(number), put=put_op(b"app/users/%d" % number))
        make_change(service, web_client(7), put=put_op(b"jobs:%d" % number), space=b"team")
        make_change(
            service,
            Identity(AUTH_NONE, Peer("tcp", f"192.0.2.{number}")),
            put=put_op(b"%d" % number),
        )
    make_change(
        service,
        Identity(AUTH_NONE, Peer("tcp", "2001:db8::1", 9)),
        put=put_op(b"big", bytes(1 << 20)),
    )
    changes = await service.recent_changes(viewer=None)
    assert callers(changes) == [
        "CN=web at 192.0.2.7:7",
        "",
        "CN=web at 192.0.2.7",
        "[2001:db8::1]:9",
    ]
    assert keys(changes) == [(b"", b"app/users/"), (b"team", b"jobs:"), (b"", b""), (b"", b"big")]
    assert [row.changes_per_second for row in changes.keys] == [4.0, 4.0, 4.0, 0.1]
    assert changes.keys[3].bytes_per_second == round((1 << 20) / recent_changes.MAX_AGE, 1)


async def test_number_of_rows_is_limited(
    service: KvService,
) -> None:
    for number in range(2 * recent_changes.MAX_CHANGES):
        # A long key with many prefixes, some of which are common and some rare.
        name = b"/".join(b"%d" % (number % divisor) for divisor in range(2, 1000, 9))
        caller = Identity(AUTH_NONE, Peer("tcp", f"192.0.{number % 11}.{number % 256}", number))
        make_change(service, caller, put=put_op(name, bytes(number)), space=b"%d" % (number % 13))
    changes = await service.recent_changes(viewer=None)
    rate = sum(row.changes_per_second for row in changes.keys)
    assert rate == recent_changes.MAX_CHANGES / 0.001  # the window is at least 1 ms
    assert 0 < len(changes.callers) <= 20
    assert 0 < len(changes.keys) <= 20


async def test_transactions_and_deletes_count_each_key(service: KvService) -> None:
    make_change(service, web_client(1), "KV_TXN", txn=txn_op(put_op(b"a"), delete_op(single(b"b"))))
    make_change(service, web_client(1), "KV_DELETE", deletion=delete_op(prefix(b"directory/")))
    make_change(service, web_client(1), "KV_LEASE_KEEPALIVE")
    assert keys(await service.recent_changes(viewer=None)) == [
        (b"", b"a"),
        (b"", b"b"),
        (b"", b"directory/"),
    ]


async def test_forwarded_change_is_not_counted_again(service: KvService) -> None:
    make_change(service, AUTHORIZED, put=put_op(b"k"))
    assert keys(await service.recent_changes(viewer=None)) == []


async def test_local_callers_are_named(service: KvService) -> None:
    process = ProcessCredentials(pid=77, uid=1000, gid=1000)
    make_change(service, Identity(AUTH_NONE, Peer("unix", process=process)))
    make_change(service, Identity(AUTH_NONE, Peer("tcp", "127.0.0.1", 4001)))
    assert callers(await service.recent_changes(viewer=None)) == [
        "uid 1000 at host1 pid 77",
        "host1:4001",
    ]


async def test_policy_hides_keys_from_viewers(service: KvService) -> None:
    policy = '[[allow]]\noperations = ["read"]\ncertificates = ["CN=web"]\nprefixes = ["shop/"]\n'
    service.policy = parse_policy(policy)
    for key in (b"shop/1", b"bank/1"):
        make_change(
            service, AuthorizedIdentity(AUTH_NONE, Peer("tcp", "192.0.2.8", 5)), put=put_op(key)
        )
    assert keys(await service.recent_changes(viewer=None)) == [(b"", b"shop/1"), (b"", b"bank/1")]
    changes = await service.recent_changes(web_client(1))
    assert (keys(changes), changes.hidden_per_second) == ([(b"", b"shop/1")], 0.1)
    changes = await service.recent_changes(Identity(AUTH_NONE, Peer("tcp", "192.0.2.7", 4000)))
    assert (callers(changes), keys(changes), changes.hidden_per_second) == ([], [], 0.2)


async def test_metrics_contain_no_callers_or_keys(service: KvService) -> None:
    make_change(service, web_client(1), put=put_op(b"shop/1"))
    text = generate_latest(NodeMetrics(FakeNode(), service).registry)
    assert b"kvd_requests_total" in text
    assert b"shop" not in text
    assert b"192.0.2.7" not in text
