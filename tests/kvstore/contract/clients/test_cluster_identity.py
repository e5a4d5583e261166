"""Rules that keep a client with its cluster, when another one answers at one of its addresses."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path

import pytest

import kvstore
from kvstore import errors
from kvstore._generated import kv
from tests.kvstore.client import fake_cluster
from tests.kvstore.cluster import Cluster, Kvd, Server, kvctl
from tests.kvstore.contract.clients.adapters import PATIENCE
from tests.kvstore.contract.clients.engines import killed_at_end
from tests.kvstore.contract.clients.scenes import MEMORY, RAFT, Scene, fails, scenario
from tests.support.environment.host_names import HOSTS
from tests.support.processes.fork_server import FORKED_PYTHON

KVD_THAT_STAYS_NEW = """
import sys
from kvstore.kvd import entry_point
from kvstore.kvd.service import requests
requests._CONTACT_TIME = 3600.0
sys.exit(entry_point.kvd())
"""
"""A kvd that waits an hour for the members of an earlier cluster to contact it, not two seconds."""


def other_cluster(scene: Scene) -> fake_cluster.Cluster:
    return scene.start_in_memory(fake_cluster.Cluster(size=1, cluster_id=8))


def stranger(scene: Scene) -> str:
    """Return the address of a healthy node of another cluster."""
    return scene.engine.lone_node("other").server if scene.is_real else other_cluster(scene).servers


def reinstalled_node(scene: Scene) -> str:
    """Return the address of a node that has just started as a cluster of its own."""

    def start(directory: Path) -> AbstractContextManager[Kvd]:
        node = Kvd(directory)
        node.program = [FORKED_PYTHON, "-c", KVD_THAT_STAYS_NEW]
        return killed_at_end(node)

    if scene.is_real:
        return scene.engine.shared("reinstalled", start).server
    cluster = other_cluster(scene)
    cluster.nodes[0].engine.seconds_with_leader = lambda: 0.0  # type: ignore[method-assign]
    return cluster.servers


def abandoned_node(scene: Scene) -> str:
    """Return the address of the last node of a cluster, which will never have a leader again."""

    @contextmanager
    def start(directory: Path) -> Iterator[Kvd]:
        with Cluster(directory, count=2, max_deadline=0.2) as cluster:
            cluster.leader()
            for node in cluster.nodes.values():
                node.kill()
            cluster.start(1)
            yield cluster.nodes[1]

    if scene.is_real:
        return scene.engine.shared("abandoned", start).server
    cluster = other_cluster(scene)
    engine = cluster.nodes[0].engine
    cluster.leader = engine.leader_id = None
    engine.age_ms = kv.KV_AGE_UNKNOWN
    return cluster.servers


def has_key(server: str, key: str) -> bool:
    with kvstore.connect(server, timeout=PATIENCE) as store:
        return store.get(key) is not None


@scenario(on=MEMORY + RAFT)
@pytest.mark.parametrize("has_one_name", [False, True], ids=["addresses", "one name"])
def test_reinstalled_node_is_avoided(scene: Scene, *, has_one_name: bool) -> None:
    """A node in front of etcd has no data to lose."""
    scene.nodes.reverse()  # the others would have replaced a leader that is gone
    scene.witness.put(scene.key, "old")
    scene.proxies[0].lead_to(reinstalled := reinstalled_node(scene))
    servers = scene.one_name() if has_one_name else scene.servers
    assert scene.connect(servers).get(scene.key) == "old"
    scene.connect(servers).put(scene.key, "new")
    assert (scene.count_writes(), has_key(reinstalled, scene.key)) == (2, False)


@scenario(on=MEMORY + RAFT)
def test_new_node_serves_clients_that_know_no_other(scene: Scene) -> None:
    first = scene.proxies[0]
    first.lead_to(new := reinstalled_node(scene))
    for number, servers in enumerate((first.address, scene.one_name(HOSTS[0]))):
        scene.connect(servers).put(f"{scene.key}{number}", "v")
        assert has_key(new, f"{scene.key}{number}")


@scenario()
def test_later_calls_name_the_cluster(scene: Scene) -> None:
    """Another cluster takes over the first address between the first call and the put."""
    first, other = scene.proxies[0], stranger(scene)
    first.intercept("KV_PUT", partial(first.lead_to, other), lose="call")
    scene.proxies[1].intercept("KV_PUT", lose="call")
    scene.proxies[2].intercept("KV_PUT", lose="call")
    scene.connect().put(scene.key, "v")
    assert (scene.count_writes(), has_key(other, scene.key)) == (1, False)
    cluster_id = Server(scene.nodes[0]).status_reply().header.cluster_id
    assert {call.header.cluster_id for call in scene.received("KV_PUT")} == {cluster_id}


@scenario(on=MEMORY + RAFT)
def test_follower_forwards_if_the_address_of_the_leader_leads_elsewhere(scene: Scene) -> None:
    leader, *followers = scene.proxies
    leader.lead_to(other := stranger(scene))
    scene.connect(",".join(proxy.address for proxy in (*followers, leader))).put(scene.key, "v")
    assert (scene.count_writes(), has_key(other, scene.key)) == (1, False)


@scenario("handle")
def test_call_ends_at_once_if_all_nodes_are_of_another_cluster(scene: Scene) -> None:
    client, other = scene.connect(), stranger(scene)
    client.put(scene.key, "v")
    for proxy in scene.proxies:
        proxy.lead_to(other)
    with fails(errors.WrongClusterError):
        client.get(scene.key)
    with fails(errors.WrongClusterError):
        client.put(scene.key, "lost")
    assert len(scene.received("KV_GET")) <= len(scene.proxies) + 1  # one may find its socket closed
    assert not has_key(other, scene.key)
    scene.proxies[2].lead_to(scene.nodes[-1])
    assert client.get(scene.key) == "v"


@scenario(on=MEMORY + RAFT)
def test_cluster_without_a_leader_is_not_adopted(scene: Scene) -> None:
    """A node of an abandoned cluster is powered on again, and answers the first call."""
    scene.nodes.reverse()  # the new cluster's leader is not at that address
    first = scene.proxies[0]
    first.lead_to(abandoned_node(scene))
    client = scene.connect()
    if scene.has("handle"):
        client.check_health()
    client.put(scene.key, "v")
    assert first.calls
    first.stop()
    assert (client.get(scene.key), scene.count_writes()) == ("v", 1)


@contextmanager
def restored_node(snapshot: Path, directory: Path) -> Iterator[Kvd]:
    node = Kvd(directory / "new" / "node-1", "--id=1")
    options = f"--dir={node.directory.parent}", f"--members=1@{node.server}"
    result = kvctl("snapshot", "restore", str(snapshot), *options)
    assert result.returncode == 0, result
    with killed_at_end(node):
        yield node


@scenario("handle", "watch", "max_age", on=MEMORY + RAFT)
def test_restored_cluster_is_followed(scene: Scene) -> None:
    """It has a new id, and lacks the client's last write. A restored etcd keeps its id."""
    client, snapshot = scene.connect(max_age=600), scene.directory / "snapshot"
    client.put(scene.key, "saved")
    if scene.is_real:
        scene.together(partial(Server(scene.nodes[0]).ctl, "snapshot", "save", str(snapshot)))
    else:
        backup = scene.memory.save_backup()
    poll = client.watch(scene.key, after=client.put(scene.key, "lost"))
    if scene.is_real:
        node = scene.engine.shared("restored", partial(restored_node, snapshot))
        for proxy in scene.proxies:
            proxy.lead_to(node.server)
        with fails(errors.CompactedError):
            poll(PATIENCE)
    else:
        scene.memory.restore_backup(backup)
    assert client.get(scene.key) == "saved"
    client.put(scene.key, "new")
    assert client.get(scene.key) == "new"
    before, *_, after = (call.header.cluster_id for call in scene.received("KV_PUT"))
    assert after not in {0, before}
