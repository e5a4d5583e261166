"""A node and a cluster for tests without special requirements.

Helpers in and below this directory:

- `cluster.py`: `Kvd` and `Cluster` are a real node and cluster, and the fixtures `kvd`, `cluster`
  and `store` share one among a file's tests. `run`, `started` and `kvctl` start commands through
  the fork server.
- `changes.py`: writes and ranges, such as `put(b"k", b"v")` and `txn(...)`.
- `interrupting_relay.py`: a node that dies, or loses its client, at a chosen call.
- `contract`: the fixtures `nodes`, `store` and `name` run a test on each engine, with both client
  libraries. A scenario in `contract/clients` also runs with C and `kvctl`.
- `kvd/records.py`: log entries, Raft messages and memberships.
- `kvd/failing_disk_node.py`: real nodes whose disk hangs, is slow or is full on demand.
- `kvd/garbage_counting_node.py`: real nodes that count their objects and their garbage. A new kind
  of connection needs a use in `kvd/server/test_freed_objects.py`.
- `kvd/access/runner.py`: `AccessRun` sends random requests under random policies, over all
  protocols. A new access rule needs a line in `model.py` or `requests.py` next to it.
- `kvd/service/fake_node.py`: `FakeNode` gives scripted replies, for testing the service.
- `kvd/service/calls.py`: `Calls` and `arguments` build the calls of kv.x and admin.x.
- `kvd/engine/cluster/replica/group.py`: `Group.settled(3)` has simulated replicas, with a clock,
  disks and a network that you control.
- `kvd/raft/cores.py`: `tell` and `sent` let you play the peers of one Raft core. `Scene` in
  `explorer.py` runs several cores in every order of events.
- `kvd/storage/faulty_disk.py`: a log or a snapshot on a disk that fails.
"""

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
