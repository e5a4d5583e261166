"""Reads from shared memory, falling back to a node on a miss, in both clients.

This file exceeds 400 lines because all its tests share one setup: a store and a segment.
"""

import asyncio
import os
import random
import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import hypothesis.strategies as st
import pytest
from hypothesis import given

import kvstore
from kvstore._generated import kv
from kvstore._generated.kv import kv_item
from kvstore.client.base import members, validation
from kvstore.client.base.members import is_local
from kvstore.errors import FutureRevisionError, InvalidRequestError
from kvstore.hotcache.layout import cache_key_prefix
from kvstore.hotcache.segments import boot_clock
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.client.shared_keys import SharedKeys
from tests.kvstore.cluster import python, within
from tests.kvstore.hotcache.in_memory_cache import FAR, hide
from tests.support.plugins.machine import NOBODY, has

SECOND = 1_000_000_000  # in nanoseconds
LEVELS = (None, "lease", "serializable")
Connect = Callable[..., Any]


@pytest.fixture(autouse=True)
def _no_refresh_of_members(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave KV_STATUS to the cache, so that tests can count its calls however long they take."""
    monkeypatch.setattr(members, "FIRST_PAUSE", 3600.0)


@pytest.fixture
def connect(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> Connect:
    """Give the search for a segment time, or on a busy machine the first get would go to a node."""
    monkeypatch.setattr("kvstore.client.drivers.local_cache.STATUS_TIMEOUT", 15.0)
    return partial(connect, timeout=60)


@pytest.fixture
def shared_keys(cluster: Cluster) -> Iterator[SharedKeys]:
    """Yield the shared memory of the cluster's first node, the leader."""
    with SharedKeys(cluster.nodes[0]) as keys:
        yield keys


@pytest.fixture
def store(cluster: Cluster, shared_keys: SharedKeys, connect: Connect) -> Iterator[Any]:
    """Yield a store. `k` is "node" on the first node, but "shared" in its shared memory."""
    with connect(cluster.nodes[0].address, local_cache=True) as store:
        store.put("k", "node")
        shared_keys.set_revision(100)
        shared_keys.put(b"k", b"shared")
        yield store


def count_calls(cluster: Cluster, procedure: str = "KV_GET") -> int:
    return len(cluster.headers(procedure))


def get_value(store: Any, **options: Any) -> bytes:
    value: bytes = store.get("k", **options).value
    return value


@pytest.mark.parametrize("consistency", LEVELS)
def test_hit_needs_no_call(
    cluster: Cluster, shared_keys: SharedKeys, store: Any, consistency: str | None
) -> None:
    item = shared_keys.put("ké".encode(), b"\xff")
    shared_keys.put(b"none", None)
    for key in ("ké", "ké".encode(), bytearray("ké".encode())):
        for _ in range(2):
            result = store.get(key, consistency=consistency)
            assert result == item
            assert type(result) is kv_item
    assert store.get("none", consistency=consistency) is None
    assert count_calls(cluster) == 0
    assert count_calls(cluster, "KV_STATUS") == 1
    assert (store.cache.hits, store.cache.fallbacks) == (7, 0)
    assert (store.cache.node, store.cache.reason) == (1, "")


def test_explicit_linearizable_get_asks_the_node(cluster: Cluster, store: Any) -> None:
    assert get_value(store) == b"shared"
    assert get_value(store, consistency="linearizable") == b"node"
    assert cluster.headers("KV_GET")[-1].consistency == kv.KV_LINEARIZABLE


@pytest.mark.parametrize("consistency", LEVELS)
def test_miss_is_read_from_node(cluster: Cluster, store: Any, consistency: str | None) -> None:
    first = store.put("other", "new").revision
    assert store.get("other", consistency=consistency).value == b"new"
    assert store.get("k", revision=first, consistency=consistency).value == b"node"
    assert count_calls(cluster) == 2
    assert (store.cache.hits, store.cache.fallbacks) == (0, 2)


@pytest.mark.parametrize("consistency", LEVELS)
def test_node_counts_fallbacks(
    shared_keys: SharedKeys, store: Any, consistency: str | None
) -> None:
    reader_stats = shared_keys.writer.reader_stats
    for count, options in enumerate(({"key": "other"}, {"key": "k", "revision": 1}), 1):
        item = store.get("k", consistency=consistency)
        assert item.value == b"shared"
        store.get(**options, consistency=consistency)
        reader_stats.update()
        assert reader_stats.fallbacks == store.cache.fallbacks == count


@pytest.mark.parametrize("consistency", LEVELS)
def test_memo_returns_current_value(
    shared_keys: SharedKeys, store: Any, consistency: str | None
) -> None:
    """Keep changing a key whose value the store has memoized."""
    for number in range(20):
        for convert in (str, str.encode):
            expected = b"%d" % number if number % 5 else None
            shared_keys.put(b"k", expected, revision=10 + number)
            for _ in range(3):
                result = store.get(convert("k"), consistency=consistency)
                assert (None if result is None else result.value) == expected
        hide(shared_keys.writer, (cache_key_prefix(b"") + b"k",))
        assert get_value(store, consistency=consistency) == b"node"


def test_store_without_local_cache_calls_node(
    cluster: Cluster, shared_keys: SharedKeys, connect: Connect
) -> None:
    shared_keys.put(b"k", b"shared")
    with connect(cluster.nodes[0].address) as store:
        assert store.get("k", consistency="lease") is None
        with pytest.raises(AttributeError, match="connect with local_cache=True"):
            _ = store.cache
    assert count_calls(cluster, "KV_STATUS") == 0


def test_newest_value_needs_valid_lease(shared_keys: SharedKeys, store: Any) -> None:
    for consistency in ("lease", None):
        assert get_value(store, consistency=consistency) == b"shared"
        shared_keys.writer.published.set_lease(0)
        assert get_value(store, consistency=consistency) == b"node"
        shared_keys.writer.published.set_lease(boot_clock() - 1)
        assert get_value(store, consistency=consistency) == b"node"
        shared_keys.writer.published.set_lease(FAR)
    shared_keys.writer.published.set_lease(0)
    assert get_value(store, consistency="serializable") == b"shared"


def test_max_age_is_respected(shared_keys: SharedKeys, store: Any) -> None:
    # The segment was last known to be current a minute ago.
    shared_keys.writer.published.set_known_current_at(time=boot_clock() - 60 * SECOND)
    assert get_value(store, consistency="serializable") == b"shared"
    assert get_value(store, consistency="serializable", max_age=3600.0) == b"shared"
    assert get_value(store, consistency="serializable", max_age=30.0) == b"node"
    shared_keys.writer.published.set_lease(0)
    assert get_value(store, max_age=3600) == b"shared"
    assert get_value(store, max_age=30) == get_value(store, max_age=0) == b"node"
    assert get_value(store) == b"node"


def test_unknown_age_exceeds_any_max_age(shared_keys: SharedKeys, store: Any) -> None:
    """The word is 0 then, which must not be taken for the time when the host booted."""
    shared_keys.writer.published.set_known_current_at(0)
    assert get_value(store, max_age=float("inf")) == b"node"


@pytest.mark.parametrize("local_cache", [False, True])
def test_every_read_with_max_age_sees_own_writes(
    cluster: Cluster, connect: Connect, *, local_cache: bool
) -> None:
    with connect(cluster.servers, local_cache=local_cache) as store:
        revision = store.put("k", "v").revision
        store.get("k", max_age=2)
        store.count(prefix="k", max_age=2)
        list(store.range(prefix="k", max_age=2))
    headers = [*cluster.headers("KV_GET"), *cluster.headers("KV_RANGE")]
    assert [(header.consistency, header.max_age_ms, header.min_revision) for header in headers] == [
        (kv.KV_SERIALIZABLE, 2000, revision)
    ] * 3


@given(st.floats(0.001, validation.MAX_AGE))
def test_max_age_is_never_rounded_up(max_age: float) -> None:
    max_age_ms = validation.checked_freshness("serializable", 0, max_age).max_age_ms
    assert 1 <= max_age_ms <= max_age * 1000
    assert max_age_ms > max_age * 1000 - 1


def test_segment_of_silent_node_is_ignored(shared_keys: SharedKeys, store: Any) -> None:
    assert get_value(store, consistency="serializable") == b"shared"
    shared_keys.writer.published.set_alive(boot_clock() - 1)
    assert get_value(store, consistency="serializable") == b"node"
    shared_keys.writer.published.set_alive(FAR)
    assert get_value(store, consistency="serializable") == b"shared"


@pytest.mark.parametrize("consistency", LEVELS)
def test_min_revision_is_respected(
    shared_keys: SharedKeys, store: Any, consistency: str | None
) -> None:
    revision = store.put("k", "node").revision
    shared_keys.set_revision(revision - 1)
    assert get_value(store, consistency=consistency, min_revision=revision) == b"node"
    shared_keys.set_revision(revision)
    assert get_value(store, consistency=consistency, min_revision=revision) == b"shared"


@pytest.mark.parametrize("change", ["put", "delete", "txn", "revoke"])
def test_store_sees_its_own_changes(shared_keys: SharedKeys, store: Any, change: str) -> None:
    lease = store.lease_grant(60.0).lease
    store.put("leased", "x", lease=lease)
    if change == "put":
        store.put("k", "node")
    elif change == "delete":
        store.delete("other")
        store.delete("leased")
    elif change == "txn":
        txn = store.txn()
        txn.then.put("k", "node")
        txn.commit()
    else:
        store.lease_revoke(lease)
    revision = store.status().revision
    shared_keys.set_revision(revision - 1)
    assert get_value(store, consistency="serializable") == b"node"
    assert (store.cache.hits, store.cache.fallbacks) == (0, 1)
    shared_keys.set_revision(revision)
    assert get_value(store, consistency="serializable") == b"shared"


@pytest.mark.parametrize(
    ("engine", "revision_offset", "seconds_after_write", "is_hit"),
    [
        ("", 0, -60, True),
        ("etcd", 0, -60, False),  # it may have been restored meanwhile
        ("etcd", 0, -0.1, True),  # the outage began before the node could ask etcd again
        ("etcd", -1, -60, False),
        ("etcd", -1, 60, True),  # the write was lost in a restore
    ],
)
def test_revision_of_etcd_proves_own_write_only_in_recent_segment(
    cluster: Cluster,
    shared_keys: SharedKeys,
    store: Any,
    *,
    engine: str,
    revision_offset: int,
    seconds_after_write: float,
    is_hit: bool,
) -> None:
    cluster.nodes[0].properties.update({"engine": engine} if engine else {})
    shared_keys.set_revision(store.put("k", "node").revision + revision_offset)
    known_at = max(boot_clock() + int(seconds_after_write * SECOND), 1)
    shared_keys.writer.published.set_known_current_at(known_at)
    assert get_value(store, consistency="serializable") == (b"shared" if is_hit else b"node")


def test_renewal_is_not_a_write(cluster: Cluster, shared_keys: SharedKeys, store: Any) -> None:
    lease = store.lease_grant(60.0).lease
    shared_keys.set_revision(store.status().revision)
    with kvstore.connect(cluster.servers) as other:
        other.put("other", "x")
    store.lease_keepalive(lease)
    assert get_value(store, consistency="serializable") == b"shared"


def test_node_must_have_own_change(cluster: Cluster, shared_keys: SharedKeys, store: Any) -> None:
    """A miss goes to the very node whose shared memory is behind."""
    revision = store.put("k", "node").revision
    shared_keys.set_revision(revision - 1)
    assert get_value(store, consistency="serializable") == b"node"
    assert cluster.headers("KV_GET")[-1].min_revision == revision


def test_own_change_is_seen_in_a_later_event_loop(
    cluster: Cluster, shared_keys: SharedKeys
) -> None:
    shared_keys.put(b"k", b"old")
    store = kvstore.connect_async(cluster.servers, local_cache=True)
    asyncio.run(store.put("k", "new"))
    item = asyncio.run(store.get("k", consistency="serializable"))
    asyncio.run(store.close())
    assert item is not None
    assert item.value == b"new"


def test_cache_is_dropped_when_store_moves_to_restored_cluster(
    cluster: Cluster, store: Any
) -> None:
    """The old cluster's node keeps running, and the new cluster has lower revisions."""
    backup = cluster.save_backup()
    for _ in range(3):
        store.put("k", "lost")
    assert get_value(store) == b"shared"
    cluster.restore_backup(backup)
    store.put("k", "restored")
    for consistency in LEVELS:
        assert get_value(store, consistency=consistency) == b"restored"
    assert cluster.headers("KV_GET")[-1].consistency == kv.KV_SERIALIZABLE


def test_get_works_after_revisions_went_back(
    cluster: Cluster, shared_keys: SharedKeys, store: Any
) -> None:
    """A restored etcd can keep its id."""
    backup = cluster.save_backup()
    revision = store.put("k", "lost").revision
    cluster.restore_backup(backup)
    cluster.nodes[0].engine.cluster_id = 7
    shared_keys.set_revision(revision - 1)
    assert get_value(store, consistency="serializable") == b"node"
    with pytest.raises(FutureRevisionError):
        store.get("k", consistency="serializable", min_revision=revision)


@pytest.mark.parametrize("has_leader", [True, False])
def test_cache_belongs_to_the_cluster_of_the_writes(
    cluster: Cluster, connect: Connect, monkeypatch: pytest.MonkeyPatch, *, has_leader: bool
) -> None:
    with Cluster(size=1, cluster_id=8) as other, SharedKeys(other.nodes[0], cluster=8) as keys:
        monkeypatch.setattr(
            "kvstore.client.drivers.local_cache.is_local", lambda url: other.servers in url
        )
        other.leader = other.leader if has_leader else None
        keys.put(b"k", b"foreign")
        with connect(f"{cluster.nodes[1].address},{other.servers}", local_cache=True) as store:
            assert store.get("k") is None
            store.put("k", "own")
            assert get_value(store) == b"own"


def test_namespaces_are_separate(
    cluster: Cluster, shared_keys: SharedKeys, connect: Connect
) -> None:
    shared_keys.put(b"k", b"default")
    item = shared_keys.put(b"k", b"one", namespace=b"one")
    address = cluster.nodes[0].address
    with (
        connect(address, local_cache=True, namespace="one") as first,
        connect(address, local_cache=True, namespace="on") as second,
        connect(address, local_cache=True) as default,
    ):
        assert first.get("k") == item
        assert second.get("k") is None
        assert get_value(default) == b"default"


@pytest.mark.parametrize(
    "options",
    [
        {"consistency": "eventual"},
        {"consistency": ""},
        {"max_age": -1.0},
        {"max_age": float("nan")},
        {"consistency": "lease", "max_age": 1.0},
        {"consistency": "linearizable", "max_age": 1.0},
    ],
)
def test_invalid_options_are_rejected(store: Any, options: dict[str, Any]) -> None:
    assert get_value(store) == b"shared"
    with pytest.raises(InvalidRequestError):
        store.get("k", **options)
    with pytest.raises(InvalidRequestError):
        store.get("")


# ---------------------------------------------------------------------- finding the segment


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("tcp://localhost:9001", True),
        ("tcp://127.3.0.1:9001", True),
        ("tcp://[::1]:9001", True),
        ("unix:///run/kvd.sock", True),
        ("tcp://10.0.0.1:9001", False),
        ("tcp://[2001:db8::1]:9001", False),
        ("tcp://node-1.example.org:9001", False),
        ("tcp://localhost.example.org:9001", False),
    ],
)
def test_local_addresses_are_recognized(address: str, expected: bool) -> None:
    assert is_local(address) is expected


