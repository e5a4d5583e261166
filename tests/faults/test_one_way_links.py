"""Links between nodes that fail in only one direction, or only for large packets.

The test and all clients run on a fourth host, which reaches every node.
"""

import asyncio
import json
import re
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore import errors
from tests.faults.network import (
    CLIENT_HOST,
    PORT,
    Network,
    RemoteCluster,
    RemoteKvd,
    address,
    thread_on,
)
from tests.kvstore.cluster import eventually, kvctl, within
from tests.kvstore.kvd.api.etcd_compat.nodes import decode, encode
from tests.support.environment.network_namespaces import command

pytestmark = pytest.mark.needs("namespaces")

TIMEOUT = 30.0
HTTP_PORT = 9101
NODES = (1, 2, 3)

LARGE_VALUE = bytes(8000)

HARMFUL_ADVICE = re.compile(r"\bstart (it|the|node)|kvctl repair", re.IGNORECASE)


class NamedCluster(RemoteCluster):
    """Nodes that know each other by name, each with its own /etc/hosts."""

    def __init__(self, network: Network, directory: Path) -> None:
        self.network = network
        self._directory = directory
        self.nodes = {}
        peers = ",".join(f"host{node}:{PORT}" for node in NODES)
        for node in NODES:
            kvd = self.nodes[node] = RemoteKvd(
                network.hosts[node],
                address(node),
                directory / f"node-{node}",
                f"--id={node}",
                f"--advertise=host{node}:{PORT}",
                f"--peers={peers}",
                f"--http-port={address(node)}:{HTTP_PORT}",
            )
            script = f'mount --bind {self.write_hosts(node, *NODES)} /etc/hosts && exec "$0" "$@"'
            kvd.program = ["unshare", "--mount", "sh", "-c", script, command("kvd")]

    def write_hosts(self, node: int, *known_nodes: int) -> Path:
        """Let a node resolve only the names of `known_nodes`. Return the path of its file."""
        path = self._directory / f"hosts-{node}"
        path.write_text("".join(f"{address(known)} host{known}\n" for known in known_nodes))
        return path


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[NamedCluster]:
    with (
        Network(CLIENT_HOST) as network,
        thread_on(network.hosts[CLIENT_HOST]),
        NamedCluster(network, tmp_path) as running_cluster,
    ):
        yield running_cluster


@contextmanager
def refused_connections(cluster: NamedCluster, node: int) -> Iterator[None]:
    """Close a node's port to the other nodes. It can still call them."""
    cluster.network.refuse(node, cluster.others(node))
    yield
    cluster.network.refuse(node, ())


@contextmanager
def unknown_names(cluster: NamedCluster, node: int) -> Iterator[None]:
    """Keep a node from resolving the other nodes' names. They can still call it."""
    cluster.write_hosts(node, node)
    # The node looks up a name only when it connects, so end its connections.
    for other in cluster.others(node):
        cluster.network.refuse(other, [node])
    sockets = Path(f"/proc/{cluster.network.hosts[node].pid}/net/tcp")
    assert within(TIMEOUT, lambda: f":{PORT:04X} 01 " not in sockets.read_text())  # established
    for other in cluster.others(node):
        cluster.network.refuse(other, ())
    assert within(TIMEOUT, lambda: fetch(node, "/readyz")[0] == 503)  # it cannot forward calls
    # The old leader would go on sending entries without a reply, but a new one waits for it.
    leader = cluster.leader()
    (successor,) = cluster.others(node, leader)
    cluster.nodes[leader].ctl("move-leader", str(successor))
    yield
    cluster.write_hosts(node, *NODES)


@contextmanager
def lost_large_packets(cluster: NamedCluster, node: int) -> Iterator[None]:
    """Drop large packets on their way to a node, as a wrong MTU does."""
    cluster.network.drop([(other, node) for other in cluster.others(node)], longer_than=1200)
    yield
    cluster.network.heal()


def fetch(node: int, path: str) -> tuple[int, str]:
    with closing(HTTPConnection(address(node), HTTP_PORT, timeout=TIMEOUT)) as client:
        client.request("GET", path)
        response = client.getresponse()
        return response.status, response.read().decode()


