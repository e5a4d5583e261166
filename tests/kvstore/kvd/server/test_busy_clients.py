"""Clients that flood a node with pipelined calls. Other clients must still be served."""

import sys
from functools import partial
from pathlib import Path

import pytest

import kvstore
from benchmarks.store.load_run import record
from tests.kvstore.cluster import Cluster, kvctl, started, within
from tests.kvstore.kvd.service.calls import PROCEDURES, arguments

pytestmark = pytest.mark.deep

BUSY_CLIENT = """
# A call begins with its record mark and its xid, four bytes each.
# key.data[0] is the position of the next byte to send on this connection.
import selectors, socket, sys
port, connections, call = int(sys.argv[1]), int(sys.argv[2]), bytes.fromhex(sys.argv[3])
many = b"".join(call[:4] + xid.to_bytes(4, "big") + call[8:] for xid in range(1000))
ready = selectors.DefaultSelector()
for _ in range(connections):
    connection = socket.create_connection(("127.0.0.1", port))
    connection.setblocking(False)
    ready.register(connection, selectors.EVENT_READ | selectors.EVENT_WRITE, [0])
while True:
    for key, event in ready.select():
        if event & selectors.EVENT_READ and not key.fileobj.recv(1 << 20):
            sys.exit("the node has closed a connection")
        if event & selectors.EVENT_WRITE:
            key.data[0] = (key.data[0] + key.fileobj.send(many[key.data[0]:])) % len(many)
"""


@pytest.mark.parametrize(
    ("nodes", "connections", "procedure"),
    [
        (1, 1, "KV_GET"),
        (3, 64, "KV_GET"),
        (3, 64, "KV_PUT"),
    ],
)
def test_busy_client_does_not_block_others(
    tmp_path: Path, nodes: int, connections: int, procedure: str
) -> None:
    call = record(PROCEDURES[procedure], arguments(procedure)).hex()
    with Cluster(tmp_path, count=nodes) as cluster:
        leader = cluster.nodes[cluster.leader()]
        command_line = sys.executable, "-c", BUSY_CLIENT, str(leader.port), str(connections), call
        with started(*command_line) as busy, kvstore.connect(leader.server, timeout=60.0) as store:
            for number in range(8):
                store.put("other", str(number))
                item = store.get("other")
                assert item is not None
                assert item.value == b"%d" % number
            for node in cluster.nodes.values():
                # A read may wait until the node has applied 8,192 queued puts. On a busy machine,
                # that takes many seconds, and the nodes may elect another leader.
                check = partial(kvctl, "--timeout=60", "health", server=node.server)
                assert within(120, lambda check=check: check().returncode == 0), check()
            assert busy.poll() is None
