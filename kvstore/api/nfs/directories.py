"""The entries of directories, and the revisions of their last changes."""

from __future__ import annotations

from bisect import bisect_left
from collections import OrderedDict
from typing import TYPE_CHECKING, Final, Generic, NamedTuple, TypeVar

from kvstore._generated import kv
from kvstore.api.nfs import attributes, names
from kvstore.api.nfs.write_back_cache import CachedFile
from kvstore.mvcc.command_results import RequestError
from kvstore.mvcc.keyspace import prefix_end

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from kvstore.api.nfs.store import VolumeStore

_PAGE_SIZE: Final = 1000
"""Maximum number of keys that a listing reads at a time."""

_MAX_DIRECTORIES: Final = 10_000
"""Maximum number of directories whose last change is tracked, and of cached lookups."""

_MAX_REVISIONS: Final = 10_000
"""Maximum number of revisions to scan for changed directories."""


Key = TypeVar("Key")
Value = TypeVar("Value")


class BoundedDict(OrderedDict[Key, Value], Generic[Key, Value]):
    """A dict of at most `max_size` entries, which evicts the oldest when full."""

    def __init__(self, max_size: int) -> None:
        super().__init__()
        self._max_size = max_size

    def __setitem__(self, key: Key, value: Value) -> None:
        """Add an entry, and evict the oldest one if the dict is full."""
        super().__setitem__(key, value)
        self.move_to_end(key)
        if len(self) > self._max_size:
            self.popitem(last=False)


class DirectoryEntry(NamedTuple):
    """An entry of a directory. `next` is the key at which the following entry starts."""

    name: str
    file: CachedFile
    next: bytes


