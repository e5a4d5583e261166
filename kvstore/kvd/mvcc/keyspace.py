"""Ranges of keys, and the sorted keys of one namespace with their versions.

    live:     key ──► item                    the only version; needs no list, which saves memory
              key ──► [item, item, item]      several versions, oldest first
    deleted:  key ──► [item, tombstone]       keys that existed earlier, but not now

The newest version of a deleted key is a tombstone: an item with `key_version` 0, whose
`mod_revision` is that of the deletion. Reads of the newest state never see deleted keys, however
many there are. Only reads of an older revision use both maps.

Items are the structs of kv.x, so a read returns the stored objects.

Compacted versions are removed later, in small steps. Versions visible one revision below the
compacted revision are kept, because a watch may start at the compacted revision and request
previous items. Nodes may remove a deleted key at different times. So a transaction that reads
such a key does not count it towards its limit (`is_collectable`), and has the same result on all
nodes.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import product
from operator import attrgetter
from typing import Final

from kvstore import lock_keys
from kvstore._generated import kv
from kvstore.item import prefix_end
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.lock_queues import LockQueues
from kvstore.kvd.mvcc.sorted_map import SortedMap

type Bounds = tuple[bytes, bytes | None]
"""The first key, and the first key after the range, or None if it has no end."""


CLUSTER: Final = b"\0cluster"
"""The namespace of the cluster's own values. Clients cannot use namespaces that begin with NUL."""

POLICY: Final = b"policy"
"""The key of the access policy in `CLUSTER`."""


def bounds(keys: kv.kv_key_range) -> Bounds:
    """Return the bounds of a range. Raises `RequestError` (KV_INVALID) if it is invalid."""
    if keys.kind == kv.KV_INTERVAL:
        return keys.key, keys.end or None
    if keys.end:
        raise RequestError(kv.KV_INVALID, "a range has an end only if its kind is KV_INTERVAL")
    if keys.kind == kv.KV_SINGLE:
        if not keys.key:
            raise RequestError(kv.KV_INVALID, "the key is empty")
        return keys.key, keys.key + b"\0"
    if keys.kind == kv.KV_PREFIX:
        return keys.key, prefix_end(keys.key)
    raise RequestError(kv.KV_INVALID, f"unknown kind of key range {keys.kind}")


def positions_in(keys: Sequence[bytes], span: Bounds) -> range:
    """Return the positions of those of the sorted `keys` that are within `span`."""
    start, stop = span
    return range(bisect_left(keys, start), len(keys) if stop is None else bisect_left(keys, stop))


def covers(span: Bounds, key: bytes) -> bool:
    """Return True if `key` lies within `span`."""
    start, stop = span
    return start <= key and (stop is None or key < stop)


type Versions = kv.kv_item | list[kv.kv_item]
"""The only version of a key, or all versions, oldest first."""

_mod_revision = attrgetter("mod_revision")

MAX_RECENT_CHANGES: Final = 1000
"""Maximum number of recent changes in which a read searches for keys deleted since it began."""

_MIN_TRIMMED: Final = 4096
"""Minimum number of dropped revisions before a `ChangeHistory` trims its lists."""


