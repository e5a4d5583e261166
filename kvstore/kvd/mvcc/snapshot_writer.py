"""The snapshot writer, which reads the state at one log entry while later entries are applied.

In small steps, it reads the keys as they were at an older revision, and then all later changes:

    base:     all keys that existed at the older revision    sorted by namespace
    changes:  everything that later revisions changed        sorted by namespace

The steps return the items in batches. The same content always results in the same batches, on all
nodes. So nodes can also compare hashes of them (`content_hash`). `snapshot_reader` reads snapshots,
and interfaces/snapshot.x describes their records.
"""

import struct
from collections.abc import Generator, Iterator, Sequence
from hashlib import sha256
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from kvstore._generated import kv
from kvstore.kvd._generated import raft, snapshot
from kvstore.kvd.mvcc.command_results import to_record
from kvstore.kvd.mvcc.keyspace import Keyspace, items_at, newest_of
from kvstore.kvd.mvcc.ranges import revision_to_read
from kvstore.kvd.mvcc.sessions import Session
from kvstore.kvd.mvcc.versioned_store import VersionedStore

PIECE_MAX: Final = 128 << 10
"""The maximum size of a piece in bytes."""

PIECE_MIN: Final = 16 << 10
"""Small records are combined until a piece has this size, or until other tasks should run."""

BATCH_BYTES: Final = 64 << 10
"""A batch ends with the item that reaches this size, so it may be larger by one item."""

ITEM_OVERHEAD: Final = 64
"""Approximate bytes of an item in a snapshot in addition to its key and value."""

KEYS_PER_STEP: Final = 1000
"""The number of keys to read in one step. A single revision may have changed more."""


class FrozenState:
    """The pinned state of a state machine. `point` is its last log entry.

    Keys are not copied, but read at the pinned revision. Old versions are kept until `release`.
    Everything else is small and was copied. Use this object only in the thread of the state
    machine.
    """

    def __init__(
        self, store: VersionedStore, head: snapshot.snapshot_head, sessions: list[Session]
    ) -> None:
        """Pin the current state. `head` is its first record. `sessions` must not change later."""
        self.point = raft.snapshot_metadata(
            index=head.index, term=head.term, members=head.configuration
        )
        self._head = head
        self._leases = store.leases.all()
        self._sessions = sessions
        # Watches may start at the compacted revision, so its changes are not part of the base.
        base = max(head.compacted_revision - 1, 0)
        self._keys = _FrozenKeys(store, base, head.revision)

    def release(self) -> None:
        """Allow old versions to be collected again. Safe to call more than once."""
        self._keys.release()

    def pieces(self) -> Iterator[bytes]:
        """Yield the state in pieces of at most `PIECE_MAX` bytes, doing bounded work for each.

        Pieces may be empty. Entries may be applied between two pieces. Raises `ValueError` if
        `release` was called meanwhile.
        """
        count = 0
        buffer = bytearray()
        for record in self._records():
            if record is not None:
                count += 1
                _add(buffer, record)
            while len(buffer) >= PIECE_MAX:
                yield bytes(buffer[:PIECE_MAX])
                del buffer[:PIECE_MAX]
            if record is None or len(buffer) >= PIECE_MIN:
                yield bytes(buffer)
                buffer.clear()
        _add(buffer, snapshot.snapshot_record_SNAPSHOT_END(records=count))
        yield bytes(buffer)

    def _records(self) -> Iterator[snapshot.snapshot_record | None]:
        """Yield the records, and None after each step of work that produced no record."""
        yield snapshot.snapshot_record_SNAPSHOT_HEAD(head=self._head)
        leases = iter(self._leases)
        while lease_batch := tuple(islice(leases, snapshot.SNAPSHOT_LEASES_MAX)):
            yield snapshot.snapshot_record_SNAPSHOT_LEASES(leases=lease_batch)
        for session in self._sessions:
            yield snapshot.snapshot_record_SNAPSHOT_SESSION(
                session=snapshot.snapshot_session(
                    session=session.id,
                    opened=session.opened,
                    lowest_unanswered=session.lowest_unanswered,
                    caller=session.caller,
                    idle_since=session.idle_since,
                )
            )
            for sequence, (checksum, result) in sorted(session.results.items()):
                yield snapshot.snapshot_record_SNAPSHOT_STORED_RESULT(
                    stored=snapshot.snapshot_stored_result(sequence, checksum, to_record(result))
                )
        for batch in self._keys.batches():
            if batch is None:
                yield None
                continue
            items = _columns_of(batch.namespace, batch.items)
            if batch.is_base:
                yield snapshot.snapshot_record_SNAPSHOT_BASE(base=items)
            else:
                yield snapshot.snapshot_record_SNAPSHOT_CHANGES(changes=items)


