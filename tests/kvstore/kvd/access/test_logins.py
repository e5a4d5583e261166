"""The connections over which a node accepts a login."""

from typing import Any
from unittest.mock import Mock

import pytest

from kvstore._generated import admin, kv
from kvstore.kvd.access.policy import Policy
from kvstore.kvd.service.admin import AdminService
from kvstore.kvd.service.in_process_calls import HEADER
from kvstore.kvd.service.kv_service import KvService
from rpcgen_py.runtime.programs.context import Identity, Peer, ProcessCredentials
from rpcgen_py.runtime.protocol.server_call import Call, ServerConnection
from tests.kvstore.kvd.access.accounts import ACCOUNTS
from tests.kvstore.kvd.service.fake_node import FakeNode, outage_of

pytestmark = pytest.mark.core

LOOPBACK = Peer("tcp", "127.0.0.1")


async def log_in(service: KvService, peer: Peer) -> Any:
    """Return the result of a login with the right password."""
    node: Any = FakeNode()
    admin_service = AdminService(outage_of(node), b"", service.recent_changes, service.log_in)
    admin_service.serve(node, operations=Mock())
    method = admin_service.ADMIN_LOGIN
    procedure, caller = admin.ADMIN_V1.ADMIN_LOGIN, Identity(0, peer)
    call = Call(ServerConnection(peer), procedure, method, bytes(4), caller, args=(), limit=0)
    return (await method(admin.admin_login_args(HEADER, "app", "secret"), call)).result


@pytest.mark.parametrize(
    ("peer", "is_accepted"),
    [
        (LOOPBACK, True),
        (Peer("unix", process=ProcessCredentials(pid=1, uid=4321, gid=4321)), True),
        (Peer("tcp", "192.0.2.9", encrypted=True), True),
        (Peer("tcp", "192.0.2.9"), False),
        (Peer("udp", "127.0.0.1"), False),
    ],
)
async def test_login_needs_a_private_connection(peer: Peer, is_accepted: bool) -> None:
    result = await log_in(KvService(FakeNode(), policy=Policy(accounts=ACCOUNTS)), peer)
    if is_accepted:
        assert result.ok.principal == "app"
    else:
        assert (result.code, "needs TLS" in result.error.message) == (kv.KV_DENIED, True)


async def test_starting_node_does_not_deny_a_login() -> None:
    node = FakeNode()
    assert "has no accounts" in (await log_in(KvService(node), LOOPBACK)).error.message
    assert (await log_in(KvService(outage_of(node)), LOOPBACK)).code == kv.KV_UNAVAILABLE
