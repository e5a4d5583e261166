"""Rejected calls leave no cyclic garbage.

Python's collector counts objects, not bytes. So a cycle that holds the value of a rejected put
could fill a node's memory long before it is collected.
"""

import json
import socket
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

import pytest

from kvstore._generated import kv
from tests.kvstore.changes import prefix, put_op, range_op, txn_op
from tests.kvstore.cluster import Cluster, Kvd, within
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster
from tests.kvstore.kvd.garbage_counting_node import FULL, LARGE_BYTES, count_objects
from tests.kvstore.kvd.service.calls import arguments, header
from tests.support.processes.fork_server import FORKED_PYTHON

REPETITIONS = 8
VALUE = bytes(50_000)
PUT = put_op(b"k", VALUE)
SETTINGS = {"space_wait": 0.3, "segment_size": 5 << 20}
SOON = header(deadline_ms=100)
JSON_PUT = {"key": "aw==", "value": b64encode(VALUE).decode()}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = ApiCluster(tmp_path_factory.mktemp("rejections"))
    for node in cluster.nodes.values():
        node.program = [FORKED_PYTHON, "-m", "tests.kvstore.kvd.garbage_counting_node"]
        node.program.append(json.dumps(SETTINGS))
    with cluster:
        for _ in range(3):
            cluster.nodes[1].ctl("put", "k", "v")
        cluster.nodes[1].ctl("compact", "3")
        yield cluster


def assert_no_garbage(nodes: list[Kvd], reject: Callable[[Kvd], object]) -> None:
    """Assert that nothing is left for each rejected call, at any of the nodes."""
    for node in nodes:
        count_objects(node)
    for node in nodes:
        reject(node)
    for node in nodes:
        garbage = count_objects(node).garbage
        assert max(garbage.values()) < REPETITIONS, garbage


def over_rpc(procedure: str, *codes: int, **fields: Any) -> Callable[[Kvd], None]:
    def reject(node: Kvd) -> None:
        with node.calls() as calls:
            for _ in range(REPETITIONS):
                reply = getattr(calls, procedure)(arguments(procedure, **fields))
                assert reply.result.code in codes, reply

    return reject


def http_port(node: Kvd) -> int:
    return int(node.options[-1].removeprefix("--http-port="))


def over_http(path: str, **fields: Any) -> Callable[[Kvd], None]:
    def reject(node: Kvd) -> None:
        with closing(HTTPConnection("localhost", http_port(node), timeout=60)) as connection:
            for _ in range(REPETITIONS):
                connection.request("POST", f"/v3/{path}", json.dumps(fields))
                response = connection.getresponse()
                assert response.status >= 400, response.read()
                response.read()

    return reject


NO_LEASE = put_op(b"k", VALUE, lease=7)
OLD_RANGE = range_op(prefix(b"k"), revision=1)
REJECTIONS = {
    "empty key": over_rpc("KV_PUT", kv.KV_INVALID, put=put_op(b"", VALUE)),
    "no lease": over_rpc("KV_PUT", kv.KV_LEASE_UNKNOWN, put=NO_LEASE),
    "no session": over_rpc("KV_PUT", kv.KV_SESSION_UNKNOWN, head=header(session=9, sequence=1)),
    "other cluster": over_rpc("KV_PUT", kv.KV_WRONG_CLUSTER, head=header(cluster_id=9)),
    "same key twice": over_rpc("KV_TXN", kv.KV_INVALID, txn=txn_op(PUT, PUT)),
    "transaction without lease": over_rpc("KV_TXN", kv.KV_LEASE_UNKNOWN, txn=txn_op(NO_LEASE)),
    "transaction in the past": over_rpc("KV_TXN", kv.KV_COMPACTED, txn=txn_op(PUT, OLD_RANGE)),
    "get in the past": over_rpc("KV_GET", kv.KV_COMPACTED, revision=1),
    "range in the past": over_rpc("KV_RANGE", kv.KV_COMPACTED, range=OLD_RANGE),
    "watch in the past": over_rpc(
        "KV_WATCH", kv.KV_COMPACTED, ranges=(prefix(b""),), position=kv.kv_watch_position(1, 0)
    ),
    "future compaction": over_rpc("KV_COMPACT", kv.KV_FUTURE_REVISION, revision=1000),
    "renewal": over_rpc("KV_LEASE_KEEPALIVE", kv.KV_LEASE_UNKNOWN),
    "etcd, no lease": over_http("kv/put", **JSON_PUT, lease=7),
    "etcd, no key": over_http("kv/put", value=b64encode(VALUE).decode()),
    "etcd, wrong type": over_http("kv/put", **JSON_PUT, lease=[]),
    "etcd, no such key": over_http("kv/put", key="eA==", ignore_value=True),
    "etcd, same key twice": over_http("kv/txn", success=[{"request_put": JSON_PUT}] * 2),
    "etcd, in the past": over_http("kv/range", key="aw==", range_end="eg==", revision=1),
}


@pytest.mark.parametrize("kind", REJECTIONS)
def test_invalid_call_leaves_no_garbage(cluster: Cluster, kind: str) -> None:
    assert_no_garbage(list(cluster.nodes.values()), REJECTIONS[kind])


@pytest.mark.parametrize("is_http", [False, True])
def test_incomplete_call_leaves_no_large_garbage(cluster: Cluster, is_http: bool) -> None:
    node = cluster.nodes[1]
    port, head = node.port, (0x80000000 | 1_000_000).to_bytes(4)
    if is_http:
        port = http_port(node)
        head = b"POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nContent-Length: 1000000\r\n\r\n"
    count_objects(node)
    for _ in range(REPETITIONS):
        with socket.create_connection(("localhost", port), timeout=60) as connection:
            connection.sendall(head + bytes(500_000))
            connection.shutdown(socket.SHUT_WR)
            while connection.recv(4096):
                pass
    assert count_objects(node).garbage[LARGE_BYTES] == 0


@pytest.mark.deep
def test_put_without_space_leaves_no_garbage(cluster: Cluster) -> None:
    nodes = list(cluster.nodes.values())
    markers = [node.directory / FULL for node in nodes]
    for marker in markers:
        marker.touch()
    try:
        assert within(60, lambda: len(nodes[0].alarms()) == len(nodes))
        assert_no_garbage(nodes, over_rpc("KV_PUT", kv.KV_NO_SPACE))
        assert_no_garbage(nodes, over_rpc("KV_TXN", kv.KV_NO_SPACE, txn=txn_op(PUT, OLD_RANGE)))
        assert_no_garbage(nodes, over_http("kv/put", **JSON_PUT))
    finally:
        for marker in markers:
            marker.unlink()
    assert within(60, lambda: not nodes[0].alarms())


def test_put_without_quorum_leaves_no_garbage(cluster: Cluster) -> None:
    leader = cluster.nodes[cluster.leader()]
    first, second = (cluster.nodes[number] for number in cluster.followers())
    codes = (kv.KV_NO_QUORUM, kv.KV_DEADLINE)
    with first.paused(), second.paused():
        assert_no_garbage([leader], over_rpc("KV_PUT", *codes, head=SOON))
        assert_no_garbage([leader], over_rpc("KV_SESSION_OPEN", *codes, head=SOON))


def test_denied_put_leaves_no_garbage(cluster: Cluster) -> None:
    nodes = list(cluster.nodes.values())
    cluster.leader()
    nodes[0].set_policy('[[allow]]\noperations = ["status"]\n')
    assert_no_garbage(nodes, over_rpc("KV_PUT", kv.KV_DENIED))
    assert_no_garbage(nodes, over_http("kv/put", **JSON_PUT))
