"""Reads of key ranges, in bounded steps.

A read of a million keys must not block everything else. So the caller passes the maximum number of
keys to `step`, and does other work between the steps. The revision is fixed at the start, so later
changes are not visible.

Two kinds of reads need no scan, and end in their first step: a count without filters, and the first
or last keys in the queue of a lock.
"""

import sys
from collections.abc import Callable, Iterable, Sequence
from heapq import merge
from itertools import islice
from math import inf
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.item import prefix_end
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.keyspace import (
    Bounds,
    Keyspace,
    Versions,
    bounds,
    covers,
    is_collectable,
    items_at,
    newest_of,
)
from kvstore.lock_keys import queue_prefix_of

DEFAULT_LIMIT: Final = 1000
"""The number of items in a reply if the caller sets no limit."""

FIRST_PAGE: Final = kv.kv_page(revision=0, after=b"")

RANGE_TOO_LARGE: Final = (
    "a range of the transaction does not fit into a reply; set a limit, or read it outside of the "
    "transaction"
)

_MAX_UNDONE_CHANGES: Final = 4000
"""Maximum number of later changes that a read from an index undoes: a few milliseconds of work."""

_MAX_BATCH: Final = 1000
"""Maximum number of keys that a read takes from the scan at once."""

_SORT_FIELD: Final = {
    kv.KV_SORT_KEY_VERSION: "key_version",
    kv.KV_SORT_CREATE_REVISION: "create_revision",
    kv.KV_SORT_MOD_REVISION: "mod_revision",
    kv.KV_SORT_VALUE: "value",
}


