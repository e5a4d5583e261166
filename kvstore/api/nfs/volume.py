"""Files and directories on top of the store.

A directory exists while there are keys that start with its path. To keep an empty directory,
`mkdir` and the removal of a directory's last file create a key for the path itself. All nodes show
the same files, except for files that were removed while open. Only the node that removed such a
file still has it.
"""

from __future__ import annotations

import re
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from kvstore._generated import kv, nfs3
from kvstore.api.nfs import attributes, names
from kvstore.api.nfs.attributes import Attributes
from kvstore.api.nfs.directories import BoundedDict, Directories
from kvstore.api.nfs.duplicate_requests import ChangeReplyCache
from kvstore.api.nfs.handles import Handles, fileid_in, is_handle_of
from kvstore.api.nfs.late_calls import Fences, client_host
from kvstore.api.nfs.renames import RenameOperations, exists_compare, is_empty_compare
from kvstore.api.nfs.store import compare, put, range_between
from kvstore.api.nfs.write_back_cache import CachedFile, NfsError, WriteBackCache
from kvstore.mvcc.command_results import RequestError
from kvstore.mvcc.keyspace import prefix_end
from kvstore.service.policy import Operation, log_denial
from kvstore.service.procedures import single_key_range

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.api.nfs.attributes import Time
    from kvstore.api.nfs.duplicate_requests import ChangeCall
    from kvstore.api.nfs.late_calls import ArrivedCall, Client
    from kvstore.api.nfs.store import Caller, VolumeStore

Status: Final = nfs3.nfsstat3

_VERSION_TIMEOUT: Final = 1.0
"""Seconds within which a client must start reading to get the version whose attributes it saw."""

_UNLINKED: Final = re.compile(r"\.nfs[0-9a-f]{24}")
"""The name that Linux gives to a file that is removed while it is open."""


class _SeenRevision(NamedTuple):
    """The revision of a file that a client has seen, and the deadline to start reading it."""

    revision: int
    deadline: float


