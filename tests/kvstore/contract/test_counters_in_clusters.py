"""Increments on real nodes of both engines: under contention, with hot keys, and in a failover."""

import json
from contextlib import ExitStack
from functools import partial

import pytest

import kvstore
from tests.kvstore.cluster import Cluster, kvctl, run_in_threads, within
from tests.kvstore.contract.clients.engines import QUICK_ELECTION
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd, EtcdNodes

CLIENTS, INCREMENTS = 16, 20


@pytest.fixture(scope="module", params=["raft", "etcd"])
def cluster(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp(request.param)
    with ExitStack() as stack:
        if request.param == "raft":
            yield stack.enter_context(Cluster(directory))
        else:
            etcd = stack.enter_context(EtcdCluster(directory, *QUICK_ELECTION))
            yield stack.enter_context(EtcdNodes(etcd))


def count_together(servers, key, on_number=lambda _: None):
    """Increment a key from many clients, and check that each number was returned once."""
    numbers = []

    def count():
        with kvstore.connect(servers, timeout=60) as store:
            for _ in range(INCREMENTS):
                numbers.append(number := store.increment(key))
                on_number(number)

    run_in_threads(*[count] * CLIENTS)
    assert sorted(numbers) == list(range(1, CLIENTS * INCREMENTS + 1))


def log_length(node):
    if isinstance(node, EtcdKvd):
        return node.etcd.metric("etcd_server_proposals_committed_total")
    return node.status().commit_index


@pytest.mark.deep
def test_contention_adds_no_log_entries(cluster):
    node = cluster.nodes[1]
    before = log_length(node)
    count_together(node.server, "contended")
    # The allowance is for the cluster's own entries, and for retries on a busy machine.
    assert log_length(node) - before < 1.5 * CLIENTS * INCREMENTS


@pytest.mark.needs("hot keys")
def test_hot_key_follows_increments(cluster):
    for node in cluster.nodes.values():
        key = f"hot/{node.port}"
        with kvstore.connect(node.server, local_cache=True, timeout=60) as store:

            def is_hit(value, store=store, key=key):
                hits = store.cache.hits
                assert store.get(key, max_age=60).text == str(value)
                return store.cache.hits > hits

            for _ in range(3):
                assert within(60, partial(is_hit, store.increment(key)))


def test_kvctl(cluster):
    node = cluster.nodes[2]
    assert [node.ctl("incr", "n", *by) for by in ([], ["+9"], ["-15"])] == [
        b"1\n",
        b"10\n",
        b"-5\n",
    ]
    assert json.loads(node.ctl("incr", "n", "-o", "json")) == {"value": -4}
    for by in "", "1.5", "1k", str(1 << 63):
        result = kvctl("incr", "n", by, server=node.server)
        assert (result.returncode, b"is not a whole number" in result.stderr) == (2, True)
    assert node.ctl("get", "n") == b"-4\n"
    node.ctl("put", "n", "many")
    result = kvctl("incr", "n", server=node.server)
    assert (result.returncode, result.stdout) == (2, b"")
    assert b"'n': its value is not a signed 64-bit decimal number" in result.stderr


@pytest.mark.deep
def test_each_increment_counts_once_when_the_leader_is_killed(cluster):
    leader = cluster.nodes[1 if isinstance(cluster, EtcdNodes) else cluster.leader()]
    try:
        count_together(cluster.servers, "failover", lambda number: number == 100 and leader.kill())
    finally:
        if not leader.is_running:
            leader.start()
    assert leader.ctl("get", "failover") == b"%d\n" % (CLIENTS * INCREMENTS)
