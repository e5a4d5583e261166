"""The relay with which other tests interrupt calls."""

from kvstore._generated import kv
from kvstore.client.connect import connect
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.interrupting_relay import InterruptingRelay


def test_relay_outlasts_a_node_that_says_goaway() -> None:
    with Cluster() as cluster:
        node = cluster.nodes[0]
        port = int(node.address.rpartition(":")[2])
        with (
            InterruptingRelay(port, kv.KV_V1.program) as relay,
            connect(f"127.0.0.1:{relay.port}", timeout=60) as store,
        ):
            store.put("k", "v")
            cluster.stop(node)
            cluster.start(node)
            assert store.get("k").text == "v"
