"""etcd's call Range. It returns all items at once, so it reads them from the store page by page.

Each page is packed at once, and other work runs between the pages.
"""

import asyncio
from collections.abc import Sequence
from itertools import islice
from typing import Any, Final

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.api.etcd_compat.callers import ApiRequestContext
from kvstore.kvd.api.etcd_compat.translation import (
    MAX_RESPONSE,
    ApiError,
    GrpcCode,
    PackedMessage,
    add_items,
    error_for_code,
    fill_header,
    fill_item,
    key_range,
    packed_size,
    range_op,
    sorts_first_keys,
)
from kvstore.kvd.mvcc.ranges import count_op, has_filters, merge_items, sort_items
from kvstore.kvd.service import procedures
from kvstore.kvd.service.in_process_calls import HEADER
from rpcgen_py.lowlevel import SMALL_CALL

PAGE_ITEMS: Final = 1000
"""Maximum number of items that are read, sorted or packed in one step."""

_SERIALIZABLE: Final = replace(HEADER, consistency=kv.KV_SERIALIZABLE)
"""The header of a call that reads the state of this node, without asking the leader."""

_ATTEMPTS: Final = 3
"""Maximum attempts to read the newest state if compactions keep overtaking the read."""

_HELD_ITEM_SIZE: Final = 128
"""Bytes that an item takes while it waits to be sorted. Its key and value are the store's."""


class _CompactedError(Exception):
    """The revision of a range has been compacted, maybe between two of its pages."""


async def read_range(
    request: pb.RangeRequest, context: ApiRequestContext
) -> pb.RangeResponse | PackedMessage:
    """Return the items of a range."""
    call_header = HEADER
    if request.serializable:
        call_header = _SERIALIZABLE
        await context.catch_up_with_forwarded()
    if _is_get(request):
        return await _get(request, call_header, context)
    for _ in range(1 if request.revision > 0 else _ATTEMPTS):
        try:
            return await _RangeReader(request, call_header, context).read()
        except _CompactedError:
            continue
    raise error_for_code(kv.KV_COMPACTED)


def _is_get(request: pb.RangeRequest) -> bool:
    """Return whether a request asks for one whole item. A limit makes no difference then."""
    return not (
        request.range_end
        or request.count_only
        or request.keys_only
        or request.sort_target
        or request.sort_order
        or request.min_create_revision
        or request.max_create_revision
        or request.min_mod_revision
        or request.max_mod_revision
    )


async def _get(
    request: pb.RangeRequest, call_header: kv.kv_request_header, context: ApiRequestContext
) -> pb.RangeResponse:
    arg = kv.kv_get_args(call_header, key_range(request.key, b"").key, max(request.revision, 0))
    reply = await context.call(procedures.GET, arg, kv.KV_NOT_FOUND)
    response = pb.RangeResponse()
    fill_header(response.header, reply.header)  # the reply has the revision at which it was read
    if reply.result.code == kv.KV_OK:
        item = reply.result.item
        if len(item.value) > SMALL_CALL:
            await context.request.quota.reserve(len(item.value))
        fill_item(response.kvs.add(), item)
        response.count = 1
    return response


