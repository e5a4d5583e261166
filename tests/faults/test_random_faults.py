"""Random faults of all kinds under load: network partitions, kill -9 and pauses.

Meanwhile old revisions are compacted, megabytes are written that some nodes miss, and the access
policy changes. Each node runs on its own host. `make soak` sets SUNRPC_KV_SOAK to its number of
rounds. This file runs one round for every 20 of those. To reproduce a failed run, set
SUNRPC_KV_SEED to the seed that it printed.
"""

import os
import random
import time
from collections.abc import Callable
from pathlib import Path

import pytest

import kvstore
from kvstore.errors import KvError
from rpcgen_py.errors import RpcError
from tests.faults.load import Load, counter_view_and_lock, has_equal_data
from tests.faults.network import CLIENT_HOST, RemoteCluster, remote_cluster
from tests.faults.policies import changing_policy
from tests.kvstore.cluster import within
from tests.support.plugins.operation_counts import operation_counts

pytestmark = pytest.mark.deep

SOAK = int(os.environ.get("SUNRPC_KV_SOAK") or 0)
SEED = int(os.environ.get("SUNRPC_KV_SEED") or SOAK)
NODES = (1, 2, 3)
HOSTS = (*NODES, CLIENT_HOST)
TIMEOUT = 60.0


NOTHING_DONE = "-"


class RandomFaults:
    """Faults in a random order that depends only on the seed.

    `log` describes them for error messages.
    """

    def __init__(self, seed: int, cluster: RemoteCluster) -> None:
        self.seed = seed
        self._random = random.Random(seed)  # noqa: S311 (must be repeatable)
        self._network = cluster.network
        self._cluster = cluster
        self._paused: set[int] = set()
        self._dead: set[int] = set()
        self.log: list[str] = []

    def cause_next(self) -> None:
        """Inject or repair one fault."""
        actions: list[Callable[[], str]] = [
            self._partition,
            self._partition,  # twice as likely as the others
            self._drop_one_way,
            self._kill,
        ]
        actions += [self._pause, self._resume, self._restart, self._heal]
        actions += [
            self._isolate_leader,
            self._cut_one_link,
            self._compact,
            self._write_large_values,
        ]
        self.log.append(self._random.choice(actions)())
        time.sleep(self._random.choice((0.05, 0.3, 1.0, 2.5)))

    def repair(self) -> None:
        """Repair all faults."""
        for action in (self._heal, self._resume, self._restart):
            self.log.append(action())

    def _running(self) -> list[int]:
        return [node for node in NODES if node not in self._dead]

    def _partition(self) -> str:
        side1 = self._random.sample(NODES, self._random.choice((1, 1, 2)))
        side2 = [host for host in NODES if host not in side1]
        # Sometimes the clients are on one of the sides.
        if self._random.random() < 0.3:
            self._random.choice((side1, side2)).append(CLIENT_HOST)
        self._network.split(side1, side2)
        return f"{side1} and {side2} are separated"

    def _drop_one_way(self) -> str:
        pairs = [(host, other) for host in HOSTS for other in HOSTS if host != other]
        links = self._random.sample(pairs, self._random.randint(1, 4))
        self._network.drop(links)
        return f"these links drop all packets: {links}"

    def _isolate_leader(self) -> str:
        """Cut the leader off from the other nodes. Clients still reach all of them."""
        candidates = [node for node in self._running() if node not in self._paused]
        try:
            leader = self._cluster.nodes[candidates[0]].status().leader.id if candidates else 0
        except RpcError as error:  # another fault has made the node unreachable
            return f"the leader is not known: {error}"
        if not leader:
            return NOTHING_DONE
        self._network.split([leader], self._cluster.others(leader))
        return f"{leader}, the leader, is cut off"

    def _cut_one_link(self) -> str:
        """Cut the connection between two nodes. The third one still reaches both."""
        node1, node2 = self._random.sample(NODES, 2)
        self._network.split([node1], [node2])
        return f"{node1} and {node2} cannot reach each other"

    def _compact(self) -> str:
        with kvstore.connect(self._cluster.servers, timeout=1.0) as store:
            try:
                revision = store.status().revision
                store.compact(revision)
            except KvError as error:
                return f"compaction failed: {error}"
        return f"compacted up to revision {revision}"

    def _write_large_values(self) -> str:
        """Write more than a leader keeps in flight to a node that does not reply."""
        with kvstore.connect(self._cluster.servers, timeout=1.0) as store:
            try:
                for number in range(12):
                    store.put(f"large/{number}", bytes(1_000_000))
            except KvError as error:
                return f"{number} MB are written: {error}"
        return "12 MB are written"

    def _kill(self) -> str:
        node = self._random.choice(NODES)
        if node in self._dead:
            return NOTHING_DONE
        self._cluster.nodes[node].kill()
        self._dead.add(node)
        self._paused.discard(node)
        return f"{node} is killed"

    def _pause(self) -> str:
        running = self._running()
        if not running:
            return NOTHING_DONE
        node = self._random.choice(running)
        self._cluster.nodes[node].pause()
        self._paused.add(node)
        return f"{node} is paused"

    def _resume(self) -> str:
        paused = sorted(self._paused)
        for node in paused:
            self._cluster.nodes[node].resume()
        self._paused.clear()
        return f"{paused} are resumed"

    def _restart(self) -> str:
        stopped = sorted(self._dead)
        self._cluster.start(*stopped)
        self._dead.clear()
        return f"{stopped} are started"

    def _heal(self) -> str:
        self._network.heal()
        return "the network is repaired"


def test_random_faults_preserve_guarantees(tmp_path: Path, c_driver: Path | None) -> None:
    with remote_cluster(tmp_path) as cluster:
        faults = RandomFaults(SEED, cluster)
        for _ in range(max(1, SOAK // 20)):
            faults.log.clear()
            try:
                run_round(faults, cluster, c_driver)
            except BaseException as error:
                error.add_note(f"SUNRPC_KV_SEED={SEED}: " + "; ".join(faults.log))
                raise


def run_round(faults: RandomFaults, cluster: RemoteCluster, c_driver: Path | None) -> None:
    """Run one round: inject some faults, repair them, and check the clients' results."""
    with kvstore.connect(cluster.servers, timeout=TIMEOUT) as store:
        with (
            changing_policy(cluster, faults.seed),
            counter_view_and_lock(cluster.servers, c_driver),
            Load(cluster.servers, clients=6) as load,
        ):
            load.wait_for_progress()
            for _ in range(4):
                load.use_new_keys()
                faults.cause_next()
                operation_counts["faults of real nodes"] += 1
            faults.repair()
            load.wait_for_progress()
        load.verify(store)
    assert within(TIMEOUT, lambda: has_equal_data(cluster))