class Volume:
    """The files of the default namespace, as each caller sees them.

    All methods raise `NfsError` and `RequestError`.
    """

    def __init__(self, store: VolumeStore) -> None:
        self._store = store
        self.directories = Directories(store)
        self.fences = Fences(store)
        self.write_cache = WriteBackCache(store, self.fences)
        self.replies = ChangeReplyCache(store)
        self.renames = RenameOperations(store, self.directories, self.replies, self.time_of)
        self._seen_revisions: BoundedDict[tuple[Client, int], _SeenRevision] = BoundedDict(10_000)
        """The version that a client should read, by client and identity of the file."""
        self.handles = Handles(store)
        self._unlinked: BoundedDict[bytes, CachedFile] = BoundedDict(64)
        """Files that were removed while open, by their new path."""

    @property
    def revision(self) -> int:
        """The newest revision that this node has applied."""
        return self._store.engine.state_machine.revision

    # ------------------------------------------------------------------ lookup

    def record_seen(self, caller: Caller, file: CachedFile) -> None:
        """Record which version of a file the client has seen, so that it reads the same one."""
        if not file.is_directory:
            if file.value:
                self.write_cache.forget(caller, file.path)
            self._seen_revisions[client_host(caller), file.attributes.identity] = _SeenRevision(
                file.revision, monotonic() + _VERSION_TIMEOUT
            )

    async def read(self, caller: Caller, handle: bytes, *, is_first_part: bool) -> CachedFile:
        """Return the version of a file from which to serve a client's READ.

        All parts come from the same revision, until the client reads the first part again.
        """
        file = await self.find(caller, handle)
        if file.is_directory:
            raise NfsError(Status.NFS3ERR_ISDIR)
        self._store.authorise(caller, Operation.READ, single_key_range(file.path))
        key = client_host(caller), file.attributes.identity
        seen_revision = self._seen_revisions.get(key)
        if seen_revision is None or (is_first_part and monotonic() > seen_revision.deadline):
            seen_revision = _SeenRevision(file.revision, deadline=0.0)
        if seen_revision.revision != file.revision:
            file = await self._read_version(file, seen_revision.revision)
        if is_first_part:  # the next read from the start gets the newest version
            self._seen_revisions[key] = _SeenRevision(file.revision, deadline=0.0)
        large_replies = self._store.engine.local_data().large_replies
        await large_replies.wait(caller.peer, len(file.value or b""))
        return file

    async def _read_version(self, file: CachedFile, revision: int) -> CachedFile:
        """Return an older version of a file, or `file` itself if that version was compacted."""
        try:
            item = await self._store.get(file.path, revision)
        except RequestError as error:
            if error.code != kv.KV_COMPACTED:
                raise
            return file
        # The client may have seen its own draft, whose revision matches no stored version.
        if item is None or item.mod_revision != revision:
            return file
        return file._replace(revision=revision, value=item.value)

    async def mount(self, caller: Caller, directory: bytes) -> bytes:
        """Return the handle with which clients mount a directory.

        Only callers who may see a directory learn whether it exists.
        """
        if any(self.rights(caller, directory)) and await self.directories.find(directory) is None:
            raise NfsError(Status.NFS3ERR_NOENT)
        return self.handles.mount_handle(directory)

    async def find(self, caller: Caller, handle: bytes) -> CachedFile:
        """Return the file or directory of a handle."""
        path = self.handles.likely_path(handle)
        file = None if path is None else await self._find_by_handle(caller, handle, path)
        if file is None:  # the file was renamed, or the handle does not contain the whole path
            if path is not None:  # the client may have just created it on another node
                await self.write_cache.finish(caller, path, new_fileid=fileid_in(handle))
            last_revision = -1
            while True:
                path, rename_revision = await self.handles.search(handle)
                file = None if path is None else await self._find_by_handle(caller, handle, path)
                if path is not None and file is not None:
                    self.handles.record_path(fileid_in(handle), path)
                    return file
                # Linux never uses a handle again after NFS3ERR_STALE. So first make sure that the
                # file was not renamed during the search.
                if not await self.renames.finish_renames() and rename_revision == last_revision:
                    raise NfsError(Status.NFS3ERR_STALE)
                last_revision = rename_revision
        return file

    async def _find_by_handle(
        self, caller: Caller, handle: bytes, path: bytes
    ) -> CachedFile | None:
        """Return the file or directory at a path if the handle refers to it, otherwise None.

        Hosts mount directories as root, even if root has no access to them. So to a caller without
        access, every directory appears to exist.
        """
        if names.is_directory(path) and not any(self.rights(caller, path)):
            return _assumed_directory(path)
        file = await self._stat(caller, path)
        return file if file and is_handle_of(handle, file) else None

    async def _stat(self, caller: Caller, path: bytes) -> CachedFile | None:
        """Return the current file or directory at a path, or None."""
        if path.startswith(names.VOLUME_PREFIX):
            return None
        self._check(caller, path)
        if names.is_directory(path):
            file = await self.directories.find(path)
        else:
            file = await self.write_cache.file(caller, path) or await self._file(caller, path)
        self._check(caller, path)  # the policy may have changed meanwhile
        return file or self._unlinked.get(path)

    async def _file(self, caller: Caller, path: bytes) -> CachedFile | None:
        """Return a file from the store. Finish its creation if another client has started it."""
        while True:
            item, record = await self._store.get_all(path, attributes.record_key(path))
            if item is not None:
                file_attributes = attributes.read(path, item.create_revision, record)
                return CachedFile(path, item.mod_revision, file_attributes, item.value)
            if not await self.write_cache.finish(caller, path, is_confirmed=True):
                return None

    async def lookup_by_handle(self, caller: Caller, handle: bytes, name: str) -> CachedFile:
        """Return the file or directory with this name in the directory of a handle."""
        path, failure = self.handles.likely_path(handle), None
        if path is not None and names.is_directory(path):
            # Most directories have not moved. So look up the name first, and then check the handle.
            try:
                file = await self.lookup(caller, _assumed_directory(path), name)
            except NfsError as error:
                failure = error.status  # the error itself would form a cycle with this frame
            directory = await self.directories.find(path, is_confirmed=True)
            if directory is not None and is_handle_of(handle, directory):
                if failure is not None:
                    raise NfsError(failure)
                return file
        return await self.lookup(caller, await self.find(caller, handle), name)

    async def lookup(self, caller: Caller, directory: CachedFile, name: str) -> CachedFile:
        """Return the file or directory with this name in a directory."""
        if name in {".", ".."}:
            path = directory.path if name == "." else names.parent_of(directory.path)
            file = await self._stat(caller, path)
            if file is None:
                raise NfsError(Status.NFS3ERR_STALE)
            return file
        try:
            _, file = await self._resolve_name(caller, directory, name)
        except NfsError as error:
            if error.status is not Status.NFS3ERR_INVAL:
                raise
            file = None
        if file is None:
            raise NfsError(Status.NFS3ERR_NOENT)
        self._check(caller, file.path)
        return file

    async def _resolve_name(
        self, caller: Caller, directory: CachedFile, name: str
    ) -> tuple[bytes, CachedFile | None]:
        """Return the path of a name in a directory, and the file or directory there, or None.

        The path has no trailing slash. Raises `NfsError` (NFS3ERR_INVAL) if no file can have this
        name.
        """
        if not directory.is_directory:
            raise NfsError(Status.NFS3ERR_NOTDIR)
        key_part = names.key_part(name)
        if key_part is None:
            is_long = len(name.encode(errors="surrogateescape")) > names.NAME_MAX
            raise NfsError(Status.NFS3ERR_NAMETOOLONG if is_long else Status.NFS3ERR_INVAL)
        part, shares_name = key_part
        path = directory.path + part
        if names.is_shortened(name):
            path = await self._expand_name(directory.path, path, name)
        if (path + b"/").startswith(names.VOLUME_PREFIX) or len(path) >= attributes.MAX_PATH_SIZE:
            raise NfsError(Status.NFS3ERR_INVAL)
        self._check(caller, path, path + b"/")
        file = None
        if may_be_file := not names.is_directory(path):  # an empty name is always a directory
            file = await self.write_cache.file(caller, path) or await self._file(caller, path)
        subdirectory = await self.directories.find(path + b"/", is_confirmed=may_be_file)
        if shares_name and subdirectory is None:
            raise NfsError(Status.NFS3ERR_INVAL)
        if subdirectory is not None and not shares_name:
            return path, subdirectory
        return path, file

    async def _expand_name(self, directory: bytes, start: bytes, name: str) -> bytes:
        """Return the full path for a shortened name, given the path's prefix `start`."""
        async for entry in self.directories.entries(directory, revision=0, start=start, limit=2):
            if entry.name == name:
                return entry.file.path.removesuffix(b"/")
            if not entry.file.path.startswith(start):
                break
        raise NfsError(Status.NFS3ERR_INVAL)

    # ------------------------------------------------------------------ rights

    def rights(self, caller: Caller, path: bytes) -> tuple[bool, bool]:
        """Return whether the caller may read and write a file, or anything in a directory."""
        if self._store.is_open(caller):
            return True, True
        keys = _keys_of(path)
        return (
            self._store.may_reach(caller, Operation.READ, keys),
            self._store.may_reach(caller, Operation.WRITE, keys),
        )

    def _check(self, caller: Caller, *paths: bytes) -> None:
        """Reject a caller with no access to any of `paths`, without revealing what exists."""
        if self._store.is_open(caller):  # fast path
            return
        if not any(any(self.rights(caller, path)) for path in paths):
            log_denial(caller.identity, "use a file")
            raise NfsError(Status.NFS3ERR_ACCES)

    # ------------------------------------------------------------------ changing files

    async def create(
        self,
        caller: ChangeCall,
        directory: CachedFile,
        name: str,
        *,
        must_be_new: bool,
        truncates: bool,
        is_executable: bool,
    ) -> CachedFile:
        """Return a file, creating it if it does not exist.

        With `must_be_new`, fail if the file exists. With `truncates`, truncate it. `is_executable`
        applies only to new files.
        """
        file_attributes = Attributes(is_executable=is_executable)
        while True:
            path, file = await self._resolve_name(caller, directory, name)
            if names.is_directory(path):
                raise NfsError(Status.NFS3ERR_INVAL)
            self._store.authorise(caller, Operation.WRITE, single_key_range(path))
            if file is not None:
                if must_be_new or file.is_directory:
                    raise NfsError(Status.NFS3ERR_EXIST)
                return await self.resize(caller, file, 0) if truncates else file
            # Other clients must see a new file at once, because it may be a lock file.
            if must_be_new or is_executable:
                operations = [put(path, b"")]
                if is_executable:
                    operations.append(attributes.put_record(path, file_attributes))
                missing = compare(single_key_range(path), 0)
                revision = await self.replies.change(
                    caller, *operations, compares=[missing], creates=path
                )
                if revision:
                    file_attributes = attributes.read(path, revision, record=None)
                    return CachedFile(
                        path, revision, replace(file_attributes, is_executable=is_executable), b""
                    )
            else:  # the next iteration finds this file, at first visible only to the caller
                await self.write_cache.empty(caller, path)

    def time_of(self, file: CachedFile) -> Time:
        """Return the modification time of a file or directory."""
        file_attributes, revision = file.attributes, file.revision
        if file_attributes.time_revision is not None and revision <= file_attributes.time_revision:
            if file_attributes.time is not None:
                return file_attributes.time
            revision = file_attributes.time_revision
        return self._store.shown_time(revision)

    async def set_attributes(
        self,
        caller: ArrivedCall,
        file: CachedFile,
        *,
        time: Time | None,
        is_touched: bool,
        is_executable: bool | None,
    ) -> CachedFile:
        """Set a file's executable bit, or override the mtime until the next change.

        None keeps the current value. If `is_touched`, the file gets the current time.
        """
        path = file.path
        if path in self._unlinked or len(path) > attributes.MAX_PATH_SIZE:
            return file
        while True:
            old_attributes = new_attributes = file.attributes
            if is_touched or time not in {None, self.time_of(file)}:
                new_attributes = replace(new_attributes, time=time, time_revision=None)
            if is_executable is not None and not file.is_directory:
                new_attributes = replace(new_attributes, is_executable=is_executable)
            # `touch` first creates the file, which then already has the current time.
            was_changed_last = file.revision == self.revision
            if new_attributes == old_attributes or (
                is_touched and was_changed_last and await self.write_cache.file(caller, path)
            ):
                return file
            self._store.authorise(caller, Operation.WRITE, single_key_range(path))
            if file.is_directory or not await self.write_cache.flush(caller, path):
                revision_check = compare(
                    single_key_range(attributes.record_key(path)), old_attributes.record_revision
                )
                record = attributes.put_record(path, new_attributes)
                revision = await self._store.change(caller, record, compares=[revision_check])
                if revision:
                    time_revision = new_attributes.time_revision
                    return file._replace(
                        attributes=replace(
                            new_attributes,
                            time_revision=revision if time_revision is None else time_revision,
                            record_revision=revision,
                        )
                    )
            current_file = await self._stat(caller, path)
            if current_file is None or current_file.attributes.identity != old_attributes.identity:
                raise NfsError(Status.NFS3ERR_STALE)
            file = current_file

    async def resize(self, caller: ArrivedCall, file: CachedFile, size: int) -> CachedFile:
        """Truncate a file to this size, or pad it with zeros."""

        def edit(data: bytearray) -> None:
            del data[size:]
            data.extend(bytes(size - len(data)))

        if file.value is None:
            raise NfsError(Status.NFS3ERR_ISDIR)
        if 0 < size == len(file.value):
            return file
        if size or file.path in self._unlinked:
            return await self._edit(caller, file, (0, size), edit, stable=True) or file
        self._store.authorise(caller, Operation.WRITE, single_key_range(file.path))
        await self.write_cache.empty(caller, file.path, file)
        return await self._stat(caller, file.path) or file

    async def write(
        self, caller: ArrivedCall, file: CachedFile, offset: int, data: bytes, *, stable: bool
    ) -> CachedFile | None:
        """Write to a file. Return None if the data is not stored yet."""
        end = offset + len(data)

        def edit(content: bytearray) -> None:
            content.extend(bytes(max(0, offset - len(content))))
            content[offset:end] = data

        return await self._edit(caller, file, (offset, end), edit, stable=stable)

    async def _edit(
        self,
        caller: ArrivedCall,
        file: CachedFile,
        part: tuple[int, int],
        edit: Callable[[bytearray], None],
        *,
        stable: bool,
    ) -> CachedFile | None:
        if file.value is None:
            raise NfsError(Status.NFS3ERR_ISDIR)
        _, end = part
        if end > kv.KV_VALUE_MAX:
            raise NfsError(Status.NFS3ERR_FBIG)
        if file.path in self._unlinked:
            data = bytearray(file.value)
            edit(data)
            self._unlinked[file.path] = file = file._replace(value=bytes(data))
            return file
        self._store.authorise(caller, Operation.WRITE, single_key_range(file.path))
        seen_revision = self._seen_revisions.get((client_host(caller), file.attributes.identity))
        return await self.write_cache.write(
            caller,
            file.path,
            edit,
            part,
            seen_revision.revision if seen_revision else 0,
            stable=stable,
        )

    # ------------------------------------------------------------------ changing directories

    async def make_directory(
        self, caller: ChangeCall, directory: CachedFile, name: str
    ) -> CachedFile:
        """Create a directory."""
        path, existing_file = await self._resolve_name(caller, directory, name)
        self._store.authorise(caller, Operation.WRITE, single_key_range(path + b"/"))
        if existing_file is None:
            # "0" is the character after "/", so this range has all keys in the directory. None was
            # created at revision 0, so the comparison is true only if there are no keys.
            is_empty = compare(range_between(path + b"/", path + b"0"), 0, created=True)
            checks = compare(single_key_range(path), 0), is_empty
            path += b"/"
            revision = await self.replies.change(
                caller, put(path, b""), compares=checks, creates=path
            )
            if revision:
                return CachedFile(path, revision, attributes.read(path, revision, record=None))
        raise NfsError(Status.NFS3ERR_EXIST)

    async def remove(self, caller: ChangeCall, directory: CachedFile, name: str) -> None:
        """Remove a file."""
        revision = 0
        path = directory.path + name.encode(errors="surrogateescape")
        if path in self._unlinked:
            self._store.authorise(caller, Operation.WRITE, single_key_range(path))
            self._unlinked.pop(path)
            return
        while not revision:
            file = await self.lookup(caller, directory, name)
            if file.is_directory:
                raise NfsError(Status.NFS3ERR_ISDIR)
            self._store.authorise(caller, Operation.WRITE, single_key_range(file.path))
            if not await self.write_cache.flush(caller, file.path):
                revision = await self.renames.remove(
                    caller, file, compares=[exists_compare(file.path)]
                )

    async def remove_directory(self, caller: ChangeCall, directory: CachedFile, name: str) -> None:
        """Remove an empty directory."""
        revision = 0
        while not revision:
            target = await self.lookup(caller, directory, name)
            path = target.path
            if not target.is_directory:
                raise NfsError(Status.NFS3ERR_NOTDIR)
            self._store.authorise(caller, Operation.WRITE, single_key_range(path))
            await self.write_cache.flush(caller, path)
            if (await self._store.range(path + b"\0", prefix_end(path), limit=1)).items:
                raise NfsError(Status.NFS3ERR_NOTEMPTY)
            revision = await self.renames.remove(
                caller, target, compares=[exists_compare(path), is_empty_compare(path)]
            )

    async def rename(
        self,
        caller: ChangeCall,
        directory: CachedFile,
        name: str,
        new_directory: CachedFile,
        new_name: str,
    ) -> None:
        """Rename a file or directory. This replaces an existing file or empty directory."""
        revision = 0
        while not revision:
            source = await self.lookup(caller, directory, name)
            path, target = await self._resolve_name(caller, new_directory, new_name)
            if source.is_directory:
                path += b"/"
            elif names.is_directory(path):
                raise NfsError(Status.NFS3ERR_INVAL)
            if path == source.path:
                return
            if target is not None and target.is_directory != source.is_directory:
                raise NfsError(
                    Status.NFS3ERR_ISDIR if target.is_directory else Status.NFS3ERR_NOTDIR
                )
            for operation, checked_path in (
                (Operation.READ, source.path),
                (Operation.WRITE, source.path),
                (Operation.WRITE, path),
            ):
                self._store.authorise(caller, operation, _keys_of(checked_path))
            # If the client has changed one of the files, look them up again.
            if any(
                [
                    await self.write_cache.flush(caller, flushed_path)
                    for flushed_path in (source.path, path)
                ]
            ):
                continue
            await self.write_cache.invalidate(source.path)
            if source.is_directory:
                revision = await self.renames.rename_directory(caller, source, path, target)
            elif _UNLINKED.fullmatch(new_name):
                revision_check = compare(single_key_range(source.path), source.revision)
                revision = await self.renames.remove(caller, source, compares=[revision_check])
                self._unlinked[path] = source._replace(path=path)
            else:
                revision = await self.renames.rename_file(caller, source, path, target)
        self.handles.record_path(source.attributes.identity, path)
        await self.write_cache.invalidate(source.path)  # drop data that has arrived in the meantime


def _assumed_directory(directory: bytes) -> CachedFile:
    """Return a directory without checking whether it exists."""
    return CachedFile(
        directory, revision=0, attributes=attributes.read(directory, created=0, record=None)
    )


def _keys_of(path: bytes) -> kv.kv_key_range:
    """Return the key of a file, or all keys in a directory."""
    return kv.kv_key_range(kv.KV_PREFIX if names.is_directory(path) else kv.KV_SINGLE, path, b"")
