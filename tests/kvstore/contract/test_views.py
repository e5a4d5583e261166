"""Views, `kvctl watch --initial`, and locks that cancel their block, on every engine."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore import Store
from tests.kvstore.client.both_clients import LIBRARIES
from tests.kvstore.cluster import Cluster, Kvd, kvctl, started, within
from tests.kvstore.contract.conftest import Nodes
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdNodes
from tests.support.environment.network_namespaces import command, first_line

TIMEOUT = 60.0

POLICY = """
[[allow]]
operations = ["read", "write", "lease", "status"]
prefixes = [{}]
"""


def test_view_shows_whole_transactions(store: Store, name: str) -> None:
    snapshots = []
    store.put(f"{name}a", "0")
    with store.view(prefix=name) as view:
        assert view.get(f"{name}a") == store.get(f"{name}a")
        for number in range(10):
            txn = store.txn()
            txn.then.put(f"{name}a", str(number)).put(f"{name}b", str(number))
            revision = txn.commit().revision
            snapshots.append({item.mod_revision for item in view.values()})
        assert within(TIMEOUT, lambda: view.revision >= revision)
        assert list(view.values()) == list(store.range(prefix=name, revision=view.revision))
    assert {len(revisions) for revisions in snapshots} == {1}


def test_view_stays_in_its_namespace(nodes: Nodes, store: Store, name: str) -> None:
    with nodes.connect(nodes.second.server, namespace="views", timeout=TIMEOUT) as tenant:
        tenant.put("old", "a")
        with tenant.view(prefix="") as view:
            store.put(name, "a")
            tenant.put("new", "a")
            assert within(TIMEOUT, lambda: view.get("new"))
            assert list(view.keys()) == [b"new", b"old"]


@pytest.fixture(params=["raft", "etcd"])
def own_nodes(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[list[Kvd]]:
    """Yield nodes that the test may kill, under a policy. The first one is not the leader."""
    with ExitStack() as stack:
        if request.param == "etcd":
            etcd = stack.enter_context(EtcdCluster(tmp_path))
            nodes = [*stack.enter_context(EtcdNodes(etcd)).nodes.values()]
        else:
            cluster = stack.enter_context(Cluster(tmp_path))
            nodes = [cluster.nodes[n] for n in (*cluster.followers(), cluster.leader())]
        nodes[0].set_policy(POLICY.format('"app/", "__lock/"'))
        yield nodes


def servers(nodes: list[Kvd]) -> str:
    return ",".join(node.server for node in nodes)


@pytest.mark.deep
def test_view_survives_faults_and_reports_lost_rights(own_nodes: list[Kvd]) -> None:
    first, *others = own_nodes

    def is_denied(view: Any) -> bool:
        try:
            view.get("app/flag")
        except kvstore.PermissionDeniedError:
            return True
        return False

    def write_and_wait(value: str) -> None:
        writer.put("app/flag", value)
        item = writer.get("app/flag")
        assert within(
            TIMEOUT, lambda: all(v.is_connected and v.get(item.key) == item for v in views)
        )

    with ExitStack() as stack:
        writer = stack.enter_context(kvstore.connect(servers(others), timeout=TIMEOUT))
        views = []
        for library in LIBRARIES.values():
            connect = stack.enter_context(library())
            store = stack.enter_context(connect(servers(own_nodes), timeout=TIMEOUT))
            views.append(stack.enter_context(store.view(prefix="app/")))
            with pytest.raises(kvstore.PermissionDeniedError):
                store.view(prefix="secret/").start()
        write_and_wait("at the first node")
        first.kill()
        write_and_wait("after failover")
        first.start()
        with ExitStack() as pauses:
            for node in own_nodes:
                pauses.enter_context(node.paused())
            assert within(TIMEOUT, lambda: not any(view.is_connected for view in views))
            assert {view.get("app/flag").text for view in views} == {"after failover"}
        write_and_wait("after the outage")
        with others[0].operator(TIMEOUT) as operator:
            operator.set_policy(POLICY.format('"other/"'), operator.policy().revision)
        assert within(TIMEOUT, lambda: all(map(is_denied, views)))


@pytest.mark.deep
async def test_loss_cancels_a_block_but_failover_does_not(own_nodes: list[Kvd]) -> None:
    async with kvstore.connect_async(servers(own_nodes), timeout=TIMEOUT) as store:
        has_failed_over = False
        with pytest.raises(kvstore.LockLostError):  # noqa: PT012 (leaving the block raises it)
            async with store.lock("job", ttl=600, cancel_on_loss=True) as held:
                own_nodes[0].kill()
                item = await store.get(held.key)
                has_failed_over = True
                await store.lease_revoke(item.lease)
                await asyncio.Future()
        assert has_failed_over
        with pytest.raises(kvstore.LockLostError):  # noqa: PT012
            async with store.election("e").campaign("me", ttl=3, cancel_on_loss=True):
                for node in own_nodes[1:]:
                    node.kill()
                await asyncio.Future()


@pytest.mark.deep
def test_watch_initial_continues_after_failover(own_nodes: list[Kvd]) -> None:
    first, *others = own_nodes
    words = "watch", "app/", "--prefix", "--initial", "--count=3", "--"
    script = "echo $KVCTL_WATCH_EVENT_TYPE $KVCTL_WATCH_KEY"
    with kvstore.connect(servers(others), timeout=TIMEOUT) as writer:
        writer.put("app/old", "v")
        with started(
            command("kvctl"), f"--server={servers(own_nodes)}", *words, "sh", "-c", script
        ) as process:
            assert first_line(process.stdout) == "PUT app/old"
            first.kill()
            writer.put("app/new", "v")
            writer.delete("app/old")
            output, _ = process.communicate(timeout=TIMEOUT)
    assert (process.returncode, output) == (0, "PUT app/new\nDELETE app/old\n")
    assert kvctl("watch", "secret", "--initial", server=servers(others)).returncode == 4
