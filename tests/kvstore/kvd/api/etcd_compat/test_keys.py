"""Ranges and transactions where etcd's rules are easy to miss, or where the store has a limit."""

import json
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

import pytest

import kvstore
from kvstore._generated import kv
from kvstore.kvd.api.etcd_compat.translation import MAX_RESPONSE
from tests.kvstore.cluster import within
from tests.kvstore.kvd.api.etcd_compat.json_calls import error_message, under
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster, ApiNode, encode, metric
from tests.kvstore.kvd.api.http.http2_client import connect_http2

MANY = kv.KV_CHANGE_KEYS_MAX + 100
"""The number of keys under `many/`."""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiNode]:
    with ApiNode(tmp_path_factory.mktemp("node")) as node:
        for key, value in (b"a", b"3"), (b"b", b"2"), (b"c", b"1"), (b"a", b"4"), (b"b", b"3"):
            node.call("kv/put", key=b"few/" + key, value=value)
        with kvstore.connect(node.server, timeout=60) as store:
            for first in range(0, MANY, 100):
                txn = store.txn()
                for number in range(first, first + 100):
                    txn.then.put(f"many/{number:05}", "")
                txn.commit()
        yield node


def put(key: bytes) -> dict[str, Any]:
    return {"request_put": {"key": key}}


@pytest.mark.parametrize(
    ("fields", "keys", "more"),
    [
        ({"sort_target": "MOD", "limit": 1, "sort_order": "ASCEND"}, b"c", True),
        ({"sort_target": "MOD", "limit": 1, "min_mod_revision": -1}, b"c", True),
        ({"sort_target": "VALUE", "keys_only": True}, b"cba", False),
        ({"sort_order": "DESCEND", "limit": 2}, b"cb", True),
        ({"max_mod_revision": -1}, b"", False),
        ({"min_mod_revision": 6}, b"b", False),
        ({"count_only": True, "limit": 1, "min_mod_revision": 6}, b"", False),
        ({"limit": 2**63 - 1}, b"abc", False),
        ({"limit": 1, "revision": 4}, b"a", True),
    ],
)
def test_range_is_the_same_in_a_transaction(
    node: ApiNode, fields: dict[str, Any], keys: bytes, more: bool
) -> None:
    request = under(b"few") | fields
    response = node.call("kv/range", **request)
    assert bytes(item["key"][-1] for item in response.get("kvs", ())) == keys
    assert (response.get("more", False), response["count"]) == (more, 3)
    (in_txn,) = node.call("kv/txn", success=[{"request_range": request}])["responses"]
    assert in_txn["response_range"] == response | {
        "header": {"revision": response["header"]["revision"]}
    }


def test_limit_without_order_sorts_only_the_first_keys(node: ApiNode) -> None:
    request = under(b"few") | {"sort_target": "MOD", "limit": 1}
    assert node.call("kv/range", **request)["kvs"][0]["key"] == b"few/a"
    operations = [{"request_range": request}]
    assert "needs a sort order" in error_message(node, "kv/txn", success=operations)


def test_sorted_range_covers_all_pages(node: ApiNode) -> None:
    response = node.call("kv/range", **under(b"many"), sort_target="MOD", sort_order=2, limit=2)
    assert [item["key"] for item in response["kvs"]] == [b"many/10000", b"many/10001"]
    assert (response["more"], response["count"]) == (True, MANY)


