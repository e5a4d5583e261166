"""Clients of an etcd that is full, or that is compacted while they watch."""

from pathlib import Path

import pytest

import kvstore
from kvstore.errors import CompactedError, NoSpaceError
from tests.faults.clients import TIMEOUT, SessionlessClient
from tests.kvstore.cluster import within
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdNodes
from tests.linearizability.checker import check


def test_watch_reports_compacted_changes(tmp_path: Path) -> None:
    with (
        EtcdCluster(tmp_path) as etcd,
        EtcdNodes(etcd, count=1) as nodes,
        kvstore.connect(nodes.servers, timeout=TIMEOUT) as store,
        store.watch() as watch,
    ):
        with nodes.nodes[1].paused():
            etcd.kill(0)  # so that no event is in flight to the node
            etcd.restart(0)
            for value in ("missed", "compacted"):
                etcd.ctl("put", "/kv/key", value)
            compacted = etcd.revision()
            etcd.ctl("compact", str(compacted))
            etcd.ctl("put", "/kv/key", "later")
        with pytest.raises(CompactedError, match=f"up to revision {compacted} ") as error_info:
            next(watch)
        next_event = next(store.watch(revision=error_info.value.compacted_revision + 1))
        assert next_event.item.value == b"later"


def fill(store: kvstore.Store) -> None:
    for _ in range(20):
        store.put("large", bytes(1 << 20))


@pytest.mark.deep
def test_full_etcd_rejects_changes_until_space_is_freed(tmp_path: Path) -> None:
    keys = [f"key-{number}" for number in range(3)]
    with (
        EtcdCluster(tmp_path, f"--quota-backend-bytes={8 << 20}") as etcd,
        EtcdNodes(etcd) as nodes,
        kvstore.connect(nodes.servers) as store,
        SessionlessClient(nodes.nodes[1].server, "plain", lambda: keys) as client,
    ):
        client.wait_for_progress()
        with pytest.raises(NoSpaceError, match="compact and defragment etcd"):
            fill(store)
        assert within(TIMEOUT, lambda: client.errors["no space"] > 1)
        client.wait_for_progress()  # only its gets succeed
        etcd.ctl("compact", str(etcd.revision()))
        etcd.ctl("defrag")
        etcd.ctl("alarm", "disarm")
        store.put("large", b"")
        error_count = client.errors.total()
        client.wait_for_progress()
    assert client.errors.total() == error_count
    assert (client.failures, client.timeouts) == ([], 0)
    check(client.calls)
