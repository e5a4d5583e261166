"""Watches, which deliver every event once and in order, from any node.

All tests share one store, so each prefixes its keys with the `name` fixture: the test's name
followed by a slash.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import islice

import pytest

from kvstore import Store, errors
from kvstore._generated import kv
from tests.kvstore.changes import prefix, single
from tests.kvstore.contract.conftest import Nodes
from tests.kvstore.kvd.service.calls import arguments


def test_watch_returns_later_changes(store: Store, name: str) -> None:
    store.put(f"{name}0", "before")
    with store.watch(prefix=name, previous=True) as events:
        store.put(f"{name}1", "x")
        store.put("not watched", "x")
        store.put(f"{name}1", "y")
        store.delete(f"{name}1")
        returned_events = list(islice(events, 3))
    assert [(event.kind, event.item.value) for event in returned_events] == [
        ("put", b"x"),
        ("put", b"y"),
        ("delete", b""),
    ]
    assert [event.previous and event.previous.value for event in returned_events] == [
        None,
        b"x",
        b"y",
    ]


def test_follow_begins_with_values(store: Store, name: str) -> None:
    store.put(name, "old")
    events = store.follow(name)
    assert [event.kind for event in islice(events, 2)] == ["put", "complete"]
    store.put(name, "new")
    assert next(events).item == store.get(name)  # so a resync finds no difference


@pytest.mark.deep
def test_watch_continues_on_any_node(nodes: Nodes, name: str) -> None:
    """Read events from the two nodes in turn while another thread writes."""
    with nodes.connect(nodes.first.server) as store, ThreadPoolExecutor(1) as pool:
        first = store.put(name, "0").revision

        def write() -> None:
            for number in range(1, 200):
                store.put(name, str(number), timeout=60)
                store.put("noise", "x", timeout=60)

        writer = pool.submit(write)
        values: list[bytes] = []
        revision = first
        while len(values) < 200:
            node = nodes[len(values) % 2]
            with (
                nodes.connect(node.server) as reader,
                reader.watch(name, revision=revision) as events,
            ):
                new_values = [event.item.value for event in events.poll(10.0)]
                revision = events.revision
            values += new_values
            if not new_values and writer.done():
                break
        writer.result()
    assert values == [b"%d" % number for number in range(200)]


def test_large_revision_is_split(nodes: Nodes, store: Store, name: str) -> None:
    txn = store.txn()
    for number in range(100):
        txn.then.put(f"{name}{number:03}", "v" * 10_000)
    revision = txn.commit().revision
    position = kv.kv_watch_position(revision=revision, offset=0)
    ranges, events = (prefix(name.encode()),), []
    with nodes.first.calls() as first, nodes.second.calls() as second:
        while len(events) < 100:
            client = (first, second)[len(events) % 2]
            call = arguments("KV_WATCH", position=position, ranges=ranges, limit=7, flags=0)
            ok = client.KV_WATCH(call).result.ok
            assert 0 < len(ok.events) <= 7
            events += ok.events
            position = ok.next
    assert [event.item.key for event in events] == [f"{name}{n:03}".encode() for n in range(100)]
    assert {event.item.mod_revision for event in events} == {revision}


def test_watch_selects_ranges_and_kinds(nodes: Nodes, store: Store, name: str) -> None:
    revision = store.put(name, "v").revision
    with (
        store.watch(start=f"{name}a", end=f"{name}b", deletes=False) as puts,
        store.watch(prefix=name) as all_events,
    ):
        for key in ("a", "b", "xy"):
            store.put(name + key, "v")
            store.delete(name + key)
        assert [event.kind for event in puts.poll(5.0)] == ["put"]
        assert len(list(islice(all_events, 6))) == 6
    deleted: list[str] = []
    position = kv.kv_watch_position(revision=revision, offset=0)
    with nodes.first.calls() as client:
        while len(deleted) < 2:  # a busy node replies with the events that it has found so far
            call = arguments(
                "KV_WATCH",
                ranges=(single(f"{name}a".encode()), prefix(f"{name}x".encode())),
                position=position,
                flags=kv.KV_WATCH_NO_PUTS,
            )
            ok = client.KV_WATCH(call).result.ok
            deleted += [event.item.key.decode() for event in ok.events]
            position = ok.next
    assert deleted == [f"{name}a", f"{name}xy"]


def test_poll_without_events_ends(store: Store, name: str) -> None:
    with store.watch(name) as events:
        assert events.poll(0.2) == ()
        store.put(name, "v")
        assert len(events.poll(5.0)) == 1


@pytest.mark.usefixtures("right_to_compact")
def test_loss_of_compacted_events_is_reported(store: Store, name: str) -> None:
    """Check that a watch raises an error, unless the node still has all compacted events."""
    revisions = [store.put(name, str(number)).revision for number in range(5)]
    store.compact(revisions[3])
    values: list[bytes] = []
    with suppress(errors.CompactedError), store.watch(name, revision=revisions[0]) as events:
        values += [event.item.value for event in islice(events, 5)]
    assert values in ([], [b"0", b"1", b"2", b"3", b"4"])