class Keyspace:
    """The keys of one namespace.

    `changed_at` is the newest revision that changed a key. The state is complete at all revisions
    from `complete_from` on.
    """

    __slots__ = ("_deleted", "_live", "changed_at", "complete_from", "history", "lock_queues")

    def __init__(self) -> None:
        self._live: SortedMap[bytes, Versions] = SortedMap(b"")
        self._deleted: SortedMap[bytes, Versions] = SortedMap(b"")
        self.history = ChangeHistory()
        self.lock_queues = LockQueues()
        self.changed_at = 0
        self.complete_from = 0

    @classmethod
    def of(
        cls, index: dict[bytes, Versions], history: ChangeHistory, complete_from: int
    ) -> Keyspace:
        """Return a namespace with these versions. This is faster than adding them one by one."""
        space = cls()
        # All deletions are in the history, which usually has fewer items than there are keys.
        deleted_keys = {
            item.key
            for _, items in history.between(0, history.newest)
            for item in items
            if not (item.key_version or newest_of(index[item.key]).key_version)
        }
        deleted = {key: index.pop(key) for key in deleted_keys}
        space._live = SortedMap(b"", index)
        space._deleted = SortedMap(b"", deleted)
        queued_keys = space._live.between(lock_keys.PREFIX, lock_keys.END, reverse=False)
        space.lock_queues = LockQueues(newest_of(index[key]) for key in queued_keys)
        space.history = history
        space.changed_at = history.newest
        space.complete_from = complete_from
        return space

    @property
    def key_count(self) -> int:
        """The number of existing keys."""
        return len(self._live)

    @property
    def stored_key_count(self) -> int:
        """The number of keys that have versions, including deleted keys."""
        return len(self._live) + len(self._deleted)

    @property
    def is_empty(self) -> bool:
        """True if no versions are left, not even old ones."""
        return not (self._live or self._deleted or self.history)

    def count(self, span: Bounds) -> int:
        """Return the number of existing keys in `span`, without visiting them."""
        start, stop = span
        end = len(self._live) if stop is None else self._live.count_below(stop)
        return max(end - self._live.count_below(start), 0)

    def newest(self, key: bytes) -> kv.kv_item | None:
        """Return the item of `key`, or None if it does not exist."""
        entry = self._live.entries.get(key)
        return entry[-1] if isinstance(entry, list) else entry

    def at(self, key: bytes, revision: int) -> kv.kv_item | None:
        """Return the item of `key` at `revision`, or None if it did not exist then."""
        versions = self._live.entries.get(key) or self._deleted.entries.get(key)
        return None if versions is None else version_at(versions, revision)

    def changed_revisions(
        self, spans: Iterable[Bounds], first: int, max_steps: int
    ) -> list[int] | None:
        """Return the revisions from `first` on that changed keys in `spans`, in order.

        Return None if that means visiting more than `max_steps` keys and versions.
        """
        revisions: set[int] = set()
        for span, index in product(spans, (self._live, self._deleted)):
            for key in index.between(*span, reverse=False):
                entry = index.entries[key]
                versions = entry if isinstance(entry, list) else [entry]
                start = bisect_left(versions, first, key=_mod_revision)
                max_steps -= 1 + len(versions) - start
                if max_steps < 0:
                    return None
                revisions.update(map(_mod_revision, versions[start:]))
        return sorted(revisions)

    def append(self, item: kv.kv_item) -> None:
        """Add the newest version of a key. Its `mod_revision` must not be below any earlier one."""
        key = item.key
        self.changed_at = item.mod_revision
        live, deleted = self._live, self._deleted
        versions = live.entries.get(key)
        if not item.key_version:
            self.lock_queues.remove(newest_of(live.remove(key)))
            deleted.add(key, _add_version(versions, item))
        elif versions is None:
            tombstones = deleted.remove(key) if key in deleted.entries else None
            live.add(key, _add_version(tombstones, item))
            if key.startswith(lock_keys.PREFIX):  # saves a call for most puts
                self.lock_queues.add(item)
        elif isinstance(versions, list):
            versions.append(item)
        else:
            live.entries[key] = [versions, item]

    def retract(self, item: kv.kv_item) -> None:
        """Remove the newest version of a key, added by `append`."""
        key = item.key
        self.changed_at = self.history.newest
        versions = (self._live if item.key_version else self._deleted).remove(key)
        if item.key_version == 1:
            self.lock_queues.remove(item)
        if not isinstance(versions, list):
            return
        versions.pop()
        if not item.key_version:
            self.lock_queues.add(versions[-1])
        index = self._live if versions[-1].key_version else self._deleted
        index.add(key, versions if len(versions) > 1 else versions[0])

    def delete_all(self, keys: Sequence[bytes], revision: int) -> list[kv.kv_item]:
        """Delete existing keys, given in order, at a new revision. Return the tombstones."""
        self.changed_at = revision
        # Only `key` and `mod_revision` are set.
        tombstones = [kv.kv_item(key, b"", 0, revision, 0, 0) for key in keys]
        older = self._live.remove_all(keys)
        for versions in older[
            bisect_left(keys, lock_keys.PREFIX) : bisect_left(keys, lock_keys.END)
        ]:
            self.lock_queues.remove(newest_of(versions))
        self._deleted.add_all(keys, list(map(_add_version, older, tombstones, strict=True)))
        return tombstones

    def scan(
        self, span: Bounds, revision: int, *, after: bytes | None = None, reverse: bool = False
    ) -> Iterator[Versions]:
        """Yield the versions of each key of `span` that existed at `revision`.

        If there were later changes, keys that did not exist at `revision` may be included too. With
        `after`, only yield keys that follow it in the direction of the scan. Do not add or remove
        keys while iterating.
        """
        start, stop = span
        if after is not None:
            if reverse:
                stop = after if stop is None else min(stop, after)
            else:
                start = max(start, after + b"\0")
        if stop is not None and start >= stop:
            return iter(())
        live, deleted = self._live.entries, self._deleted.entries
        keys = self._live.between(start, stop, reverse=reverse)
        if revision >= self.changed_at or not deleted:
            return map(live.__getitem__, keys)
        deleted_keys = self._deleted_since(revision, (start, stop), reverse=reverse)
        return (live.get(key) or deleted[key] for key in merge(keys, deleted_keys, reverse=reverse))

    def _deleted_since(self, revision: int, span: Bounds, *, reverse: bool) -> Iterable[bytes]:
        """Return the keys of `span` that were deleted after `revision`, and maybe others, in order.

        Other clients make changes during a long read. Their few deletions are in the recent
        history, so the read need not search all deleted keys.
        """
        deleted = self._deleted
        # The changes of the current transaction are not in the history yet.
        recent_changes = None
        if self.changed_at == self.history.newest:
            recent_changes = self.history.since(revision, MAX_RECENT_CHANGES)
        if recent_changes is None:
            return deleted.between(*span, reverse=reverse)
        entries = deleted.entries
        keys = {
            item.key for item in recent_changes if item.key in entries and covers(span, item.key)
        }
        return sorted(keys, reverse=reverse)

    # ------------------------------------------------------------------ compaction

    def collect(
        self, compacted_revision: int, steps: int, dropped: list[kv.kv_item]
    ) -> tuple[int, int]:
        """Remove versions that are not visible at `compacted_revision - 1` or later.

        Take about `steps` steps. Each visits an old change or removes a version. Return the
        remaining steps (0 if there may be more to do) and the bytes of keys and values removed. Add
        the changes that are dropped from the history to `dropped`.
        """
        keep_from = compacted_revision - 1
        self.complete_from = max(self.complete_from, keep_from)
        freed_bytes = 0
        while steps > 0:
            change = self.history.oldest(keep_from)
            if change is None:
                return steps, freed_bytes
            removed, is_done = self._remove_versions(change.key, keep_from, steps)
            freed_bytes += sum(len(item.key) + len(item.value) for item in removed)
            steps -= len(removed) + 1
            if is_done:
                self.history.drop_oldest()
                dropped.append(change)
        return 0, freed_bytes

    def _remove_versions(
        self, key: bytes, keep_from: int, max_count: int
    ) -> tuple[list[kv.kv_item], bool]:
        """Remove up to about `max_count` versions of a key that are invisible from `keep_from` on.

        Return them, and True if no such versions are left.
        """
        index = self._live if key in self._live.entries else self._deleted
        versions = index.entries.get(key)
        if not isinstance(versions, list):  # a key's only version is never a tombstone
            return [], True
        oldest_visible = bisect_right(versions, keep_from, key=_mod_revision) - 1
        if oldest_visible < 0:
            return [], True
        count = min(oldest_visible, max_count)
        removed = versions[:count]
        del versions[:count]
        if count < oldest_visible:
            return removed, False
        if not versions[0].key_version:
            removed.append(versions.pop(0))
        if not versions:
            index.remove(key)
        elif len(versions) == 1:
            index.entries[key] = versions[0]
        return removed, True