def test_store_switches_to_segment_of_new_leader(cluster: Cluster, connect: Connect) -> None:
    first, second, _ = cluster.nodes
    with (
        SharedKeys(second) as second_keys,
        SharedKeys(first) as first_keys,
        connect(cluster.servers, local_cache=True) as store,
    ):
        store.put("k", "node")
        for keys, expected in ((first_keys, b"first"), (second_keys, b"second")):
            keys.set_revision(100)
            keys.put(b"k", expected)
        second_keys.writer.published.set_lease(0)
        assert get_value(store) == b"first"
        cluster.leader = second
        first_keys.writer.published.set_lease(0)
        second_keys.writer.published.set_lease(FAR)
        assert within(60, lambda: get_value(store) == b"second")
        assert store.cache.node == 2


def test_miss_goes_to_node_of_segment(cluster: Cluster, connect: Connect) -> None:
    # A node caches only the keys that it is asked for, so misses must go to the segment's node.
    leader = cluster.nodes[2]
    cluster.leader = leader
    with SharedKeys(leader) as shared_keys, connect(cluster.servers, local_cache=True) as store:
        for consistency in LEVELS:
            assert store.get("k", consistency=consistency) is None
        assert [name for name, _ in leader.received].count("KV_GET") == 3
        cluster.stop(leader)
        assert store.get("k") is None
        shared_keys.writer.published.set_alive(boot_clock() - 1)
        assert store.get("k") is None
        assert count_calls(cluster) == 5


