"""The versioned key-value store: all namespaces, and the operations that change them.

A change creates one revision, or none if it writes nothing. A transaction has comparisons and two
lists of operations. If all comparisons hold, the first list is applied, otherwise the second.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from itertools import chain
from typing import Final, assert_never

import msgspec

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd.mvcc.command_results import (
    LEASE_KEYS_MAX,
    CommandResult,
    DeleteDone,
    IncrementDone,
    PutDone,
    RequestError,
    TxnDone,
    items_in,
    items_size,
)
from kvstore.kvd.mvcc.compares import check_compare, holds_for
from kvstore.kvd.mvcc.counters import incremented
from kvstore.kvd.mvcc.garbage_collector import GarbageCollector
from kvstore.kvd.mvcc.keyspace import CLUSTER, POLICY, Bounds, Keyspace, bounds, covers, newest_of
from kvstore.kvd.mvcc.leases import LeasedKey, Leases, unknown_lease_error
from kvstore.kvd.mvcc.log_commands import KeyChange, leases_of
from kvstore.kvd.mvcc.ranges import (
    DEFAULT_LIMIT,
    RangeRead,
    future_revision,
    namespaces_page,
    read_in_txn,
    revision_to_read,
)
from kvstore.lock_keys import outside_lock_keys

_PUT: Final = commands.command_change_COMMAND_PUT

MAX_COMPARED_CHANGES: Final = 20_000
"""Maximum number of changes to check for a watch that has fallen below the compacted revision."""


def _ignore(_policy: kv.kv_item) -> None:
    """Do nothing with a new access policy."""


EMPTY_KEYSPACE: Final = Keyspace()
"""A read-only placeholder for namespaces without any keys."""

VERSION_OVERHEAD: Final = 200
"""Approximate memory of a version in addition to its key and value, in bytes."""

_STEPS_PER_VERSION: Final = 4
"""Removing a version takes two steps. The others work off what a hold has kept."""

_MIN_COLLECTED_VERSIONS: Final = 32
"""Number of new versions from which a call of the collector is worth its fixed cost."""


class VersionedStore:
    """All keys. `revision` is the newest one, `compacted_revision` the oldest readable one.

    `data_bytes` is the size of the keys and values of all stored versions. `written_bytes` is the
    memory that all versions have taken which were written since this object was created.
    `history_bytes` is that of the replaced versions and tombstones since then, except those of the
    newest revision, which no compaction can remove yet.
    """

    def __init__(
        self,
        spaces: dict[bytes, Keyspace] | None = None,
        leases: Leases | None = None,
        revision: int = 1,
        compacted_revision: int = 0,
        data_bytes: int = 0,
    ) -> None:
        """Start with the content of a snapshot, or else empty and at revision 1, as etcd does."""
        self.revision = revision
        self.compacted_revision = compacted_revision
        self.data_bytes = data_bytes
        self.written_bytes = self.history_bytes = self._newest_history_bytes = 0
        self._new_versions = 0
        """The number of versions that were written since the last `collect_for_changes`."""
        self.leases = Leases() if leases is None else leases
        self.spaces = {} if spaces is None else spaces
        """All namespaces that are not empty, for reading only."""
        self.collector = GarbageCollector(self.spaces, compacted_revision)
        self.change_keys_max = kv.KV_CHANGE_KEYS_MAX
        """Maximum number of keys that one change may read. Tests set a lower one."""
        policy = self.policy
        self.policy_revision = 0 if policy is None else policy.mod_revision
        self.on_policy: Callable[[kv.kv_item], object] = _ignore
        """Called with each new access policy when it is applied."""
        self.on_change: Callable[[bytes, list[kv.kv_item]], None] | None = None
        """Called with a namespace and its items in each new revision, while that is applied."""

    @property
    def policy(self) -> kv.kv_item | None:
        """The access policy, or None if there is none."""
        return self.space(CLUSTER).newest(POLICY)

    @property
    def keys(self) -> int:
        """The number of existing keys in all client namespaces.

        Namespaces that begin with NUL belong to the cluster itself.
        """
        return sum(space.key_count for name, space in self.spaces.items() if name[:1] != b"\0")

    # ------------------------------------------------------------------ reading

    def get(self, namespace: bytes, key: bytes, revision: int) -> kv.kv_item | None:
        """Return the item of `key` at `revision` (0 for the newest), or None if it did not exist.

        Raises `RequestError`: KV_INVALID, KV_FUTURE_REVISION, KV_COMPACTED.
        """
        if not key:
            raise RequestError(kv.KV_INVALID, "the key is empty")
        space = self.spaces.get(namespace, EMPTY_KEYSPACE)
        if revision == 0:
            return space.newest(key)
        return space.at(key, revision_to_read(revision, self.revision, self.compacted_revision))

    def range(self, namespace: bytes, op: kv.kv_range_op) -> RangeRead:
        """Start reading a range.

        Raises `RequestError`: KV_INVALID, KV_FUTURE_REVISION, KV_COMPACTED.
        """
        return RangeRead(self.space(namespace), op, self.revision, self.compacted_revision)

    def namespaces(self, op: kv.kv_range_op) -> kv.kv_range_ok:
        """Return a page of the names of clients' namespaces, without the default one.

        Raises `RequestError`: KV_FUTURE_REVISION, KV_COMPACTED.
        """
        requested_revision = op.page.revision or op.revision
        revision = revision_to_read(requested_revision, self.revision, self.compacted_revision)
        names = sorted(name for name in self.spaces if name > op.page.after and name[:1] != b"\0")
        limit = min(op.limit or DEFAULT_LIMIT, kv.KV_ITEMS_MAX)
        return namespaces_page(names[:limit], revision, more=len(names) > limit)

    def space(self, namespace: bytes) -> Keyspace:
        """Return the keys of a namespace, for reading only."""
        return self.spaces.get(namespace, EMPTY_KEYSPACE)

    def changed_since(self, revision: int, max_count: int) -> list[tuple[bytes, bytes]] | None:
        """Return namespace and key of all changes after `revision`, maybe with duplicates.

        Return None if there are more than about `max_count` changes, or if some are compacted.
        """
        if revision + 1 < self.compacted_revision or len(self.spaces) > max_count:
            return None
        changed: list[tuple[bytes, bytes]] = []
        for namespace, space in self.spaces.items():
            for _, items in space.history.between(revision + 1, self.revision):
                changed += [(namespace, item.key) for item in items]
                if len(changed) > max_count:
                    return None
        return changed

    def can_skip_compacted(
        self, namespace: bytes, ranges: tuple[kv.kv_key_range, ...], first: int
    ) -> bool:
        """Return True if no compacted change from `first` on affected a key in `ranges`.

        Return False if this is no longer known, or if there are too many changes to check. Raises
        `RequestError` (KV_INVALID).
        """
        spans = [bounds(keys) for keys in ranges]
        compacted, history = self.collector.compacted_changes, self.space(namespace).history
        if first < compacted.begin:
            return False
        remaining = history.between(first, self.compacted_revision - 1)
        keys = (item.key for _, items in remaining for item in items)
        return not any(
            count == MAX_COMPARED_CHANGES or not spans or any(covers(span, key) for span in spans)
            for count, key in enumerate(chain(compacted.keys(namespace, first), keys))
        )

    # ------------------------------------------------------------------ changing

    def apply(self, command: commands.command) -> CommandResult:
        """Apply a `KeyChange`. If it is rejected, nothing changes."""
        namespace = command.origin.name_space
        space = self.spaces.get(namespace)
        if space is None:
            space = Keyspace()
        revision = self.revision + 1
        change = command.change
        if type(change) is _PUT:
            put = change.put
            old = space.newest(put.key)
            if not (put.flags or put.lease) and (old is None or not old.lease):
                # Most changes are puts like this one. It cannot fail, so it needs no batch.
                item = _next_item(old, put.key, put.value, revision, 0)
                space.append(item)
                self.revision = revision
                self._record(namespace, space, [item], _memory_of(old))
                return PutDone(revision, None)
        if not isinstance(change, KeyChange):
            raise TypeError(f"a command of kind {change.kind} names no keys")
        batch = WriteBatch(space, namespace, self.leases, revision, self.change_keys_max)
        try:
            self.authorize_leases(command)
            result = self._write(change, batch)
            batch.authorize_new_leases(command)
        except RequestError as error:
            batch.roll_back()
            return error.to_result()
        if batch.items:
            self.revision = revision
            self._record(namespace, space, batch.items, batch.history_bytes)
            self.leases.remove_unused(batch.former_leases)
        return result

    def _write(self, change: KeyChange, batch: WriteBatch) -> CommandResult:
        """Make a change in `batch`. Raise `RequestError` to reject it, and to undo its writes."""
        revision = batch.revision
        match change:
            case commands.command_change_COMMAND_PUT(put=put):
                # As in etcd, only a lone put reports a missing lease before a missing key.
                batch.check_lease_exists(put.lease)
                old = batch.put(put)
                return PutDone(revision, old if put.flags & kv.KV_PREVIOUS else None)
            case commands.command_change_COMMAND_DELETE(deletion=deletion):
                deleted = batch.delete(deletion)
                return DeleteDone(revision if batch.items else 0, self.revision, deleted)
            case commands.command_change_COMMAND_TXN(txn=txn):
                succeeded = all(holds(compare, batch) for compare in txn.compares)
                branch = txn.success if succeeded else txn.failure
                results = perform(branch, batch, self.revision, self.compacted_revision)
                return TxnDone(revision if batch.items else 0, self.revision, succeeded, results)
            case commands.command_change_COMMAND_INCREMENT(increment=increment):
                return IncrementDone(revision, batch.increment(increment))
            case _:
                assert_never(change)

    def authorize_leases(self, command: commands.command) -> None:
        """Raise `RequestError` (KV_DENIED) if a command names a lease with keys of others."""
        rights = command.origin.lease_rights
        if rights is not None:
            self.leases.authorize(leases_of(command.change), rights)

    def delete_leased(self, leased: Collection[LeasedKey]) -> int:
        """Delete the keys of ended leases, each with its namespace, in one revision.

        Return the revision, or 0 if there are no keys.
        """
        if not leased:
            return 0
        by_space: defaultdict[bytes, list[bytes]] = defaultdict(list)
        for key, namespace in leased:
            by_space[namespace].append(key)
        self.revision += 1
        for namespace, keys in by_space.items():
            space = self.spaces[namespace]
            old_bytes = sum(_memory_of(space.newest(k)) + len(k) + VERSION_OVERHEAD for k in keys)
            self._record(namespace, space, space.delete_all(sorted(keys), self.revision), old_bytes)
        return self.revision

    def _record(
        self, namespace: bytes, space: Keyspace, items: list[kv.kv_item], old_bytes: int
    ) -> None:
        """Record the newest revision's items in a namespace. They add `old_bytes` of history."""
        self.spaces[namespace] = space
        space.history.append(self.revision, items)
        size = 0
        for item in items:
            size += len(item.key) + len(item.value)
        self.data_bytes += size
        count = len(items)
        self.written_bytes += size + count * VERSION_OVERHEAD
        self.history_bytes += self._newest_history_bytes
        self._newest_history_bytes = old_bytes
        self._new_versions += count
        if self.on_change is not None:
            self.on_change(namespace, items)
        # Most changes are in the default namespace, for which the first comparison is enough.
        if namespace and namespace == CLUSTER and items[-1].key == POLICY:
            self.policy_revision = self.revision
            self.on_policy(items[-1])

    # ------------------------------------------------------------------ compaction

    def skip_to(self, revision: int) -> None:
        """Continue at `revision`, above the newest, as if everything before had been compacted.

        Use this after a restore. Clients may have seen revisions that the restored data lacks. They
        then get an error, rather than different data under the same revisions.
        """
        self.revision = self.compacted_revision = revision
        self.collector = GarbageCollector(self.spaces, revision)

    def compact(self, revision: int) -> None:
        """Raise the compacted revision to `revision`, or to a new revision if it is 0.

        Do nothing if it is already higher. Keys deleted at the compacted revision are still visible
        one revision below it, so removing all deleted keys takes a new revision. Raises
        `RequestError` (KV_FUTURE_REVISION).
        """
        if not revision:
            self.revision = revision = self.revision + 1
        if revision > self.revision:
            raise future_revision(revision, self.revision)
        self.compacted_revision = max(self.compacted_revision, revision)

    def collect(self, steps: int) -> bool:
        """Remove about `steps` versions that are no longer readable. Return True if more are left.

        Call this between entries, as time permits. It does not affect the visible state.
        """
        freed_bytes, has_more = self.collector.collect(self.compacted_revision, steps)
        self.data_bytes -= freed_bytes
        return has_more

    def collect_for_changes(self) -> None:
        """Remove more compacted versions than the changes since the last call have written.

        Each change pays for its own garbage, so no number of writers can outrun the collector.
        """
        if self._new_versions >= _MIN_COLLECTED_VERSIONS:
            self.collect(self._new_versions * _STEPS_PER_VERSION)
            self._new_versions = 0


