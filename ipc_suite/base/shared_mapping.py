"""The base class of mappings that other processes change while you read them."""

from abc import abstractmethod
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from typing import Any


class SharedMapping(Mapping[str | bytes, Any]):
    """A mapping whose views, such as `keys()`, accept a `str` wherever the mapping does.

    The views of `Mapping` look up each key again, which fails if another process has just deleted
    it. These read keys and values together.
    """

    @abstractmethod
    def read_items(self) -> Iterator[tuple[bytes, bytes]]:
        """Return an iterator over all keys and values, in arbitrary order."""

    def __iter__(self) -> Iterator[bytes]:
        return (key for key, _ in self.read_items())

    def items(self) -> ItemsView[bytes, bytes]:
        """Return a view of the keys and values, which reads them each time you iterate."""
        return _Items(self)

    def values(self) -> ValuesView[bytes]:
        """Return a view of the values, which reads them each time you iterate."""
        return _Values(self)


class _Items(ItemsView[Any, bytes]):
    _mapping: SharedMapping

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return self._mapping.read_items()


class _Values(ValuesView[Any]):
    _mapping: SharedMapping

    def __iter__(self) -> Iterator[object]:
        return (value for _, value in self._mapping.read_items())

    def __contains__(self, value: object) -> bool:
        return value in iter(self)
