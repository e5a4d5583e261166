"""A write-back cache for the files that clients are changing.

Programs save a file in two steps: they create or empty it, and then write the data. Other clients
should not see the empty file in between. Therefore the first step does not change the file's key.
It puts a *mark*, a small internal key:

    emptied or created ──► mark: "empty since revision N"
                             │                            │
                             │ data                       │ no data for a moment, or a lookup
                             ▼                            │ elsewhere, or the node has died
         one transaction: put the data, delete the mark   ▼
                                               one transaction: put no data, change the mark

A client never resends an acknowledged step, so any node must be able to finish the step that a mark
describes, or apply the client's next write to an empty file. Finishing a step too early is
harmless.

The mark remains for some time after that. If the client's data arrives late, and another client has
changed the file, the data still replaces the whole file. Otherwise, the file would contain a
mixture of both.

A *draft* is a client's own version of a file, in the memory of this node. Data that the client has
not committed exists only there. If it is lost, `verifier` changes, and the client sends the data
again. A draft is outdated once its client has put a fence at another node (see `late_calls`), or
has deleted the mark by saving the file there.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import asynccontextmanager
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from kvstore._generated import kv, nfs3
from kvstore.api.nfs import attributes, names
from kvstore.api.nfs.attributes import Attributes
from kvstore.api.nfs.late_calls import client_host, client_id, outdated_error
from kvstore.api.nfs.store import InProcessCall, compare, delete, put
from kvstore.memory import Share
from kvstore.mvcc.command_results import RequestError
from kvstore.mvcc.keyspace import prefix_end
from kvstore.service.policy import Operation
from kvstore.service.procedures import single_key_range
from rpcgen_py.errors import PicklableError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from kvstore.api.nfs.late_calls import ArrivedCall, Client, Fences
    from kvstore.api.nfs.store import Caller, VolumeStore

MAX_DRAFTS: Final = 10_000
MAX_DRAFT_BYTES: Final = 64 << 20
"""Limits on the number and total size of drafts."""

DATA_TIMEOUT: Final = 0.25
"""Seconds to wait for a client's data before other clients see the empty file."""

_COMMIT_TIMEOUT: Final = 30.0
"""Like `DATA_TIMEOUT`, for a client that has sent data but not committed it."""

_IDLE_TIMEOUT: Final = 300.0
"""Seconds without a call after which uncommitted data is dropped."""

_SEARCH_INTERVAL: Final = 5.0
"""Seconds between scans for abandoned marks."""

_PAGE_SIZE: Final = kv.KV_ITEMS_MAX
"""Maximum number of marks that are read at a time."""

_MARK_TIMEOUT: Final = 120
"""Age in seconds at which any node finishes a mark, as its owner may have restarted without --nfs.

Finished marks, and drafts with no uncommitted data, expire after the same time.
"""

_INTERNAL_CALL: Final = InProcessCall()


class NfsError(PicklableError):
    """An error with the NFS status for the reply."""

    def __init__(self, status: nfs3.nfsstat3) -> None:
        super().__init__(status.name)
        self.status = status


class CachedFile(NamedTuple):
    """A file, or a directory if `value` is None, and the revision of its last change."""

    path: bytes
    revision: int
    attributes: Attributes
    value: bytes | None = None

    @property
    def is_directory(self) -> bool:
        """True for a directory, False for a file."""
        return self.value is None


class _Draft:
    """A client's own version of a file. If `data` is None, the client sees the stored version.

    `mark` is the revision of its mark, and `stored_revision` that of the stored file. Either is 0
    if there is none. `revision` is the mod revision that the client sees. `is_dirty` is True if
    some data is not committed. `gaps` are the start and end offsets of parts that were not written.
    `accepts_gaps` is True after the client was asked to send the missing parts. `was_emptied` is
    True if the draft began with a mark, which may be finished by now. `call_revision` is the lowest
    revision of the calls that have made the draft.
    """

    attributes: Attributes

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.clear()

    def clear(self) -> None:
        self.data: bytearray | None = None
        self.mark = self.revision = self.stored_revision = self.call_revision = 0
        self.is_dirty = self.accepts_gaps = self.was_emptied = False
        self.gaps: list[tuple[int, int]] = []
        self.last_used = monotonic()