def test_slow_local_node_delays_only_one_get(
    cluster: Cluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = cluster.nodes[1]
    monkeypatch.setattr("kvstore.client.drivers.local_cache.AVOID_SECONDS", 0.0)
    with SharedKeys(node) as keys, connect(cluster.servers, local_cache=True) as store:
        assert store.get("k") is None
        assert store.cache.node == 2
        before = count_calls(cluster)
        node.faults.extend(["drop_call"] * 9)
        for _ in range(3):
            assert store.get("k", timeout=2) is None
        assert len(node.faults) == 8  # only the first get went to this node
        assert count_calls(cluster) == before + 4  # and was retried on another one
        # Once the node has caught up, it needs the misses to fill its cache.
        node.faults.clear()
        node.received.clear()
        monkeypatch.setattr("kvstore.client.drivers.local_cache.SLOW_GET_SECONDS", 30.0)
        keys.writer.published.set_known_current_at(boot_clock())
        assert store.get("k") is None
        assert [name for name, _ in node.received] == ["KV_GET"]


def test_segment_of_restarted_node_is_found(cluster: Cluster, connect: Connect) -> None:
    node = cluster.nodes[0]
    with connect(node.address, local_cache=True) as store:
        store.put("k", "node")
        with SharedKeys(node) as before:
            before.put(b"k", b"before")
            assert get_value(store) == b"before"
            cluster.stop(node)
            assert get_value(store) == b"before"
        cluster.start(node)
        assert get_value(store) == b"node"
        with SharedKeys(node) as after:
            after.put(b"k", b"after")
            assert within(60, lambda: get_value(store) == b"after")


def test_threads_read_while_segments_change(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    stop = threading.Event()
    failures: list[object] = []
    with kvstore.connect(node.address, local_cache=True) as store:
        store.cache.pauses = 0.01, 0.02  # min and max seconds between segment lookups
        revision = store.put("k", "node").revision

        def read(consistency: str | None) -> None:
            try:
                while not stop.is_set():
                    result = get_value(store, consistency=consistency)
                    if result not in {b"shared", b"node"}:
                        failures.append(result)
            except Exception as error:  # noqa: BLE001 (an exception in a thread would not fail the test)
                failures.append(error)

        threads = [
            threading.Thread(target=read, args=(consistency,)) for consistency in (*LEVELS, *LEVELS)
        ]
        for thread in threads:
            thread.start()
        for _ in range(10):
            before = store.cache.hits
            with SharedKeys(node) as shared_keys:
                shared_keys.set_revision(revision)
                shared_keys.put(b"k", b"shared")
                if not within(10, lambda before=before: store.cache.hits > before):
                    failures.append("not found")
        stop.set()
        for thread in threads:
            thread.join(30)
    assert failures == []


def test_segment_lookups_are_rare(cluster: Cluster, connect: Connect) -> None:
    node = cluster.nodes[0]
    with connect(node.address, local_cache=True) as store:
        store.cache.pauses = 60.0, 60.0  # min and max seconds between segment lookups
        for _ in range(50):
            assert store.get("k") is None
        assert count_calls(cluster, "KV_STATUS") == 1
        assert store.cache.reason.startswith("node 1 shares no hot keys")
        assert store.cache.fallbacks == 50


def test_unchanged_list_of_segments_causes_no_lookup(
    cluster: Cluster,
    connect: Connect,
    monkeypatch: pytest.MonkeyPatch,
    skip_time: Callable[[float], None],
) -> None:
    monkeypatch.setattr("kvstore.hotcache.segments.live_segments", set)  # other tests add some
    monkeypatch.setattr("kvstore.client.drivers.local_cache.unseeded_random", lambda: 1.0)
    with connect(cluster.nodes[0].address, local_cache=True) as store:
        store.cache.pauses = 1000.0, 1000.0  # the jitter delays only the lookup, to 1500 s
        store.get("k")
        skip_time(1001.0)
        store.get("k")
    assert count_calls(cluster, "KV_STATUS") == 1


def test_segment_stays_open_while_leader_has_no_lease(shared_keys: SharedKeys, store: Any) -> None:
    store.cache.pauses = 0.0, 0.0
    assert get_value(store) == b"shared"
    reader = store.cache.reader
    shared_keys.writer.published.set_lease(0)
    assert get_value(store) == b"node"
    assert store.cache.reader is reader


def test_segment_found_while_silent_is_used_later(shared_keys: SharedKeys, store: Any) -> None:
    shared_keys.writer.published.set_alive(1)
    assert get_value(store, consistency="serializable") == b"node"
    assert "is not up to date" in store.cache.reason
    shared_keys.writer.published.set_alive(FAR)
    assert get_value(store, consistency="serializable") == b"shared"


def unusable_segment(kind: str, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> SharedKeys:
    node = cluster.nodes[0]
    if kind == "of another node":
        return SharedKeys(node, number=2)
    if kind == "of another cluster":
        return SharedKeys(node, cluster=8)
    shared_keys = SharedKeys(node)
    if kind == "missing":
        # A name ends with 12 random digits.
        node.properties["cache_segment"] = shared_keys.name[:-12] + "0123456789ab"
    elif kind == "invalid name":
        node.properties["cache_segment"] = "/../../etc/passwd"
    elif kind == "damaged":
        shared_keys.damage(40, b"\xff\xff")  # inside the checksummed header
    elif has("other users"):  # "of another user"
        shared_keys.change_owner(NOBODY)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: NOBODY)
    return shared_keys


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        ("of another node", "does not belong to node 1"),
        ("of another cluster", "does not belong to node 1"),
        ("missing", "no node's shared memory is in this /dev/shm"),
        ("invalid name", "is not a valid segment name"),
        ("damaged", "damaged"),
        ("of another user", "belongs to user"),
    ],
)
def test_unusable_segment_is_ignored(
    cluster: Cluster, connect: Connect, monkeypatch: pytest.MonkeyPatch, kind: str, reason: str
) -> None:
    with unusable_segment(kind, cluster, monkeypatch) as shared_keys:
        shared_keys.put(b"k", b"shared")
        with connect(cluster.nodes[0].address, local_cache=True) as store:
            store.put("k", "node")
            for consistency in LEVELS:
                assert get_value(store, consistency=consistency) == b"node"
            assert reason in store.cache.reason
            assert store.cache.node == 0


