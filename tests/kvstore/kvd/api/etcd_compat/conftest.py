"""A cluster that serves etcd's API."""

from collections.abc import Iterator

import pytest

from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiCluster]:
    """Yield a running cluster, which the tests of a module share."""
    with ApiCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster
