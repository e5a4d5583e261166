"""Memory that a client must not use, and the reasons that it gives for misses."""

import asyncio
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import permutations
from pathlib import Path
from typing import Any
from unittest.mock import Mock, PropertyMock

import pytest

import kvstore
from kvstore.client.drivers import local_cache
from kvstore.hotcache.segments import boot_clock
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.client.shared_keys import SharedKeys
from tests.kvstore.hotcache.in_memory_cache import FAR

Connect = Callable[..., Any]
SHARED = "/dev/shm"  # noqa: S108 (where Linux keeps shared memory)


@pytest.fixture
def shared_keys(cluster: Cluster) -> Iterator[SharedKeys]:
    """Yield the leader's shared memory. Only there does `k` exist."""
    with SharedKeys(cluster.nodes[0]) as keys:
        keys.set_revision(100)
        keys.put(b"k", b"shared")
        yield keys


@pytest.mark.parametrize("kind", ["other memory", "copy", "FIFO"])
def test_other_file_of_same_name_is_ignored(
    cluster: Cluster, shared_keys: SharedKeys, connect: Connect, kind: str
) -> None:
    """The client's host has another file under the name that the node announces."""
    path, new_path = Path(SHARED + shared_keys.name), Path(f"{SHARED}{shared_keys.name}-new")
    with SharedKeys() as other_keys:  # with the same ids of cluster and node
        other_keys.put(b"k", b"forged")
        if kind == "other memory":  # even the inode is the same
            shared_keys.damage(0, other_keys.segment.memory.data[:])
        elif kind == "copy":
            shutil.copy(path, new_path).replace(path)
        else:
            os.mkfifo(new_path, 0o600)
            new_path.replace(path)
        with connect(cluster.nodes[0].address, local_cache=True) as store:
            assert store.get("k") is None
            assert shared_keys.name in store.cache.reason
            assert store.cache.node == 0


@pytest.mark.needs("namespaces")
@pytest.mark.skipif(not Path("/proc/self/ns/time").exists(), reason="needs time namespaces")
@pytest.mark.usefixtures("shared_keys")
@pytest.mark.parametrize(("offset", "hits"), [(0, "1"), (-1, "0")])
def test_reader_needs_clock_of_node(cluster: Cluster, offset: int, hits: str) -> None:
    program = (
        "import sys, kvstore\n"
        "with kvstore.connect(sys.argv[1], local_cache=True) as store:\n"
        "    store.get('k'); print(store.cache.hits)"
    )
    unshare = "unshare", "--time", "--fork", f"--boottime={offset}"
    command = *unshare, sys.executable, "-c", program, cluster.nodes[0].address
    assert subprocess.check_output(command, text=True, timeout=60).strip() == hits


def test_local_follower_is_used_if_leader_is_elsewhere(
    cluster: Cluster, shared_keys: SharedKeys, connect: Connect
) -> None:
    cluster.nodes[0].properties["cache_segment"] = shared_keys.name[:-12] + "0123456789ab"
    with SharedKeys(cluster.nodes[1]) as keys, connect(cluster.servers, local_cache=True) as store:
        keys.put(b"k", b"follower")
        assert store.get("k", consistency="serializable").value == b"follower"


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"key": "other"}, "not cached yet"),
        ({"key": "large"}, "start kvd with --cache-slot-size=1062 or more"),
        ({"key": "k", "revision": 1}, "no old revisions"),
        ({"key": "k", "min_revision": 2}, "does not have revision 2 yet"),
        ({"key": "k", "max_age": 1.0}, "s old; if that lasts, raise max_age"),
    ],
)
def test_miss_has_reason_until_next_hit(
    cluster: Cluster,
    shared_keys: SharedKeys,
    connect: Connect,
    options: dict[str, Any],
    reason: str,
) -> None:
    with connect(cluster.nodes[0].address) as writer:
        writer.put("large", "x" * 1000)
        writer.put("other", "x")
    shared_keys.set_revision(1)
    shared_keys.writer.published.set_known_current_at(boot_clock() - 2 * 10**9)
    with connect(cluster.nodes[0].address, local_cache=True) as store:
        store.get(**options)
        assert reason in store.cache.reason
        assert store.get("k").value == b"shared"
        assert store.cache.reason == ""


@pytest.mark.usefixtures("shared_keys")
@pytest.mark.parametrize("policy_revision", [0, 3])
def test_reason_names_policy_only_if_there_is_one(
    cluster: Cluster, connect: Connect, policy_revision: int
) -> None:
    cluster.nodes[0].properties["policy_revision"] = str(policy_revision)
    with connect(cluster.nodes[0].address, local_cache=True) as store:
        store.get("other")
        assert ("--cache-group" in store.cache.reason) == bool(policy_revision)


@pytest.mark.usefixtures("shared_keys")
def test_node_without_leader_does_not_choose_the_cluster(
    cluster: Cluster, connect: Connect
) -> None:
    cluster.leader = None
    with connect(cluster.nodes[0].address, local_cache=True) as store:
        assert store.get("k", consistency="serializable") is None
        assert "has no leader, or belongs to another cluster" in store.cache.reason


def test_reason_follows_leader_with_one_address(
    cluster: Cluster, shared_keys: SharedKeys, connect: Connect
) -> None:
    with connect(cluster.nodes[0].address, local_cache=True) as store:
        store.cache.pauses = 0.0, 0.0
        assert store.get("k").value == b"shared"
        cluster.leader = cluster.nodes[1]
        shared_keys.writer.published.set_lease(0)
        store.get("k")
        assert store.cache.reason.startswith("node 1 is not the leader")


