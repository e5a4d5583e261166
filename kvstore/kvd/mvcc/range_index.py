"""An index that finds a range with a given key, however many ranges it has.

Ranges of a single key are found in a dictionary. All others are in an interval tree (Cormen et al.,
Introduction to Algorithms, 3rd edition, section 14.3): a search tree by their starts, in which each
node knows the highest stop below it. Random priorities keep the tree balanced, as in a treap
(problem 13-4).
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec

from kvstore._generated import kv
from kvstore.kvd.mvcc.keyspace import Bounds

_ABOVE_ALL_KEYS: Final = b"\xff" * (kv.KV_KEY_MAX + 1)


class RangeIndex[Value]:
    """Values that each belong to some key ranges. `random_below` is like `secrets.randbelow`."""

    def __init__(self, random_below: Callable[[int], int]) -> None:
        self._random_below = random_below
        self._values: dict[Bounds, OrderedDict[Value, None]] = {}
        """The values of each range, as a set that keeps its order."""
        self._tree: _Node | None = None

    @property
    def is_empty(self) -> bool:
        """True if all values were removed."""
        return not self._values

    def __iter__(self) -> Iterator[Value]:
        """Yield each value, once for each of its ranges."""
        for values in self._values.values():
            yield from values

    def add(self, spans: Iterable[Bounds], value: Value) -> None:
        """Add a value with its ranges, which must differ from each other."""
        for span in spans:
            if span not in self._values:
                self._values[span] = OrderedDict()
                if limits := _limits_in_tree(span):
                    node = _Node(*limits, span, self._random_below(1 << 32), max_stop=limits[1])
                    self._tree = _insert(self._tree, node)
            self._values[span][value] = None

    def remove(self, spans: Iterable[Bounds], value: Value) -> None:
        """Undo `add`."""
        for span in spans:
            del self._values[span][value]
            if not self._values[span]:
                del self._values[span]
                if limits := _limits_in_tree(span):
                    self._tree = _remove(self._tree, limits)

    def find(self, key: bytes) -> Value | None:
        """Return any value with a range that has this key, or None if there is none."""
        if values := self._values.get((key, key + b"\0")):
            return next(iter(values))
        node = self._tree
        while node is not None and key < node.max_stop:
            if node.start <= key < node.stop:
                return next(iter(self._values[node.span]))
            # If a range on the left ends after the key, it has the key or starts after it. In that
            # case, so do all ranges on the right.
            node = node.left if node.left is not None and key < node.left.max_stop else node.right
        return None

    def find_spans(self, key: bytes) -> list[Bounds]:
        """Return all ranges that have this key."""
        single: Bounds = key, key + b"\0"
        spans = [single] if single in self._values else []
        nodes = [self._tree]
        while nodes:
            node = nodes.pop()
            while node is not None and key < node.max_stop:
                if node.start <= key:
                    if key < node.stop:
                        spans.append(node.span)
                    nodes.append(node.right)
                node = node.left
        return spans

    def values_of(self, span: Bounds) -> list[Value]:
        """Return the values that were added with exactly this range."""
        return list(self._values.get(span, ()))


def _limits_in_tree(span: Bounds) -> tuple[bytes, bytes] | None:
    """Return the start and stop of a range, or None if it is a single key."""
    start, stop = span
    return None if stop == start + b"\0" else (start, stop or _ABOVE_ALL_KEYS)


class _Node(msgspec.Struct, eq=False, gc=False):
    """A range in the tree. No node below it has a higher `priority`, or stops after `max_stop`."""

    start: bytes
    stop: bytes
    span: Bounds
    priority: int
    max_stop: bytes
    left: _Node | None = None
    right: _Node | None = None


def _insert(tree: _Node | None, node: _Node) -> _Node:
    """Add a node to a tree, and return the new root."""
    if tree is None:
        return node
    if (node.start, node.stop) < (tree.start, tree.stop):
        child = tree.left = _insert(tree.left, node)
        if child.priority > tree.priority:
            tree.left = child.right
            child.right = _update(tree)
            return _update(child)
    else:
        child = tree.right = _insert(tree.right, node)
        if child.priority > tree.priority:
            tree.right = child.left
            child.left = _update(tree)
            return _update(child)
    tree.max_stop = max(tree.max_stop, node.stop)
    return tree


def _remove(tree: _Node | None, limits: tuple[bytes, bytes]) -> _Node | None:
    """Remove the node with this start and stop from a tree, and return the new root."""
    assert tree is not None  # noqa: S101 (for mypy)
    own_limits = tree.start, tree.stop
    if limits == own_limits:
        return _join(tree.left, tree.right)
    if limits < own_limits:
        tree.left = _remove(tree.left, limits)
    else:
        tree.right = _remove(tree.right, limits)
    return _update(tree) if limits[1] == tree.max_stop else tree


def _join(left: _Node | None, right: _Node | None) -> _Node | None:
    """Return one tree with the nodes of two. All of `left` must come before all of `right`."""
    if left is None or right is None:
        return left or right
    if left.priority > right.priority:
        left.right = _join(left.right, right)
        return _update(left)
    right.left = _join(left, right.left)
    return _update(right)


def _update(node: _Node) -> _Node:
    """Compute `max_stop` of a node whose children have changed, and return the node."""
    node.max_stop = node.stop
    for child in (node.left, node.right):
        if child is not None and child.max_stop > node.max_stop:
            node.max_stop = child.max_stop
    return node