def _memory_of(item: kv.kv_item | None) -> int:
    return 0 if item is None else len(item.key) + len(item.value) + VERSION_OVERHEAD


def _next_item(
    old: kv.kv_item | None, key: bytes, value: bytes, revision: int, lease: int
) -> kv.kv_item:
    """Return the item of a key that a put changes at `revision`."""
    if old is None:
        return kv.kv_item(key, value, revision, revision, 1, lease)
    # Reuse `old.key`, so that all versions share one bytes object.
    return kv.kv_item(old.key, value, old.create_revision, revision, old.key_version + 1, lease)


class WriteBatch(msgspec.Struct, eq=False):
    """A batch of puts and deletes that becomes one revision of a namespace, or is rolled back.

    It may read at most `max_keys` keys, because it is applied without interruption.
    """

    space: Keyspace
    namespace: bytes
    leases: Leases
    revision: int
    max_keys: int
    items: list[kv.kv_item] = msgspec.field(default_factory=list)
    former_leases: list[int] = msgspec.field(default_factory=list)
    """The leases from which keys were removed."""
    new_leases: list[int] = msgspec.field(default_factory=list)
    """The leases to which keys were attached."""
    keys_read: int = 0
    history_bytes: int = 0

    def count_read(self) -> None:
        """Count a key as read. Raises `RequestError` (KV_TOO_LARGE) above the limit."""
        self.keys_read += 1
        if self.keys_read > self.max_keys:
            raise RequestError(
                kv.KV_TOO_LARGE,
                f"the write reads more than {self.max_keys} keys; split it into smaller ones",
            )

    def read_range(self, span: Bounds) -> Iterator[kv.kv_item]:
        """Yield the existing items in a range, in order. Raises `RequestError` (KV_TOO_LARGE)."""
        for versions in self.space.scan(span, self.revision):
            self.count_read()
            yield newest_of(versions)

    def put(self, op: kv.kv_put_op) -> kv.kv_item | None:
        """Set a key. Return its previous item.

        Raises `RequestError`: KV_NOT_FOUND if the flags keep the value or lease of a missing key,
        KV_LEASE_UNKNOWN, and KV_TOO_LARGE if the lease has too many keys.
        """
        old = self.space.newest(op.key)
        value, lease = op.value, op.lease
        if op.flags & (kv.KV_KEEP_VALUE | kv.KV_KEEP_LEASE):
            if old is None:
                raise RequestError(
                    kv.KV_NOT_FOUND, "the key does not exist, so it has no value or lease to keep"
                )
            if op.flags & kv.KV_KEEP_VALUE:
                value = old.value
            if op.flags & kv.KV_KEEP_LEASE:
                lease = old.lease
        self.check_lease_exists(lease)
        is_new_lease = lease and (old is None or old.lease != lease)
        if is_new_lease and self.leases.count(lease) >= LEASE_KEYS_MAX:
            raise RequestError(
                kv.KV_TOO_LARGE,
                f"this lease already has {LEASE_KEYS_MAX} keys; use another one",
                lease=lease,
            )
        self._append(old, _next_item(old, op.key, value, self.revision, lease))
        return old

    def increment(self, op: kv.kv_increment_op) -> int:
        """Add to a counter, and return its new value. Raises `RequestError` (KV_INVALID)."""
        old = self.space.newest(op.key)
        value, lease = (b"0", 0) if old is None else (old.value, old.lease)
        total = incremented(op, value)
        self._append(old, _next_item(old, op.key, b"%d" % total, self.revision, lease))
        return total

    def check_lease_exists(self, lease: int) -> None:
        """Raise `RequestError` (KV_LEASE_UNKNOWN) unless a lease exists or is 0."""
        if lease and lease not in self.leases:
            raise unknown_lease_error(lease)

    def authorize_new_leases(self, command: commands.command) -> None:
        """Raise `RequestError` (KV_DENIED) if a key was attached to a lease with keys of others.

        `VersionedStore.authorize_leases` has checked the leases that the command names. This checks
        those that it took from the state, such as the lease of another key.
        """
        if (rights := command.origin.lease_rights) is not None:
            self.leases.authorize(sorted({*self.new_leases} - {*leases_of(command.change)}), rights)

    def delete(self, op: kv.kv_delete_op) -> kv.kv_deleted:
        """Delete all keys in a range except lock keys, which end with their leases.

        Raises `RequestError`: KV_INVALID, and KV_TOO_LARGE if the previous items do not fit into a
        reply.
        """
        old = self._existing(op.keys)
        previous: tuple[kv.kv_item, ...] = ()
        if op.flags & kv.KV_PREVIOUS:
            size = items_size(old)
            if len(old) > kv.KV_ITEMS_MAX or size > kv.KV_REPLY_MAX:
                raise RequestError(
                    kv.KV_TOO_LARGE,
                    f"the {len(old)} previous items do not fit into a reply; delete fewer keys "
                    "at a time, or do not ask for previous items",
                )
            previous = tuple(old)
        for item in old:
            # Only `key` and `mod_revision` are set.
            tombstone = kv.kv_item(item.key, b"", 0, self.revision, 0, 0)
            self._append(item, tombstone)
        return kv.kv_deleted(count=len(old), previous=previous)

    def _existing(self, keys: kv.kv_key_range) -> list[kv.kv_item]:
        span = bounds(keys)
        if keys.kind == kv.KV_SINGLE:
            item = self.space.newest(keys.key)
            return [] if item is None else [item]
        return [item for part in outside_lock_keys(span) for item in self.read_range(part)]

    def _append(self, old: kv.kv_item | None, item: kv.kv_item) -> None:
        old_lease = 0 if old is None else old.lease
        if old_lease != item.lease:
            self.leases.move(self.namespace, item.key, old_lease, item.lease)
            self.former_leases.append(old_lease)
            self.new_leases.append(item.lease)
        self.space.append(item)
        self.items.append(item)
        self.history_bytes += _memory_of(old) + (0 if item.key_version else _memory_of(item))

    def roll_back(self) -> None:
        """Undo all writes, the last one first."""
        while self.items:
            item = self.items.pop()
            self.space.retract(item)
            old = self.space.newest(item.key)
            old_lease = 0 if old is None else old.lease
            if old_lease != item.lease:
                self.leases.move(self.namespace, item.key, item.lease, old_lease)


