"""Clients that wait at a node whose disk hangs or is full."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

import kvstore
from tests.kvstore.cluster import eventually, fetch, within
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster, encode
from tests.kvstore.kvd.failing_disk_node import HANGS, NO_BYTES, disk_fault, use_failing_disks

pytestmark = pytest.mark.deep

SEGMENT_SIZE = 1 << 20


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiCluster]:
    cluster = ApiCluster(tmp_path_factory.mktemp("cluster"))
    # With a `quick_sync` of 0, a thread writes the log. So a node still replies if its disk hangs.
    use_failing_disks(cluster, quick_sync=0, segment_size=SEGMENT_SIZE)
    with cluster:
        yield cluster


@pytest.mark.parametrize("fault", [HANGS, NO_BYTES])
async def test_waiting_clients_leave_stalled_follower(cluster: ApiCluster, fault: str) -> None:
    sick_node, key = cluster.followers()[0], f"key/{fault}"
    sick = cluster.nodes[sick_node]
    healthy_servers = cluster.servers_of(cluster.others(sick_node))
    http_port = int(cluster.endpoints[sick_node - 1].split(":")[1])
    async with (
        kvstore.connect_async(healthy_servers, timeout=30) as writer,
        # With a single address, changes do not lead the client away from the follower.
        kvstore.connect_async(sick.server, timeout=30) as store,
        store.watch(key) as watch,
        store.follow(key) as follower,
    ):
        held_lock = await writer.lock(fault, ttl=60).acquire()
        assert (await anext(follower)).kind == "complete"
        waiting = asyncio.gather(anext(watch), anext(follower), store.lock(fault, ttl=60).acquire())
        with closing(HTTPConnection("localhost", http_port, timeout=30)) as etcd_client:
            etcd_client.request("POST", "/v3/watch", encode({"create_request": {"key": b"k"}}))
            etcd_watch = etcd_client.getresponse()
            await eventually(lambda: sick.counters()["watches"] >= 4)
            with disk_fault(fault, sick):
                for _ in range(12):  # fill the segments that the log has in reserve
                    await writer.put("filler", bytes(SEGMENT_SIZE // 4))
                await writer.put(key, "value")
                await held_lock.release()
                watched, followed, awaited_lock = await waiting
                assert watched.item.value == followed.item.value == b"value"
                assert b"is behind the others" in etcd_watch.read()
                assert fetch(http_port, "/readyz")[0] == 503
                await awaited_lock.release()
    assert within(30, lambda: fetch(http_port, "/readyz")[0] == 200)


def test_restarted_node_is_ready_once_it_has_caught_up(cluster: ApiCluster) -> None:
    number = cluster.followers()[0]
    node, others = cluster.nodes[number], cluster.others(number)
    http_port = int(cluster.endpoints[number - 1].split(":")[1])
    node.stop()
    with kvstore.connect(cluster.servers_of(others), timeout=60) as store:
        for _ in range(4):  # more than the leader sends before the first acknowledgment
            store.put("missed", bytes(SEGMENT_SIZE // 2))
    with ExitStack() as fault:
        # The node needs its disk to start, but must not catch up before that hangs.
        with cluster.nodes[others[0]].paused(), cluster.nodes[others[1]].paused():
            node.start()
            fault.enter_context(disk_fault(HANGS, node))
        assert within(60, lambda: node.status().leader.id)
        assert fetch(http_port, "/readyz")[0] == fetch(http_port, "/health")[0] == 503
        assert fetch(http_port, "/health?serializable=true")[0] == 200
    assert within(60, lambda: fetch(http_port, "/readyz")[0] == 200)