class RangeRead:
    """The read of one range. `result` is available once `step` has returned True.

    `keys_read` counts the keys that were read, even if they are not part of the result. `size` is
    the number of bytes of keys and values in the result.
    """

    def __init__(
        self,
        space: Keyspace,
        op: kv.kv_range_op,
        newest: int,
        compacted_revision: int,
        on_key_read: Callable[[], None] | None = None,
    ) -> None:
        """Pin the revision, which must lie between `compacted_revision` and `newest`.

        `on_key_read` is called for each key that is read, except for deleted keys that other nodes
        may have removed already. It may raise a `RequestError`. Raises `RequestError`: KV_INVALID,
        KV_FUTURE_REVISION, KV_COMPACTED.
        """
        check_range(op)
        self.keys_read = 0
        self.revision = revision_to_read(
            op.page.revision or op.revision, newest, compacted_revision
        )
        self._space = space
        self._compacted_revision = compacted_revision
        self._on_key_read = on_key_read
        self._op = op
        self._span = bounds(op.keys)
        self._last_key = op.page.after or None
        self._last_existing_key = op.page.after
        """The last key that existed at the revision.

        Unlike `_last_key`, it is the same on all nodes.
        """
        self._is_paged = op.sort == kv.KV_SORT_KEY and op.want != kv.KV_WANT_COUNT
        """True if the read can stop when the reply is full, and continue on the next page."""
        self._limit = min(op.limit or DEFAULT_LIMIT, kv.KV_ITEMS_MAX)
        self._unsorted: list[kv.kv_item] = []
        """The candidates for a reply that is not sorted by key."""
        self._page: list[kv.kv_item] = []
        self.size = 0
        self._count = 0
        self._more = False

    def step(self, keys: int) -> bool:
        """Read up to `keys` more keys. Return True if the range is finished.

        Raises `RequestError`: KV_COMPACTED if the revision was compacted meanwhile, and the errors
        of `on_key_read`.
        """
        op, revision = self._op, self.revision
        if revision < self._space.complete_from:
            raise RequestError(
                kv.KV_COMPACTED, f"revision {revision} was compacted away while it was read"
            )
        # The limit of a transaction counts the keys of a scan.
        may_use_index = self._on_key_read is None and self._last_key is None
        if may_use_index and self._read_from_index():
            return True
        reverse = op.descending and op.sort == kv.KV_SORT_KEY
        entries = self._space.scan(self._span, revision, after=self._last_key, reverse=reverse)
        while keys > 0:
            batch_size = min(keys, self._batch_size())
            batch = list(islice(entries, batch_size))
            if not batch or self._add_batch(batch) or len(batch) < batch_size:
                return True
            keys -= batch_size
        return False

    def _batch_size(self) -> int:
        """Return the number of keys to scan next: enough for the page, but not many more."""
        if not self._is_paged:
            return _MAX_BATCH
        # One item more than fits shows that there is another page. If keys were skipped, expect
        # as many again.
        skipped_count = self.keys_read - len(self._page)
        return min(self._limit + 1 - len(self._page) + skipped_count, _MAX_BATCH)

    def _add_batch(self, batch: list[Versions]) -> bool:
        """Add some scanned keys, which is much faster than one by one. Return True if full."""
        op, existing = self._op, items_at(batch, self.revision)
        items = _filter(op, existing)
        if op.want == kv.KV_WANT_COUNT:
            self._count += len(items)
        elif not self._is_paged:
            self._add_unsorted(items)
        elif (count := self._fill_page(items)) < len(items):
            # The read ends at the first item that does not fit.
            first_left_out = items[count]
            while existing.pop() is not first_left_out:
                pass
            while newest_of(batch[-1]).key != first_left_out.key:
                batch.pop()
        self.keys_read += len(batch)
        self._last_key = newest_of(batch[-1]).key
        if existing:
            self._last_existing_key = existing[-1].key
        if self._on_key_read is not None:
            compacted_revision = self._compacted_revision
            for versions in batch:
                if not is_collectable(versions, compacted_revision):
                    self._on_key_read()
        return self._more

    def _add_unsorted(self, items: list[kv.kv_item]) -> None:
        # Any item may be among the first in the requested order, so read them all. To bound memory
        # use, periodically sort and truncate the list.
        self._unsorted += items
        if len(self._unsorted) > self._limit + kv.KV_ITEMS_MAX:
            self._unsorted = sort_items(self._unsorted, self._op)[: self._limit + 1]

    def _fill_page(self, items: list[kv.kv_item]) -> int:
        """Add as many items as fit into the reply, and return their number."""
        parts = items[: self._limit - len(self._page)]
        if self._op.want == kv.KV_WANT_KEYS:
            parts = [replace(item, value=b"") for item in parts]
        self.size += sum([len(item.key) + len(item.value) for item in parts])
        # The first item always fits.
        while self.size > kv.KV_REPLY_MAX and parts and len(self._page) + len(parts) > 1:
            item = parts.pop()
            self.size -= len(item.key) + len(item.value)
        self._page += parts
        self._more = len(parts) < len(items)
        return len(parts)

    def _read_from_index(self) -> bool:
        """Count keys, or read a lock's queue, without a scan. Return False if that is not possible.

        The indexes have the newest state. So keys that have changed since are read one by one.
        """
        op, space, span = self._op, self._space, self._span
        is_count = op.want == kv.KV_WANT_COUNT
        has_index = not has_filters(op) if is_count else _is_lock_queue(op, span)
        if not has_index:
            return False
        count = space.count(span)
        changes = space.history.since(self.revision, min(count, _MAX_UNDONE_CHANGES))
        if changes is None:  # a scan is faster
            return False
        self.keys_read += len(changes)
        changed_keys = {item.key for item in changes if covers(span, item.key)}
        if is_count:
            old_count = sum(space.at(key, self.revision) is not None for key in changed_keys)
            new_count = sum(space.newest(key) is not None for key in changed_keys)
            self._count = count - new_count + old_count
            return True
        first_keys = space.lock_queues.first_keys(op, self._limit + 1, changed_keys)
        self.keys_read += len(first_keys)
        keys = sorted((*first_keys, *changed_keys))
        self._add_unsorted(
            _filter(op, [item for key in keys if (item := space.at(key, self.revision))])
        )
        return True

    def result(self) -> kv.kv_range_ok:
        """Return the reply."""
        if self._unsorted:
            self._fill_page(sort_items(self._unsorted, self._op))
            self._unsorted = []
        next_page = FIRST_PAGE
        if self._more and self._is_paged:
            next_page = kv.kv_page(revision=self.revision, after=self._last_existing_key)
        return kv.kv_range_ok(
            revision=self.revision,
            items=tuple(self._page),
            more=self._more,
            next=next_page,
            count=self._count,
        )


def read_in_txn(
    space: Keyspace,
    op: kv.kv_range_op,
    newest: int,
    compacted_revision: int,
    on_key_read: Callable[[], None],
) -> kv.kv_range_ok:
    """Return the result of a range in a transaction, with the number of its keys.

    `newest` is the revision of the newest state. Raises `RequestError`: those of `RangeRead`, and
    KV_TOO_LARGE if a range without a limit does not fit into a reply.
    """

    def read(range_op: kv.kv_range_op) -> kv.kv_range_ok:
        range_read = RangeRead(space, range_op, newest, compacted_revision, on_key_read)
        range_read.step(sys.maxsize)
        return range_read.result()

    ok = read(with_txn_limit(op))
    if op.want == kv.KV_WANT_COUNT:
        return ok
    if ok.more and not op.limit:
        raise RequestError(kv.KV_TOO_LARGE, RANGE_TOO_LARGE)
    if not (ok.more or op.page.after or has_filters(op)):
        return replace(ok, count=len(ok.items))
    if ok.revision == newest:
        return replace(ok, count=space.count(bounds(op.keys)))
    return replace(ok, count=read(count_op(op.keys, ok.revision)).count)


