"""etcd's API in JSON, compared with the responses of etcd 3.5."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvstore._generated import kv
from kvstore.kvd.service.kv_service import KvService
from tests.kvstore.cluster import DENIALS, fetch, run_in_threads
from tests.kvstore.kvd.api.etcd_compat.fake_api import serving_api
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiNode, Response, encode, post
from tests.kvstore.kvd.api.http.client import exchange
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.kvstore.kvd.service.fake_node import FakeNode
from tests.support.environment.ports import free_ports

pytestmark = pytest.mark.core


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiNode]:
    with ApiNode(tmp_path_factory.mktemp("node")) as node:
        yield node


def item(key: bytes, value: bytes, created: int, modified: int = 0, version: int = 1) -> Any:
    """Return a key-value pair as in etcd's responses."""
    modified = modified or created
    fields = {"key": key, "create_revision": created, "mod_revision": modified, "version": version}
    return fields | ({"value": value} if value else {})


ALL = {"key": b"c/", "range_end": b"c0"}
IS_NEW = {"key": b"c/t", "target": "CREATE", "create_revision": "0"}
PUT_T = {"request_put": {"key": b"c/t", "value": b"1"}}
A = item(b"c/a", b"2", created=2, modified=4, version=2)
B = item(b"c/b", b"", created=3)

EXCHANGES: list[tuple[str, dict[str, Any], Any]] = [
    ("kv/put", {"key": b"c/a", "value": b"1"}, {}),
    ("kv/put", {"key": b"c/b"}, {}),
    ("kv/put", {"key": b"c/a", "value": b"2", "prev_kv": True}, {"prev_kv": item(b"c/a", b"1", 2)}),
    ("kv/range", {"key": b"c/a"}, {"kvs": [A], "count": 1}),
    ("kv/range", {"key": b"c/none"}, {}),
    ("kv/range", ALL, {"kvs": [A, B], "count": 2}),
    ("kv/range", {"key": b"\0", "rangeEnd": b"\0"}, {"kvs": [A, B], "count": 2}),
    ("kv/range", {"key": b"c/b", "range_end": b"\0"}, {"kvs": [B], "count": 1}),
    ("kv/range", {"key": b"c/z", "range_end": b"c/a"}, {}),
    ("kv/range", {**ALL, "limit": 1}, {"kvs": [A], "more": True, "count": 2}),
    ("kv/range", {**ALL, "limit": "2"}, {"kvs": [A, B], "count": 2}),
    ("kv/range", {**ALL, "count_only": True}, {"count": 2}),
    ("kv/range", {**ALL, "sort_target": "MOD"}, {"kvs": [B, A], "count": 2}),
    ("kv/range", {**ALL, "sort_target": 3, "limit": 1}, {"kvs": [B], "more": True, "count": 2}),
    ("kv/range", {**ALL, "sort_order": "DESCEND"}, {"kvs": [B, A], "count": 2}),
    ("kv/range", {**ALL, "min_mod_revision": 4}, {"kvs": [A], "count": 2}),
    ("kv/range", {**ALL, "revision": 2}, {"kvs": [item(b"c/a", b"1", 2)], "count": 1}),
    ("kv/deleterange", {"key": b"c/b", "prev_kv": True}, {"deleted": 1, "prev_kvs": [B]}),
    ("kv/deleterange", {"key": b"c/b"}, {}),
    ("kv/txn", {"compare": [IS_NEW], "success": [PUT_T]}, {"succeeded": True}),
    ("kv/txn", {"compare": [IS_NEW], "success": [PUT_T]}, {}),
    ("kv/txn", {"compare": [{"key": b"c/t", "target": 3, "value": b"0", "result": "GREATER"}]},
     {"succeeded": True}),
    ("kv/txn", {"compare": [IS_NEW], "failure": [{"request_txn": {
        "compare": [{"key": b"c/t", "version": 1}], "success": [{"request_delete_range": ALL}]}}]},
     {"responses": [{"response_txn": {"header": {}, "succeeded": True, "responses": [
         {"response_delete_range": {"header": {"revision": 7}, "deleted": 2}}]}}]}),
    ("lease/grant", {"TTL": 60, "ID": 7}, {"ID": 7, "TTL": 60}),
    ("lease/grant", {"TTL": 1, "ID": "-5"}, {"ID": -5, "TTL": 2}),
    ("kv/put", {"key": b"c/l", "lease": 7}, {}),
    ("lease/timetolive", {"ID": 7, "keys": True}, {"ID": 7, "grantedTTL": 60, "keys": [b"c/l"]}),
    ("lease/timetolive", {"ID": 99}, {"ID": 99, "TTL": -1}),
    ("lease/leases", {}, {"leases": [{"ID": 7}, {"ID": -5}]}),
    ("lease/revoke", {"ID": 7}, {}),
    ("kv/range", ALL, {}),
    ("kv/compaction", {"revision": 3}, {}),
]  # fmt: skip


