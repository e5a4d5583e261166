"""The errors that kvd may give instead of etcd's answer.

An error counts only if the table in docs/store/etcd-api.md has its text, and if the request has the
cause that the table names. So no error can excuse an ordinary request.
"""

import re
from collections.abc import Callable, Iterator
from functools import cache
from typing import Any

from kvstore._generated import kv
from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.mvcc.command_results import LEASE_KEYS_MAX
from tests.kvstore.cluster import ROOT
from tests.kvstore.kvd.api.etcd_compat.against_etcd.requests import Request

AskEtcd = Callable[[Request], Any]
"""A function that returns etcd's answer. Causes use it only to read."""

_ITEM_OVERHEAD = 64
"""Upper bound on the bytes that an item takes in a reply, besides its key and value."""

_MAX_NESTED_PARTS = 512


@cache
def documented_errors() -> list[str]:
    """Return the texts in the column "error" of the table."""
    page = (ROOT / "docs/store/etcd-api.md").read_text()
    table = page.partition("| request | error | what to do |\n")[2].partition("\n\n")[0]
    rows = table.splitlines()[1:]
    return [text for row in rows for text in re.findall(r"`(.+?)`", row.split(" | ")[1])]


def listed_refusal(error_message: str, request: Any, ask_etcd: AskEtcd) -> str:
    """Return the text of the table that allows this error for this request, or ""."""
    texts = (text for text in documented_errors() if text in error_message and text in CAUSES)
    return next((text for text in texts if CAUSES[text](request, ask_etcd)), "")


def _parts(message: Any) -> Iterator[Any]:
    """Yield a message and all messages within it."""
    yield message
    for field, value in message.ListFields():
        if field.message_type:
            for part in value if field.is_repeated else [value]:
                yield from _parts(part)


def _parts_of_type[T](message: Any, part_type: type[T]) -> list[T]:
    return [part for part in _parts(message) if isinstance(part, part_type)]


def _is_nested(request: Any) -> bool:
    return len(_parts_of_type(request, pb.TxnRequest)) > 1


# ---------------------------------------------------------------------- causes in the request


def _has_unknown_enum(request: Any, _: AskEtcd) -> bool:
    return any(
        field.enum_type and not field.is_repeated and value not in field.enum_type.values_by_number
        for part in _parts(request)
        for field, value in part.ListFields()
    )


def _is_too_large(request: Any, _: AskEtcd) -> bool:
    limits = {"key": kv.KV_KEY_MAX, "range_end": kv.KV_KEY_MAX, "value": kv.KV_VALUE_MAX}
    return request.ByteSize() > kv.KV_REQUEST_MAX or any(
        len(getattr(part, name, b"")) > limit
        for part in _parts(request)
        for name, limit in limits.items()
    )


def _changes_lock_key(request: Any, _: AskEtcd) -> bool:
    keys = [put.key for put in _parts_of_type(request, pb.PutRequest)]
    keys += [delete.key for delete in _deletes(request)]
    return any(key.startswith(b"__lock/") for key in keys)


def _compares_range_when_nested(request: Any, _: AskEtcd) -> bool:
    return _is_nested(request) and any(
        compare.range_end for compare in _parts_of_type(request, pb.Compare)
    )


def _is_long_and_nested(request: Any, _: AskEtcd) -> bool:
    compares = _parts_of_type(request, pb.Compare)
    operations = _parts_of_type(request, pb.RequestOp)
    return _is_nested(request) and (
        len(compares) + len(operations) > _MAX_NESTED_PARTS
        or len({compare.key for compare in compares}) > kv.KV_TXN_MAX
        or _max_operations(request) > kv.KV_TXN_MAX
    )


def _max_operations(txn: pb.TxnRequest) -> int:
    """Return the largest number of ranges, puts and deletes that a transaction can run."""
    return max(
        sum(_max_operations(op.request_txn) if op.HasField("request_txn") else 1 for op in branch)
        for branch in (txn.success, txn.failure)
    )


def _sorts_without_order_in_txn(request: Any, _: AskEtcd) -> bool:
    return isinstance(request, pb.TxnRequest) and any(
        part.sort_target and part.limit > 0 and not part.sort_order
        for part in _parts_of_type(request, pb.RangeRequest)
    )


def _reads_negative_revision_in_txn(request: Any, _: AskEtcd) -> bool:
    ranges = _parts_of_type(request, pb.RangeRequest)
    return isinstance(request, pb.TxnRequest) and any(part.revision < 0 for part in ranges)


