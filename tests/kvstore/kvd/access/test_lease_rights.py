"""The rights that a caller needs on the keys of a lease, on both engines and through a follower."""

from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count, islice
from typing import Any, NamedTuple

import pytest

from kvstore._generated import kv
from kvstore.kvd.access.lease_rights import LeaseRights
from kvstore.kvd.access.policy import Operation, parse_policy
from kvstore.kvd.mvcc.command_results import ErrorResult, LeaseGranted
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.service.forwarding import policy_extension
from kvstore.kvd.service.kv_service import KvService
from kvstore.lock_keys import lock_key
from rpcgen_py import AuthSys
from rpcgen_py.runtime.transport.client.connect import connect
from tests.kvstore.changes import as_command, grant, put, put_op, revoke, txn_op
from tests.kvstore.cluster import Cluster, Kvd
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.kvstore.kvd.mvcc.state_machines import apply, next_entry
from tests.kvstore.kvd.service.calls import PROCEDURES, Calls, arguments, header
from tests.kvstore.kvd.service.fake_node import FakeNode, forwarded_results

OWNER, TENANT = 1, 2

POLICY = f"""
[[allow]]
users = [{OWNER}]
claims = true
operations = ["read", "write", "lease"]

[[allow]]
users = [{TENANT}]
claims = true
operations = ["read", "write", "lease"]
prefixes = ["own/"]
keys = ["single"]

[[allow]]
users = [{TENANT}]
claims = true
operations = ["write"]
namespaces = ["a/b"]
prefixes = ["written/"]

[[allow]]
operations = ["read", "status"]
prefixes = ["public/"]
"""

_lease_ids = count(1)


class Callers(NamedTuple):
    """The node, a client that may use all keys, and one that may use some."""

    node: Kvd
    owner: Calls
    tenant: Calls

    def grant(self, *keys: bytes, namespace: bytes = b"") -> int:
        """Return a new lease with these keys. A key that ends with ~ is that of a lock."""
        lease = next(_lease_ids)
        assert code(self.owner, "KV_LEASE_GRANT", ttl_ms=600_000, lease=lease) == kv.KV_OK
        for key in keys:
            op = put_op(lock_key(key[:-1], lease) if key.endswith(b"~") else key, lease=lease)
            assert code(self.owner, "KV_PUT", head=header(name_space=namespace), put=op) == kv.KV_OK
        return lease


def connect_as(uid: int, node: Kvd) -> Any:
    return connect(f"tcp://{node.server}", auth=AuthSys(uid=uid, gid=uid), timeout=60)


def call(client: Calls, procedure: str, **fields: Any) -> Any:
    return getattr(client, procedure)(arguments(procedure, **fields)).result


def code(client: Calls, procedure: str, **fields: Any) -> int:
    return int(call(client, procedure, **fields).code)


@pytest.fixture(scope="module", params=["single", "follower", "etcd"])
def callers(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callers]:
    directory = tmp_path_factory.mktemp("nodes")
    with ExitStack() as stack:
        node: Kvd
        if request.param == "single":
            node = stack.enter_context(Kvd(directory))
        elif request.param == "etcd":
            node = stack.enter_context(EtcdKvd(stack.enter_context(EtcdCluster(directory))))
        else:
            cluster = stack.enter_context(Cluster(directory, count=2))
            node = cluster.nodes[cluster.followers()[0]]
        node.set_policy(POLICY)
        connections = [stack.enter_context(connect_as(uid, node)) for uid in (OWNER, TENANT)]
        yield Callers(node, *(Calls(kv.KV_V1, connection) for connection in connections))


