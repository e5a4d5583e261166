"""Clusters that the tests of one file share, on this host or on private hosts."""

from collections.abc import Iterator

import pytest

from tests.faults.network import RemoteCluster, remote_cluster
from tests.kvstore.conftest import cluster

__all__ = ["cluster"]


@pytest.fixture(scope="module")
def shared_remote(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RemoteCluster]:
    """Yield three nodes on separate hosts, whose network can be partitioned."""
    with remote_cluster(tmp_path_factory.mktemp("cluster")) as running_cluster:
        yield running_cluster


@pytest.fixture
def remote(shared_remote: RemoteCluster) -> Iterator[RemoteCluster]:
    """Yield the shared cluster, and heal its network after the test."""
    yield shared_remote
    shared_remote.network.heal()
