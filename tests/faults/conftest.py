"""Clusters that the tests of one file share, on this host or on private hosts, and a C client.

Helpers in this directory:

- `load.py`: clients that run during faults, and check their histories. `counter_view_and_lock` adds
  increments, a view, and lock holders in Python and C.
- `network.py`: the fixture `remote` has real nodes on hosts of their own. Its `Network` can cut or
  slow down links, close a port, lose large packets, or act as a NAT.
- `three_hosts.py`: `Deployment` and `EtcdDeployment` also give each node its own /dev/shm and user.
- `data_recovery.py`: tables of runbooks and of states of a cluster, which are tested against each
  other.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.faults.network import RemoteCluster, remote_cluster
from tests.interop.c_library import build_library
from tests.interop.c_store import build_driver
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


@pytest.fixture
def c_driver(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path | None]:
    """Yield the program for a lock holder in C, or None if it can't be built here.

    In that case the test runs without it, and is then also reported as skipped, with the reason.
    """
    try:
        library = build_library(tmp_path_factory)
    except pytest.skip.Exception:
        yield None
        raise
    yield build_driver(library)