@pytest.mark.parametrize(
    ("keys", "namespace", "may_write", "may_read"),
    [
        ((), b"", True, True),
        ((b"own/a", b"single", b"own/lock~", b"single~"), b"", True, True),
        ((b"own/a", b"written/a"), b"a/b", True, False),
        ((b"written/a",), b"", False, False),
        ((b"own/a", b"public/a"), b"", False, True),
        ((b"own/a", b"own0"), b"", False, False),
        ((b"own/a", b"single2~"), b"", False, False),
        ((b"other",), b"a/b", False, False),
    ],
)
def test_lease_needs_rights_on_all_its_keys(
    callers: Callers, keys: tuple[bytes, ...], namespace: bytes, may_write: bool, may_read: bool
) -> None:
    lease, tenant = callers.grant(*keys, namespace=namespace), callers.tenant
    assert code(tenant, "KV_LEASE_TTL", lease=lease) == kv.KV_OK
    ttl_code = code(tenant, "KV_LEASE_TTL", lease=lease, keys=True)
    assert ttl_code == (kv.KV_OK if may_read else kv.KV_DENIED)
    listed = call(tenant, "KV_LEASE_LIST", after=lease - 1).ok.leases
    assert [info.lease for info in listed] == [lease] * may_write
    attach = put_op(b"own/new", lease=lease)
    codes = [
        code(tenant, "KV_LEASE_KEEPALIVE", lease=lease),
        code(tenant, "KV_TXN", txn=txn_op(failure=[attach])),
        code(tenant, "KV_TXN", txn=txn_op(attach)),
        code(tenant, "KV_PUT", put=attach),
        code(tenant, "KV_LEASE_REVOKE", lease=lease),
    ]
    assert codes == [kv.KV_OK if may_write else kv.KV_DENIED] * len(codes)
    owner_code = code(callers.owner, "KV_LEASE_TTL", lease=lease)
    assert owner_code == (kv.KV_LEASE_UNKNOWN if may_write else kv.KV_OK)


def test_key_keeps_lease_of_others(callers: Callers) -> None:
    lease = callers.grant(b"own/kept", b"other")
    op = put_op(b"own/kept", b"new", flags=kv.KV_KEEP_LEASE)
    assert code(callers.tenant, "KV_PUT", put=op) == kv.KV_OK
    assert call(callers.tenant, "KV_GET", key=b"own/kept").item.lease == lease


@pytest.mark.deep
def test_listing_skips_whole_pages_of_others(callers: Callers) -> None:
    leases = list(islice(_lease_ids, kv.KV_LEASES_MAX + 1))
    grants = [{"ttl_ms": 600_000, "lease": lease} for lease in leases]
    puts = [{"put": put_op(b"other/%d" % lease, lease=lease)} for lease in leases]
    for name, all_fields in ("KV_LEASE_GRANT", grants), ("KV_PUT", puts):
        with connect_as(OWNER, callers.node) as connection:
            procedure = PROCEDURES[name]
            head = header(deadline_ms=60_000)  # the last call waits for a thousand others
            calls = [
                connection.submit(procedure, arguments(name, head=head, **f)) for f in all_fields
            ]
            assert {call.result().result.code for call in calls} == {kv.KV_OK}
    own_lease = callers.grant(b"own/listed")
    page = call(callers.tenant, "KV_LEASE_LIST", after=leases[0] - 1).ok
    assert ([info.lease for info in page.leases], page.more) == ([own_lease], False)


def test_keys_are_checked_when_command_is_applied() -> None:
    """The key is attached after the revocation was authorized."""
    rights = LeaseRights(parse_policy(POLICY)).rights(bytes([0b10]), Operation.WRITE)
    command = as_command(revoke(1), lease_rights=rights)
    state_machine = StateMachine()
    assert isinstance(apply(state_machine, grant(1)), LeaseGranted)
    apply(state_machine, put(b"other", lease=1))
    result = state_machine.apply(next_entry(state_machine), command)
    assert isinstance(result, ErrorResult)
    assert result.code == kv.KV_DENIED
    assert state_machine.get(b"", b"other", 0) is not None


async def test_rule_set_of_another_policy_is_rejected() -> None:
    """A follower may apply a policy before the leader does."""
    node, procedure = FakeNode(), kv.KV_V1.KV_LEASE_REVOKE
    service = KvService(node, policy=parse_policy(POLICY, revision=5))
    head = header(extensions=(policy_extension(6, rule_set=b"\1", caller=0),))
    packed = procedure.pack_args(arguments("KV_LEASE_REVOKE", head=head))
    reply = await forwarded_results(service, procedure.number, packed, 1000)
    assert reply is not None
    assert procedure.unpack_result(reply, 0, len(reply), len(reply))[0].result.code == kv.KV_BUSY
    assert not node.proposals