def holds(compare: kv.kv_compare, batch: WriteBatch) -> bool:
    """Return True if a comparison holds in the current state.

    Raises `RequestError`: KV_INVALID, KV_TOO_LARGE.
    """
    span = check_compare(compare)
    if compare.keys.kind == kv.KV_SINGLE:
        return holds_for(compare, batch.space.newest(compare.keys.key))
    items = batch.read_range(span)
    # As in etcd, a range without keys is compared like a key that does not exist.
    return all(holds_for(compare, item) for item in chain([next(items, None)], items))


def perform(
    operations: tuple[kv.kv_operation, ...],
    batch: WriteBatch,
    newest: int,
    compacted_revision: int,
) -> tuple[kv.kv_operation_result, ...]:
    """Run operations in order. Each one sees the effects of earlier ones.

    If this raises `RequestError`, roll the batch back.
    """
    results: list[kv.kv_operation_result] = []
    size = 0
    # Not the exception itself, whose traceback would form a cycle with this frame and its values.
    revision_error: tuple[int, str] | None = None
    for operation in operations:
        try:
            result = _perform_one(operation, batch, newest, compacted_revision)
        except RequestError as error:
            if error.code not in {kv.KV_COMPACTED, kv.KV_FUTURE_REVISION}:
                raise
            # As in etcd, errors of later puts come first.
            revision_error = revision_error or (error.code, error.message)
            continue
        if items := items_in(result):
            size += items_size(items)
        if size > kv.KV_REPLY_MAX:
            raise RequestError(
                kv.KV_TOO_LARGE,
                f"the transaction's result would be over {kv.KV_REPLY_MAX} bytes",
            )
        results.append(result)
    if revision_error is not None:
        raise RequestError(*revision_error)
    return tuple(results)


def _perform_one(
    operation: kv.kv_operation, batch: WriteBatch, newest: int, compacted_revision: int
) -> kv.kv_operation_result:
    match operation:
        case kv.kv_operation_KV_OPERATION_PUT(put=put):
            old = batch.put(put)
            previous = old if put.flags & kv.KV_PREVIOUS else None
            return kv.kv_operation_result_KV_OPERATION_PUT(previous)
        case kv.kv_operation_KV_OPERATION_DELETE(deletion=deletion):
            return kv.kv_operation_result_KV_OPERATION_DELETE(batch.delete(deletion))
        case kv.kv_operation_KV_OPERATION_RANGE(range=op):
            # A transaction sees its own changes in the newest state only, not by their revision.
            if op.revision > newest:
                raise future_revision(op.revision, newest)
            visible_revision = batch.revision if batch.items else newest
            return kv.kv_operation_result_KV_OPERATION_RANGE(
                read_in_txn(batch.space, op, visible_revision, compacted_revision, batch.count_read)
            )
        case kv.kv_operation_default():
            raise RequestError(kv.KV_INVALID, f"unknown kind of operation {operation.kind}")
        case _:
            assert_never(operation)
