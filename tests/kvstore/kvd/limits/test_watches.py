"""The limits on the watches of a node, and on those of one caller."""

from contextlib import ExitStack

import pytest

from kvstore._generated import kv
from tests.kvstore.changes import put_op, single
from tests.kvstore.cluster import READY_WITHIN, within
from tests.kvstore.kvd.limits.crowd import LimitedNode, RawClient, long_poll
from tests.kvstore.kvd.limits.page import documented

POLICY = '[[allow]]\noperations = ["read", "write", "status"]\nprefixes = ["app/"]\n'
BATCH = 1000


@pytest.mark.deep
def test_excess_watch_is_rejected(node: LimitedNode) -> None:
    max_watches, max_per_caller = documented("watches")
    node.set_policy(POLICY)
    poll = long_poll(node) | {"ranges": (single(b"app/key"),)}
    with ExitStack() as stack:

        def connect(host: str) -> RawClient:
            return stack.enter_context(RawClient(node, source=host))

        def fill(host: str, count: int) -> list[RawClient]:
            clients = [connect(host) for _ in range(count // BATCH)]
            for client in clients:
                client.send("KV_WATCH", BATCH, **poll)
            return clients

        def rejection(host: str) -> str:
            result = connect(host).call("KV_WATCH", **poll)
            assert result.code == kv.KV_BUSY
            return result.error.message

        clients = fill("127.0.0.2", max_per_caller)
        node.wait_for_calls(max_per_caller)
        assert f"127.0.0.2 has reached the limit of {max_per_caller:,}" in rejection("127.0.0.2")
        clients += fill("127.0.0.3", max_watches - max_per_caller)
        node.wait_for_calls(max_watches)
        assert f"node has reached its limit of {max_watches:,}" in rejection("127.0.0.4")
        node.wait_for_limit("watches")
        assert node.reached_limits() == {"watches"}
        assert connect("127.0.0.4").call("KV_PUT", put=put_op(b"app/key")).code == kv.KV_OK
        for client in clients:
            assert all(result.ok.events for result in client.receive("KV_WATCH", BATCH))
        newcomer = connect("127.0.0.2")  # the old watches do not continue, and lose their places
        assert within(READY_WITHIN, lambda: newcomer.call("KV_WATCH", **poll).code == kv.KV_OK)
    assert node.logged_limits() == ["watches"]
