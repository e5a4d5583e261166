"""A cluster that serves etcd's API.

Helpers in this directory:

- `nodes.py`: `ApiNode` and `ApiCluster` are real nodes that answer etcd's API.
- `fake_api.py`: `serving_api` serves the API of a fake node in the test's own process.
- `attacks.py`: each function with `@attack` is a kind of hostile HTTP client.
- `control_plane.py`: `ControlPlane` runs the API server and the controllers of Kubernetes.
- `against_etcd`: run it with `python -m` to send random requests, whose answers must be those of
  etcd 3.5. Document each new error in `etcd-api.md`, and add its cause to `refusals.py`.
"""

from collections.abc import Iterator

import pytest

from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiCluster]:
    """Yield a running cluster, which the tests of a module share."""
    with ApiCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster
