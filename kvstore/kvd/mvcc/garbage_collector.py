"""The removal of compacted versions.

Compaction only raises `compacted_revision`. The collector then removes old versions in steps.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final

from kvstore._generated import kv
from kvstore.kvd.mvcc.keyspace import Keyspace

MAX_CHANGES_BYTES: Final = 4 << 20
"""Maximum memory for the keys of compacted changes, in bytes."""

_CHANGE_BYTES: Final = 200
"""Approximate memory for each of these changes in addition to its key, in bytes."""


class GarbageCollector:
    """A collector of compacted versions. It makes one pass over all namespaces per compaction.

    A *hold* keeps all versions visible at or after its revision. `compacted_changes` has the keys
    of the most recently removed changes.
    """

    def __init__(self, spaces: dict[bytes, Keyspace], compacted_revision: int) -> None:
        """Collect in `spaces`, whose history begins at `compacted_revision`.

        Namespaces that become empty are removed from `spaces`.
        """
        self.compacted_changes = CompactedChanges(compacted_revision)
        self._spaces = spaces
        self._holds: dict[int, int] = {}
        self._next_hold = 0
        self._collected_revision = 0
        """The compacted revision up to which all namespaces are collected."""
        self._pass_revision = 0
        """The compacted revision up to which the namespaces in `_queue` are being collected.

        Holds can keep it below the store's compacted revision.
        """
        self._queue: list[bytes] = []
        """The namespaces that remain to be visited."""

    def hold(self, from_revision: int) -> int:
        """Keep all versions visible at or after `from_revision`. Return an id for `release`."""
        self._next_hold += 1
        self._holds[self._next_hold] = from_revision
        return self._next_hold

    def release(self, hold: int) -> None:
        """End a hold. Does nothing if it has already ended."""
        self._holds.pop(hold, None)

    def collect(self, compacted_revision: int, steps: int) -> tuple[int, bool]:
        """Take about `steps` steps towards `compacted_revision`.

        A step visits a namespace or an old change, or removes a version. Return the number of bytes
        removed, and True if there is more to do.
        """
        freed_bytes = 0
        while steps > 0:
            if not self._queue and not self._start_pass(compacted_revision):
                return freed_bytes, False
            namespace = self._queue[-1]
            space = self._spaces[namespace]
            items: list[kv.kv_item] = []
            steps, removed_bytes = space.collect(self._pass_revision, steps, items)
            self.compacted_changes.add(namespace, items)
            freed_bytes += removed_bytes
            if not steps:
                return freed_bytes, True
            if space.is_empty:
                del self._spaces[namespace]
            steps -= 1
            self._queue.pop()
            if not self._queue:
                self._collected_revision = self._pass_revision
        target = self._target(compacted_revision)
        return freed_bytes, bool(self._queue) or target > self._collected_revision

    def _target(self, compacted_revision: int) -> int:
        """Return the compacted revision up to which the holds allow collection now."""
        return min(compacted_revision, *self._holds.values()) if self._holds else compacted_revision

    def _start_pass(self, compacted_revision: int) -> bool:
        target = self._target(compacted_revision)
        if target <= self._collected_revision:
            return False
        self._pass_revision = target
        self._queue = list(self._spaces)
        if not self._queue:
            self._collected_revision = target
        return bool(self._queue)


class CompactedChanges:
    """The keys of the newest changes that compaction has removed.

    All such changes from revision `begin` on are known.

    An idle watch may fall below the compacted revision. It has missed nothing if all
    changes in between were to other keys. While these keys are known, the watch can continue.
    """

    def __init__(self, begin: int) -> None:
        """Start empty. Changes before revision `begin` are unknown."""
        self.begin = begin
        self._changes: deque[tuple[bytes, int, bytes]] = deque()
        self._bytes = 0

    def add(self, namespace: bytes, items: list[kv.kv_item]) -> None:
        """Add the changes removed from a namespace, in order of revision."""
        changes = self._changes
        for item in items:
            changes.append((namespace, item.mod_revision, item.key))
            self._bytes += len(item.key) + _CHANGE_BYTES
        while self._bytes > MAX_CHANGES_BYTES:
            _, revision, key = changes.popleft()
            self._bytes -= len(key) + _CHANGE_BYTES
            self.begin = max(self.begin, revision + 1)

    def keys(self, namespace: bytes, first: int) -> Iterator[bytes]:
        """Yield the keys changed in a namespace since revision `first`, the newest first."""
        for owner, revision, key in reversed(self._changes):
            if owner == namespace:
                if revision < first:
                    return
                yield key
