"""Detection of calls that clients retransmit because the reply was lost.

A node can die after it has made a change, but before it replies. The client then retries the call
on another node. That node must neither apply the change again nor fail on finding it already
applied. So each transaction that creates, renames or removes a file also puts a record, a small
internal key:

    reply/CLIENT/SLOT    a hash of the call, and the path that it created

Each client has a fixed number of slots, which its calls use round-robin. The transaction succeeds
only if this node knows the latest record in the slot. So it fails if another node has made the
change in the meantime.
"""

from __future__ import annotations

from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import asdict

from kvstore._generated import kv, nfs3
from kvstore.api.nfs import attributes, names
from kvstore.api.nfs.directories import BoundedDict
from kvstore.api.nfs.late_calls import ArrivedCall, client_id
from kvstore.api.nfs.store import compare, put
from kvstore.api.nfs.write_back_cache import CachedFile, NfsError
from kvstore.mvcc.keyspace import prefix_end
from kvstore.service.procedures import single_key_range

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kvstore.api.nfs.store import VolumeStore

_RECORDS: Final = names.VOLUME_PREFIX + b"reply/"

_SLOTS: Final = 256
"""Number of records per client, and thus the number of calls it can have in flight."""

_RETENTION: Final = 600.0
"""Seconds during which a client can safely retry a call. Nodes delete older records."""


class ChangeCall(ArrivedCall, eq=False, kw_only=True):
    """A client's call that creates, renames or removes something, and the key of its record."""

    record_key: bytes
    digest: bytes


def change_call(call: ArrivedCall, arg: object) -> ChangeCall:
    """Return the call with its record key and digest, which are the same on all nodes."""
    procedure = call.context.procedure
    content = b"%d %d " % (call.xid, procedure.number) + procedure.pack_args(arg)
    return ChangeCall(
        **asdict(call),
        record_key=_RECORDS + b"%s/%d" % (client_id(call), call.xid % _SLOTS),
        digest=names.hash_of(content).hex().encode(),
    )


class _Record(NamedTuple):
    """A record's revision (0 if it does not exist) and value."""

    revision: int = 0
    value: bytes = b""


class ChangeReplyCache:
    """The records of all clients."""

    def __init__(self, store: VolumeStore) -> None:
        self._store = store
        self._known_records: BoundedDict[bytes, _Record] = BoundedDict(10_000)
        """A cache of the records that this node has written, which saves most reads."""
        self._next_cleanup = monotonic() + _RETENTION
        self._old_revision = 0
        """The newest revision at the last cleanup.

        Records up to this revision count as old. Timestamps would be unreliable: a clock may be
        wrong, or clients may have been waiting for this node.
        """

    async def find_result(self, call: ChangeCall) -> CachedFile | None:
        """Return the file created by an earlier attempt, or None if no attempt succeeded.

        The path is empty if the call succeeded but created nothing.
        """
        latest = self._known_records.get(call.record_key, _Record())
        return _created_file(call, latest) or _created_file(
            call, await self._read(call, is_confirmed=True)
        )

    async def _read(self, call: ChangeCall, *, is_confirmed: bool) -> _Record:
        item = await self._store.get(call.record_key, is_confirmed=is_confirmed)
        return _Record(item.mod_revision, item.value) if item else _Record()

    async def change(
        self,
        call: ChangeCall,
        *operations: kv.kv_operation,
        compares: Iterable[kv.kv_compare],
        creates: bytes = b"",
    ) -> int:
        """Apply a call's change in one transaction. `creates` is the path that it creates.

        Return the revision, or 0 if a comparison failed. Raises `NfsError` if an earlier attempt
        already applied the change. `find_result` then returns the result.
        """
        compares, value = tuple(compares), call.digest + creates
        record = self._known_records.get(call.record_key) or await self._read(
            call, is_confirmed=True
        )
        while not _created_file(call, record):
            revision_check = compare(single_key_range(call.record_key), record.revision)
            revision = await self._store.change(
                call, *operations, put(call.record_key, value), compares=(*compares, revision_check)
            )
            if revision:
                self._known_records[call.record_key] = _Record(revision, value)
                return revision
            previous, record = record, await self._read(call, is_confirmed=False)
            if record == previous:  # so one of the caller's comparisons failed
                return 0
        raise NfsError(nfs3.nfsstat3.NFS3ERR_EXIST)

    async def delete_old_records(self) -> None:
        """Delete old records if a cleanup is due."""
        if monotonic() < self._next_cleanup:
            return
        sort = kv.KV_SORT_MOD_REVISION
        page = await self._store.range(_RECORDS, prefix_end(_RECORDS), kv.KV_ITEMS_MAX, sort=sort)
        old_records = [record for record in page.items if record.mod_revision <= self._old_revision]
        await self._store.discard(old_records)
        if not old_records:  # none left, so wait for the current records to age
            self._known_records.clear()
            self._old_revision, self._next_cleanup = page.revision, monotonic() + _RETENTION


def _created_file(call: ChangeCall, record: _Record) -> CachedFile | None:
    """Return the file that a call created, or None if the record belongs to another call."""
    if not record.value.startswith(call.digest):
        return None
    path = record.value.removeprefix(call.digest)
    file_attributes = attributes.read(path, record.revision, record=None)
    value = None if names.is_directory(path) else b""
    return CachedFile(path, record.revision, file_attributes, value)
