"""Renaming and removal of files and directories.

Each change is one transaction. It also updates the records of the volume, so that a renamed file
keeps its identity for clients. If a directory has too many files for one transaction, the
transaction stores the remaining records together under one key. Every node writes out such pending
records before it renames another file or tells a client that a file is gone.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from kvstore._generated import kv, nfs3
from kvstore.api.nfs import attributes, names
from kvstore.api.nfs.attributes import Attributes
from kvstore.api.nfs.store import InProcessCall, compare, delete, put, range_between
from kvstore.api.nfs.write_back_cache import CachedFile, NfsError
from kvstore.mvcc.command_results import RequestError
from kvstore.mvcc.keyspace import prefix_end
from kvstore.service.procedures import single_key_range

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kvstore.api.nfs.attributes import Time
    from kvstore.api.nfs.directories import Directories
    from kvstore.api.nfs.duplicate_requests import ChangeCall, ChangeReplyCache
    from kvstore.api.nfs.store import VolumeStore

Status: Final = nfs3.nfsstat3

_MAX_RENAMED_KEYS: Final = 100
"""Maximum number of keys in a directory that can be renamed. Clients copy larger directories."""

_MAX_OPERATIONS: Final = kv.KV_TXN_MAX - 8
"""Maximum number of operations in a directory rename, excluding those for parent directories."""

_MAX_RECORD_BYTES: Final = 1 << 16
"""Maximum size in bytes of the records that are deferred until after the rename."""

_MAX_RENAMES: Final = 10
"""Maximum number of pending renames to finish in one pass."""

_encode: Final = msgspec.json.encode
_decode: Final = msgspec.json.Decoder(list[tuple[bytes, Attributes]]).decode


class RenameOperations:
    """Renames and removes files. `time_of` returns a file's modification time."""

    def __init__(
        self,
        store: VolumeStore,
        directories: Directories,
        replies: ChangeReplyCache,
        time_of: Callable[[CachedFile], Time],
    ) -> None:
        self._store = store
        self._directories = directories
        self._replies = replies
        self._time_of = time_of

    async def rename_file(
        self, caller: ChangeCall, source: CachedFile, path: bytes, target: CachedFile | None
    ) -> int:
        """Rename a file. Return the revision, or 0 if the caller has to look the files up again."""
        item = await self._store.get(source.path)
        if item is None or await self.finish_renames(is_confirmed=True):
            return 0
        created = target.attributes.created if target else None
        return await self.remove(
            caller,
            source,
            put(path, item.value, lease=item.lease, keeps_lease=target is not None),
            *_attribute_operations(path, self._renamed_attributes(source, created)),
            compares=[
                _NO_PENDING_RENAMES,
                compare(single_key_range(source.path), source.revision),
                compare(
                    single_key_range(attributes.record_key(source.path)),
                    source.attributes.record_revision,
                ),
                compare(single_key_range(path), target.revision if target else 0),
            ],
        )

    def _renamed_attributes(self, file: CachedFile, created: int | None) -> Attributes:
        """Return the attributes for the record of a renamed file.

        `created` is the revision that created its new key, or None if the rename creates it.
        """
        return replace(
            file.attributes, created=created, time=self._time_of(file), time_revision=None
        )

    async def rename_directory(
        self, caller: ChangeCall, source: CachedFile, path: bytes, target: CachedFile | None
    ) -> int:
        """Rename all keys of a directory. Return the revision, or 0 if a key has changed."""
        start, end = source.path, prefix_end(source.path)
        if path.startswith(start):
            raise NfsError(Status.NFS3ERR_INVAL)
        if (await self._store.range(path + b"\0", prefix_end(path), limit=1)).items:
            raise NfsError(Status.NFS3ERR_NOTEMPTY)
        if await self.finish_renames(is_confirmed=True):
            return 0
        page = await self._store.range(start, end, _MAX_RENAMED_KEYS, want=kv.KV_WANT_ITEMS)
        if page.more:
            raise NfsError(Status.NFS3ERR_XDEV)
        puts = [
            put(path + item.key.removeprefix(start), item.value, lease=item.lease)
            for item in page.items
        ]
        compares = [compare(single_key_range(item.key), item.mod_revision) for item in page.items]
        records = range_between(attributes.record_key(start), attributes.record_key(end or b""))
        # Also check that no key or record was added since `page` was read.
        compares += (
            compare(range_between(start, end), page.revision + 1, relation=kv.KV_LESS),
            compare(records, page.revision + 1, relation=kv.KV_LESS),
            is_empty_compare(path),
            _NO_PENDING_RENAMES,
        )
        files = await self._directories.list_tree(start, page)
        renamed_files = []
        for file in files:
            new_path = path + file.path.removeprefix(start)
            # A directory without a key of its own still has none after the rename.
            created = None if file.attributes.created else 0
            new_created = target.attributes.created if target and new_path == path else created
            renamed_files.append((new_path, self._renamed_attributes(file, new_created)))
        operations = _record_operations(path, renamed_files, _MAX_OPERATIONS - len(puts))
        try:
            revision = await self.remove(caller, source, *puts, *operations, compares=compares)
        except RequestError as error:
            if error.code == kv.KV_TOO_LARGE:
                raise NfsError(Status.NFS3ERR_XDEV) from None
            raise
        with suppress(RequestError):  # another node or client will finish it
            await self.finish_renames(is_confirmed=True)
        return revision

    async def finish_renames(self, *, is_confirmed: bool = False) -> bool:
        """Finish pending renames of large directories. Return whether there were any.

        Pass `is_confirmed` if an earlier read has confirmed that this node is up to date.
        """
        end = prefix_end(names.MOVES)
        pending_renames = await self._store.range(
            names.MOVES, end, _MAX_RENAMES, want=kv.KV_WANT_ITEMS, is_confirmed=is_confirmed
        )
        for pending_rename in pending_renames.items:
            records: list[kv.kv_operation] = []
            for path, file_attributes in _decode(pending_rename.value):
                records += _attribute_operations(
                    path, attributes.with_revision(pending_rename.mod_revision, file_attributes)
                )
            records.append(delete(single_key_range(pending_rename.key)))
            revision_check = compare(
                single_key_range(pending_rename.key), pending_rename.mod_revision
            )
            while records and await self._store.change(
                InProcessCall(), *records[:_MAX_OPERATIONS], compares=[revision_check]
            ):
                del records[:_MAX_OPERATIONS]
        return bool(pending_renames.items)

    async def remove(
        self,
        caller: ChangeCall,
        file: CachedFile,
        *operations: kv.kv_operation,
        compares: Sequence[kv.kv_compare] = (),
    ) -> int:
        """Delete a file or directory, and run `operations` in the same transaction.

        The parent directory continues to exist, even if it is empty. Return the revision, or 0 if a
        comparison failed.
        """
        path, conditions, is_removal = file.path, [*compares], not operations
        keys, end = single_key_range(path), path + b"\0"
        operations = attributes.record_after_removal(path, file.attributes), *operations
        if file.is_directory:
            end = prefix_end(path) or b""
            keys = range_between(path, end)
            records = range_between(attributes.record_key(path + b"\0"), attributes.record_key(end))
            operations = delete(records), *operations
        directory = names.parent_of(path)
        # Unless the transaction puts a key in the parent directory, make sure that another key
        # remains there, or else create a key for the directory itself.
        if directory and not any(
            isinstance(operation, kv.kv_operation_KV_OPERATION_PUT)
            and operation.put.key.startswith(directory)
            for operation in operations
        ):
            earlier_keys = await self._store.range(directory, path, limit=1)
            other_keys = earlier_keys.items
            if not other_keys:
                later_keys = await self._store.range(end, prefix_end(directory), limit=1)
                other_keys = later_keys.items
            if other_keys:
                conditions.append(exists_compare(other_keys[0].key))
            else:
                record = await self._store.get(attributes.record_key(directory), is_confirmed=True)
                directory_attributes = replace(
                    attributes.read(directory, created=0, record=record), created=None
                )
                operations = (
                    put(directory, b""),
                    attributes.put_record(directory, directory_attributes),
                    *operations,
                )
        try:
            return await self._replies.change(
                caller, delete(keys), *operations, compares=conditions
            )
        except RequestError as error:
            if error.code != kv.KV_NO_SPACE or not is_removal:
                raise
            # A full disk has room only for deletes. So the parent directory may disappear with its
            # last file.
            return await self._store.change(caller, delete(keys), compares=compares)