def newest_of(versions: Versions) -> kv.kv_item:
    """Return the newest version, which may be a tombstone."""
    return versions[-1] if isinstance(versions, list) else versions


def is_collectable(versions: Versions, compacted_revision: int) -> bool:
    """Return True if the next collection removes a key, because its deletion is compacted."""
    newest = newest_of(versions)
    return not newest.key_version and newest.mod_revision < compacted_revision


def version_at(versions: Versions, revision: int) -> kv.kv_item | None:
    """Return the version at `revision`, or None if the key did not exist then."""
    if isinstance(versions, list):
        item = versions[-1]
        if item.mod_revision > revision:
            position = bisect_right(versions, revision, key=_mod_revision)
            if not position:
                return None
            item = versions[position - 1]
        return item if item.key_version else None
    if versions.mod_revision > revision or not versions.key_version:
        return None
    return versions


def items_at(entries: Iterable[Versions], revision: int) -> list[kv.kv_item]:
    """Return the item that each key had at `revision`, without the keys that did not exist."""
    items = []
    for versions in entries:
        # Few keys have changed since, so this saves most calls. It may accept only an item that
        # `version_at` would return, or a range and a get would disagree.
        item = versions[-1] if isinstance(versions, list) else versions
        if item.key_version and item.mod_revision <= revision:
            items.append(item)
        elif older := version_at(versions, revision):
            items.append(older)
    return items