def test_responses_match_etcd(node: ApiNode) -> None:
    assert node.call("kv/range", **ALL)["header"]["revision"] == 1  # Kubernetes rejects 0
    for path, fields, expected in EXCHANGES:
        response = node.call(path, **fields)
        header = response.pop("header")
        assert {*header} == {"cluster_id", "member_id", "raft_term", "revision"}, path
        responses = response.get("responses", [])
        # Compare per-operation responses only for nested transactions.
        if responses and "response_txn" not in responses[0]:
            del response["responses"]
        if "grantedTTL" in response:
            assert 0 < response.pop("TTL") <= 60
        assert response == expected, (path, fields)


TOO_LARGE = "request is too large"


@pytest.mark.parametrize(
    ("path", "body", "status", "grpc_code", "message"),
    [
        ("kv/put", "", 400, 3, "key is not provided"),
        ("kv/put", {"key": b"k", "lease": 99}, 404, 5, "requested lease not found"),
        ("kv/put", {"key": b"k" * 9000}, 400, 3, TOO_LARGE),
        ("kv/put", {"key": b"k", "value": bytes(kv.KV_VALUE_MAX + 1)}, 400, 3, TOO_LARGE),
        ("kv/range", {"key": b"k", "revision": 999}, 400, 11, "mvcc: required revision is a fu"),
        ("kv/range", {"key": b"k", "sort_target": 9}, 400, 3, "unknown enum value 9"),
        ("kv/txn", {"success": [{}]}, 400, 3, "key not found"),
        ("kv/txn", {"success": [PUT_T, PUT_T]}, 400, 3, "duplicate key given in txn request"),
        ("kv/txn", {"success": [PUT_T] * 129}, 400, 3, "too many operations in txn request"),
        ("kv/compaction", {}, 400, 11, "mvcc: required revision has been compacted"),
        ("lease/grant", {"TTL": 10**10}, 400, 11, "too large lease TTL"),
        ("lease/grant", {"TTL": 9, "ID": 7 << 60}, 400, 3, "lease ids from"),
        ("auth/authenticate", {}, 400, 9, "authentication is not enabled"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_errors_match_etcd(
    node: ApiNode, path: str, body: Any, status: int, grpc_code: int, message: str
) -> None:
    response = node.post(path, body if isinstance(body, str) else encode(body))
    assert (response.status, response.value["code"]) == (status, grpc_code)
    assert response.value["message"].startswith(f"etcdserver: {message}")
    assert response.value["error"] == response.value["message"]


@pytest.mark.parametrize(
    "body",
    [
        '{"key": ',
        '{"key": "c/a!"}',
        "[" * 10_000,
        "[]",
        "\xff",
        encode({"key": b"invalid", "prev_kv": "true"}),
        encode({"key": b"invalid", "prev_kv": 1}),
        encode({"key": b"invalid", "lease": "0_0"}),
    ],
)
def test_invalid_bodies_change_nothing(node: ApiNode, body: str) -> None:
    def all_items() -> Any:
        return node.call("kv/range", key=b"\0", range_end=b"\0").get("kvs")

    items = all_items()
    status, error = node.post("kv/put", body)
    assert (status, error["code"]) == (400, 3)
    assert error["message"].startswith("the body is not valid")
    assert all_items() == items


@pytest.mark.parametrize(
    "fields",
    [
        {"compare": {}},
        {"compare": [{"key": b"k", "version": 1, "mod_revision": 1}]},
        {"success": [{"request_range": {"key": b"k"}, "request_put": {"key": b"k"}}]},
        {"success": [{"request_range": {"key": b"k", "limit": 1.5}}]},
    ],
)
def test_ambiguous_transaction_is_rejected(node: ApiNode, fields: dict[str, Any]) -> None:
    assert node.post("kv/txn", encode(fields)).value["message"].startswith("the body is not valid")


def test_other_forms_of_bytes_and_numbers_are_accepted(node: ApiNode) -> None:
    key = b"\xfb\xff"
    node.call("kv/put", key=key)
    for text in "+/8=", "+/8", "-_8=", "-_8":
        assert node.call("kv/range", key=text, limit=1.0)["kvs"][0]["key"] == key
    node.call("kv/deleterange", key=key)


def test_origin_token_and_path_are_checked(node: ApiNode) -> None:
    put = encode({"key": b"k"})
    assert node.post("kv/put", put, Origin="https://example.com").status == 403
    assert node.post("kv/put", put, Authorization="token").status == 401
    assert node.post("kv/nothing", put) == Response(404, "Not Found\n")


@pytest.mark.core(False)
def test_etcd_engine_serves_no_api(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with EtcdCluster(tmp_path) as etcd, EtcdKvd(etcd, f"--http-port={port}"):
        assert fetch(port, "/metrics")[0] == 200
        assert post(port, "kv/put", encode({"key": b"k"})).status == 405
        for path in "/version", "/health":
            assert fetch(port, path)[0] == 404


def test_long_range_fits_in_one_response(node: ApiNode) -> None:
    for start in range(0, 1100, 100):
        puts = [
            {"request_put": {"key": b"many/%05d" % number}} for number in range(start, start + 100)
        ]
        node.call("kv/txn", success=puts)
    many = {"key": b"many/", "range_end": b"many0", "keys_only": True}
    for order, first in (("ASCEND", b"many/00000"), ("DESCEND", b"many/01099")):
        for target in ("KEY", "CREATE"):
            response = node.call("kv/range", **many, sort_order=order, sort_target=target)
            keys = [item["key"] for item in response["kvs"]]
            assert (len(keys), len(set(keys)), response["count"]) == (1100, 1100, 1100)
            assert target == "CREATE" or keys[0] == first


def test_nested_transactions_are_atomic(node: ApiNode) -> None:
    """Increment a counter in several threads, with nested transactions."""
    node.call("kv/put", key=b"count", value=b"0")

    def increment() -> None:
        for _ in range(10):
            result: dict[str, Any] = {}
            while not result.get("succeeded"):
                (item,) = node.call("kv/range", key=b"count")["kvs"]
                put = {"request_put": {"key": b"count", "value": b"%d" % (int(item["value"]) + 1)}}
                is_same = {"key": b"count", "target": "MOD", "mod_revision": item["mod_revision"]}
                nested = {"request_txn": {"compare": [is_same], "success": [put]}}
                response = node.call("kv/txn", success=[nested])
                result = response["responses"][0]["response_txn"]

    run_in_threads(increment, increment, increment)
    assert node.call("kv/range", key=b"count")["kvs"][0]["value"] == b"30"


def test_watch_sends_past_and_new_events(node: ApiNode) -> None:
    first = node.call("kv/put", key=b"w/a", value=b"1")["header"]["revision"]
    node.call("kv/deleterange", key=b"w/a")
    create = {"key": b"w/", "range_end": b"w0", "start_revision": first, "prev_kv": True}
    with node.stream("watch", create_request=create) as messages:
        created = next(messages)["result"]
        assert created["created"]
        assert created["header"]["revision"] == first + 1
        events: list[Any] = []
        while len(events) < 2:
            events += next(messages)["result"]["events"]
        old = item(b"w/a", b"1", first)
        tombstone = {"key": b"w/a", "mod_revision": first + 1}
        assert events == [{"kv": old}, {"type": "DELETE", "kv": tombstone, "prev_kv": old}]
        node.call("kv/put", key=b"w/b")
        result = next(messages)["result"]
        assert result["events"] == [{"kv": item(b"w/b", b"", first + 2)}]
        assert result["header"]["revision"] == first + 2


def test_leases_are_renewed_on_a_stream(node: ApiNode) -> None:
    node.call("lease/grant", TTL=60, ID=70)
    with node.stream("lease/keepalive", ID=70) as messages:
        (renewed,) = messages
    assert (renewed["result"]["ID"], renewed["result"]["TTL"]) == (70, 60)
    with node.stream("lease/keepalive", ID=71) as messages:
        (unknown,) = messages
    assert "TTL" not in unknown["result"]


def test_largest_value_fits_beside_the_previous_one(node: ApiNode) -> None:
    key = {"key": b"largest"}
    first, second = (bytes([number]) * kv.KV_VALUE_MAX for number in range(2))
    node.call("kv/put", **key, value=first)
    txn = {
        "compare": [{**key, "target": "VALUE", "value": first}],
        "success": [{"request_put": {**key, "value": second, "prev_kv": True}}],
        "failure": [{"request_range": key}],
    }
    with node.stream("watch", create_request={**key, "prev_kv": True}) as messages:
        assert next(messages)["result"]["created"]
        (success,) = node.call("kv/txn", **txn)["responses"]
        (event,) = next(messages)["result"]["events"]
    (failure,) = node.call("kv/txn", **txn)["responses"]
    assert (event["prev_kv"]["value"], event["kv"]["value"]) == (first, second)
    assert success["response_put"]["prev_kv"] == event["prev_kv"]
    assert failure["response_range"]["kvs"] == [event["kv"]]
    node.call("kv/deleterange", **key)


def test_stopping_node_ends_watches(node: ApiNode) -> None:
    with node.stream("watch", create_request={"key": b"k"}) as messages:
        assert next(messages)["result"]["created"]
        errors = node.stop()
        assert DENIALS.sub("", errors) == ""  # other tests have used this node
        (last,) = messages
    assert last["error"]["message"] == "etcdserver: server stopped"


async def post_alarm(**fields: Any) -> tuple[int, Any]:
    """Call a node that has two alarms that etcd knows, and one that it doesn't."""
    fake_node = FakeNode()
    fake_node.state_machine.alarms = (
        kv.kv_alarm(kv.KV_ALARM_NO_SPACE, node_id=2, message="full"),
        kv.kv_alarm(kv.KV_ALARM_SLOW_DISK, node_id=2, message="slow"),
        kv.kv_alarm(kv.KV_ALARM_CORRUPT, node_id=3, message="differs"),
    )
    head = "POST /v3/maintenance/alarm HTTP/1.1", "Connection: close"
    async with serving_api(KvService(fake_node)) as server:
        response = await exchange(server.port, *head, body=json.dumps(fields).encode())
    return response.status, json.loads(response.body)


NO_SPACE, CORRUPT = {"memberID": "2", "alarm": "NOSPACE"}, {"memberID": "3", "alarm": "CORRUPT"}


@pytest.mark.parametrize(
    ("kind", "alarms"),
    [("NONE", [NO_SPACE, CORRUPT]), ("NOSPACE", [NO_SPACE]), ("CORRUPT", [CORRUPT])],
)
async def test_alarms_of_requested_type_are_listed(kind: str, alarms: list[object]) -> None:
    status, body = await post_alarm(action="GET", alarm=kind)
    assert (status, body["alarms"]) == (200, alarms)


@pytest.mark.parametrize("action", ["ACTIVATE", "DEACTIVATE"])
async def test_alarms_cannot_be_changed(action: str) -> None:
    status, body = await post_alarm(action=action, **NO_SPACE)
    assert status == 501
    assert body["message"] == "kvd: alarms clear themselves once their cause is fixed"
