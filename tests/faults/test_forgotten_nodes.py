"""A node of an abandoned cluster that returns while a new cluster uses the other addresses.

Clients know all addresses, and some of them call the old node first.
"""

import time
from pathlib import Path

import pytest

import kvstore
from tests.faults.clients import TIMEOUT, Recorder
from tests.faults.load import Load
from tests.kvstore.cluster import Cluster, Kvd

pytestmark = pytest.mark.deep

MAX_ELECTION_TIMEOUT = 2.5
"""Seconds after which the lease of a paused leader has expired, and a resumed one steps down."""


def create_successor(old: Cluster, directory: Path, size: int) -> Cluster:
    """Return a new cluster at the addresses of the first `size` stopped nodes."""
    new = Cluster(directory, count=0)
    stopped = [(number, node.port) for number, node in old.nodes.items() if not node.is_running]
    for number, port in stopped[:size]:
        peers = ",".join(f"localhost:{peer}" for _, peer in stopped[:size] if peer != port)
        options = (f"--id={number}", *([f"--peers={peers}"] if peers else []))
        new.nodes[number] = Kvd(directory / f"node-{number}", *options, port=port)
    return new


class SerializableFirst(Recorder):
    """A client whose first call needs no leader."""

    def _step(self, store: kvstore.Store) -> None:
        if not self._sent:
            self._guess(store, "old")
        super()._step(store)


@pytest.mark.parametrize("size", [1, 2])
def test_node_of_abandoned_cluster_is_ignored(tmp_path: Path, size: int) -> None:
    with Cluster(tmp_path / "old") as old:
        with kvstore.connect(old.servers, timeout=TIMEOUT) as store:
            store.put("old", "1")
        leader = old.leader()
        old_leader = old.nodes[leader]
        old_leader.pause()
        for number in old.others(leader):
            old.nodes[number].kill()
        new = create_successor(old, tmp_path / "new", size)
        with new.killed_at_end():
            new.start(*new.nodes)
            time.sleep(MAX_ELECTION_TIMEOUT)
            old_leader.resume()
            # The old leader still thinks it leads. It calls the new nodes, and clients call it.
            kinds = [SerializableFirst, *[Recorder] * 3]
            with Load(f"{old_leader.server},{new.servers}", clients=0, others=kinds) as load:
                time.sleep(MAX_ELECTION_TIMEOUT)
                load.wait_for_progress()
                old_leader.kill()
                load.use_new_keys()
                load.wait_for_progress()
                old_leader.start()
                load.use_new_keys()
                time.sleep(MAX_ELECTION_TIMEOUT)
                load.wait_for_progress()
            with kvstore.connect(new.servers, timeout=TIMEOUT) as store:
                load.verify(store)
                assert store.get("old") is None
