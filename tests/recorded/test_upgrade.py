"""Rolling upgrades under load from real releases, whose source comes from Git."""

import itertools
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import kvstore
from kvstore.kvd.mvcc.log_commands import FEATURE_LEVEL_MAX
from tests.faults.load import Load, counter_view_and_lock, has_equal_data
from tests.kvstore.cluster import Cluster, kvctl, run, within
from tests.recorded.versions import PROJECT
from tests.support.environment.network_namespaces import command

pytestmark = pytest.mark.deep

RELEASES = {
    "0.1.0": "f61cb5d7d",
    "0.2.0": "3f12dc886",
}
"""The commit of each release, oldest first. Add a line after every release."""

_START = (
    "import sys; sys.path[0] = sys.argv.pop(1); "
    "from kvstore.kvd.entry_point import kvd; sys.exit(kvd())"
)


def released_cluster(tmp_path, commit):
    """Return a cluster whose nodes will run the kvd of this commit."""
    archive, source = tmp_path / "release.tar", tmp_path / "release"
    packages = "_sunrpc_stdlib", "ipc_suite", "kvstore", "rpcgen_py"
    if run("git", "-C", PROJECT, "archive", f"--output={archive}", commit, *packages).returncode:
        pytest.skip(f"needs the commit {commit}")
    source.mkdir()
    run("tar", "-xf", archive, "-C", source).check_returncode()
    cluster = Cluster(tmp_path)
    for node in cluster.nodes.values():
        node.program = [sys.executable, "-c", _START, str(source)]
    return cluster


@contextmanager
def under_load(servers):
    """Add to a key with `update` meanwhile. Fail if a call fails, or a write is lost or doubled."""
    is_over = threading.Event()

    def write():
        with kvstore.connect(servers, timeout=60) as store:
            for count in itertools.count(1):
                assert store.update("load", lambda old: str(int(old or 0) + 1)) == str(count)
                if is_over.is_set():
                    return

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            is_over.set()
        writer.result()


def upgrade(node):
    node.stop()
    node.program = [command("kvd")]
    node.start()


def move_leader(cluster, leader):
    """Make a node the leader. On a busy machine, another one may win the election, so retry."""

    def is_moved():
        kvctl("move-leader", str(leader), server=cluster.servers)
        return cluster.leader() == leader

    assert within(60, is_moved)


def test_upgrade_from_last_release_interrupts_no_client(tmp_path):
    *_, last_release = RELEASES.values()
    cluster = released_cluster(tmp_path, last_release)
    with cluster, kvstore.connect(cluster.servers, timeout=60) as store:
        with counter_view_and_lock(cluster.servers, c_driver=None), Load(cluster.servers) as load:
            load.wait_for_progress()
            # A new node leads two old ones, then an old node leads two new ones until its turn.
            for node, leader in (1, 1), (2, 3), (3, None):
                load.use_new_keys()
                upgrade(cluster.nodes[node])
                if leader is not None:
                    move_leader(cluster, leader)
                load.wait_for_progress()
        load.verify(store)
        assert within(60, lambda: has_equal_data(cluster))
        level = str(FEATURE_LEVEL_MAX)
        assert within(60, lambda: cluster.nodes[1].properties()["feature_level"] == level)


def test_increment_is_refused_until_the_last_node_is_upgraded(tmp_path):
    cluster = released_cluster(tmp_path, RELEASES["0.1.0"])
    first, second, third = cluster.nodes.values()
    with cluster, under_load(cluster.servers):
        upgrade(first)
        upgrade(second)
        for leader in 3, 1:  # first the old node leads, then a new one
            move_leader(cluster, leader)
            for servers in first.server, second.server, third.server, cluster.servers:
                with (
                    kvstore.connect(servers, timeout=60) as store,
                    pytest.raises(kvstore.UnsupportedError, match=r"upgrade .*all members") as info,
                ):
                    store.increment("visits")
                assert not info.value.may_have_executed
        result = kvctl("incr", "visits", server=second.server)
        assert b"upgrade and start all members" in result.stderr

        upgrade(third)
        counts = [node.ctl("incr", "visits") for node in (first, second, third)]
        assert counts == [b"1\n", b"2\n", b"3\n"]
        assert first.properties()["feature_level"] == str(FEATURE_LEVEL_MAX)
        first.ctl("hash")  # fails if the nodes' data differs
