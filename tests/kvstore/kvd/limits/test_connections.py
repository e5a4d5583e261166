"""The limits for connections and their memory. The idlest or largest one is closed."""

import resource
import sys
from pathlib import Path

import pytest

from kvstore._generated import kv
from rpcgen_py.runtime.errors import XdrError
from tests.kvstore.changes import put_op, single
from tests.kvstore.cluster import READY_WITHIN, Kvd, within
from tests.kvstore.kvd.limits.crowd import (
    LARGE_PUT,
    Connect,
    LimitedNode,
    RawClient,
    closed_among,
    long_poll,
)
from tests.kvstore.kvd.limits.page import FILES, documented

pytestmark = pytest.mark.deep

(MAX_CONNECTIONS,) = documented("connections")


@pytest.mark.needs("many files")
def test_new_connection_replaces_the_idlest(tmp_path: Path, connect: Connect) -> None:
    node = LimitedNode(tmp_path / "node")
    node.program = [
        "sh",
        "-c",
        'ulimit -Sn 1024; exec "$@"',
        "sh",
        sys.executable,
        *node.program[1:],
    ]
    with node.launched():
        node.wait_until_ready()
        assert resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)[0] == FILES
        crowd: list[RawClient] = []
        while len(crowd) < MAX_CONNECTIONS:
            batch = [connect(node) for _ in range(64)]
            for client in batch:
                client.send("KV_GET")
            assert all(client.codes("KV_GET") == {kv.KV_NOT_FOUND} for client in batch)
            crowd += batch
        assert node.reached_limits() == set()
        assert connect(node).call("KV_PUT").code == kv.KV_OK
        (evicted,) = closed_among(crowd)
        assert evicted is not crowd[-1]
        node.wait_for_limit("connections")
        assert node.logged_limits() == ["connections"]


def test_largest_incomplete_call_is_dropped(node: LimitedNode, connect: Connect) -> None:
    (limit,) = documented("incomplete_call_bytes")
    mib, free_bytes = 1 << 20, 64 << 10  # the start of a call does not count
    crowd = [connect(node) for _ in range(limit // mib - 1)]
    for client in crowd:
        size = free_bytes + (2 * mib if client is crowd[5] else mib)
        client.socket.sendall(client.encode("KV_TXN", bytes(3 * mib))[: 4 + size])
    assert within(READY_WITHIN, lambda: not unread_bytes(node))
    assert node.reached_limits() == set()
    assert connect(node).call("KV_PUT", put=LARGE_PUT).code == kv.KV_OK
    assert closed_among(crowd) == [crowd[5]]
    node.wait_for_limit("incomplete_call_bytes")
    assert node.logged_limits() == ["incomplete_call_bytes"]


def unread_bytes(node: Kvd) -> int:
    """Return the number of bytes that the kernel holds on the connections of a node (proc(5))."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    port = f":{node.port:04X}"
    queues = [row[4] for row in rows if row[1].endswith(port) or row[2].endswith(port)]
    return sum(int(size, 16) for queue in queues for size in queue.split(":"))


def test_client_with_most_unread_replies_is_dropped(node: LimitedNode, connect: Connect) -> None:
    """Let one event answer many watches, whose clients do not read."""
    (limit,) = documented("unread_reply_bytes")
    count = limit // kv.KV_VALUE_MAX
    writer, modest, greedy = connect(node), connect(node), connect(node)
    modest.send("KV_WATCH", count // 8, **long_poll(node))
    greedy.send("KV_WATCH", count - count // 8 - 1, **long_poll(node))
    greedy.send("KV_WATCH", 20, ranges=(single(b"more"),), **long_poll(node))
    node.wait_for_calls(count + 19)
    assert writer.call("KV_PUT", put=LARGE_PUT).code == kv.KV_OK
    assert within(READY_WITHIN, lambda: node.metric("requests_under_way") == 20)
    assert node.reached_limits() == set()
    # Twenty more, because the kernel's buffers have taken a few replies.
    assert writer.call("KV_PUT", put=put_op(b"more", LARGE_PUT.value)).code == kv.KV_OK
    node.wait_for_limit("unread_reply_bytes")
    assert modest.codes("KV_WATCH", count // 8) == {kv.KV_OK}
    with pytest.raises((AssertionError, ConnectionError, XdrError)):
        greedy.receive("KV_WATCH", count)
    assert node.logged_limits() == ["unread_reply_bytes"]
