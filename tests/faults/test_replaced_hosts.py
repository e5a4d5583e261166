"""Replacement of every host in turn, under load from clients that know only the original hosts.

To repeat a failed run, set SUNRPC_KV_SEED to the seed that it printed, with the same
SUNRPC_KV_SOAK. The test runs once for every 20 soak rounds.
"""

import os
import random
import shutil
import time
from pathlib import Path

import pytest

import kvstore
from tests.faults.clients import TIMEOUT, BatchClient
from tests.faults.load import Load, has_equal_data
from tests.kvstore.cluster import Cluster, Kvd, Server, within

pytestmark = pytest.mark.deep

SOAK = int(os.environ.get("SUNRPC_KV_SOAK") or 0)
SEED = int(os.environ.get("SUNRPC_KV_SEED") or SOAK)

REPLACEMENT_INTERVAL = 10.0
"""Seconds before the next host is replaced. Clients learn of the new member in this time."""


def test_clients_survive_replacement_of_all_hosts(tmp_path: Path) -> None:
    rng = random.Random(SEED)  # noqa: S311 (must be repeatable)
    for round_ in range(max(1, SOAK // 20)):
        log: list[str] = []
        try:
            run_round(tmp_path / str(round_), rng, log)
        except BaseException as error:
            error.add_note(f"SUNRPC_KV_SEED={SEED}, round {round_}: {'; '.join(log)}")
            raise


def run_round(directory: Path, rng: random.Random, log: list[str]) -> None:
    """Replace all nodes in a random order, and check the results of the clients."""
    with Cluster(directory) as cluster:
        with Load(cluster.servers, clients=3, others=[BatchClient]) as load:
            load.wait_for_progress()
            for node in rng.sample(sorted(cluster.nodes), len(cluster.nodes)):
                load.use_new_keys()
                replace(cluster, node, directory, fails_first=rng.random() < 0.5, log=log)
                load.wait_for_progress()
                time.sleep(REPLACEMENT_INTERVAL)
        with kvstore.connect(cluster.servers, timeout=TIMEOUT) as store:
            load.verify(store)
        assert within(TIMEOUT, lambda: has_equal_data(cluster))


def replace(
    cluster: Cluster, node: int, directory: Path, *, fails_first: bool, log: list[str]
) -> None:
    """Remove a member, which may have failed before, and add one with an empty disk."""
    leads = ", which leads," if cluster.leader() == node else ""
    log.append(f"{node}{leads} {'fails' if fails_first else 'is removed'}")
    old = cluster.nodes.pop(node)
    if fails_first:
        old.kill()
    with Server(cluster.servers).operator(TIMEOUT) as operator:
        operator.remove_member(node)
        old.kill()
        old.remove_shared_memory()
        shutil.rmtree(old.directory)
        new = Kvd(directory / f"new-{node}", f"--peers={cluster.servers}")
        number = max(member.node_id for member in operator.add_member(new.server).members)
        new.options = (*new.options, f"--id={number}")
        cluster.nodes[number] = new
        new.start()
        operator.promote_member(number)
    log.append(f"{number} is added")
