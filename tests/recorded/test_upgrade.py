"""A rolling upgrade under load from the real release 0.1.0, whose source comes from Git."""

import itertools
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import kvstore
from kvstore.kvd.mvcc.log_commands import FEATURE_LEVEL_MAX
from tests.kvstore.cluster import Cluster, kvctl, run, within
from tests.recorded.versions import PROJECT
from tests.support.environment.network_namespaces import command

pytestmark = pytest.mark.slow

RELEASE = "f61cb5d7d"
_START = (
    "import sys; sys.path[0] = sys.argv.pop(1); "
    "from kvstore.kvd.entry_point import kvd; sys.exit(kvd())"
)


@pytest.fixture
def old_kvd(tmp_path):
    """Return the command that runs the released kvd."""
    archive, source = tmp_path / "release.tar", tmp_path / "release"
    packages = "_sunrpc_stdlib", "ipc_suite", "kvstore", "rpcgen_py"
    if run("git", "-C", PROJECT, "archive", f"--output={archive}", RELEASE, *packages).returncode:
        pytest.skip(f"needs the commit {RELEASE}")
    source.mkdir()
    run("tar", "-xf", archive, "-C", source).check_returncode()
    return [sys.executable, "-c", _START, str(source)]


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


def test_increment_is_refused_until_the_last_node_is_upgraded(old_kvd, tmp_path):
    cluster = Cluster(tmp_path)
    first, second, third = cluster.nodes.values()
    for node in first, second, third:
        node.program = old_kvd
    with cluster, under_load(cluster.servers):
        upgrade(first)
        upgrade(second)
        for leader in 3, 1:  # first the old node leads, then a new one
            first.ctl("move-leader", str(leader))
            assert within(60, lambda leader=leader: cluster.leader() == leader)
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
