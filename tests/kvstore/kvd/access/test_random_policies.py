"""Random requests under random policies, over all protocols and on all kinds of nodes."""

from contextlib import closing
from pathlib import Path

import pytest

pytest.importorskip("grpc")

from tests.kvstore.cluster import Cluster, Kvd
from tests.kvstore.kvd.access.mutants import MUTANTS
from tests.kvstore.kvd.access.runner import AccessError, AccessRun
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiNode
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.support.environment.ports import free_ports
from tests.support.processes.fork_server import FORKED_PYTHON

pytestmark = pytest.mark.deep

SEED = 2
"""A seed that finds each mutant within two policies, so the quick run covers their rules."""


def run(node: Kvd, http_port: int | None, policy_count: int, seed: int) -> None:
    with closing(AccessRun(node, http_port, seed)) as access_run:
        access_run.run(policy_count)
    for protocol in ("rpc",) if http_port is None else ("rpc", "grpc", "json"):
        assert access_run.counts[protocol, "ok"]
        assert access_run.counts[protocol, "denied"]


@pytest.mark.parametrize("policy_count", [2, pytest.param(15, marks=pytest.mark.deep)])
def test_single_node_follows_model(tmp_path: Path, policy_count: int) -> None:
    with ApiNode(tmp_path) as node:
        run(node, node.http_port, policy_count, seed=SEED)


def test_follower_follows_model(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, count=2)
    http_ports = dict(zip(cluster.nodes, free_ports(2), strict=True))
    for number, node in cluster.nodes.items():
        node.options += (f"--http-port={http_ports[number]}",)
    with cluster:
        (follower,) = cluster.followers()
        run(cluster.nodes[follower], http_ports[follower], policy_count=5, seed=1)


def test_node_on_etcd_follows_model(tmp_path: Path) -> None:
    with EtcdCluster(tmp_path) as etcd, EtcdKvd(etcd) as node:
        run(node, http_port=None, policy_count=4, seed=4)


@pytest.mark.parametrize("mutant", MUTANTS)
def test_broken_rule_is_found(tmp_path: Path, mutant: str) -> None:
    node = ApiNode(tmp_path)
    node.program = [FORKED_PYTHON, "-m", "tests.kvstore.kvd.access.mutants", mutant]
    with node, pytest.raises(AccessError):
        run(node, node.http_port, policy_count=15, seed=SEED)
