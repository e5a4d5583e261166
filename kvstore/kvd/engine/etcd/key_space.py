"""Keys, requests and replies of kv.x in etcd's terms.

With the prefix /kv/, the key `a` of the default namespace is etcd's key `/kv/a`, so that `etcdctl`
and our clients see the same keys. Those of other namespaces are `/kv~/NAMESPACE/KEY`. The namespace
is quoted as in a URL (RFC 3986). The keys that nodes need for themselves are below `/kv~~/`.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final, assert_never
from urllib.parse import quote_from_bytes

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.item import prefix_end
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.mvcc.command_results import RequestError, items_in
from kvstore.kvd.mvcc.keyspace import bounds
from kvstore.kvd.mvcc.ranges import (
    DEFAULT_LIMIT,
    FIRST_PAGE,
    RANGE_TOO_LARGE,
    check_range,
    has_filters,
    with_txn_limit,
)
from kvstore.lock_keys import outside_lock_keys

MAX: Final = (1 << 63) - 1
"""The highest number in etcd. No revision gets so high."""

_FILTERS: Final = (
    "min_create_revision",
    "max_create_revision",
    "min_mod_revision",
    "max_mod_revision",
)
_RELATIONS: Final = {
    kv.KV_EQUAL: pb.Compare.EQUAL,
    kv.KV_NOT_EQUAL: pb.Compare.NOT_EQUAL,
    kv.KV_LESS: pb.Compare.LESS,
    kv.KV_GREATER: pb.Compare.GREATER,
}
_TARGETS: Final = {
    kv.KV_TARGET_KEY_VERSION: (pb.Compare.VERSION, "version"),
    kv.KV_TARGET_CREATE_REVISION: (pb.Compare.CREATE, "create_revision"),
    kv.KV_TARGET_MOD_REVISION: (pb.Compare.MOD, "mod_revision"),
    kv.KV_TARGET_LEASE: (pb.Compare.LEASE, "lease"),
}


class ResultTooLargeError(NodeError):
    """The error (KV_TOO_LARGE) for a result that does not fit into a reply of kv.x."""


def to_signed(number: int) -> int:
    """Return a number of kv.x, which is unsigned, as etcd takes it: `MAX` for higher ones."""
    return min(number, MAX)


def to_lease_id(lease: int, code: int = kv.KV_LEASE_UNKNOWN) -> int:
    """Return the id of a lease. Raises `RequestError` with `code` if it is too high for etcd."""
    if lease > MAX:
        raise RequestError(code, f"this id is too high for etcd; use one up to {MAX}", lease=lease)
    return lease


def namespaces_root(prefix: str) -> bytes:
    """Return the prefix of all keys in etcd that are not in the default namespace."""
    return prefix.encode().removesuffix(b"/") + b"~/"


def internal_root(prefix: str) -> bytes:
    """Return the prefix of the keys in etcd that no client sees."""
    return prefix.encode().removesuffix(b"/") + b"~~/"


def seals_root(prefix: str) -> bytes:
    """Return the prefix of the keys that seal leases; see `unused_leases`."""
    return internal_root(prefix) + b"sealed/"


class KeySpace:
    """The keys of one namespace. `prefix` is that of the default namespace, and ends with a slash.

    All methods may raise `RequestError` (KV_INVALID).
    """

    def __init__(self, prefix: str, namespace: bytes = b"") -> None:
        self.root = prefix.encode()
        if namespace:
            name = quote_from_bytes(namespace, safe="").encode()
            self.root = namespaces_root(prefix) + name + b"/"

    def span(self, start: bytes, stop: bytes | None) -> dict[str, Any]:
        """Return the fields of a request for the keys from `start` up to `stop`, if not None."""
        if start and stop == start + b"\0":
            return {"key": self.root + start}
        end = prefix_end(self.root) if stop is None else self.root + stop
        # kv.x has no empty key, so skip a key of etcd that is only the prefix.
        return {"key": self.root + (start or b"\0"), "range_end": end}

    # ------------------------------------------------------------------ requests

    def put(self, op: kv.kv_put_op) -> pb.PutRequest:
        """Return the request for a put."""
        return pb.PutRequest(
            key=self.root + op.key,
            value=op.value,
            lease=to_lease_id(op.lease),
            prev_kv=bool(op.flags & kv.KV_PREVIOUS),
            ignore_value=bool(op.flags & kv.KV_KEEP_VALUE),
            ignore_lease=bool(op.flags & kv.KV_KEEP_LEASE),
        )

    def delete(self, op: kv.kv_delete_op) -> list[pb.RequestOp]:
        """Return the operations for a delete: up to two, because it skips the keys of locks."""
        previous = bool(op.flags & kv.KV_PREVIOUS)
        return [
            pb.RequestOp(request_delete_range={**self.span(*span), "prev_kv": previous})
            for span in outside_lock_keys(bounds(op.keys))
        ]

    def range(self, op: kv.kv_range_op, max_items: int = kv.KV_ITEMS_MAX) -> pb.RangeRequest:
        """Return the request for a page, of at most `max_items` if another one can follow."""
        check_range(op)
        start, stop = bounds(op.keys)
        after = op.page.after
        if after and op.descending:
            stop = after if stop is None else min(after, stop)
        elif after:
            start = max(after + b"\0", start)
        filters: dict[str, Any] = {name: to_signed(getattr(op, name)) for name in _FILTERS}
        request = pb.RangeRequest(
            **self.span(start, stop),
            **filters,
            revision=to_signed(op.page.revision or op.revision),
            keys_only=op.want != kv.KV_WANT_ITEMS,
        )
        if op.want == kv.KV_WANT_COUNT:
            request.count_only = not has_filters(op)  # etcd's own count ignores them
            return request
        request.limit = min(op.limit or max(max_items, DEFAULT_LIMIT), kv.KV_ITEMS_MAX)
        if op.sort == kv.KV_SORT_KEY and op.want == kv.KV_WANT_ITEMS:
            request.limit = min(request.limit, max_items)
        if op.descending or op.sort != kv.KV_SORT_KEY:
            sort_target: Any = op.sort  # the numbers of KV_SORT_KEY and the others are etcd's
            request.sort_target = sort_target
            order = pb.RangeRequest.DESCEND if op.descending else pb.RangeRequest.ASCEND
            request.sort_order = order
        return request

    def txn(self, op: kv.kv_txn_op) -> pb.TxnRequest:
        """Return the request for a transaction."""
        return pb.TxnRequest(
            compare=map(self._compare, op.compares),
            success=chain.from_iterable(map(self._operations, op.success)),
            failure=chain.from_iterable(map(self._operations, op.failure)),
        )

    def _compare(self, compare: kv.kv_compare) -> pb.Compare:
        span, relation = self.span(*bounds(compare.keys)), _RELATIONS[compare.relation]
        if compare.target == kv.KV_TARGET_VALUE:
            return pb.Compare(**span, result=relation, target=pb.Compare.VALUE, value=compare.value)
        target, name = _TARGETS[compare.target]
        operand: dict[str, Any] = {name: compare.number}
        return pb.Compare(**span, **operand, result=relation, target=target)

    def _operations(self, operation: kv.kv_operation) -> list[pb.RequestOp]:
        match operation:
            case kv.kv_operation_KV_OPERATION_PUT(put=put):
                return [pb.RequestOp(request_put=self.put(put))]
            case kv.kv_operation_KV_OPERATION_DELETE(deletion=deletion):
                return self.delete(deletion)
            case kv.kv_operation_KV_OPERATION_RANGE(range=op):
                if op.page.after and op.want != kv.KV_WANT_COUNT:  # its count would be too low
                    text = "with etcd, a transaction cannot continue a paged read; use a range call"
                    raise NodeError(kv.KV_UNSUPPORTED, text)
                return [pb.RequestOp(request_range=self.range(with_txn_limit(op)))]
            case kv.kv_operation_default():  # `check_change` has rejected it
                raise TypeError(f"unknown kind of operation {operation.kind}")
            case _:
                assert_never(operation)

    # ------------------------------------------------------------------ replies

    def item(self, pair: pb.KeyValue) -> kv.kv_item:
        """Return an item. Raises `ResultTooLargeError` if it is too large for kv.x."""
        key, value = pair.key[len(self.root) :], pair.value
        if len(value) > kv.KV_VALUE_MAX or len(key) > kv.KV_KEY_MAX:
            raise ResultTooLargeError(
                kv.KV_TOO_LARGE,
                f"the key {key[:80]!r} has {len(key)} bytes and its value of revision "
                f"{pair.mod_revision} has {len(value)}, which is more than kvd supports; read it "
                "with etcdctl",
            )
        lease = pair.lease % (1 << 64)  # other programs may choose negative ids
        return kv.kv_item(key, value, pair.create_revision, pair.mod_revision, pair.version, lease)

    def previous(self, reply: pb.PutResponse | pb.Event) -> kv.kv_item | None:
        """Return the previous item, if it was requested and existed."""
        return self.item(reply.prev_kv) if reply.HasField("prev_kv") else None

    def delete_result(self, op: kv.kv_delete_op, replies: Iterable[pb.ResponseOp]) -> kv.kv_deleted:
        """Return the result of a delete, from as many replies as it had operations."""
        count = len(outside_lock_keys(bounds(op.keys)))
        parts = [reply.response_delete_range for reply in islice(replies, count)]
        pairs = [pair for part in parts for pair in part.prev_kvs]
        if len(pairs) > kv.KV_ITEMS_MAX or sum(part.ByteSize() for part in parts) > kv.KV_REPLY_MAX:
            raise ResultTooLargeError(kv.KV_TOO_LARGE, "the deleted items do not fit in a reply")
        return kv.kv_deleted(sum(part.deleted for part in parts), tuple(map(self.item, pairs)))

    def page(self, op: kv.kv_range_op, reply: pb.RangeResponse) -> kv.kv_range_ok:
        """Return the result of a range, with only as many items as fit into a reply."""
        revision = op.page.revision or op.revision or reply.header.revision
        if op.want == kv.KV_WANT_COUNT:
            count = len(reply.kvs) if has_filters(op) else reply.count
            return kv.kv_range_ok(revision, more=False, next=FIRST_PAGE, count=count, items=())
        items = tuple(_that_fit(map(self.item, reply.kvs)))
        more = reply.more or len(items) < len(reply.kvs)
        next_page = FIRST_PAGE
        if more and op.sort == kv.KV_SORT_KEY:
            next_page = kv.kv_page(revision, items[-1].key)
        return kv.kv_range_ok(revision, more, next_page, count=0, items=items)

    def results(
        self, operations: Sequence[kv.kv_operation], replies: Iterator[pb.ResponseOp]
    ) -> tuple[kv.kv_operation_result, ...]:
        """Return the results of the operations of a transaction."""
        results = tuple(self._result(operation, replies) for operation in operations)
        items = (item for result in results for item in items_in(result))
        if sum(len(item.key) + len(item.value) for item in items) > kv.KV_REPLY_MAX:
            text = f"the transaction's result is over {kv.KV_REPLY_MAX} bytes"
            raise ResultTooLargeError(kv.KV_TOO_LARGE, text)
        return results

    def _result(
        self, operation: kv.kv_operation, replies: Iterator[pb.ResponseOp]
    ) -> kv.kv_operation_result:
        if isinstance(operation, kv.kv_operation_KV_OPERATION_DELETE):
            deleted = self.delete_result(operation.deletion, replies)
            return kv.kv_operation_result_KV_OPERATION_DELETE(deleted)
        reply = next(replies)
        if isinstance(operation, kv.kv_operation_KV_OPERATION_RANGE):
            op, page = operation.range, self.page(operation.range, reply.response_range)
            if page.more and not op.limit:
                raise ResultTooLargeError(kv.KV_TOO_LARGE, RANGE_TOO_LARGE)
            if op.want != kv.KV_WANT_COUNT:
                page = replace(page, count=reply.response_range.count)
            return kv.kv_operation_result_KV_OPERATION_RANGE(page)
        return kv.kv_operation_result_KV_OPERATION_PUT(self.previous(reply.response_put))


def _that_fit(items: Iterable[kv.kv_item]) -> Iterable[kv.kv_item]:
    """Yield the first item, and as many more as fit into a reply."""
    size = 0
    for item in items:
        item_size = len(item.key) + len(item.value)
        if size and size + item_size > kv.KV_REPLY_MAX:
            return
        size += item_size
        yield item