def with_txn_limit(op: kv.kv_range_op) -> kv.kv_range_op:
    """Return a range of a transaction, in which a limit of 0 means as many items as possible."""
    return op if op.limit else replace(op, limit=kv.KV_ITEMS_MAX)


def count_op(keys: kv.kv_key_range, revision: int) -> kv.kv_range_op:
    """Return the range that counts all `keys` at `revision`."""
    return kv.kv_range_op(
        keys,
        revision,
        limit=0,
        want=kv.KV_WANT_COUNT,
        sort=kv.KV_SORT_KEY,
        descending=False,
        min_create_revision=0,
        max_create_revision=0,
        min_mod_revision=0,
        max_mod_revision=0,
        page=FIRST_PAGE,
    )


def revision_to_read(requested: int, newest: int, compacted_revision: int) -> int:
    """Return the revision for a read at `requested`, where 0 means the newest.

    Raises `RequestError`: KV_FUTURE_REVISION, KV_COMPACTED.
    """
    if requested == 0:
        return newest
    if requested > newest:
        raise future_revision(requested, newest)
    if requested < compacted_revision:
        raise RequestError(
            kv.KV_COMPACTED,
            f"revision {requested} was compacted away; the oldest kept is {compacted_revision}",
        )
    return requested


def namespaces_page(names: Sequence[bytes], revision: int, *, more: bool) -> kv.kv_range_ok:
    """Return the reply to KV_WANT_NAMESPACES: names as the keys of items."""
    return kv.kv_range_ok(
        revision=revision,
        items=tuple(kv.kv_item(name, b"", 0, 0, 0, 0) for name in names),
        more=more,
        next=kv.kv_page(revision, names[-1]) if more else FIRST_PAGE,
        count=0,
    )


def future_revision(requested: int, newest: int) -> RequestError:
    """Return the error for a revision that does not exist yet."""
    return RequestError(
        kv.KV_FUTURE_REVISION, f"revision {requested} does not exist yet; the newest is {newest}"
    )


def check_range(op: kv.kv_range_op) -> None:
    """Raise `RequestError` (KV_INVALID) if a range has unknown or contradictory fields."""
    if op.want not in {kv.KV_WANT_ITEMS, kv.KV_WANT_KEYS, kv.KV_WANT_COUNT}:
        raise RequestError(kv.KV_INVALID, f"unknown kind of result {op.want}; see KV_WANT_ITEMS")
    if op.sort != kv.KV_SORT_KEY:
        if op.sort not in _SORT_FIELD:
            raise RequestError(
                kv.KV_INVALID, f"a range cannot be sorted by {op.sort}; see KV_SORT_KEY"
            )
        if op.page != FIRST_PAGE:
            raise RequestError(kv.KV_INVALID, "paging requires sorting by key")
    if op.page.revision and op.revision and op.page.revision != op.revision:
        raise RequestError(
            kv.KV_INVALID,
            f"the page continues a read at revision {op.page.revision}, but "
            f"revision {op.revision} was requested",
        )


def sort_items(items: Iterable[kv.kv_item], op: kv.kv_range_op) -> list[kv.kv_item]:
    """Return items in the order of a range that is not sorted by key. Ties keep their order."""
    return sorted(items, key=attrgetter(_SORT_FIELD[op.sort]), reverse=op.descending)


def merge_items(runs: Iterable[Iterable[kv.kv_item]], op: kv.kv_range_op) -> Iterable[kv.kv_item]:
    """Merge results of `sort_items` lazily. Ties keep the order of their runs."""
    return merge(*runs, key=attrgetter(_SORT_FIELD[op.sort]), reverse=op.descending)


def has_filters(op: kv.kv_range_op) -> bool:
    """Return True if a range leaves out items because of their revisions."""
    return any(
        (op.min_create_revision, op.max_create_revision, op.min_mod_revision, op.max_mod_revision)
    )


def _filter(op: kv.kv_range_op, items: list[kv.kv_item]) -> list[kv.kv_item]:
    """Return the items whose revisions are within the limits of `op`."""
    if not has_filters(op):
        return items
    max_created, max_changed = op.max_create_revision or inf, op.max_mod_revision or inf
    return [
        item
        for item in items
        if op.min_create_revision <= item.create_revision <= max_created
        and op.min_mod_revision <= item.mod_revision <= max_changed
    ]


def _is_lock_queue(op: kv.kv_range_op, span: Bounds) -> bool:
    """Return True if `op` asks for the keys of one lock, in the order of its queue."""
    if op.sort != kv.KV_SORT_CREATE_REVISION or op.min_mod_revision or op.max_mod_revision:
        return False
    prefix = queue_prefix_of(op.keys.key)
    return bool(prefix) and span == (prefix, prefix_end(prefix))