def _mark_key(caller: Caller, path: bytes) -> bytes:
    """Return the key of a client's mark for a file."""
    return names.change_marks_prefix(path) + client_id(caller)


class WriteBackCache:
    """The drafts of all clients of this node."""

    def __init__(self, store: VolumeStore, fences: Fences) -> None:
        self._store = store
        self._fences = fences
        self._drafts: dict[tuple[Client, bytes], _Draft] = {}
        self._bytes = 0
        self._max_bytes = Share.FILE_WRITES.size(MAX_DRAFT_BYTES)
        self._next_search = 0.0
        self._outdated: set[bytes] = set()
        """Marks that are no longer needed, because the client has seen newer data."""
        self.verifier = os.urandom(8)
        """A random value that changes when uncommitted data may have been lost (RFC 1813)."""

    # ------------------------------------------------------------------ reads

    async def file(self, caller: Caller, path: bytes) -> CachedFile | None:
        """Return the client's own version of a file, or None if it has none."""
        key = client_host(caller), path
        if key not in self._drafts:
            return None
        fence = (await self._fences.newest(caller)).elsewhere
        draft = self._drafts.get(key)
        if draft is None or draft.data is None:
            return None
        if draft.call_revision < fence:
            await self._finish_draft(path, draft)  # the client was told that the file is empty
            return None
        if draft.mark or draft.is_dirty:
            return CachedFile(path, draft.revision, draft.attributes, bytes(draft.data))
        return None

    def forget(self, caller: Caller, path: bytes) -> None:
        """Drop a draft with no pending changes, because the client is about to see newer data."""
        if not self._drafts:
            return
        key = client_host(caller), path
        draft = self._drafts.get(key)
        if draft is not None and not (draft.mark or draft.is_dirty or draft.lock.locked()):
            self._drop(key)
            self._outdated.add(_mark_key(caller, path))

    # ------------------------------------------------------------------ changes

    async def empty(self, caller: ArrivedCall, path: bytes, file: CachedFile | None = None) -> None:
        """Empty a file. If `file` is None, create a file at `path` unless there is one."""
        revision = file.revision if file else 0
        self._make_room()
        async with self._draft(caller, path) as draft:
            if not draft.mark:
                key = _mark_key(caller, path)
                value = _Mark(self._store.engine.node_id, revision, path).pack()
                revision_check = compare(single_key_range(path), revision)
                mark = await self._store.change(caller, put(key, value), compares=[revision_check])
                if not mark:
                    if not revision:
                        return
                    # Unconditional: `_save` and `_finish` handle newer versions.
                    mark = await self._store.change(caller, put(key, value))
                draft.mark = draft.revision = mark
                draft.stored_revision = revision
                draft.attributes = file.attributes if file else _new_file_attributes(path, mark)
            draft.data, draft.is_dirty, draft.was_emptied = bytearray(), False, True

    async def write(
        self,
        caller: ArrivedCall,
        path: bytes,
        edit: Callable[[bytearray], None],
        part: tuple[int, int],
        seen_revision: int,
        *,
        stable: bool,
    ) -> CachedFile | None:
        """Change a part of a file. Return None if the change is not stored yet.

        `edit` changes the data between the two offsets in `part`. With `stable`, the change is
        stored at once, not only when the client commits it.

        Without a draft, the change applies to the newest data. But if the client has emptied the
        file, it applies to an empty file, unless the client has seen a newer revision since.
        `seen_revision` is the newest revision that it has seen. Raises `NfsError` if there is no
        file.
        """
        start, end = part
        self._make_room()
        async with self._draft(caller, path) as draft:
            while True:
                data, stored_revision, mark = draft.data, draft.stored_revision, draft.mark
                replaces = data is not None
                if data is None:
                    (
                        data,
                        stored_revision,
                        mark,
                        draft.attributes,
                        draft.was_emptied,
                    ) = await self._read_stored(caller, path, seen_revision)
                    replaces = draft.was_emptied
                elif stable:
                    data = data.copy()  # keep the draft, as the change may fail
                gaps = [*draft.gaps, (len(data), start)]
                edit(data)
                if not stable:
                    draft.gaps = _remaining_gaps(gaps, start, end)
                    draft.data, draft.stored_revision, draft.mark, draft.is_dirty = (
                        data,
                        stored_revision,
                        mark,
                        True,
                    )
                    draft.revision = draft.revision or mark or stored_revision
                    return None
                file = await self._save(
                    caller,
                    path,
                    draft,
                    bytes(data),
                    stored_revision,
                    mark,
                    replaces=replaces,
                )
                if file is not None:
                    draft.clear()
                    return file

    async def commit(self, caller: ArrivedCall, path: bytes) -> CachedFile | None:
        """Store the data that the client has written. Return None if there was none."""
        if (client_host(caller), path) not in self._drafts:
            return None
        async with self._draft(caller, path) as draft:
            if draft.data is None or not draft.is_dirty:
                return None
            if draft.gaps and not draft.accepts_gaps:
                # Perhaps another node got the missing parts. The new verifier makes the client send
                # all data again. If the same gaps remain, they are part of the file.
                draft.accepts_gaps = True
                self.verifier = os.urandom(8)
                return None
            # The client may have lost write permission since it sent the data.
            self._store.authorise(caller, Operation.WRITE, single_key_range(path))
            file = await self._save(
                caller,
                path,
                draft,
                bytes(draft.data),
                draft.stored_revision,
                draft.mark,
                replaces=True,
            )
            draft.clear()
            return file

    async def finish(
        self,
        caller: Caller,
        path: bytes,
        *,
        new_fileid: int | None = None,
        is_confirmed: bool = False,
    ) -> bool:
        """Make a pending create or truncate visible to all clients. Return whether any existed.

        With `new_fileid`, only finish the creation of the file with this identity. Pass
        `is_confirmed` if an earlier read has confirmed that this node is up to date.
        """
        start = names.change_marks_prefix(path)
        marks = await self._store.range(
            start,
            prefix_end(start),
            _PAGE_SIZE,
            want=kv.KV_WANT_ITEMS,
            is_confirmed=is_confirmed,
        )
        pending_marks = [
            item
            for item in marks.items
            if _read_mark(item).node_id
            and new_fileid in {None, _new_file_attributes(path, item.mod_revision).identity}
        ]
        for item in pending_marks:
            await self._finish(caller, item)
        return bool(pending_marks)

    async def _finish(self, caller: Caller, mark: kv.kv_item) -> None:
        """Empty or create the file for all clients, and record that the mark is finished."""
        _, stored_revision, path = _read_mark(mark)
        mark_check = compare(single_key_range(mark.key), mark.mod_revision)
        file_operations: tuple[kv.kv_operation, ...] = (put(path, b"", keeps_lease=True),)
        if not stored_revision:
            file_attributes = _new_file_attributes(path, mark.mod_revision)
            file_attributes = replace(
                file_attributes, time=self._store.shown_time(mark.mod_revision), time_revision=None
            )
            file_operations = put(path, b""), attributes.put_record(path, file_attributes)
        try:
            revision = await self._store.change(
                caller,
                *file_operations,
                put(mark.key, _Mark(node_id=0, revision=0, path=path).pack()),
                compares=[mark_check, compare(single_key_range(path), stored_revision)],
            )
        except RequestError as error:
            if error.code != kv.KV_INVALID:
                raise
            revision = 0  # the key is reserved
        if revision:
            return
        # Another client has changed the file, so only update the mark.
        finished_mark = _Mark(node_id=0, revision=mark.mod_revision, path=path)
        operations, compares = [put(mark.key, finished_mark.pack())], [mark_check]
        item, record = await self._store.get_all(path, attributes.record_key(path))
        if item and not stored_revision:  # another client has created the same file
            file_attributes = attributes.read(path, item.create_revision, record)
            file_attributes = replace(
                file_attributes, identity=_new_file_attributes(path, mark.mod_revision).identity
            )
            operations.append(attributes.put_record(path, file_attributes))
            compares.append(compare(single_key_range(path), item.mod_revision))
        await self._store.change(caller, *operations, compares=compares)

    async def finish_new_files(self, caller: Caller, directory: bytes) -> None:
        """Let all clients see the files that the caller has just created in a directory."""
        for (client, path), draft in tuple(self._drafts.items()):
            is_new = draft.mark and not draft.stored_revision and names.parent_of(path) == directory
            if is_new and client == client_host(caller):
                await self._finish_draft(path, draft)

    async def flush(self, caller: ArrivedCall, path: bytes) -> bool:
        """Store the client's changes to a file, or to all files in a directory.

        This happens before a rename or removal. Return whether there were any changes.
        """
        client, has_drafts = client_host(caller), False
        for draft_client, draft_path in self._draft_keys(path):
            if draft_client == client:
                has_drafts = True
                await self.commit(caller, draft_path)
                async with self._draft(caller, draft_path) as draft:
                    if draft.mark:
                        await self.finish(caller, draft_path)
                    draft.clear()
        return has_drafts

    async def invalidate(self, path: bytes) -> None:
        """Drop all drafts of a file, or of the files in a directory, that is being renamed.

        Clients send their data again. Files that they have emptied are also empty under the new
        name.
        """
        for key in self._draft_keys(path):
            draft = self._drafts.get(key)
            if draft is not None:
                async with draft.lock:
                    if draft.mark:
                        _, draft_path = key
                        await self.finish(_INTERNAL_CALL, draft_path)
                    if self._drafts.get(key) is draft:
                        self._drop(key)

    def _draft_keys(self, path: bytes) -> list[tuple[Client, bytes]]:
        """Return the keys of all drafts of a file, or of the files in a directory."""
        return [
            (client, draft_path)
            for client, draft_path in self._drafts
            if draft_path == path or (path[-1:] == b"/" and draft_path.startswith(path))
        ]

    async def _read_stored(
        self, caller: Caller, path: bytes, seen_revision: int
    ) -> tuple[bytearray, int, int, Attributes, bool]:
        """Return a file's data and revision, the revision of the client's mark, and the attributes.

        Also return whether the file is empty only for this client, because `seen_revision` is not
        newer than its mark.
        """
        keys = _mark_key(caller, path), path, attributes.record_key(path)
        mark, item, record = await self._store.get_all(*keys)
        node_id, revision, _ = _read_mark(mark) if mark else _Mark(node_id=0, revision=0, path=path)
        if item is not None:
            value, stored_revision = item.value, item.mod_revision
            file_attributes = attributes.read(path, item.create_revision, record)
        elif mark is not None and node_id:
            value, stored_revision, file_attributes = (
                b"",
                0,
                _new_file_attributes(path, mark.mod_revision),
            )
        else:
            raise NfsError(nfs3.nfsstat3.NFS3ERR_STALE)
        if mark is None:
            return bytearray(value), stored_revision, 0, file_attributes, False
        # If another client has changed the file, a finished mark has the original mark's revision.
        is_empty = seen_revision <= (mark.mod_revision if node_id or not revision else revision)
        if item is not None and not node_id and item.create_revision > mark.mod_revision:
            is_empty = False  # the mark refers to an earlier file at this path
        return (
            bytearray(b"" if is_empty else value),
            stored_revision,
            mark.mod_revision,
            file_attributes,
            is_empty,
        )

    async def _save(
        self,
        caller: ArrivedCall,
        path: bytes,
        draft: _Draft,
        data: bytes,
        stored_revision: int,
        mark: int,
        *,
        replaces: bool,
    ) -> CachedFile | None:
        """Put the data, and delete the mark.

        `stored_revision` is the revision of the file that the client has changed, or 0 for a new
        file. If the stored file has changed since, replace it if `replaces` is True, otherwise
        return None. Raises `outdated_error` if the draft has lost its mark.
        """
        file_attributes, mark_key = draft.attributes, _mark_key(caller, path)
        mark_deletion = (delete(single_key_range(mark_key)),) if mark or replaces else ()
        mark_exists = compare(single_key_range(mark_key), 0, relation=kv.KV_GREATER)
        mark_checks = (mark_exists,) if draft.was_emptied else ()
        is_new, needs_record = not stored_revision, not stored_revision
        while True:
            operations: list[kv.kv_operation] = [put(path, data, keeps_lease=stored_revision > 0)]
            if needs_record:
                operations.append(attributes.put_record(path, file_attributes))
            revision_check = compare(single_key_range(path), stored_revision)
            revision = await self._store.change(
                caller, *operations, *mark_deletion, compares=[revision_check, *mark_checks]
            )
            if revision:
                return CachedFile(
                    path,
                    revision,
                    replace(file_attributes, created=file_attributes.created or revision),
                    data,
                )
            if not replaces:
                return None
            stored_mark, item, record, location = await self._store.get_all(
                mark_key,
                path,
                attributes.record_key(path),
                attributes.moved_file_key(file_attributes.identity),
            )
            if draft.was_emptied and stored_mark is None:
                raise outdated_error()
            if item is not None:  # another client has changed it
                stored_attributes = attributes.read(path, item.create_revision, record)
                needs_record = stored_attributes.identity != file_attributes.identity
                is_gone = needs_record  # another file has replaced it
                stored_revision, file_attributes = (
                    item.mod_revision,
                    replace(stored_attributes, identity=file_attributes.identity),
                )
            else:
                stored_revision, needs_record = 0, True
                file_attributes = replace(file_attributes, created=None)
                is_gone = location is not None and location.value != path  # it was renamed
            if is_gone and not is_new:
                raise NfsError(nfs3.nfsstat3.NFS3ERR_STALE)

    # ------------------------------------------------------------------ drafts and their limits

    @asynccontextmanager
    async def _draft(self, caller: ArrivedCall, path: bytes) -> AsyncIterator[_Draft]:
        """Lock the draft of a file during the block. Then drop the draft if it has no data."""
        key = client_host(caller), path
        while True:
            draft = self._drafts.setdefault(key, _Draft())
            async with draft.lock:
                if self._drafts.get(key) is not draft:  # it was dropped meanwhile
                    continue
                size = len(draft.data or b"")
                try:
                    fence = (await self._fences.newest(caller, is_confirmed=True)).elsewhere
                    self._fences.check_connection(caller)  # the call may have waited for the lock
                    if draft.data is None or draft.call_revision < fence:
                        self._ask_to_resend(draft)
                        draft.clear()
                        draft.call_revision = caller.revision
                    draft.call_revision = min(draft.call_revision, caller.revision)
                    yield draft
                except NfsError:  # the file is gone
                    draft.clear()
                    raise
                except RequestError as error:
                    if error.code == kv.KV_STALE:  # the draft may be outdated, too
                        self._ask_to_resend(draft)
                        draft.clear()
                    raise
                finally:
                    draft.last_used = monotonic()
                    self._bytes += len(draft.data or b"") - size
                    if draft.data is None:
                        del self._drafts[key]
                return

    def _make_room(self) -> None:
        if len(self._drafts) < MAX_DRAFTS and self._bytes < self._max_bytes:
            return
        for key in [key for key, draft in self._drafts.items() if not draft.lock.locked()]:
            self._drop(key)
            if len(self._drafts) < MAX_DRAFTS and self._bytes < self._max_bytes:
                return

    def _drop(self, key: tuple[Client, bytes]) -> None:
        """Drop a draft. If it has uncommitted data, the client will send the data again."""
        draft = self._drafts.pop(key)
        self._bytes -= len(draft.data or b"")
        self._ask_to_resend(draft)

    def _ask_to_resend(self, draft: _Draft) -> None:
        """Make the client send the uncommitted data of a draft again, if there is any."""
        if draft.is_dirty:
            self.verifier = os.urandom(8)

    # ------------------------------------------------------------------ marks

    async def finish_idle(self) -> None:
        """Finish the marks of idle clients, and evict old drafts."""
        if self._outdated:
            outdated, self._outdated = self._outdated, set()
            try:
                marks = await self._store.get_all(*outdated)
                finished_marks = [mark for mark in marks if mark and not _read_mark(mark).node_id]
                await self._store.discard(finished_marks)
            except RequestError:
                self._outdated |= outdated
                raise
        now = monotonic()
        for key, draft in tuple(self._drafts.items()):
            idle = now - draft.last_used
            if draft.lock.locked() or self._drafts.get(key) is not draft:
                continue
            if draft.mark and idle > (_COMMIT_TIMEOUT if draft.is_dirty else DATA_TIMEOUT):
                _, path = key
                await self._finish_draft(path, draft)
            elif idle > (_IDLE_TIMEOUT if draft.is_dirty else _MARK_TIMEOUT):
                self._drop(key)

    async def _finish_draft(self, path: bytes, draft: _Draft) -> None:
        async with draft.lock:
            if draft.mark:
                await self.finish(_INTERNAL_CALL, path)
                draft.mark = 0

    async def finish_abandoned_marks(self) -> None:
        """Finish marks that no running node will finish, if a scan is due."""
        if monotonic() < self._next_search:
            return
        self._next_search = monotonic() + _SEARCH_INTERVAL
        engine = self._store.engine
        page = await self._store.range(
            names.MARKS, prefix_end(names.MARKS), _PAGE_SIZE, want=kv.KV_WANT_ITEMS
        )
        draft_marks = {draft.mark for draft in self._drafts.values()}
        running_nodes = {member.id for member in engine.members() if member.reachable} - {
            engine.node_id
        }
        old_marks = []
        for item in page.items:
            if item.mod_revision not in draft_marks:
                node_id = _read_mark(item).node_id
                is_old = self._store.age_of(item) > _MARK_TIMEOUT
                if node_id and (is_old or node_id not in running_nodes):
                    await self._finish(_INTERNAL_CALL, item)
                elif is_old:
                    old_marks.append(item)
        await self._store.discard(old_marks)


def _new_file_attributes(path: bytes, mark: int) -> Attributes:
    """Return the attributes of a file without a key. `mark` is the revision of its mark."""
    return Attributes(attributes.default_fileid(path, mark))


def _remaining_gaps(gaps: list[tuple[int, int]], start: int, end: int) -> list[tuple[int, int]]:
    """Return the gaps that remain after a part of the file was written."""
    parts = [part for a, b in gaps for part in ((a, min(b, start)), (max(a, end), b))]
    return [(a, b) for a, b in parts if a < b]


class _Mark(NamedTuple):
    """The node that put a mark, the revision of the file at that time (or 0), and the path.

    If the mark is finished, the node is 0. The revision is then that of the original mark if
    another client had changed the file, otherwise 0.
    """

    node_id: int
    revision: int
    path: bytes

    def pack(self) -> bytes:
        return b"%d %d %s" % self


def _read_mark(mark: kv.kv_item) -> _Mark:
    node_id, revision, path = mark.value.split(b" ", 2)
    return _Mark(int(node_id), int(revision), path)
