"""The recorded `cluster.json`, with which every later version must find a local cluster's nodes."""

import shutil
from pathlib import Path

import pytest

from kvstore.kvd.local_cluster.directory import ClusterDirectory
from tests.recorded.local_cluster import PORTS
from tests.recorded.versions import RELEASED_COMMIT, VERSIONS

pytestmark = pytest.mark.core


@pytest.mark.parametrize("files", [RELEASED_COMMIT, *VERSIONS], ids=lambda path: path.name)
def test_recorded_nodes_are_found(files: Path, tmp_path: Path) -> None:
    Path(shutil.copy(files / "local_cluster/cluster.json", tmp_path)).chmod(0o644)
    assert [(node.id, node.port) for node in ClusterDirectory(tmp_path).nodes()] == [*PORTS.items()]
