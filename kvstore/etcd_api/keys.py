"""The calls of etcd's service KV, except for transactions: ranges, puts, deletes and compaction."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from kvstore._generated import etcd_pb2 as pb
from kvstore._generated import kv
from kvstore.etcd_api.translation import (
    MAX_RESPONSE,
    ApiError,
    GrpcCode,
    delete_op,
    error_for_code,
    header,
    key_value,
    put_op,
    range_op,
    sorts_first_keys,
)
from kvstore.mvcc.command_results import items_size
from kvstore.mvcc.ranges import count_op, has_filters, sort_items
from kvstore.service.in_process_calls import HEADER

if TYPE_CHECKING:
    from kvstore.etcd_api.callers import ApiRequestContext

_SERIALIZABLE: Final = replace(HEADER, consistency=kv.KV_SERIALIZABLE)
"""The header of a call that reads the state of this node, without asking the leader."""

_ATTEMPTS: Final = 3
"""Maximum attempts to read the newest state if compactions keep overtaking the read."""


class _CompactedError(Exception):
    """The revision of a range has been compacted, maybe between two of its pages."""


async def read_range(request: pb.RangeRequest, context: ApiRequestContext) -> pb.RangeResponse:
    """Return all items of a range, as etcd does, even if the store needs several pages."""
    if request.serializable:
        await context.catch_up_with_forwarded()
    for _ in range(1 if request.revision > 0 else _ATTEMPTS):
        try:
            return await _read_pages(request, context)
        except _CompactedError:
            continue
    raise error_for_code(kv.KV_COMPACTED)


async def _read_pages(request: pb.RangeRequest, context: ApiRequestContext) -> pb.RangeResponse:
    """Read a range at one revision. Raises `_CompactedError`."""
    op, limit = range_op(request), max(request.limit, 0)
    is_sorted_by_key = op.sort == kv.KV_SORT_KEY
    page_op, max_items = op, limit
    if not is_sorted_by_key:  # the store has pages only in the order of keys
        needs_values = op.sort == kv.KV_SORT_VALUE and op.want == kv.KV_WANT_KEYS
        want = kv.KV_WANT_ITEMS if needs_values else op.want
        page_op = replace(op, want=want, sort=kv.KV_SORT_KEY, descending=False)
        max_items = limit + 1 if sorts_first_keys(request) else 0
    call_header = _SERIALIZABLE if request.serializable else HEADER
    items: list[kv.kv_item] = []
    size = reserved = 0
    while True:
        page_op = replace(page_op, limit=min(max(max_items - len(items), 0), kv.KV_ITEMS_MAX))
        reply = await _call_range(call_header, page_op, context)
        ok: kv.kv_range_ok = reply.result.ok
        size += items_size(ok.items)
        if size > MAX_RESPONSE and is_sorted_by_key and limit:
            more = True  # the page ends early
            break
        items += ok.items
        more = ok.more
        if not is_sorted_by_key and limit and len(items) > 2 * limit + 1:
            items = sort_items(items, op)[: limit + 1]  # the others cannot be among the first
            size = items_size(items)
        if size > MAX_RESPONSE:
            text = f"kvd: the response has more than {MAX_RESPONSE} bytes; read it in pages, by key"
            raise ApiError(GrpcCode.RESOURCE_EXHAUSTED, text)
        await context.reserve(max(size - reserved, 0))
        reserved = max(size, reserved)
        if not more or 0 < max_items <= len(items):
            break
        # This node has the revision now.
        call_header, page_op = _SERIALIZABLE, replace(page_op, page=ok.next)
    if not is_sorted_by_key:
        more = 0 < limit < len(items)
        items = sort_items(items, op)[: limit or None]
    count = ok.count or len(items)
    if more or has_filters(op):  # etcd counts the whole range
        count_reply = await _call_range(_SERIALIZABLE, count_op(op.keys, ok.revision), context)
        count = count_reply.result.ok.count
    if page_op.want != op.want:
        items = [replace(item, value=b"") for item in items]
    return pb.RangeResponse(
        # A client may start a watch after this revision, and must not miss a change. For a read at
        # an old revision, report the newest one (0).
        header=header(reply.header, revision=0 if op.revision else ok.revision),
        kvs=map(key_value, items),
        more=more,
        count=count,
    )


async def _call_range(
    call_header: kv.kv_request_header, op: kv.kv_range_op, context: ApiRequestContext
) -> Any:
    arg = kv.kv_range_args(call_header, op)
    reply = await context.call(context.service.KV_RANGE, arg, kv.KV_COMPACTED)
    if reply.result.code == kv.KV_COMPACTED:
        raise _CompactedError
    return reply


async def put(request: pb.PutRequest, context: ApiRequestContext) -> pb.PutResponse:
    """Put a key."""
    arg = kv.kv_put_args(HEADER, kv.KV_WAIT_QUORUM, put_op(request))
    reply = await context.call(context.service.KV_PUT, arg)
    ok = reply.result.ok
    previous = None if ok.previous is None else key_value(ok.previous)
    return pb.PutResponse(header=header(reply.header, ok.commit.revision), prev_kv=previous)


async def delete(
    request: pb.DeleteRangeRequest, context: ApiRequestContext
) -> pb.DeleteRangeResponse:
    """Delete a range."""
    arg = kv.kv_delete_args(HEADER, kv.KV_WAIT_QUORUM, delete_op(request))
    reply = await context.call(context.service.KV_DELETE, arg, kv.KV_TOO_LARGE)
    if reply.result.code == kv.KV_TOO_LARGE:
        text = f"{reply.result.error.message}, or use kvctl del, which deletes in steps"
        raise error_for_code(kv.KV_TOO_LARGE, text)
    ok = reply.result.ok
    return pb.DeleteRangeResponse(
        header=header(reply.header, ok.commit.revision or ok.seen_revision),
        deleted=ok.deleted.count,
        prev_kvs=map(key_value, ok.deleted.previous),
    )


async def compact(
    request: pb.CompactionRequest, context: ApiRequestContext
) -> pb.CompactionResponse:
    """Discard the history before the revision in the request."""
    await context.catch_up()
    if request.revision <= context.service.node.state_machine.compacted_revision:
        raise error_for_code(kv.KV_COMPACTED)
    arg = kv.kv_compact_args(HEADER, request.revision)
    reply = await context.call(context.service.KV_COMPACT, arg)
    return pb.CompactionResponse(header=header(reply.header))
