"""File handles, by which clients refer to files.

A handle contains a file's identity and the path it had when the handle was issued:

    identity, 8 bytes    path, at most 55 bytes
    identity, 8 bytes    beginning of a longer path, 40 bytes    hash of the path, 16 bytes

This makes a handle the same on all nodes, and each node can find the file. Clients keep using a
handle after the file is renamed, so each rename writes a small internal key that maps the identity
to the current path.

The handle of a mounted directory has the top bit set. It refers to whichever directory is at the
path, so the directory can be replaced without a remount.
"""

from __future__ import annotations

import asyncio
from time import monotonic
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from kvstore._generated import kv
from kvstore.api.nfs import attributes, names
from kvstore.api.nfs.directories import BoundedDict
from kvstore.mvcc.keyspace import prefix_end

if TYPE_CHECKING:
    from kvstore.api.nfs.store import VolumeStore
    from kvstore.api.nfs.write_back_cache import CachedFile

_SIZE: Final = 64
"""Maximum size of a handle in bytes."""
_PREFIX_SIZE: Final = 40
"""Number of bytes of a long path that its handle contains."""
_MOUNTED: Final = 1 << 63
"""The bit that marks the handle of a mounted directory."""

_SEARCH_PAUSE_FACTOR: Final = 9.0
"""Pause after an unsuccessful search for a long path, as a multiple of the time that the search
took. Clients can send invalid handles, and each search may read all keys."""


def fileid_in(handle: bytes) -> int:
    """Return the identity in a handle, which programs see as the file's inode number."""
    return int.from_bytes(handle[:8]) & ~_MOUNTED


def is_handle_of(handle: bytes, file: CachedFile) -> bool:
    """Return whether a handle refers to `file`, which is at the path of the handle."""
    number = int.from_bytes(handle[:8])
    if number < _MOUNTED:
        return number == file.attributes.identity
    return number == _MOUNTED | attributes.default_fileid(file.path, 0)


class Handles:
    """Converts files to handles, and handles to paths."""

    def __init__(self, store: VolumeStore) -> None:
        self._store = store
        self._renamed_paths: BoundedDict[int, bytes] = BoundedDict(10_000)
        """Paths of renamed files, by identity."""
        self._long_paths: BoundedDict[bytes, bytes] = BoundedDict(20_000)
        """Paths that are too long for a handle, by the hash that the handle contains."""
        self._search_locks: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()
        """A lock for each prefix of long paths, so that unrelated searches run concurrently."""

    def handle_of(self, file: CachedFile) -> bytes:
        """Return the handle of a file or directory, in at most 64 bytes."""
        return self._pack(file.attributes.identity, file.path)

    def mount_handle(self, directory: bytes) -> bytes:
        """Return the handle with which clients mount a directory."""
        return self._pack(_MOUNTED | attributes.default_fileid(directory, 0), directory)

    def _pack(self, number: int, path: bytes) -> bytes:
        handle = number.to_bytes(8) + path
        if len(handle) < _SIZE:
            return handle
        digest = names.hash_of(path)
        self._long_paths[digest] = path
        return handle[: 8 + _PREFIX_SIZE] + digest

    def likely_path(self, handle: bytes) -> bytes | None:
        """Return the path where the file of a handle probably is, or None if that is unknown."""
        path = self._renamed_paths.get(fileid_in(handle))
        if path is not None:
            return path
        return (
            handle[8:]
            if 8 <= len(handle) < _SIZE
            else self._long_paths.get(handle[8 + _PREFIX_SIZE :])
        )

    def record_path(self, identity: int, path: bytes) -> None:
        """Record the path of the file with this identity."""
        self._renamed_paths[identity] = path

    async def search(self, handle: bytes) -> tuple[bytes | None, int]:
        """Return the path of a file that is not at its `likely_path`, or None if there is none.

        Also return the revision of the last rename, or 0 if it was never renamed.
        """
        if not 8 <= len(handle) <= _SIZE:
            return None, 0
        location = await self._store.get(attributes.moved_file_key(fileid_in(handle)))
        if location is not None:
            return location.value, location.mod_revision
        return handle[8:] if len(handle) < _SIZE else await self._find(handle[8:]), 0

    async def _find(self, shortened: bytes) -> bytes | None:
        """Return the path with this prefix and hash, or None."""
        prefix, digest = shortened[:_PREFIX_SIZE], shortened[_PREFIX_SIZE:]
        async with self._search_locks.setdefault(prefix, asyncio.Lock()):
            if digest in self._long_paths:
                return self._long_paths[digest]
            start_time = monotonic()
            start = names.MARKS + digest.hex().encode()
            marks = await self._store.range(
                start, prefix_end(start), limit=1, want=kv.KV_WANT_ITEMS
            )
            if marks.items:  # the file has no key yet, but its mark contains the path
                _node_id, _revision, marked_path = marks.items[0].value.split(b" ", 2)
                return marked_path
            start, has_more, matching_path = prefix, True, None
            while has_more:
                page = await self._store.range(start, prefix_end(prefix), kv.KV_ITEMS_MAX)
                for item in page.items:
                    path = item.key if item.key.count(b"/") <= names.MAX_DEPTH else b""
                    while len(path) > _PREFIX_SIZE:
                        path_hash = names.hash_of(path)
                        # Cache every path seen, since clients may soon need the others too.
                        self._long_paths[path_hash] = path
                        if path_hash == digest:
                            matching_path = path
                        path = names.parent_of(path)
                if matching_path is not None:
                    return matching_path
                has_more = page.more
                start = page.items[-1].key + b"\0" if has_more else b""
            await asyncio.sleep(_SEARCH_PAUSE_FACTOR * (monotonic() - start_time))
        return None