READ_AND_FORK = """
import ctypes, os, sys, kvstore
store = kvstore.connect(sys.argv[1], local_cache=True)
for _ in range(10):
    store.get("k")
fork_in_c = ctypes.PyDLL(None).fork
for fork, closes in [(os.fork, True), (fork_in_c, True), (fork_in_c, False)]:
    if not fork():
        sys.exit(store.close() if closes else 0)
    assert os.wait()[1] == 0
"""


def test_hits_are_reported_once_at_exit(cluster: Cluster, shared_keys: SharedKeys) -> None:
    command = sys.executable, "-W", "ignore", "-c", READ_AND_FORK, cluster.nodes[0].address
    subprocess.run(command, check=True, timeout=60)
    shared_keys.writer.reader_stats.update()
    assert shared_keys.writer.reader_stats.hits == 10


def test_silent_remote_node_is_not_asked_again_soon(
    cluster: Cluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.client.drivers.local_cache.is_local", lambda _: False)
    monkeypatch.setattr("kvstore.hotcache.segments.live_segments", set)  # other tests add some
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        with connect(f"{cluster.nodes[0].address},{address}", local_cache=True) as store:
            store.cache.pauses = 0.0, 0.0
            store.get("k")
            store.get("k")
            assert f"{address} did not reply in time" in store.cache.reason


def test_order_of_addresses_does_not_matter(cluster: Cluster, connect: Connect) -> None:
    with SharedKeys(cluster.nodes[1]) as keys:
        keys.writer.published.set_lease(0)
        keys.put(b"k", b"follower")
        for addresses in permutations(node.address for node in cluster.nodes):
            with connect(addresses, local_cache=True) as store:
                assert store.get("k", max_age=600).value == b"follower"


@pytest.mark.parametrize("was_suspended", [False, True])
def test_live_segment_ends_the_backoff(
    cluster: Cluster, connect: Connect, *, was_suspended: bool
) -> None:
    node = cluster.nodes[1]
    with connect(cluster.servers, local_cache=True) as store, ExitStack() as stack:
        store.cache.pauses = 0.0, 0.0
        if was_suspended:
            keys = stack.enter_context(SharedKeys(node))
            keys.writer.published.set_alive(1)
        cluster.stop(node)
        for _ in range(2):  # a lookup, and then a listing of the segments
            assert store.get("k", max_age=600) is None
            store.cache._next_lookup_time = float("inf")  # noqa: SLF001 (as after a long outage)
        cluster.start(node)
        keys = keys if was_suspended else stack.enter_context(SharedKeys(node))
        keys.writer.published.set_alive(FAR)
        keys.put(b"k", b"back")
        assert store.get("k", max_age=600).value == b"back"


def test_misses_leave_a_node_that_replies_slowly(
    cluster: Cluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_cache, "SLOW_GET_SECONDS", 0.0)
    with SharedKeys(node := cluster.nodes[1]), connect(cluster.servers, local_cache=True) as store:
        for _ in range(3):
            store.get("k", max_age=600)
    assert [name for name, _ in node.received].count("KV_GET") == 1


# ---------------------------------------------------------------------- warnings


def miss_often(store: Any, key: str, **options: Any) -> None:
    for _ in range(2 * local_cache.WARNING_MISSES + 1):
        store.get(key, **options)


def test_each_lasting_cause_is_logged_once(
    cluster: Cluster, connect: Connect, caplog: pytest.LogCaptureFixture
) -> None:
    with connect(cluster.servers, local_cache=True) as store:
        store.cache.pauses = 0.0, 0.0
        revision = store.put("large", "x" * 5000).revision
        miss_often(store, "k", max_age=600)
        with SharedKeys(cluster.nodes[1]) as keys:
            keys.writer.published.set_lease(0)
            miss_often(store, "cold", max_age=600)
            miss_often(store, "large", revision=revision)
            assert len(caplog.messages) == 1
            miss_often(store, "k")
            miss_often(store, "large", max_age=600)
    remedies = "shares no hot keys", "not the leader; pass max_age=1", "--cache-slot-size=5062"
    for remedy, message in zip(remedies, caplog.messages, strict=True):
        assert remedy in message


def test_outage_of_local_node_is_logged_only_if_it_lasts(
    cluster: Cluster,
    connect: Connect,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster.stop(cluster.nodes[1])
    with connect(cluster.servers, local_cache=True) as store:
        miss_often(store, "k", max_age=1)
        assert caplog.messages == []
        monkeypatch.setattr(local_cache, "LASTING_SECONDS", 0.0)
        miss_often(store, "k", max_age=1)
    assert len(caplog.messages) == 1


@pytest.mark.usefixtures("shared_keys")
def test_misses_during_the_first_lookup_are_not_logged(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    async def read_at_once() -> None:
        async with kvstore.connect_async(cluster.servers, local_cache=True) as store:
            await asyncio.gather(*(store.get("k", max_age=600) for _ in range(100)))

    asyncio.run(read_at_once())
    assert "gets miss" not in caplog.text


@pytest.mark.parametrize("name", ["age", "hits", "is_alive"])
def test_property_survives_concurrent_close(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the GIL, another thread can drop the reader between two reads of the attribute."""
    cache = local_cache.LocalCache(Mock(), Mock())
    reader = PropertyMock(side_effect=[Mock(age=lambda: 1, hits=1), None])
    monkeypatch.setattr(local_cache.LocalCache, "reader", reader, raising=False)
    assert getattr(cache, name)
