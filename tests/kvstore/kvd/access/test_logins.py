"""The connections over which a node accepts a login, and how long a login lasts."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from kvstore._generated import admin, kv
from kvstore.cluster_key import DEFAULT_USER
from kvstore.kvd.access.accounts import Authenticator
from kvstore.kvd.access.logins import ConnectionLogins
from kvstore.kvd.access.policy import Policy
from kvstore.kvd.mvcc.command_results import RequestError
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


def logins_and_call(name: str, peer: Peer = LOOPBACK) -> tuple[ConnectionLogins, Mock]:
    """Return the logins of a node whose account `name` has the password "secret", and a call."""
    logins = ConnectionLogins(Authenticator(b""))
    logins.set_accounts({name: ACCOUNTS["app"]})
    return logins, Mock(peer=peer, identity=Identity(0, peer))


async def test_default_account_needs_no_tls() -> None:
    logins, call = logins_and_call(DEFAULT_USER, Peer("tcp", "192.0.2.9"))
    identity = await logins.log_in(call, admin.admin_login_args(HEADER, DEFAULT_USER, "secret"))
    assert identity.principal == DEFAULT_USER


@pytest.mark.parametrize(("name", "password"), [("app", "wrong"), ("app", ""), ("web", "secret")])
async def test_wrong_login_gives_no_identity(name: str, password: str) -> None:
    logins, call = logins_and_call("app")
    with pytest.raises(RequestError, match="wrong name or password"):
        await logins.log_in(call, admin.admin_login_args(HEADER, name, password))
    call.connection.log_in.assert_not_called()


@pytest.mark.parametrize(
    ("accounts", "is_dropped"),
    [(ACCOUNTS, False), ({"app": ACCOUNTS["a.b-c_d"]}, True), ({}, True)],
    ids=["same", "changed", "removed"],
)
async def test_login_lasts_as_long_as_its_password(
    accounts: dict[str, str], is_dropped: bool
) -> None:
    logins, call = logins_and_call("app")
    identity = await logins.log_in(call, admin.admin_login_args(HEADER, "app", "secret"))
    call.connection.log_in.assert_called_once_with(identity)
    logins.set_accounts(accounts)
    await asyncio.sleep(0)
    assert call.connection.drop.called == is_dropped


async def test_guess_delays_all_connections_of_its_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.kvd.access.accounts.GUESS_INTERVAL", 3600)
    logins, _ = logins_and_call("app")

    async def log_in_from(host: str, port: int, password: str) -> None:
        peer = Peer("tcp", host, port, encrypted=True)
        call = Mock(peer=peer, identity=Identity(0, peer))
        await logins.log_in(call, admin.admin_login_args(HEADER, "app", password))

    with pytest.raises(RequestError, match="wrong name or password"):
        await log_in_from("192.0.2.1", 1000, "wrong")
    await log_in_from("192.0.2.2", 1000, "secret")
    monkeypatch.setattr("kvstore.kvd.access.accounts.LOGIN_TIMEOUT", 0.01)
    with pytest.raises(RequestError, match="too many logins") as raised:
        await log_in_from("192.0.2.1", 1001, "secret")
    assert raised.value.code == kv.KV_BUSY
