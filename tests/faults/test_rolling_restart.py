"""A rolling restart of all nodes under load.

No call may fail. A watch must report every change, and a lock must stay held.
"""

from pathlib import Path

import pytest

import kvstore
from tests.faults.clients import TIMEOUT, BatchClient
from tests.faults.load import Load
from tests.faults.watcher import Watcher
from tests.kvstore.cluster import Cluster

pytestmark = pytest.mark.deep


def test_rolling_restart_interrupts_no_client(tmp_path: Path) -> None:
    with (
        Cluster(tmp_path) as cluster,
        kvstore.connect(cluster.servers, timeout=TIMEOUT) as store,
        store.lock("held", ttl=20.0) as lock,
        Watcher(cluster.servers) as watcher,
    ):
        with Load(cluster.servers, clients=2, others=[BatchClient]) as load:
            for node in cluster.nodes.values():
                load.use_new_keys()
                load.wait_for_progress()
                errors = node.stop()
                assert errors == ""
                assert node.process.returncode == 0
                node.start()
                load.wait_for_progress()
                lock.check()
        load.verify(store)
        assert watcher.wait_for_revision(store.put("last", "").revision)
    watcher.verify(load.calls)