def content_hash(store: VersionedStore, revision: int) -> Generator[bytes | None]:
    """Yield None after each slice of work, and finally the SHA-256 of the keys.

    The hash covers the compacted revision, `revision` (0 for the newest), the keys as they were at
    the compacted revision, and all changes from there up to `revision`. Keys and changes are
    encoded as records of snapshot.x without their lengths. Old versions are kept until the
    generator is finished or closed. Raises `RequestError`: KV_FUTURE_REVISION, KV_COMPACTED.
    """
    compacted_revision = store.compacted_revision
    revision = revision_to_read(revision, store.revision, compacted_revision)
    digest = sha256(struct.pack(">QQ", compacted_revision, revision))
    keys = _FrozenKeys(store, compacted_revision, revision)
    try:
        for batch in keys.batches():
            if batch is not None:
                digest.update(_columns_of(batch.namespace, batch.items).to_xdr())
                digest.update(b"\0" if batch.is_base else b"\1")
            yield None
    finally:
        keys.release()
    yield digest.digest()


class _Batch(NamedTuple):
    """Items of one namespace, either of the base or of the changes."""

    namespace: bytes
    is_base: bool
    items: tuple[kv.kv_item, ...]


class _FrozenKeys:
    """A frozen view of the keys. None of their versions is removed until `release`."""

    def __init__(self, store: VersionedStore, base: int, last: int) -> None:
        """Cover the keys at revision `base`, and the changes after it up to `last`.

        `base` must be at least the compacted revision minus 1.
        """
        self._spaces = list(store.spaces.items())
        self._base = base
        self._last = last
        self._collector = store.collector
        self._hold = store.collector.hold(store.compacted_revision)
        self._released = False

    def release(self) -> None:
        """Allow old versions to be collected again. Safe to call more than once."""
        self._released = True
        self._collector.release(self._hold)

    def batches(self) -> Iterator[_Batch | None]:
        """Yield all batches, and None after each step that did not fill one.

        Raises `ValueError` if `release` was called meanwhile.
        """
        for name, space in sorted(self._spaces, key=lambda pair: pair[0]):
            for is_base, items in ((True, self._base_items(space)), (False, self._changes(space))):
                for batch in _cut(items):
                    yield None if batch is None else _Batch(name, is_base, batch)
                    if self._released:
                        raise ValueError("these keys were released while they were read")

    def _base_items(self, space: Keyspace) -> Iterator[list[kv.kv_item]]:
        """Yield the items at the older revision, in one list for each step."""
        base = self._base
        last_key: bytes | None = None
        while base:  # there are no keys at revision 0
            # Keys may be added or removed between two steps, so continue after the last key.
            entries = list(islice(space.scan((b"", None), base, after=last_key), KEYS_PER_STEP))
            # The collector may empty these entries before the next step, so take the key now.
            last_key = newest_of(entries[-1]).key if entries else None
            yield items_at(entries, base)
            if len(entries) < KEYS_PER_STEP:
                return

    def _changes(self, space: Keyspace) -> Iterator[list[kv.kv_item]]:
        """Yield the items that were changed later, in one list for each step."""
        first = self._base + 1
        has_more = True
        while has_more:
            has_more = False
            items: list[kv.kv_item] = []
            for revision, changed_items in space.history.between(first, self._last):
                items += changed_items
                if len(items) >= KEYS_PER_STEP:
                    first = revision + 1
                    has_more = True
                    break
            yield items


def _cut(steps: Iterator[list[kv.kv_item]]) -> Iterator[tuple[kv.kv_item, ...] | None]:
    """Cut items into batches that do not depend on how many items each step returned.

    Yield None after each step that did not fill a batch.
    """
    batch: list[kv.kv_item] = []
    size = 0
    for items in steps:
        is_full = False
        for item in items:
            batch.append(item)
            size += len(item.key) + len(item.value) + ITEM_OVERHEAD
            if size >= BATCH_BYTES:
                yield tuple(batch)
                is_full = True
                batch, size = [], 0
        if not is_full:
            yield None
    if batch:
        yield tuple(batch)


def _columns_of(namespace: bytes, items: Sequence[kv.kv_item]) -> snapshot.snapshot_items:
    """Convert a non-empty sequence of items to columns."""
    keys, values, created, modified, versions, leases = zip(
        *map(msgspec.structs.astuple, items), strict=True
    )
    return snapshot.snapshot_items(
        name_space=namespace,
        key_sizes=tuple(map(len, keys)),
        value_sizes=tuple(map(len, values)),
        create_revisions=created,
        mod_revisions=modified,
        key_versions=versions,
        leases=leases,
        keys=b"".join(keys),
        values=b"".join(values),
    )


def _add(buffer: bytearray, record: snapshot.snapshot_record) -> None:
    """Append a record, preceded by its length."""
    packed = snapshot.pack_snapshot_record(record)
    buffer += struct.pack(">I", len(packed))
    buffer += packed
