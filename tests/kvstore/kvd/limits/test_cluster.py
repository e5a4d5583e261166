"""A cluster whose nodes are at their limits. Raft, health checks and other clients go on."""

from collections.abc import Iterator

import pytest

from kvstore._generated import kv
from tests.kvstore.changes import interval, single
from tests.kvstore.cluster import READY_WITHIN, Cluster, within
from tests.kvstore.kvd.limits.crowd import LARGE_PUT, Connect, LimitedNode, closed_among, long_poll
from tests.kvstore.kvd.limits.page import documented
from tests.support.environment.ports import free_ports

pytestmark = pytest.mark.deep

(MAX_CONNECTIONS,) = documented("connections")
(PER_CONNECTION,) = documented("calls_per_connection")
MAX_BYTES = 16 << 20
"""A lower limit for `call_bytes`. Watches cannot reach the real one, and no other call waits."""


@pytest.fixture(scope="module")
def members(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[LimitedNode]]:
    """Yield the nodes of a cluster, the leader first. A busy machine causes no election there."""
    directory = tmp_path_factory.mktemp("cluster")
    cluster, ports = Cluster(directory), free_ports(3)
    for number, port in enumerate(ports, 1):
        peers = ",".join(f"localhost:{other}" for other in ports if other != port)
        options = f"--id={number}", f"--peers={peers}"
        cluster.nodes[number] = LimitedNode(
            directory / str(number), *options, port=port, tick=0.15, max_bytes=MAX_BYTES
        )
    with cluster:
        yield [cluster.nodes[number] for number in (cluster.leader(), *cluster.followers())]


@pytest.mark.needs("many files")
def test_watchers_shut_nobody_out(members: list[LimitedNode], connect: Connect) -> None:
    leader, follower, _ = members
    term = leader.metric("term")
    poll = long_poll(leader)
    watchers = []
    for _ in range(MAX_CONNECTIONS):
        watchers.append(connect(leader))
        watchers[-1].send("KV_WATCH", ranges=(single(b"quiet"),), **poll)
    leader.wait_for_limit("connections")
    # Each follower has kept its two connections.
    leader.wait_for_calls(MAX_CONNECTIONS - 4)
    assert within(READY_WITHIN, lambda: len(closed_among(watchers)) == 4)
    leader.ctl("health")
    follower.kill()
    follower.start()
    assert connect(follower).call("KV_PUT").code == kv.KV_OK
    assert leader.metric("term") == term


def test_large_calls_do_not_stop_raft(members: list[LimitedNode], connect: Connect) -> None:
    """Fill both followers with large watches. They must still accept a large entry."""
    leader, *followers = members
    term = leader.metric("term")
    poll = long_poll(leader)
    ranges = (interval(b"a" * kv.KV_KEY_MAX, b"b" * kv.KV_KEY_MAX),) * kv.KV_WATCH_RANGES_MAX
    count = MAX_BYTES // (2 * kv.KV_KEY_MAX * len(ranges)) + 1
    for follower in followers:
        connect(follower).send_in_thread("KV_WATCH", count, ranges=ranges, **poll)
        follower.wait_for_limit("call_bytes")
    assert connect(leader).call("KV_PUT", put=LARGE_PUT).code == kv.KV_OK
    followers[0].ctl("health")
    assert all(follower.metric("requests_under_way") > count / 2 for follower in followers)
    assert leader.metric("term") == term


@pytest.mark.parametrize("procedure", ["KV_PUT", "KV_GET", "KV_RANGE"])
def test_flood_at_a_follower_gets_no_error(
    members: list[LimitedNode], connect: Connect, procedure: str
) -> None:
    follower = members[1]
    follower.ctl("put", "k", "v")
    crowd = [connect(follower) for _ in range(5)]
    for client in crowd:
        client.send(procedure, PER_CONNECTION)
    assert connect(follower).call(procedure).code == kv.KV_OK
    for client in crowd:
        assert client.codes(procedure, PER_CONNECTION) == {kv.KV_OK}