def _add_version(older: Versions | None, item: kv.kv_item) -> Versions:
    """Return a key's versions with a newer one appended."""
    if older is None:
        return item
    if isinstance(older, list):
        older.append(item)
        return older
    return [older, item]


class ChangeHistory:
    """The changes of one namespace, in the order in which they were made.

        revisions:  [  4,      7,            8 ]     revisions that changed this namespace
        changes:    [ item, (item, item),  item ]    the items of each revision

    Watches read their events here, and compaction finds old versions without a scan of all keys.
    The oldest items are dropped one by one.
    """

    __slots__ = ("_changes", "_dropped_items", "_revisions", "_start")

    def __init__(self) -> None:
        self._revisions = array("Q")
        self._changes: list[kv.kv_item | tuple[kv.kv_item, ...]] = []
        self._start = 0
        """The position of the oldest revision. Everything before it was dropped."""
        self._dropped_items = 0
        """The number of items of the oldest revision that were dropped."""

    def __len__(self) -> int:
        return len(self._changes) - self._start

    def append(self, revision: int, items: list[kv.kv_item]) -> None:
        """Add the items of a new revision."""
        self._revisions.append(revision)
        self._changes.append(items[0] if len(items) == 1 else tuple(items))

    @property
    def newest(self) -> int:
        """The newest revision, or 0 if the history is empty."""
        return self._revisions[-1] if len(self) else 0

    def since(self, revision: int, max_count: int) -> list[kv.kv_item] | None:
        """Return the changes after `revision`, or None if there are more than `max_count`."""
        if len(self._revisions) - bisect_right(self._revisions, revision, self._start) > max_count:
            return None
        changes: list[kv.kv_item] = []
        for _, items in self.between(revision + 1, self.newest):
            changes += items
            if len(changes) > max_count:
                return None
        return changes

    def between(self, first: int, last: int) -> Iterator[tuple[int, tuple[kv.kv_item, ...]]]:
        """Yield the revisions from `first` to `last` with their items.

        Do not drop any items while iterating.
        """
        revisions, changes = self._revisions, self._changes
        position = bisect_left(revisions, first, self._start)
        while position < len(revisions) and (revision := revisions[position]) <= last:
            change = changes[position]
            yield revision, change if isinstance(change, tuple) else (change,)
            position += 1

    def oldest(self, last: int) -> kv.kv_item | None:
        """Return the oldest item, or None if its revision is above `last`."""
        start = self._start
        if start == len(self._changes) or self._revisions[start] > last:
            return None
        change = self._changes[start]
        return change[self._dropped_items] if isinstance(change, tuple) else change

    def drop_oldest(self) -> None:
        """Drop the item that `oldest` returned."""
        start = self._start
        change = self._changes[start]
        if isinstance(change, tuple):
            self._dropped_items += 1
            if self._dropped_items < len(change):
                return
        self._changes[start] = ()
        self._dropped_items = 0
        self._start = start + 1
        # Trimming copies the remaining entries, so wait until at least half can be removed.
        if self._start >= _MIN_TRIMMED and self._start * 2 >= len(self._changes):
            del self._changes[: self._start]
            del self._revisions[: self._start]
            self._start = 0