class Directories:
    """The directories of the default namespace."""

    def __init__(self, store: VolumeStore) -> None:
        self._store = store
        self._positions: BoundedDict[tuple[bytes, int, int], bytes] = BoundedDict(1000)
        """The key at which a listing continues, by directory, revision and number of the last
        entry."""
        self._lookups: BoundedDict[bytes, tuple[int, int | None]] = BoundedDict(_MAX_DIRECTORIES)
        """The revision at which a directory was looked up, and the revision that created its key.

        The latter is 0 if the directory has no key of its own, and None if there was no directory.
        """
        self._last_changes: dict[bytes, int] = {}
        """The last revision that created or deleted a key in a directory or below."""
        self._other_last_change = 0
        """An upper bound on the last change of any directory not in `_last_changes`."""
        self._next_change = kv.kv_watch_position(revision=1, offset=0)
        """The position of the first change that is not yet reflected in the two fields above."""

    async def find(self, path: bytes, *, is_confirmed: bool = False) -> CachedFile | None:
        """Return a directory, or None if there is none.

        Pass `is_confirmed` if an earlier read has confirmed that this node is up to date. The
        directory is then reread only if it has changed since the last lookup.
        """
        last_change = 0
        revision, created = self._lookups.get(path, (-1, None))
        if is_confirmed:
            last_change = self.last_change(path, self._store.engine.state_machine.revision)
        if not is_confirmed or last_change > revision:
            page = await self._store.range(
                path, prefix_end(path), limit=1, is_confirmed=is_confirmed
            )
            first = page.items[0] if page.items else None
            # The root directory exists even without keys.
            created = None if path and first is None else _created_revision(path, first)
            self._lookups[path] = page.revision, created
            last_change = self.last_change(path, page.revision)
        if created is None:
            return None
        record = await self._store.get(attributes.record_key(path), is_confirmed=True)
        return CachedFile(path, last_change, attributes.read(path, created, record))

    # ------------------------------------------------------------------ times

    def last_change(self, path: bytes, revision: int) -> int:
        """Return the last revision up to `revision` that may have changed a directory's entries."""
        while self._next_change.revision <= revision:
            if revision - self._next_change.revision > _MAX_REVISIONS:
                self._assume_all_changed(revision)
                break
            try:
                page = self._store.events(self._next_change)
            except RequestError as error:
                if error.code != kv.KV_COMPACTED:
                    raise
                self._assume_all_changed(revision)
                break
            for event in page.events:
                # Only created and deleted keys change the entries of a directory.
                if event.kind == kv.KV_EVENT_DELETE or event.item.key_version == 1:
                    self._record_change(event.item)
            if page.next == self._next_change:  # this node does not have the events yet
                return revision
            self._next_change = page.next
        return self._last_changes.get(path, self._other_last_change)

    def _assume_all_changed(self, revision: int) -> None:
        """Assume that all directories have changed at `revision`."""
        self._last_changes.clear()
        self._other_last_change = revision
        self._next_change = kv.kv_watch_position(revision + 1, offset=0)

    def _record_change(self, item: kv.kv_item) -> None:
        """Record that a key was created or deleted."""
        path, depth = item.key, item.key.count(b"/")
        if depth > names.MAX_DEPTH or len(self._last_changes) + depth > _MAX_DIRECTORIES:
            self._last_changes.clear()
            self._other_last_change = item.mod_revision
            return
        if names.is_directory(path):
            self._last_changes[path] = item.mod_revision
        while path:
            path = names.parent_of(path)
            self._last_changes[path] = item.mod_revision

    # ------------------------------------------------------------------ lists

    async def read(
        self,
        path: bytes,
        revision: int,
        last: int,
        on_entry: Callable[[int, DirectoryEntry], bool],
        count: int,
    ) -> tuple[int, bool]:
        """Call `on_entry` with each entry at a revision (0: the newest), until it returns False.

        `count` is the expected number of entries. Each entry has a number, which is the same on all
        nodes. The listing starts after the number `last`. Return the revision, and whether the
        listing is complete.
        """
        if not revision:
            revision = (await self._store.range(path, prefix_end(path), limit=1)).revision
        start, number = self._positions.get((path, revision, last)), last
        if start is None:
            start, number = path, 0
            for name, directory_path in (".", path), ("..", names.parent_of(path)):
                directory = await self.find(directory_path, is_confirmed=True)
                number += 1
                if (
                    directory
                    and number > last
                    and not on_entry(number, DirectoryEntry(name, directory, path))
                ):
                    return revision, False
        async for entry in self.entries(path, revision, start, last - number + count):
            number += 1
            if number > last and not on_entry(number, entry):
                self._positions[path, revision, number - 1] = start
                return revision, False
            start = entry.next
        return revision, True

    async def entries(
        self, path: bytes, revision: int, start: bytes, limit: int
    ) -> AsyncIterator[DirectoryEntry]:
        """Yield the entries of a directory at a revision (0: the newest) from the key `start` on.

        `limit` is the size of the first page.
        """
        end, limit = prefix_end(path), max(1, min(limit, _PAGE_SIZE))
        while True:
            page = await self._store.range(
                start, end, limit, revision=revision, want=kv.KV_WANT_ITEMS
            )
            revision = page.revision
            keys = [item.key for item in page.items]
            records = await self.read_records(start, keys, revision)
            count = 0
            for index, item in enumerate(page.items):
                if item.key < start or item.key == path:
                    continue  # a key in the last subdirectory, or the directory's own key
                count += 1
                part, slash, _ = item.key[len(path) :].partition(b"/")
                if slash:
                    subdirectory = path + part + slash
                    start = prefix_end(subdirectory) or b""
                    file_attributes = attributes.read(
                        subdirectory,
                        _created_revision(subdirectory, item),
                        records.get(subdirectory),
                    )
                    last_change = self._last_changes.get(subdirectory, self._other_last_change)
                    yield DirectoryEntry(
                        names.name_of(part),
                        CachedFile(subdirectory, last_change, file_attributes),
                        start,
                    )
                else:
                    start = item.key + b"\0"
                    shares_name = await self._has_directory(
                        keys, index, revision, has_more=page.more
                    )
                    file_attributes = attributes.read(
                        item.key, item.create_revision, records.get(item.key)
                    )
                    file = CachedFile(item.key, item.mod_revision, file_attributes, item.value)
                    yield DirectoryEntry(names.name_of(part, shares_name=shares_name), file, start)
            if not page.more:
                return
            # Read fewer keys if most of them are in subdirectories.
            limit = min(4 * count + 4, _PAGE_SIZE)
            start = max(start, keys[-1] + b"\0")

    async def read_records(
        self, start: bytes, keys: list[bytes], revision: int
    ) -> dict[bytes, kv.kv_item]:
        """Return the attribute records from `start` through the last of `keys`, by path."""
        items: dict[bytes, kv.kv_item] = {}
        has_more = bool(keys)
        while has_more:
            page = await self._store.range(
                attributes.record_key(start),
                attributes.record_key(keys[-1] + b"\0"),
                _PAGE_SIZE,
                revision=revision,
                want=kv.KV_WANT_ITEMS,
                is_confirmed=True,
            )
            items |= {attributes.path_of(item): item for item in page.items}
            has_more = page.more
            if has_more:
                start = attributes.path_of(page.items[-1]) + b"\0"
        return items

    async def list_tree(self, path: bytes, keys: kv.kv_range_ok) -> list[CachedFile]:
        """Return a directory and everything below it, given all its `keys`."""
        items: dict[bytes, kv.kv_item | None] = {item.key: item for item in keys.items}
        for key in tuple(items):
            directory = names.parent_of(key)
            while directory.startswith(path) and directory not in items and len(items) < _PAGE_SIZE:
                items[directory] = None
                directory = names.parent_of(directory)
        records = await self.read_records(path, [item.key for item in keys.items], keys.revision)
        files = []
        for item_path, item in items.items():
            file_attributes = attributes.read(
                item_path, item.create_revision if item else 0, records.get(item_path)
            )
            if item is None or names.is_directory(item_path):
                files.append(
                    CachedFile(
                        item_path, self.last_change(item_path, keys.revision), file_attributes
                    )
                )
            else:
                # Renames do not need the content. b"" distinguishes files from directories.
                files.append(CachedFile(item_path, item.mod_revision, file_attributes, value=b""))
        return files

    async def _has_directory(
        self, keys: list[bytes], index: int, revision: int, *, has_more: bool
    ) -> bool:
        """Return whether there is a directory with the same name as the key at `index`."""
        path = keys[index] + b"/"
        position = bisect_left(keys, path, index)
        if position < len(keys):
            return keys[position].startswith(path)
        if not has_more:
            return False
        page = await self._store.range(path, prefix_end(path), limit=1, revision=revision)
        return bool(page.items)


def _created_revision(directory: bytes, first: kv.kv_item | None) -> int:
    """Return the revision that created a directory's own key, or 0 if `first` is another key."""
    return first.create_revision if first is not None and first.key == directory else 0