class _RangeReader:
    """The read of a range at one revision. Its methods raise `_CompactedError`."""

    def __init__(
        self,
        request: pb.RangeRequest,
        call_header: kv.kv_request_header,
        context: ApiRequestContext,
    ) -> None:
        self._request = request
        self._call_header = call_header
        self._context = context
        self._op = range_op(request)
        self._limit = max(request.limit, 0)
        self._reply: Any = None
        """The reply with the latest page."""
        self._read_count = 0
        self._parts: list[bytes] = []
        self._packed_size = 0

    async def read(self) -> PackedMessage:
        """Return the response."""
        op = self._op
        more = await (self._pack_by_key() if op.sort == kv.KV_SORT_KEY else self._pack_sorted())
        ok: kv.kv_range_ok = self._reply.result.ok
        first, last = pb.RangeResponse(), pb.RangeResponse(more=more)
        # A client may start a watch after this revision, and must not miss a change. For a read at
        # an old revision, report the newest one (0).
        fill_header(first.header, self._reply.header, 0 if op.revision else ok.revision)
        if more or has_filters(op):  # etcd counts the whole range
            last.count = (await self._call(count_op(op.keys, ok.revision))).result.ok.count
        else:
            last.count = ok.count or self._read_count
        parts = [first.SerializeToString(), *self._parts, last.SerializeToString()]
        return PackedMessage(pb.RangeResponse, parts)

    async def _pack_by_key(self) -> bool:
        """Pack the items in the order of their keys. Return True if there are more."""
        while (items := await self._next_page(self._op, self._limit)) is not None:
            if not await self._pack(items):
                if self._limit:
                    return True  # the page ends early
                raise _too_large_error()
        return bool(self._reply.result.ok.more)

    async def _pack_sorted(self) -> bool:
        """Pack the items in another order, for which the store has no pages. See `_pack_by_key`."""
        op, limit = self._op, self._limit
        needs_values = op.sort == kv.KV_SORT_VALUE and op.want == kv.KV_WANT_KEYS
        want = kv.KV_WANT_ITEMS if needs_values else op.want
        page_op = replace(op, want=want, sort=kv.KV_SORT_KEY, descending=False)
        max_items = limit + 1 if sorts_first_keys(self._request) else 0
        runs: list[list[kv.kv_item]] = []
        count = size = reserved_count = 0
        while (items := await self._next_page(page_op, max_items)) is not None:
            runs.append(sort_items(items, op))
            count, size = count + len(items), size + packed_size(items)
            if count > reserved_count:
                await self._context.request.quota.reserve(
                    (count - reserved_count) * _HELD_ITEM_SIZE
                )
                reserved_count = count
            if 0 < 2 * limit < count:  # the others cannot be among the first
                first_items, size = await self._merge(runs, limit)
                runs, count = [first_items], limit
            if size > MAX_RESPONSE:
                raise _too_large_error()
        items, _ = await self._merge(runs, limit or count)
        await self._pack_in_steps(items, without_values=needs_values)
        return 0 < limit < self._read_count

    async def _merge(
        self, runs: list[list[kv.kv_item]], count: int
    ) -> tuple[list[kv.kv_item], int]:
        """Return the first `count` items of sorted lists, and their size."""
        merged = islice(merge_items(runs, self._op), count)
        items: list[kv.kv_item] = []
        size = 0
        while part := list(islice(merged, PAGE_ITEMS)):
            items += part
            size += packed_size(part)
            await asyncio.sleep(0)
        return items, size

    async def _pack_in_steps(self, items: Sequence[kv.kv_item], *, without_values: bool) -> None:
        for start in range(0, len(items), PAGE_ITEMS):
            part = items[start : start + PAGE_ITEMS]
            await self._pack([replace(i, value=b"") for i in part] if without_values else part)
            await asyncio.sleep(0)

    async def _pack(self, items: Sequence[kv.kv_item]) -> bool:
        """Add items to the response. Return False if they do not fit."""
        size = packed_size(items)
        if self._packed_size + size > MAX_RESPONSE:
            return False
        await self._context.request.quota.reserve(size)
        part = pb.RangeResponse()
        add_items(part.kvs, items)
        self._parts.append(part.SerializeToString())
        self._packed_size += size
        return True

    async def _next_page(self, op: kv.kv_range_op, max_items: int) -> Sequence[kv.kv_item] | None:
        """Return the next items by key, or None after the last one or `max_items` (0: no limit)."""
        page = op.page
        if self._reply is not None:
            if not self._reply.result.ok.more or 0 < max_items <= self._read_count:
                return None
            page = self._reply.result.ok.next
            await asyncio.sleep(0)
        limit = min(max_items - self._read_count, PAGE_ITEMS) if max_items else PAGE_ITEMS
        self._reply = await self._call(replace(op, limit=limit, page=page))
        items: Sequence[kv.kv_item] = self._reply.result.ok.items
        self._read_count += len(items)
        return items

    async def _call(self, op: kv.kv_range_op) -> Any:
        context = self._context
        arg = kv.kv_range_args(self._call_header, op)
        reply = await context.call(procedures.RANGE, arg, kv.KV_COMPACTED)
        if reply.result.code == kv.KV_COMPACTED:
            raise _CompactedError
        self._call_header = _SERIALIZABLE  # this node has the revision now
        return reply


def _too_large_error() -> ApiError:
    text = f"kvd: the response has more than {MAX_RESPONSE} bytes; read it in pages, by key"
    return ApiError(GrpcCode.RESOURCE_EXHAUSTED, text)
