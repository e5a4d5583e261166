"""Cleanup of changes that clients left incomplete, and of the records of removed files.

Each node does this in the background.
"""

from __future__ import annotations

import asyncio
import logging
from time import monotonic
from typing import TYPE_CHECKING, Final

from kvstore._generated import kv
from kvstore.api.nfs import attributes, names
from kvstore.api.nfs.write_back_cache import DATA_TIMEOUT
from kvstore.mvcc.command_results import RequestError
from kvstore.mvcc.keyspace import prefix_end

if TYPE_CHECKING:
    from kvstore.api.nfs.attributes import Attributes
    from kvstore.api.nfs.store import VolumeStore
    from kvstore.api.nfs.volume import Volume

log = logging.getLogger(__name__)

_PAGE_SIZE: Final = 100
"""Records to check in one step."""

_PAUSE: Final = 5.0
"""Seconds until the next step if no record was deleted."""

_RETENTION: Final = 86400.0
"""Seconds to keep a removed directory's record, in case the directory is recreated."""

_MAX_RETAINED: Final = 10_000
"""Maximum number of such records."""


class FileCleaner:
    """Finishes changes that clients left incomplete, and deletes obsolete records."""

    def __init__(self, store: VolumeStore, volume: Volume) -> None:
        self._store = store
        self._volume = volume
        self._next_cleanup = 0.0
        self._positions = {attributes.RECORDS: b"", attributes.LOCATIONS: b""}
        """The key of the last record checked, for each kind of record."""
        self._retained_records = 0
        """The number of removed directories' records seen so far in this pass."""

    def start(self) -> None:
        """Start the background task."""
        self._task = asyncio.create_task(self._run())

    async def stop(self) -> None:
        """Stop the background task. Other nodes finish any remaining cleanup."""
        self._task.cancel()
        await asyncio.wait((self._task,))

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(DATA_TIMEOUT / 2)
            try:
                await self._volume.write_cache.finish_idle()
                await self._volume.write_cache.finish_abandoned_marks()
                await self._volume.replies.delete_old_records()
                if monotonic() > self._next_cleanup:
                    self._next_cleanup = monotonic() + _PAUSE
                    await self._volume.renames.finish_renames()
                    await self._volume.fences.delete_oldest()
                    # A list, because `any` would skip the other kinds after the first success.
                    if any([await self._delete_unneeded(kind) for kind in self._positions]):
                        self._next_cleanup = 0.0
            except RequestError as error:
                log.info("some files still look unchanged to other clients: %s", error)

    async def _delete_unneeded(self, kind: bytes) -> bool:
        """Delete some records that are no longer needed. Return whether there were any."""
        start = self._positions[kind] + b"\0"
        if not self._positions[attributes.RECORDS]:
            self._retained_records = 0
        page = await self._store.range(
            max(start, kind), prefix_end(kind), _PAGE_SIZE, want=kv.KV_WANT_ITEMS
        )
        self._positions[kind] = page.items[-1].key if page.more else b""
        unneeded_records = [item for item in page.items if not await self._is_needed(item)]
        await self._store.discard(unneeded_records)
        return bool(unneeded_records)

    async def _is_needed(self, record: kv.kv_item) -> bool:
        """Return whether a record is still needed."""
        is_location = record.key.startswith(attributes.LOCATIONS)
        path = record.value if is_location else attributes.path_of(record)
        file_attributes = await self._find_attributes(path)
        if is_location:
            return file_attributes is not None and record.key == attributes.moved_file_key(
                file_attributes.identity
            )
        if file_attributes is not None and attributes.is_record_of(record, file_attributes.created):
            return True
        if not (names.is_directory(path) and attributes.is_record_of(record, 0)):
            return False
        self._retained_records += 1  # the next directory at this path may need it
        return self._retained_records <= _MAX_RETAINED and self._store.age_of(record) < _RETENTION

    async def _find_attributes(self, path: bytes) -> Attributes | None:
        """Return the attributes of the file or directory at a path, or None if there is none."""
        if names.is_directory(path):
            directory = await self._volume.directories.find(path, is_confirmed=True)
            return directory and directory.attributes
        item = await self._store.get(path, is_confirmed=True)
        record = await self._store.get(attributes.record_key(path), is_confirmed=True)
        return attributes.read(path, item.create_revision, record) if item else None