def watch_through_etcd_api(nodes: list[int], revision: int, count: int) -> list[bytes]:
    """Return the next `count` values of the key k. When a stream ends, go on at the next node."""
    values: list[bytes] = []
    for node in nodes:
        request = {"create_request": {"key": b"k", "start_revision": revision}}
        with closing(HTTPConnection(address(node), HTTP_PORT, timeout=TIMEOUT)) as client:
            client.request("POST", "/v3/watch", encode(request))
            for line in client.getresponse():
                for event in decode(json.loads(line)).get("result", {}).get("events", ()):
                    values.append(event["kv"]["value"])
                    revision = event["kv"]["mod_revision"] + 1
                if len(values) >= count:
                    return values
    return values


def run_kvctl(servers: str, *words: str) -> str:
    result = kvctl("--timeout=2", *words, server=servers)
    return (result.stdout + result.stderr).decode()


@pytest.mark.deep
@pytest.mark.parametrize("fault", [refused_connections, unknown_names, lost_large_packets])
async def test_cluster_works_around_broken_link(
    cluster: NamedCluster, fault: Callable[[NamedCluster, int], Any]
) -> None:
    """Check watches, readiness, the guard of `member remove` and all advice under one fault."""
    leader = cluster.leader()
    victim, healthy = cluster.others(leader)
    sick, order = cluster.nodes[victim], [victim, leader, healthy]
    async with (
        kvstore.connect_async(cluster.servers_of([leader, healthy]), timeout=TIMEOUT) as writer,
        kvstore.connect_async(cluster.servers_of(order), timeout=TIMEOUT) as store,
    ):
        first = (await writer.put("k", "before", durable="all")).revision + 1
        async with store.watch("k", revision=first) as watch:
            first_event = asyncio.ensure_future(anext(watch))
            etcd_values = asyncio.create_task(
                asyncio.to_thread(watch_through_etcd_api, order, first, 2)
            )
            await eventually(lambda: sick.counters()["watches"] >= 2)
            with fault(cluster, victim):
                await writer.put("k", LARGE_VALUE)
                assert (await asyncio.wait_for(first_event, TIMEOUT)).item.value == LARGE_VALUE
                await writer.put("k", "after")
                assert (await anext(watch)).item.value == b"after"
                assert await etcd_values == [LARGE_VALUE, b"after"]
                assert within(TIMEOUT, lambda: fetch(victim, "/readyz")[0] == 503)

                leader = cluster.leader()
                (healthy,) = cluster.others(victim, leader)
                if fault is not lost_large_packets:
                    line = f'kvd_member_reachable{{node="{victim}"}} 0.0'
                    assert within(TIMEOUT, lambda: line in fetch(leader, "/metrics")[1])
                    assert within(
                        TIMEOUT, lambda: "is running, but" in fetch(victim, "/status.json")[1]
                    )
                outputs = await asyncio.gather(
                    asyncio.to_thread(remove_member_in_vain, cluster, leader, healthy),
                    asyncio.to_thread(run_kvctl, cluster.servers, "health"),
                    asyncio.to_thread(run_kvctl, sick.server, "health"),
                    asyncio.to_thread(run_kvctl, sick.server, "status"),
                    asyncio.to_thread(run_kvctl, sick.server, "put", "other", "v"),
                )
                outputs += [fetch(node, "/status.json")[1] for node in NODES]
                await writer.put("k", LARGE_VALUE)  # the cluster has kept its quorum
    assert within(TIMEOUT, lambda: fetch(victim, "/readyz")[0] == 200)
    logs = [node.kill() for node in cluster.nodes.values()]
    assert not [text for text in (*outputs, *logs) if HARMFUL_ADVICE.search(text)]


def remove_member_in_vain(cluster: NamedCluster, leader: int, node: int) -> str:
    """Check that the leader refuses to remove a member, and return the error."""
    with (
        cluster.nodes[leader].operator(timeout=2) as operator,
        pytest.raises(errors.KvError) as error,
    ):
        operator.remove_member(node)
    assert len(cluster.nodes[leader].status().members) == len(NODES)
    return str(error.value)


def test_isolated_node_does_not_blame_running_majority(remote: RemoteCluster) -> None:
    """The node cannot tell that the others are running, but kvctl can."""
    isolated = remote.followers()[0]
    server = remote.nodes[isolated].server
    remote.network.split([isolated], remote.others(isolated))
    assert within(TIMEOUT, lambda: "cannot reach node" in run_kvctl(server, "get", "k"))
    for servers in (server, remote.servers):
        output = run_kvctl(servers, "health")
        assert "unhealthy" in output
        assert not HARMFUL_ADVICE.search(output), output
