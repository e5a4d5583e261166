"""A node and a cluster for tests without special requirements."""

from collections.abc import Iterator

import pytest

import kvstore
from tests.kvstore.cluster import Cluster, Kvd


@pytest.fixture(scope="module")
def kvd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    """Yield a running node that the tests of one file share."""
    with Kvd(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Yield a running cluster that the tests of one file share."""
    with Cluster(tmp_path_factory.mktemp("cluster")) as running_cluster:
        yield running_cluster


@pytest.fixture
def store(cluster: Cluster) -> Iterator[kvstore.Store]:
    """Yield a client of that cluster."""
    with kvstore.connect(cluster.servers, timeout=30.0) as client:
        yield client