def _attribute_operations(path: bytes, file_attributes: Attributes) -> tuple[kv.kv_operation, ...]:
    """Return the operations that preserve a renamed file's attributes."""
    return attributes.put_record(path, file_attributes), put(
        attributes.moved_file_key(file_attributes.identity), path
    )


def _record_operations(
    directory: bytes, files: list[tuple[bytes, Attributes]], max_operations: int
) -> list[kv.kv_operation]:
    """Return up to `max_operations` operations that preserve renamed files' attributes."""
    # Each record written directly takes two operations. One more stores all deferred records.
    direct_count = (max_operations - 1) // 2
    operations = [
        operation for file in files[:direct_count] for operation in _attribute_operations(*file)
    ]
    remaining_files = files[direct_count:]
    # Files without a record get new identities.
    while len(value := _encode(remaining_files)) > _MAX_RECORD_BYTES:
        del remaining_files[len(remaining_files) // 2 :]
    if remaining_files:
        operations.append(put(names.MOVES + names.hash_of(directory).hex().encode(), value))
    return operations


def exists_compare(key: bytes) -> kv.kv_compare:
    """Return the comparison that checks whether a key exists."""
    return compare(single_key_range(key), 0, relation=kv.KV_NOT_EQUAL)


def is_empty_compare(path: bytes) -> kv.kv_compare:
    """Return the comparison that checks whether a directory has no keys except its own."""
    # No key was created at revision 0, so this is true only for a range without keys.
    return compare(range_between(path + b"\0", prefix_end(path)), 0, created=True)


_NO_PENDING_RENAMES: Final = compare(
    range_between(names.MOVES, prefix_end(names.MOVES)), 0, created=True
)
"""The comparison that checks whether all renames are finished."""
