"""Running nodes that lose some or all of their files, and are restarted later.

To reproduce a failed run, set SUNRPC_KV_SEED to the seed that it printed.
"""

import os
import random
import shutil
from pathlib import Path

import pytest

import kvstore
from tests.faults.clients import TIMEOUT
from tests.faults.load import Load, has_equal_data
from tests.kvstore.cluster import Cluster, Kvd, within

SEED = int(os.environ.get("SUNRPC_KV_SEED") or 0)
LAST_FILE = "member"
"""The last file that a node writes when it rewrites its data."""


def delete_files(directory: Path, rng: random.Random) -> None:
    """Delete some files, or all. `LAST_FILE` is always among them."""
    files = sorted(path for path in directory.rglob("*") if path.is_file())
    for path in files if rng.random() < 0.5 else rng.sample(files, 1 + len(files) // 2):
        path.unlink(missing_ok=True)
    (directory / LAST_FILE).unlink(missing_ok=True)


@pytest.mark.deep
def test_deleted_files_lose_no_changes(tmp_path: Path) -> None:
    rng = random.Random(SEED)  # noqa: S311 (must be repeatable)
    # With these sizes, a node soon writes several segments and a snapshot.
    with Cluster(tmp_path, segment_size=262144, min_log_size=262144) as cluster:
        with Load(cluster.servers) as load:
            load.wait_for_progress()
            for node in cluster.nodes.values():
                delete_files(node.directory, rng)
            for node in cluster.nodes.values():
                load.use_new_keys()
                assert within(TIMEOUT, (node.directory / LAST_FILE).exists), SEED
                assert within(TIMEOUT, node.alarms), SEED
                load.wait_for_progress()
            for node in cluster.nodes.values():
                load.use_new_keys()
                node.stop()
                node.start()
                load.wait_for_progress()
        with kvstore.connect(cluster.servers, timeout=TIMEOUT) as store:
            load.verify(store)
        assert within(TIMEOUT, lambda: has_equal_data(cluster))


def test_node_that_cannot_save_its_data_says_so(tmp_path: Path) -> None:
    with Kvd(tmp_path / "data") as node:
        with node.paused():
            shutil.rmtree(node.directory)
            node.directory.touch()
        assert "files may be missing, and the node may not start again" in node.stop()
