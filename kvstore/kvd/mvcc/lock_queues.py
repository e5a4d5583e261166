"""An index of the keys of each lock, in the order of their create revisions.

A waiter looks for the key just ahead of its own, and an observer for the first key. The index finds
them without reading the whole queue.
"""

from collections.abc import Container, Iterable
from itertools import groupby
from operator import attrgetter

from kvstore._generated import kv
from kvstore.kvd.mvcc.sorted_map import SortedMap
from kvstore.lock_keys import queue_prefix_of


class LockQueues:
    """The existing lock keys of a namespace. Keys that belong to no lock are ignored."""

    __slots__ = ("_items",)

    def __init__(self, items: Iterable[kv.kv_item] = ()) -> None:
        """Start with the newest versions of these keys."""
        self._items = SortedMap(b"", {place: item for item in items if (place := _place_of(item))})

    def add(self, item: kv.kv_item) -> None:
        """Add a key that was created."""
        if place := _place_of(item):
            self._items.add(place, item)

    def remove(self, item: kv.kv_item) -> None:
        """Remove a key, given any version since it was created."""
        if place := _place_of(item):
            self._items.remove(place)

    def first_keys(
        self, op: kv.kv_range_op, count: int, skipped_keys: Container[bytes]
    ) -> list[bytes]:
        """Return the first `count` keys of a queue, and all that were created with the last one.

        `op` has the prefix of the queue, the direction, and the limits for the create revision.
        """
        prefix = op.keys.key
        start = prefix + op.min_create_revision.to_bytes(8)
        # The last byte is above the first one of all lock keys.
        stop = prefix + (op.max_create_revision or (1 << 64) - 1).to_bytes(8) + b"\xff"
        places = self._items.between(start, stop, reverse=op.descending)
        items = map(self._items.entries.__getitem__, places)
        keys: list[bytes] = []
        for _, created_together in groupby(items, attrgetter("create_revision")):
            keys += [item.key for item in created_together if item.key not in skipped_keys]
            if len(keys) >= count:
                break
        return keys


def _place_of(item: kv.kv_item) -> bytes:
    """Return bytes that sort by queue and then by create revision, or b"" for any other key."""
    prefix = queue_prefix_of(item.key)
    return prefix and prefix + item.create_revision.to_bytes(8) + item.key
