"""Access control: which clients may call etcd's API."""

from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.access.accounts import TOKEN_SECONDS, Authenticator
from kvstore.kvd.access.policy import Policy, parse_policy
from kvstore.kvd.api.etcd_compat.callers import ApiAccess
from kvstore.kvd.api.etcd_compat.calls import CALLS
from kvstore.kvd.api.etcd_compat.translation import ApiError, GrpcCode
from kvstore.kvd.mvcc.command_results import LeaseKept
from kvstore.kvd.service.kv_service import KvService
from rpcgen_py.runtime.programs.context import Peer
from tests.kvstore.cluster import fetch
from tests.kvstore.kvd.access.accounts import ACCOUNTS, Clock
from tests.kvstore.kvd.access.host_users import READER, STRANGER, TRUSTED, local_users
from tests.kvstore.kvd.api.etcd_compat.fake_api import serving_api
from tests.kvstore.kvd.api.etcd_compat.grpc_calls import (
    GRPC,
    frame,
    grpc_stream,
    receive,
    send,
    start_call,
)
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


OPEN_CALLS = {"Auth/Authenticate", "/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"}
CHECKED_BY_SERVICE = {"KV/Range", "Cluster/MemberList", "Maintenance/Status", "Maintenance/Alarm"}


def admitted_calls(access: ApiAccess, peer: Peer, token: str = "") -> set[str]:
    """Return the names of the calls that reach their handlers."""
    names = set()
    for name, call in CALLS.items():
        with suppress(ApiError):
            call.admit(access, Mock(peer=peer, headers={}), token)
            names.add(name)
    return names


def test_no_call_bypasses_the_rules_for_connections() -> None:
    access = ApiAccess(KvService(FakeNode()), frozenset([LOOPBACK]), needs_certificate=True)
    peer = replace(LOCAL_PEER, certificate="CN=app")
    assert admitted_calls(access, peer) == CALLS.keys()
    assert not admitted_calls(access, LOCAL_PEER)
    assert not admitted_calls(access, replace(peer, host=OTHER, local_host=NETWORK))


def test_caller_without_rights_reaches_only_open_calls() -> None:
    assert admitted_calls(access_with(""), LOCAL_PEER) == OPEN_CALLS


def test_invalid_token_does_not_count_as_none() -> None:
    access = access_with('[[allow]]\noperations = ["read"]')
    assert admitted_calls(access, LOCAL_PEER) == CALLS.keys()
    assert admitted_calls(access, LOCAL_PEER, "app.1.forged") == OPEN_CALLS


@pytest.mark.parametrize("uid", [TRUSTED, READER, STRANGER])
async def test_only_trusted_users_and_accounts_reach_all_calls(uid: int) -> None:
    service = KvService(FakeNode(), policy=Policy(accounts=ACCOUNTS))
    access = ApiAccess(service, frozenset([LOOPBACK]), needs_certificate=False)
    peer = replace(LOCAL_PEER, tcp_owner=uid)
    with local_users() as service.local_users:
        expected = CALLS.keys() if uid == TRUSTED else OPEN_CALLS | CHECKED_BY_SERVICE
        assert admitted_calls(access, peer) == expected
        assert admitted_calls(access, peer, await log_in(access)) == CALLS.keys()


async def test_watch_needs_a_valid_token() -> None:
    access, clock = access_with('[[allow]]\noperations = ["read"]'), Clock()
    access.service.authenticator = Authenticator(b"", clock)
    async with (
        serving_api(access.service) as server,
        grpc_stream(server.port, token=await log_in(access)) as stream,
    ):
        assert not (await stream.create(key=b"k")).canceled
        clock.now += TOKEN_SECONDS
        stream.send(create_request={"key": b"k"})
        assert await stream.error() == (GrpcCode.UNAVAILABLE, "etcdserver: invalid auth token")


async def test_renewal_needs_a_valid_token() -> None:
    access, clock = access_with('[[allow]]\noperations = ["lease"]'), Clock()
    access.service.authenticator = Authenticator(b"", clock)
    access.service.engine.result = LeaseKept(ttl_ms=5000)
    async with serving_api(access.service) as server, connect_http2(server.port) as client:
        path = "/etcdserverpb.Lease/LeaseKeepAlive"
        stream_id = client.request(path, None, **GRPC, token=await log_in(access))
        send(client, stream_id, pb.LeaseKeepAliveRequest(ID=6))
        assert (await receive(client, stream_id, pb.LeaseKeepAliveResponse)).TTL == 5
        clock.now += TOKEN_SECONDS
        client.http.send_data(stream_id, frame(pb.LeaseKeepAliveRequest(ID=6)), end_stream=True)
        client.flush()
        _, _, trailers = await client.response(stream_id)
    assert trailers.get("grpc-message") == "etcdserver: invalid auth token"


@pytest.mark.parametrize(
    ("operation", "is_allowed"),
    [
        ({"request_range": {"key": b"own"}}, True),
        ({"request_range": {"key": b"other"}}, False),
        ({"request_put": {"key": b"own"}}, False),
        ({"request_delete_range": {"key": b"own"}}, False),
    ],
)
async def test_nested_branch_needs_rights_even_if_it_does_not_run(
    operation: dict[str, object], is_allowed: bool
) -> None:
    service = access_with('[[allow]]\noperations = ["read"]\nkeys = ["own"]').service
    request = pb.TxnRequest(success=[{"request_txn": {"failure": [operation]}}])
    async with serving_api(service) as server, connect_http2(server.port) as client:
        _, _, trailers = await client.response(start_call(client, "KV/Txn", frame(request)))
    assert (trailers["grpc-status"] == "0") == is_allowed, trailers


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