def _puts_deleted_key(request: Any, _: AskEtcd) -> bool:
    """Return True for the conflicts that etcd overlooks: with an open end, or an inner delete."""
    return any(
        delete.key <= put.key
        and (delete.range_end == b"\0" or put.key < (delete.range_end or delete.key + b"\0"))
        for txn in _parts_of_type(request, pb.TxnRequest)
        for branch in (txn.success, txn.failure)
        for deleting_op in branch
        for delete in _deletes(deleting_op)
        if delete.range_end == b"\0" or deleting_op.HasField("request_txn")
        for putting_op in branch
        if putting_op is not deleting_op
        for put in _parts_of_type(putting_op, pb.PutRequest)
    )


def _deletes(message: Any) -> list[pb.DeleteRangeRequest]:
    return _parts_of_type(message, pb.DeleteRangeRequest)


def _chooses_reserved_lease(request: Any, _: AskEtcd) -> bool:
    return isinstance(request, pb.LeaseGrantRequest) and request.ID >= LEASE_OF_KEYS


def _compacts_nothing(request: Any, _: AskEtcd) -> bool:
    return isinstance(request, pb.CompactionRequest) and request.revision == 0


# ---------------------------------------------------------------------- causes in the data


def _items_met(request: Any, ask_etcd: AskEtcd) -> list[Any]:
    """Return the items that each part of a change or transaction may read."""
    if isinstance(request, pb.RangeRequest):
        return []
    items: list[Any] = _parts_of_type(request, pb.PutRequest)
    for part in _parts(request):
        if getattr(part, "key", b""):
            end, revision = getattr(part, "range_end", b""), getattr(part, "revision", 0)
            read = pb.RangeRequest(key=part.key, range_end=end, revision=revision)
            items += getattr(ask_etcd(Request("KV/Range", read)), "kvs", ())
    return items


def _meets_many_keys(request: Any, ask_etcd: AskEtcd) -> bool:
    count = len(_items_met(request, ask_etcd))
    if isinstance(request, pb.TxnRequest):
        ranges = _parts_of_type(request, pb.RangeRequest)
        count += sum(2 * _max_count_since(part, ask_etcd) for part in ranges if part.revision > 0)
    return count > kv.KV_CHANGE_KEYS_MAX


def _max_count_since(request: pb.RangeRequest, ask_etcd: AskEtcd) -> int:
    """Return the largest number of keys that a range has had since its revision."""

    def count_at(revision: int) -> Any:
        key, end = request.key, request.range_end
        count = pb.RangeRequest(key=key, range_end=end, revision=revision, count_only=True)
        return ask_etcd(Request("KV/Range", count))

    responses = map(count_at, range(request.revision, count_at(0).header.revision + 1))
    return max((r.count for r in responses if isinstance(r, pb.RangeResponse)), default=0)


def _meets_many_bytes(request: Any, ask_etcd: AskEtcd) -> bool:
    items = _items_met(request, ask_etcd)
    size = sum(len(item.key) + len(item.value) + _ITEM_OVERHEAD for item in items)
    return size > kv.KV_REPLY_MAX or len(items) > kv.KV_ITEMS_MAX


def _fills_lease(request: Any, ask_etcd: AskEtcd) -> bool:
    leases = [put.lease for put in _parts_of_type(request, pb.PutRequest) if put.lease]
    for lease in set(leases):
        read = Request("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease, keys=True))
        if len(ask_etcd(read).keys) + leases.count(lease) > LEASE_KEYS_MAX:
            return True
    return False


CAUSES: dict[str, Callable[[Any, AskEtcd], bool]] = {
    "request is too large": _is_too_large,
    "the write reads more than 10000 keys": _meets_many_keys,
    "do not fit into a reply": _meets_many_bytes,
    "does not fit into a reply": _meets_many_bytes,
    "result would be over": _meets_many_bytes,
    "can compare only single keys": _compares_range_when_nested,
    "too many operations": _is_long_and_nested,
    "duplicate key given": _puts_deleted_key,
    "needs a sort order": _sorts_without_order_in_txn,
    "cannot be negative": _reads_negative_revision_in_txn,
    "unknown enum value": _has_unknown_enum,
    "are reserved for locks": _changes_lock_key,
    "lease ids from": _chooses_reserved_lease,
    "already has 10000 keys": _fills_lease,
    "has been compacted": _compacts_nothing,
}
"""The check for the cause of each error that random requests can reach."""
