"""Fixtures that start etcd clusters.

Helpers in this directory:

- `cluster.py`: `EtcdCluster` has real members of etcd, to kill, freeze and restart, with TLS, or
  with the account of `etcd.md` (`user="kvd"`). The fixture `etcd` shares one among a file's tests,
  and `etcd_cluster(members=3)` starts another. `EtcdNodes` puts several nodes in front of one.
- `test_both_engines.py`: random calls whose answers must be the same on both engines. A new
  difference needs an item in `etcd.md`, and its cause in `both_engines/excuses.py`.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, StartEtcd


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    """Yield a single etcd member, shared by the tests of one file."""
    with EtcdCluster(tmp_path_factory.mktemp("etcd")) as cluster:
        yield cluster


@pytest.fixture
def etcd_cluster(tmp_path: Path) -> Iterator[StartEtcd]:
    """Yield a function that starts a new cluster: `etcd_cluster(members=3)`."""
    with ExitStack() as stack:

        def start(*flags: str, **options: Any) -> EtcdCluster:
            return stack.enter_context(EtcdCluster(tmp_path, *flags, **options))

        yield start
