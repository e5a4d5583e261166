"""The calls of etcd's service KV that make one change: puts, deletes and compaction."""

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.api.etcd_compat.callers import ApiRequestContext
from kvstore.kvd.api.etcd_compat.translation import (
    add_items,
    delete_op,
    error_for_code,
    fill_header,
    fill_item,
    header,
    put_op,
)
from kvstore.kvd.service import procedures
from kvstore.kvd.service.in_process_calls import HEADER


async def put(request: pb.PutRequest, context: ApiRequestContext) -> pb.PutResponse:
    """Put a key."""
    arg = kv.kv_put_args(HEADER, kv.KV_WAIT_QUORUM, put_op(request))
    reply = await context.call(procedures.PUT, arg)
    ok = reply.result.ok
    response = pb.PutResponse()
    fill_header(response.header, reply.header, ok.commit.revision)
    if ok.previous is not None:
        fill_item(response.prev_kv, ok.previous)
    return response


async def delete(
    request: pb.DeleteRangeRequest, context: ApiRequestContext
) -> pb.DeleteRangeResponse:
    """Delete a range."""
    arg = kv.kv_delete_args(HEADER, kv.KV_WAIT_QUORUM, delete_op(request))
    reply = await context.call(procedures.DELETE, arg, kv.KV_TOO_LARGE)
    if reply.result.code == kv.KV_TOO_LARGE:
        text = f"{reply.result.error.message}, or use kvctl del, which deletes in steps"
        raise error_for_code(kv.KV_TOO_LARGE, text)
    ok = reply.result.ok
    response = pb.DeleteRangeResponse(deleted=ok.deleted.count)
    fill_header(response.header, reply.header, ok.commit.revision or ok.seen_revision)
    add_items(response.prev_kvs, ok.deleted.previous)
    return response


async def compact(
    request: pb.CompactionRequest, context: ApiRequestContext
) -> pb.CompactionResponse:
    """Discard the history before the revision in the request."""
    await context.catch_up()
    if request.revision <= context.service.engine.state_machine.compacted_revision:
        raise error_for_code(kv.KV_COMPACTED)
    arg = kv.kv_compact_args(HEADER, request.revision)
    reply = await context.call(procedures.COMPACT, arg)
    return pb.CompactionResponse(header=header(reply.header))
