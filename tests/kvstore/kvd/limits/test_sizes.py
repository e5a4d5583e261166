"""The sizes and counts of sizing.md, at their real values and one further."""

from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import structs

import rpcgen_py
from kvstore._generated import kv
from kvstore.kvd.config import EngineConfig
from kvstore.kvd.service import procedures
from kvstore.kvd.service.requests import RequestTracker
from rpcgen_py.runtime.errors import GarbageArgumentsError
from tests.kvstore.changes import (
    compare,
    delete_op,
    operation,
    prefix,
    put_op,
    range_op,
    single,
    txn_op,
)
from tests.kvstore.cluster import Kvd
from tests.kvstore.kvd.limits.crowd import PATIENT, Connect, LimitedNode
from tests.kvstore.kvd.limits.page import documented
from tests.kvstore.kvd.service.calls import PROCEDURES, arguments, header

pytestmark = pytest.mark.core

OK = {kv.KV_OK}


@pytest.mark.parametrize("part", ["compares", "success", "failure"])
def test_longer_transaction_is_rejected(kvd: Kvd, part: str) -> None:
    (limit,) = documented("a transaction")
    is_compare = part == "compares"
    element: Any = (
        compare(single(b"k"), kv.KV_TARGET_MOD_REVISION)
        if is_compare
        else operation(range_op(single(b"k")))
    )

    def pack(count: int) -> bytes:
        txn = structs.replace(txn_op(), **{part: (element,) * count})
        return bytes(arguments("KV_TXN", head=PATIENT, txn=txn).to_xdr())

    # The encoder rejects a longer array, so insert one more element after its length.
    packed, size = pack(limit), len(pack(1)) - len(pack(0))
    head, _, rest = packed.partition(limit.to_bytes(4))
    longer = head + (limit + 1).to_bytes(4) + rest[:size] + rest
    with rpcgen_py.connect(f"tcp://{kvd.server}") as connection:
        assert connection.call(PROCEDURES["KV_TXN"], packed, 60.0).result.code == kv.KV_OK
        with pytest.raises(GarbageArgumentsError):
            connection.call(PROCEDURES["KV_TXN"], longer, 60.0)


def test_change_of_more_keys_is_rejected(kvd: Kvd, connect: Connect) -> None:
    (limit,) = documented("a write")
    client, deletion = connect(kvd), delete_op(prefix(b"many/"))
    puts = [put_op(b"many/%d" % number) for number in range(limit + 1)]
    txns = [
        arguments("KV_TXN", head=PATIENT, txn=txn_op(*puts[i : i + 100]))
        for i in range(0, len(puts), 100)
    ]
    assert client.call_all("KV_TXN", txns) == OK
    result = client.call("KV_DELETE", deletion=deletion)
    assert (result.code, str(limit) in result.error.message) == (kv.KV_TOO_LARGE, True)
    client.call("KV_DELETE", deletion=delete_op(single(b"many/0")))
    assert client.call("KV_DELETE", deletion=deletion).ok.deleted.count == limit


@pytest.mark.parametrize("excess_ms", [0, 1])
def test_longer_deadline_is_shortened(excess_ms: int) -> None:
    (seconds,) = documented("any call")
    args = arguments("KV_PUT", head=header(deadline_ms=seconds * 1000 + excess_ms))
    context: Any = SimpleNamespace(deadline=None)
    request = RequestTracker(()).start(procedures.PUT, args, context, EngineConfig(node_id=1), 0.0)
    assert request.wait_deadline == seconds


@pytest.mark.deep
def test_excess_lease_is_rejected(node: LimitedNode, connect: Connect) -> None:
    (limit,) = documented("leases")
    client = connect(node)
    grants = [kv.kv_lease_grant_args(PATIENT, 600_000, lease) for lease in range(1, limit + 1)]
    assert client.call_all("KV_LEASE_GRANT", grants) == OK
    assert node.reached_limits() == set()
    result = client.call("KV_LEASE_GRANT")
    assert result.code == kv.KV_TOO_LARGE
    assert result.error.message.startswith(
        f"leases: the cluster has reached its limit of {limit:,}; "
    )
    node.wait_for_limit("leases")
    for procedure in ("KV_LEASE_KEEPALIVE", "KV_PUT", "KV_LEASE_REVOKE", "KV_LEASE_GRANT"):
        assert client.call(procedure).code == kv.KV_OK
    assert node.logged_limits() == ["leases"]


@pytest.mark.deep
@pytest.mark.parametrize("value_size", [0, kv.KV_VALUE_MAX - 1000], ids=["count", "bytes"])
def test_new_session_replaces_the_idlest(
    node: LimitedNode, connect: Connect, value_size: int
) -> None:
    max_count, max_bytes = documented("sessions")
    limit = max_bytes // value_size if value_size else max_count
    client, put = connect(node), put_op(b"k", bytes(value_size), flags=kv.KV_PREVIOUS)
    client.call("KV_PUT", put=put)

    def put_in(*sessions: int, sequence: int) -> set[int]:
        """Put in each session, and confirm its earlier results. Return the codes."""
        head = structs.replace(
            PATIENT, session_opened=1, sequence=sequence, lowest_unanswered=sequence
        )
        calls = [kv.kv_put_args(structs.replace(head, session=s), 0, put) for s in sessions]
        return client.call_all("KV_PUT", calls, batch_size=1 if value_size else 1000)

    assert put_in(*range(1, limit + 1), sequence=1) == OK
    assert put_in(1, sequence=2) == OK  # so the second one is the idlest
    assert put_in(limit + 1, sequence=1) == OK
    assert node.reached_limits() == set()
    assert put_in(2, sequence=2) == {kv.KV_SESSION_UNKNOWN}
    assert put_in(1, 3, sequence=3) == OK
    node.wait_for_limit("sessions")
    assert node.logged_limits() == ["sessions"]
