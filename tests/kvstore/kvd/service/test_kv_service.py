"""The kv program over TCP, called through the stubs that are generated from kv.x."""

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

import kvstore
from kvstore._generated import kv
from rpcgen_py.runtime.errors import GarbageArgumentsError
from rpcgen_py.runtime.transport.client.connect import connect
from tests.kvstore.changes import delete_op, prefix, put_op, range_op, txn_op
from tests.kvstore.cluster import Kvd
from tests.kvstore.kvd.service.calls import PROCEDURES, ZERO_HEADER, Calls, arguments, header, put


@pytest.fixture(scope="module")
def client(kvd: Kvd) -> Iterator[Calls]:
    with connect(f"tcp://{kvd.server}") as connection:
        yield Calls(kv.KV_V1, connection)


def get(client: Calls, key: bytes, *, revision: int = 0, **fields: Any) -> kv.kv_get_reply:
    return client.KV_GET(kv.kv_get_args(header=header(**fields), key=key, revision=revision))


def read(client: Calls, operation: kv.kv_range_op, **fields: Any) -> kv.kv_range_reply:
    return client.KV_RANGE(kv.kv_range_args(header=header(**fields), range=operation))


def check_error(reply: Any, code: int) -> kv.kv_error:
    """Check that a reply is an error with this code, and that nothing was executed."""
    assert reply.result.code == code
    error = reply.result.error
    assert isinstance(error, kv.kv_error)
    assert error.message
    assert error.executed == kv.KV_EXECUTED_NO
    return error


def test_replies_to_all_zero_header_describe_the_node(client: Calls) -> None:
    put_reply = put(client, b"header")
    assert isinstance(put_reply.result, kv.kv_put_result_KV_OK)
    assert put_reply.result.ok.commit == kv.kv_commit(
        revision=put_reply.header.revision, durable_nodes=1
    )
    get_reply = get(client, b"header")
    assert isinstance(get_reply.result, kv.kv_get_result_KV_OK)
    assert get_reply.result.item.value == b"value"
    for reply in (put_reply, get_reply, get(client, b"none"), get(client, b"")):
        head = reply.header
        assert (head.node_id, head.compacted_revision, head.age_ms) == (1, 0, 0)
        assert head.cluster_id != 0
        assert head.term == 2  # the first entries of a new cluster have term 1
        assert head.revision == put_reply.header.revision
        # The node also adds entries of its own.
        assert head.applied_index >= put_reply.header.applied_index
    assert get(client, b"none").result.code == kv.KV_NOT_FOUND


EXTENSION = kv.kv_extension(id=9, critical=False, value=b"x")


def test_future_revision_is_rejected(client: Calls) -> None:
    check_error(get(client, b"k", min_revision=1 << 40), kv.KV_FUTURE_REVISION)
    reply = read(client, range_op(prefix(b"")), min_revision=1 << 40)
    check_error(reply, kv.KV_FUTURE_REVISION)


@pytest.mark.parametrize(
    "fields",
    [
        {"consistency": kv.KV_LEASE},
        {"consistency": kv.KV_SERIALIZABLE, "max_age_ms": 1},
        {"trace_id": bytes(range(16)), "deadline_ms": 10_000},
        {"extensions": (EXTENSION,) * 8},
    ],
)
def test_valid_headers_are_accepted(client: Calls, fields: dict[str, Any]) -> None:
    assert put(client, b"taken", **fields).result.code == kv.KV_OK
    assert get(client, b"taken", **fields).result.code == kv.KV_OK


def test_reply_size_is_limited(client: Calls) -> None:
    for number in range(6):
        put(client, b"big/%d" % number, bytes(kv.KV_VALUE_MAX))
    reply = read(client, range_op(prefix(b"big/"), limit=10))
    assert isinstance(reply.result, kv.kv_range_result_KV_OK)
    assert reply.result.ok.more
    assert len(reply.result.ok.items) == 2  # with a third one, it would exceed KV_REPLY_MAX
    everything = delete_op(prefix(b"big/"), kv.KV_PREVIOUS)
    delete_args = kv.kv_delete_args(header=ZERO_HEADER, wait=0, deletion=everything)
    check_error(client.KV_DELETE(delete_args), kv.KV_TOO_LARGE)
    without_values = msgspec.structs.replace(everything, flags=0)
    reply = client.KV_DELETE(msgspec.structs.replace(delete_args, deletion=without_values))
    assert isinstance(reply.result, kv.kv_delete_result_KV_OK)
    assert reply.result.ok.deleted.count == 6


@pytest.mark.parametrize("excess", [0, 4])
def test_request_size_is_limited(client: Calls, excess: int) -> None:
    def txn_args(last_size: int) -> kv.kv_txn_args:
        sizes = [kv.KV_VALUE_MAX] * 2 + [last_size]
        puts = [put_op(b"most/%d" % number, bytes(size)) for number, size in enumerate(sizes)]
        txn = txn_op(*puts)
        return kv.kv_txn_args(header=ZERO_HEADER, wait=0, txn=txn)

    remaining = kv.KV_REQUEST_MAX - len(txn_args(0).to_xdr())
    reply = client.KV_TXN(txn_args(remaining + excess))
    if not excess:
        assert reply.result.code == kv.KV_OK
        return
    assert str(kv.KV_REQUEST_MAX) in check_error(reply, kv.KV_TOO_LARGE).message


@pytest.mark.parametrize("field", ["key", "value"])
def test_oversized_field_gets_garbage_args(kvd: Kvd, field: str) -> None:
    procedure = PROCEDURES["KV_PUT"]
    longest = bytes([7]) * (kv.KV_KEY_MAX if field == "key" else kv.KV_VALUE_MAX)
    operation = put_op(longest) if field == "key" else put_op(b"k", longest)
    packed = kv.kv_put_args(header=ZERO_HEADER, wait=0, put=operation).to_xdr()
    encoded_length = len(longest).to_bytes(4)
    assert packed.count(encoded_length + longest) == 1
    longer = (len(longest) + 4).to_bytes(4) + longest + bytes(4)
    with connect(f"tcp://{kvd.server}") as connection:
        with pytest.raises(GarbageArgumentsError):
            connection.call(procedure, packed.replace(encoded_length + longest, longer), 5.0)
        assert connection.call(procedure, packed, 5.0).result.code == kv.KV_OK


@pytest.mark.deep
def test_long_ranges_leave_room_for_other_calls(kvd: Kvd) -> None:
    put, many = PROCEDURES["KV_PUT"], range_op(prefix(b"many/"), want=kv.KV_WANT_COUNT)
    count_args = arguments("KV_RANGE", head=header(deadline_ms=60_000), range=many)
    with connect(f"tcp://{kvd.server}") as busy_connection, kvstore.connect(kvd.server) as store:
        for start in range(0, 10_000, 500):
            puts = [
                busy_connection.submit(put, arguments("KV_PUT", put=put_op(b"many/%06d" % number)))
                for number in range(start, start + 500)
            ]
            assert all(put.result(20).result.code == kv.KV_OK for put in puts)
        ranges = [busy_connection.submit(PROCEDURES["KV_RANGE"], count_args) for _ in range(500)]
        store.put("k", "w")
        assert store.get("k") is not None
        assert not ranges[-1].done()  # the get did not wait for the ranges
        assert ranges[0].result(60).result.ok.count == 10_000
