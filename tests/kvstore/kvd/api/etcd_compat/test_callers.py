"""Access control: which clients may call etcd's API."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from kvstore.kvd.access.accounts import TOKEN_SECONDS, Authenticator
from kvstore.kvd.access.policy import Policy, parse_policy
from kvstore.kvd.api.etcd_compat.callers import ApiAccess
from kvstore.kvd.api.etcd_compat.translation import ApiError, GrpcCode
from kvstore.kvd.service.kv_service import KvService
from rpcgen_py.runtime.programs.context import Peer
from tests.kvstore.cluster import fetch
from tests.kvstore.kvd.access.accounts import ACCOUNTS, Clock
from tests.kvstore.kvd.api.etcd_compat.fake_api import serving_api
from tests.kvstore.kvd.api.etcd_compat.grpc_calls import start_call
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiNode
from tests.kvstore.kvd.api.http.http2_client import connect_http2
from tests.kvstore.kvd.service.fake_node import FakeNode

LOOPBACK, NETWORK = "127.0.0.1", "192.0.2.1"
OTHER = "192.0.2.9"
LOCAL_PEER = Peer("tcp", LOOPBACK, port=9, local_host=LOOPBACK)
ACCOUNT = f'[[account]]\nname = "app"\npassword = "{ACCOUNTS["app"]}"\n'


@pytest.mark.parametrize(
    ("listen", "client", "server", "has_access"),
    [
        ([LOOPBACK], LOOPBACK, LOOPBACK, True),
        ([LOOPBACK], NETWORK, NETWORK, True),  # a program on the same host
        ([LOOPBACK], OTHER, NETWORK, False),
        ([NETWORK], OTHER, NETWORK, True),
        ([NETWORK], OTHER, "198.51.100.1", False),
        (["0.0.0.0"], OTHER, NETWORK, True),
        (["0.0.0.0"], "2001:db8::9", "2001:db8::1", False),
        (["0.0.0.0", "::"], "2001:db8::9", "2001:db8::1", True),
        ([], LOOPBACK, LOOPBACK, False),  # only Unix sockets
    ],
)
def test_clients_need_access_to_rpc_port(
    listen: list[str], client: str, server: str, has_access: bool
) -> None:
    access = ApiAccess(KvService(FakeNode()), frozenset(listen), needs_certificate=False)
    peer = Peer("tcp", client, port=9, local_host=server)
    if has_access:
        assert access.admit(peer, {}, "").peer is peer
    else:
        with pytest.raises(ApiError, match="cannot use the store at this address"):
            access.admit(peer, {}, "")


async def test_body_of_client_without_rights_is_not_read() -> None:
    service = KvService(FakeNode(), policy=Policy(rules=()))
    async with serving_api(service) as server, connect_http2(server.port) as client:
        _, _, trailers = await client.response(start_call(client, "KV/Range", body=None))
        assert trailers["grpc-message"] == "etcdserver: user name is empty"
        status, _, _ = await client.response(client.request("/v3/kv/range", body=None))
        assert status == "400"


def test_certificate_is_required_as_for_rpc() -> None:
    access = ApiAccess(KvService(FakeNode()), frozenset([LOOPBACK]), needs_certificate=True)
    with pytest.raises(ApiError, match="use a client certificate"):
        access.admit(Peer("tcp", LOOPBACK, port=9, local_host=LOOPBACK), {}, "")
    access.admit(Peer("tcp", LOOPBACK, port=9, local_host=LOOPBACK, certificate="CN=app"), {}, "")


def access_with(policy: str) -> ApiAccess:
    service = KvService(FakeNode(), policy=parse_policy(ACCOUNT + policy))
    return ApiAccess(service, frozenset([LOOPBACK]), needs_certificate=False)


async def log_in(access: ApiAccess) -> str:
    service = access.service
    accounts = service.policy.accounts
    return str(await service.authenticator.authenticate("app", "secret", LOOPBACK, accounts))


async def test_caller_without_rights_may_only_log_in() -> None:
    access = access_with('[[allow]]\ncertificates = ["CN=web"]\noperations = ["status"]')
    with pytest.raises(ApiError, match="user name is empty"):
        access.admit(LOCAL_PEER, {}, "")
    access.admit_without_rights(LOCAL_PEER, {})
    with pytest.raises(ApiError, match="permission denied"):
        access.admit(LOCAL_PEER, {}, await log_in(access))
    with pytest.raises(ApiError, match="permission denied"):
        access.admit(replace(LOCAL_PEER, certificate="CN=other"), {}, "")
    access.admit(replace(LOCAL_PEER, certificate="CN=web"), {}, "")


@pytest.mark.parametrize("header", ["x-forwarded-for", "x-real-ip", "forwarded", "via"])
def test_proxy_needs_to_name_the_caller(header: str) -> None:
    access = ApiAccess(KvService(FakeNode()), frozenset([LOOPBACK]), needs_certificate=False)
    with pytest.raises(ApiError, match="came through a proxy; log in"):
        access.admit(LOCAL_PEER, {header: OTHER}, "")
    access.admit_without_rights(LOCAL_PEER, {header: OTHER})
    access.admit(replace(LOCAL_PEER, certificate="CN=proxy"), {header: OTHER}, "")


async def test_account_behind_proxy_is_not_local() -> None:
    access = access_with(
        '[[allow]]\nfrom = ["127.0.0.1"]\noperations = ["read"]\n'
        '[[allow]]\naccounts = ["app"]\noperations = ["read"]\nkeys = ["own"]\n'
    )
    token, policy = await log_in(access), access.service.policy
    assert policy.may_read(access.admit(LOCAL_PEER, {}, token).identity, b"", b"other")
    identity = access.admit(LOCAL_PEER, {"x-forwarded-for": OTHER}, token).identity
    assert policy.may_read(identity, b"", b"own")
    assert not policy.may_read(identity, b"", b"other")


async def test_stream_extends_its_token_until_it_expires() -> None:
    access, clock = access_with('[[allow]]\noperations = ["read"]'), Clock()
    access.service.authenticator = Authenticator(b"", clock)
    context = access.admit(LOCAL_PEER, {}, await log_in(access))
    for _ in range(2):
        clock.now += TOKEN_SECONDS - 1
        context.check_token()
    clock.now += TOKEN_SECONDS
    with pytest.raises(ApiError, match="invalid auth token") as error:
        context.check_token()
    assert error.value.code == GrpcCode.UNAVAILABLE
    access.admit(LOCAL_PEER, {}, "").check_token()  # no token


def test_node_with_unix_socket_serves_only_pages(tmp_path: Path) -> None:
    node = ApiNode(tmp_path / "node", f"--listen=unix://{tmp_path}/socket")
    with node.launched():
        node.wait_for("ready at")
        assert fetch(node.http_port, "/readyz") == (200, "ok\n")
        assert node.post("kv/range", "{}").status == 403


def test_client_urls_have_the_advertised_host(tmp_path: Path) -> None:
    node = ApiNode(tmp_path / "node", "--listen=127.0.0.1")
    node.options += (f"--advertise=localhost:{node.port}",)
    with node:
        (member,) = node.call("cluster/member/list")["members"]
    assert member["clientURLs"] == [f"http://localhost:{node.http_port}"]