def test_segment_may_belong_to_announced_owner(
    cluster: Cluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner = NOBODY if has("other users") else os.getuid()
    cluster.nodes[0].properties["cache_owner"] = str(owner)
    with unusable_segment("of another user", cluster, monkeypatch) as shared_keys:
        shared_keys.put(b"k", b"shared")
        with connect(cluster.nodes[0].address, local_cache=True) as store:
            assert get_value(store) == b"shared"


def test_damaged_segment_causes_misses(shared_keys: SharedKeys, store: Any) -> None:
    generator = random.Random(3)  # noqa: S311 (test data)
    start, end = 512, len(shared_keys.segment.memory.data)  # everything after the header
    for _ in range(60):
        offset = generator.randrange(start, end)
        shared_keys.damage(
            offset, generator.randbytes(min(generator.randrange(1, 4096), end - offset))
        )
        for consistency in LEVELS:
            assert get_value(store, consistency=consistency) in {b"shared", b"node"}
    shared_keys.damage(start, generator.randbytes(end - start))
    for consistency in LEVELS:
        assert get_value(store, consistency=consistency) == b"node"


# ---------------------------------------------------------------------- closing, forking


def test_closed_store_reopens_segment(cluster: Cluster, store: Any) -> None:
    assert get_value(store) == b"shared"
    store.close()
    assert store.cache.node == 0
    assert store.cache.reader is None
    assert get_value(store) == b"shared"
    assert count_calls(cluster, "KV_STATUS") == 2
    assert count_calls(cluster) == 0


FORKING_PROGRAM = """
import os, sys, warnings, kvstore
warnings.filterwarnings("ignore", ".*multi-threaded")  # Python counts threads that have just exited
with kvstore.connect(sys.argv[1], local_cache=True) as store:
    assert store.get("k").value == b"shared"
    child = os.fork()
    if child == 0:
        assert store.cache.reader.read_under_lease(b"k") is None
        assert store.cache.hits == 1
        with kvstore.connect(sys.argv[1], local_cache=True) as child_store:
            assert child_store.get("k").value == b"shared"
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert store.get("k").value == b"shared"
    assert store.cache.hits == 2
"""


def test_forked_child_ignores_segment_of_parent(cluster: Cluster, shared_keys: SharedKeys) -> None:
    shared_keys.put(b"k", b"shared")
    process = python(FORKING_PROGRAM, cluster.nodes[0].address)
    assert (process.stderr, process.returncode) == ("", 0)
    assert count_calls(cluster) == 0
