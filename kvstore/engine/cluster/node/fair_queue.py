"""A queue in which connections take turns, so that one with many calls delays only itself."""

from __future__ import annotations

from collections import OrderedDict
from typing import Generic, TypeVar

Item = TypeVar("Item")


class FairQueue(Generic[Item]):
    """The waiting items of each connection, oldest first. A `peer` identifies a connection."""

    def __init__(self) -> None:
        self._items: OrderedDict[object, OrderedDict[Item, None]] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._items)

    def add(self, peer: object, item: Item) -> None:
        """Add an item after the others of its connection."""
        self._items.setdefault(peer, OrderedDict())[item] = None

    def remove(self, peer: object, item: Item) -> None:
        """Remove an item."""
        del self._items[peer][item]
        if not self._items[peer]:
            del self._items[peer]

    def take_turn(self) -> Item:
        """Return the oldest item of the connection whose turn it is. It stays in the queue."""
        peer, items = next(iter(self._items.items()))
        self._items.move_to_end(peer)
        return next(iter(items))
