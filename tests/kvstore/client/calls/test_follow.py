"""`Store.follow` with faults, compactions and restores, in both clients."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore import Store, errors
from kvstore.kvd.mvcc import events as mvcc_events
from tests.kvstore import cluster as processes
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.cluster import kvctl

pytestmark = pytest.mark.core

INITIAL_EVENTS = [*(f"put k{number} a" for number in range(6)), "complete"]


def next_events(events: Any, count: int) -> list[str]:
    """Return the next events as text."""
    return [
        f"{event.kind} {event.item.key.decode()} {event.item.value.decode()}".strip()
        for event in islice(events, count)
    ]


@pytest.fixture
def writer(cluster: Cluster) -> Iterator[Store]:
    """Yield a store after putting the keys of `INITIAL_EVENTS` and one unrelated key."""
    with kvstore.connect(cluster.servers) as store:
        for number in range(6):
            store.put(f"k{number}", "a")
        store.put("other", "a")
        yield store


def change(store: Store) -> int:
    """Change some keys, and return the last revision."""
    store.put("k1", "b")
    store.put("k1", "c")
    store.delete("k2")
    store.put("k6", "a")
    store.put("k7", "a")
    return store.delete("k7").revision


def with_completion(*changes: str) -> list[str]:
    """Return the changes, each followed by the event that ends its revision."""
    return [event for change in changes for event in (change, "complete")]


CHANGES = with_completion("put k1 b", "put k1 c", "delete k2", "put k6 a", "put k7 a", "delete k7")
DIFFERENCES = ["put k1 c", "put k6 a", "delete k2", "complete"]
"""The events that `follow` yields to catch up if it has missed `CHANGES`."""


def test_follow_returns_values_and_then_changes(store: Any, writer: Store) -> None:
    events = store.follow(prefix="k")
    assert next_events(events, 7) == INITIAL_EVENTS
    change(writer)
    assert next_events(events, 12) == CHANGES


def test_follow_returns_differences_after_compaction(store: Any, writer: Store) -> None:
    events = store.follow(start="k", end="l")
    assert next_events(events, 7) == INITIAL_EVENTS
    writer.compact(change(writer))
    assert next_events(events, 4) == DIFFERENCES
    writer.delete("k0")
    assert next_events(events, 2) == with_completion("delete k0")


@pytest.mark.parametrize("other_keys", [0, 20])
def test_end_of_transaction_is_marked(
    store: Any, writer: Store, other_keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Use a transaction that spans several replies, the last of which may have no events."""
    monkeypatch.setattr(mvcc_events, "MAX_COMPARISONS", 8)  # scan at most 8 changes per reply
    events = store.follow(prefix="k")
    assert next_events(events, 7) == INITIAL_EVENTS
    keys = [*(f"k{number}" for number in range(6)), *(f"other{n}" for n in range(other_keys))]
    for value in ("b", "c"):
        writer.update(keys, lambda *_, value=value: [value] * len(keys))
    for value in ("b", "c"):
        assert next_events(events, 7) == [
            *(f"put k{number} {value}" for number in range(6)),
            "complete",
        ]


def test_compaction_between_pages_loses_no_key(store: Any, writer: Store) -> None:
    events = store.follow(prefix="k")
    assert len(events.poll()) == 4  # the first page: `MAX_ITEMS` of the fake cluster
    writer.compact(change(writer))
    assert next_events(events, 6) == [
        "put k1 c",
        "put k4 a",
        "put k5 a",
        "put k6 a",
        "delete k2",
        "complete",
    ]


@pytest.mark.parametrize("later_puts", [0, 20])
def test_follow_returns_differences_after_restore(
    cluster: Cluster, store: Any, writer: Store, later_puts: int
) -> None:
    """Restore a backup, so that later changes reuse revisions that the client has seen.

    If `later_puts` is 0, the new cluster has not even reached the client's revision.
    """
    backup = cluster.save_backup()
    events = store.follow(prefix="k")
    assert next_events(events, 7) == INITIAL_EVENTS
    change(writer)
    assert next_events(events, 12) == CHANGES
    cluster.restore_backup(backup)
    for _ in range(later_puts):
        writer.put("k3", "d")
    expected = ["put k1 a", "put k2 a", *["put k3 d"] * bool(later_puts), "delete k6", "complete"]
    assert next_events(events, len(expected)) == expected


@pytest.mark.timed
def test_outage_is_logged_once(
    cluster: Cluster, connect: Any, writer: Store, caplog: pytest.LogCaptureFixture
) -> None:
    for node in cluster.nodes:
        cluster.stop(node)
    with connect(cluster.servers, timeout=0.1) as store:
        events = store.follow(prefix="k")
        for _ in range(3):
            assert events.poll(0.1) == ()
        (record,) = caplog.records
        assert "waiting for the cluster: " in record.getMessage()
        for node in cluster.nodes:
            cluster.start(node)
        assert next_events(events, 7) == INITIAL_EVENTS


def test_permission_error_is_raised(cluster: Cluster, store: Any, writer: Store) -> None:
    events = store.follow(prefix="k")
    cluster.nodes[0].faults.append("denied")
    with pytest.raises(errors.PermissionDeniedError):
        next(events)
    assert next_events(events, 7) == INITIAL_EVENTS
    with pytest.raises(errors.InvalidRequestError):
        store.follow("k", prefix="k")


def test_close_ends_iteration_in_outage(cluster: Cluster, store: Any) -> None:
    for node in cluster.nodes:
        cluster.stop(node)
    with store.follow(prefix="k") as events, ThreadPoolExecutor() as pool:
        pending = pool.submit(list, events)
        events.close()
        assert pending.result(20) == []


@pytest.mark.deep
def test_follow_continues_after_restart_and_restore(tmp_path: Path, connect: Any) -> None:
    with processes.Cluster(tmp_path) as cluster, connect(cluster.servers, timeout=5.0) as store:

        def restart(directory: Path) -> None:
            for node in cluster.nodes.values():
                node.kill()
                node.directory = directory / node.directory.name
            assert events.poll(0.5) == ()
            cluster.start(*cluster.nodes)

        for number in range(6):
            store.put(f"k{number}", "a")
        backup = tmp_path / "saved"
        assert kvctl("snapshot", "save", str(backup), server=cluster.servers).returncode == 0
        events = store.follow(prefix="k")
        assert next_events(events, 7) == INITIAL_EVENTS
        restart(tmp_path)
        change(store)
        assert next_events(events, 12) == CHANGES

        store.delete("k0")
        store.compact(store.put("k3", "b").revision)
        # Until a follower has applied the compaction, it still serves the events from before it.
        for node in cluster.nodes.values():
            node.ctl("get", "k3")
        assert next_events(events, 3) == ["put k3 b", "delete k0", "complete"]

        members = ",".join(f"{number}@{node.server}" for number, node in cluster.nodes.items())
        new = (f"--dir={tmp_path / 'new'}", f"--members={members}")
        assert kvctl("snapshot", "restore", str(backup), *new).returncode == 0
        restart(tmp_path / "new")
        assert next_events(events, 6) == [
            *(f"put k{number} a" for number in range(4)),
            "delete k6",
            "complete",
        ]
        store.put("k0", "b")
        assert next_events(events, 2) == with_completion("put k0 b")