@pytest.mark.parametrize("limit", [0, 1500, MANY])
def test_ties_are_sorted_by_key_across_pages(node: ApiNode, limit: int) -> None:
    request = {"sort_target": "MOD", "sort_order": "DESCEND", "keys_only": True, "limit": limit}
    response = node.call("kv/range", **under(b"many"), **request)
    numbers = sorted(range(MANY), key=lambda number: -(number // 100))[: limit or None]
    assert [item["key"] for item in response["kvs"]] == [b"many/%05d" % n for n in numbers]
    assert (response.get("more", False), response["count"]) == (len(numbers) < MANY, MANY)


def test_range_of_one_key_is_a_get(node: ApiNode) -> None:
    name = 'kvd_request_seconds_count{procedure="KV_GET"}'
    gets = metric(node.http_port, name)
    newest = node.status_reply().header.revision
    for fields in {}, {"revision": 2}, {"revision": -1, "limit": 1}, {"key": b"few/none"}:
        request = {"key": b"few/a"} | fields
        response = node.call("kv/range", **request)
        assert response == node.call("kv/range", **request, sort_order="ASCEND")
        assert response["header"]["revision"] == newest
    assert within(60, lambda: metric(node.http_port, name) == gets + 4)


def test_change_of_too_many_keys_is_rejected(node: ApiNode) -> None:
    assert "use kvctl del" in error_message(node, "kv/deleterange", **under(b"many"))
    operations = [put(b"x"), {"request_range": under(b"many")}, put(b"y")]
    assert "more than 10000 keys" in error_message(node, "kv/txn", success=operations)
    operations[1] = {"request_range": under(b"many") | {"limit": 1}}
    assert (
        node.call("kv/txn", success=operations)["responses"][1]["response_range"]["count"] == MANY
    )


def test_each_operation_reports_the_revision_after_it(node: ApiNode) -> None:
    read, nothing = {"request_range": {"key": b"r"}}, {"request_delete_range": {"key": b"none"}}
    response = node.call("kv/txn", success=[read, nothing, put(b"r"), read, nothing])
    last = response["header"]["revision"]
    results = [result for operation in response["responses"] for result in operation.values()]
    assert [result["header"]["revision"] - last for result in results] == [-1, -1, 0, 0, 0]
    own_change = {"request_range": {"key": b"r", "revision": last + 1}}
    assert "future revision" in error_message(node, "kv/txn", success=[put(b"r"), own_change])


async def test_unchanged_store_reports_the_revision_that_was_seen(node: ApiNode) -> None:
    """Take and free a lock. A watch from the revision of a refusal must see the release."""
    take = encode({"compare": [{"key": b"lock", "target": "CREATE"}], "success": [put(b"lock")]})
    calls = [("txn", take)] * 2 + [("deleterange", encode({"key": b"lock"}))] * 2
    async with connect_http2(node.http_port) as client:
        # The node applies calls that arrive together before it answers the first of them.
        streams = {
            client.request(f"/v3/kv/{path}", body.encode()): path for path, body in calls * 10
        }
        for stream_id, path in streams.items():
            _, body, _ = await client.response(stream_id)
            revision = json.loads(body)["header"]["revision"]
            is_taken = "kvs" in node.call("kv/range", key=b"lock", revision=revision)
            assert is_taken == (path == "txn")


def nested(**fields: Any) -> dict[str, Any]:
    return {"request_txn": fields}


DELETE = {"request_delete_range": under(b"d")}
READ = {"request_range": {"key": b"k"}}


@pytest.mark.parametrize(
    ("operations", "message"),
    [
        ([put(b"d/1"), DELETE], "duplicate key"),
        ([DELETE, nested(failure=[put(b"d/1")])], "duplicate key"),
        ([nested(failure=[put(b"d/1")]), put(b"d/1")], "duplicate key"),
        ([nested(failure=[put(b"")])], "key is not provided"),
        ([nested(failure=[READ] * 128)], "too many operations"),
        ([nested(failure=[READ] * 100)] * 6, "too many operations"),
        ([nested(compare=[under(b"d")])], "compare the range in a txn without inner ones"),
    ],
    ids=range(7),
)
def test_invalid_transaction_is_rejected(node: ApiNode, operations: Any, message: str) -> None:
    assert message in error_message(node, "kv/txn", success=operations)


def test_duplicate_in_the_branch_that_does_not_run_is_rejected(node: ApiNode) -> None:
    failure = [put(b"d/1"), DELETE]
    assert "duplicate key" in error_message(node, "kv/txn", success=[READ], failure=failure)


@pytest.mark.parametrize("depth", [32, 33, 100])
def test_depth_of_transaction_is_limited(node: ApiNode, depth: int) -> None:
    operation: Any = READ
    for _ in range(depth):
        operation = nested(success=[operation])
    if depth == 32:
        assert node.call("kv/txn", success=[operation])["succeeded"]
    else:
        assert "too many operations" in error_message(node, "kv/txn", success=[operation])


def test_both_branches_may_change_a_key(node: ApiNode) -> None:
    inner = nested(success=[put(b"d/1")], failure=[DELETE, DELETE])
    assert node.call("kv/txn", success=[inner], failure=[put(b"d/1")])["succeeded"]


@pytest.mark.deep
def test_only_a_page_ends_early(node: ApiNode) -> None:
    count = MAX_RESPONSE // 1_000_000 + 1
    with kvstore.connect(node.server, timeout=60) as store:
        for number in range(count):
            store.put(f"large/{number:02}", bytes(1_000_000))
    assert "read it in pages" in error_message(node, "kv/range", **under(b"large"))
    page = node.call("kv/range", **under(b"large"), limit=10_000)
    assert (page["more"], page["count"]) == (True, count)
    assert 0 < len(page["kvs"]) < count
    newest = node.call("kv/range", **under(b"large"), limit=1, sort_target="MOD", sort_order=2)
    assert newest["kvs"][0]["key"] == b"large/%d" % (count - 1)
    operations = [put(b"x"), {"request_range": under(b"large")}, put(b"y")]
    assert "set a limit" in error_message(node, "kv/txn", success=operations)


@pytest.mark.deep
def test_follower_has_the_changes_that_it_acknowledged(cluster: ApiCluster) -> None:
    def call(client: HTTPConnection, path: str, **fields: Any) -> Any:
        client.request("POST", f"/v3/{path}", encode(fields))
        return json.load(client.getresponse())

    for number in cluster.followers():
        with closing(HTTPConnection(cluster.endpoints[number - 1], timeout=60)) as client:
            for _ in range(100):
                if header := call(client, "kv/put", key=b"k").get("header"):  # or no leader
                    (item,) = call(client, "kv/range", key=b"k", serializable=True)["kvs"]
                    assert item["mod_revision"] == header["revision"]
                    assert header["member_id"] == str(number)
