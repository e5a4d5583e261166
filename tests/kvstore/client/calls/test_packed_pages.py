"""Ranges that decode one page while the node reads the next."""

import threading
from collections.abc import Iterator
from itertools import islice
from typing import Any

import pytest

from kvstore.client.calls.packed_pages import PackedItems
from kvstore.errors import CompactedError, ProtocolError
from tests.kvstore.client.fake_cluster import Cluster, Node

KEYS = [b"k" * length for length in range(1, 10)]
"""Keys with every amount of padding, which moves the items within a reply."""


def start_range(store: Any, **options: int) -> Iterator[bytes]:
    for key in KEYS:
        store.put(key, "v")
    return (item.key for item in store.range(prefix="k", **options))


@pytest.mark.parametrize("limit", [1, 4, 5, 100])
@pytest.mark.parametrize("page_size", [1, 2])
def test_each_item_arrives_once(store: Any, page_size: int, limit: int) -> None:
    assert list(start_range(store, page_size=page_size, limit=limit)) == KEYS[:limit]


def test_page_is_decoded_during_the_next_call(store: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    has_arrived, is_decoded = threading.Event(), threading.Event()
    handle, decode = Node.handle, PackedItems.decode
    waits: list[bool] = []

    def handle_after_decoding(node: Node, name: str, arg: Any, execute: Any) -> Any:
        if name == "KV_RANGE" and arg.range.page.after == KEYS[5]:
            has_arrived.set()
            waits.append(is_decoded.wait(10))
        return handle(node, name, arg, execute)

    def decode_after_arrival(items: PackedItems) -> None:
        if not is_decoded.is_set():
            waits.append(has_arrived.wait(10))
            is_decoded.set()
        decode(items)

    monkeypatch.setattr(Node, "handle", handle_after_decoding)
    monkeypatch.setattr(PackedItems, "decode", decode_after_arrival)
    assert list(start_range(store, page_size=3)) == KEYS
    assert waits == [True, True]


def test_at_most_one_page_is_read_ahead(store: Any, cluster: Cluster) -> None:
    keys = start_range(store, page_size=1)
    for call_count in (1, 3, 4):
        next(keys)
        assert len(cluster.headers("KV_RANGE")) == call_count


def test_range_continues_on_another_node(store: Any, cluster: Cluster) -> None:
    keys = start_range(store, page_size=2)
    first_keys = list(islice(keys, 3))
    store.delete(prefix="k")
    cluster.stop(cluster.nodes[0])
    assert [*first_keys, *keys] == KEYS


def test_error_of_a_later_page_is_raised(store: Any) -> None:
    keys = start_range(store, page_size=2)
    assert list(islice(keys, 3)) == KEYS[:3]
    store.compact(store.put("other", "v").revision)
    assert next(keys) == KEYS[3]
    with pytest.raises(CompactedError):
        next(keys)


def test_damaged_items_are_an_error_for_their_reader() -> None:
    items = PackedItems(b"cut", count=1)
    items.decode()
    with pytest.raises(ProtocolError, match="not valid XDR"):
        list(items)
    with pytest.raises(ProtocolError, match="not valid XDR"):
        _ = items[0]
