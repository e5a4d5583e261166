"""The error that etcd chooses for an unusual request, or for one with several faults."""

from collections.abc import Iterator

import pytest

from kvstore.kvd.api.http.messages import MAX_BODY
from tests.kvstore.kvd.api.etcd_compat.grpc_calls import grpc_stream, start_call
from tests.kvstore.kvd.api.etcd_compat.json_calls import error_message, put
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiNode
from tests.kvstore.kvd.api.http.http2_client import connect_http2


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiNode]:
    with ApiNode(tmp_path_factory.mktemp("node")) as node:
        yield node


def test_only_lone_put_reports_lease_before_key(node: ApiNode) -> None:
    request = {"key": b"missing", "ignore_value": True, "lease": 404}
    assert "lease not found" in error_message(node, "kv/put", **request)
    assert "key not found" in error_message(node, "kv/txn", success=[{"request_put": request}])


def test_transaction_reports_puts_before_ranges(node: ApiNode) -> None:
    read = {"request_range": {"key": b"k", "revision": 1 << 40}}
    operations = [read, {"request_put": {"key": b"k"}}]
    assert "future revision" in error_message(node, "kv/txn", success=operations)
    operations.append({"request_put": {"key": b"leased", "lease": 404}})
    assert "lease not found" in error_message(node, "kv/txn", success=operations)


def test_negative_revision_is_rejected_only_in_a_transaction(node: ApiNode) -> None:
    request = {"key": b"negative", "revision": -5}
    put(node, b"negative")
    assert node.call("kv/range", **request)["count"] == 1
    operations = [{"request_range": request}]
    assert "cannot be negative" in error_message(node, "kv/txn", success=operations)


async def test_compacted_watch_keeps_its_id_until_the_client_cancels_it(node: ApiNode) -> None:
    node.call("kv/compaction", revision=put(node, b"k"))
    async with grpc_stream(node.http_port) as stream:
        await stream.create(key=b"k", watch_id=7, start_revision=1)
        assert (await stream.receive()).compact_revision
        assert "duplicate" in (await stream.create(key=b"k", watch_id=7)).cancel_reason
        stream.send(cancel_request={"watch_id": 7})
        response = await stream.create(key=b"k", watch_id=7)
        assert (response.watch_id, response.canceled) == (7, True)
        response = await stream.receive()
        assert (response.watch_id, response.created, response.canceled) == (7, True, False)


async def test_very_long_request_gets_an_error_of_grpc(node: ApiNode) -> None:
    async with connect_http2(node.http_port) as client:
        stream_id = start_call(client, "KV/Put", body=None)
        await client.upload(stream_id, bytes(MAX_BODY + 1), is_last=False)
        status, _, trailers = await client.response(stream_id)
    assert (status, trailers["grpc-message"]) == ("200", "etcdserver: request is too large")


@pytest.mark.parametrize(
    ("packed", "message"),
    [
        (b"\x0a\x00" * 5000 + b"\xff", "too many operations"),  # the parser would reject its end
        (b"\x78\x01" * 5000, "the txn has an unknown field"),
    ],
    ids=["comparisons", "numbers"],
)
async def test_long_transaction_is_rejected_before_it_is_parsed(
    node: ApiNode, packed: bytes, message: str
) -> None:
    async with connect_http2(node.http_port) as client:
        stream_id = start_call(client, "KV/Txn", len(packed).to_bytes(5) + packed)
        _, _, trailers = await client.response(stream_id)
    assert message in trailers["grpc-message"]


def test_json_with_too_many_values_is_rejected_before_it_is_parsed(node: ApiNode) -> None:
    status, error = node.post("kv/txn", '{"success":[' + "{}," * 9000)
    assert (status, "more than 16384 JSON values" in error["message"]) == (400, True)
