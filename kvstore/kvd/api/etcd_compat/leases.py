"""The calls of etcd's API for leases."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from kvstore._generated import kv
from kvstore.item import LEASE_OF_KEYS, to_int64
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.api.etcd_compat.callers import ApiRequestContext
from kvstore.kvd.api.etcd_compat.streams import ResponseStream
from kvstore.kvd.api.etcd_compat.translation import (
    ApiError,
    GrpcCode,
    error_for_code,
    header,
    lease_id,
)
from kvstore.kvd.service import procedures
from kvstore.kvd.service.in_process_calls import HEADER

_MIN_TTL: Final = 2
_MAX_TTL: Final = 9_000_000_000
"""Limits of a lease's TTL in seconds, as in etcd."""

MAX_RENEWALS: Final = 128
"""Maximum number of renewals on one stream that have started, but are not answered yet."""

_ENTRY_SIZE: Final = 64
"""Bytes that a lease or a key takes in a list, while its response is built."""

_LEADER_CHECK_INTERVAL: Final = 1.0
"""Seconds between checks whether a stream must end for lack of a leader."""


async def grant(request: pb.LeaseGrantRequest, context: ApiRequestContext) -> pb.LeaseGrantResponse:
    """Create a lease."""
    if request.TTL > _MAX_TTL:
        raise ApiError(GrpcCode.OUT_OF_RANGE, "etcdserver: too large lease TTL")
    if request.ID >= LEASE_OF_KEYS:  # such a lease would end with its last key
        text = f"etcdserver: lease ids from {LEASE_OF_KEYS} on are reserved; use another"
        raise ApiError(GrpcCode.INVALID_ARGUMENT, text)
    ttl_ms = max(request.TTL, _MIN_TTL) * 1000
    arg = kv.kv_lease_grant_args(HEADER, ttl_ms, lease_id(request.ID))
    reply = await context.call(procedures.LEASE_GRANT, arg)
    ok = reply.result.ok
    return pb.LeaseGrantResponse(
        header=header(reply.header), ID=to_int64(ok.lease), TTL=_seconds(ok.ttl_ms)
    )


async def revoke(
    request: pb.LeaseRevokeRequest, context: ApiRequestContext
) -> pb.LeaseRevokeResponse:
    """Revoke a lease, and delete its keys."""
    arg = kv.kv_lease_revoke_args(HEADER, lease_id(request.ID))
    reply = await context.call(procedures.LEASE_REVOKE, arg)
    return pb.LeaseRevokeResponse(header=header(reply.header, reply.result.ok.commit.revision))


async def keep_alive(
    requests: AsyncIterator[pb.LeaseKeepAliveRequest],
    responses: ResponseStream,
    context: ApiRequestContext,
) -> None:
    """Renew leases, and send the responses in the order of the requests. Raises `ApiError`.

    A renewal does not wait for those before it, so they share a sync of the log.
    """
    slots = asyncio.Semaphore(MAX_RENEWALS)
    is_answered = asyncio.Event()  # for the latest request
    is_answered.set()

    async def answer(
        request: pb.LeaseKeepAliveRequest, is_due: asyncio.Event, is_answered: asyncio.Event
    ) -> None:
        response = await _renew(request, context.fork(is_repeatable=True))
        await is_due.wait()
        responses.send(response.SerializeToString())
        is_answered.set()
        slots.release()

    if context.needs_leader:
        context.spawn(_fail_without_leader(context))
    try:
        async for request in requests:
            context.check_token()
            await context.request.drain()
            await slots.acquire()
            is_due, is_answered = is_answered, asyncio.Event()
            await context.spawn_call(partial(answer, request, is_due, is_answered))
    except ApiError:
        await is_answered.wait()  # the error comes after the responses
        raise
    await is_answered.wait()


async def _fail_without_leader(context: ApiRequestContext) -> None:
    """Raise `ApiError` when no leader is in sight."""
    while True:
        await asyncio.sleep(_LEADER_CHECK_INTERVAL)
        if context.service.is_leaderless:
            raise error_for_code(kv.KV_NO_QUORUM)


async def _renew(
    request: pb.LeaseKeepAliveRequest, context: ApiRequestContext
) -> pb.LeaseKeepAliveResponse:
    """Renew a lease. For an unknown lease, return a TTL of 0 and no error, as etcd does."""
    arg = kv.kv_lease_keepalive_args(HEADER, lease_id(request.ID))
    reply = await context.call(procedures.LEASE_KEEPALIVE, arg, kv.KV_LEASE_UNKNOWN)
    is_known = reply.result.code == kv.KV_OK
    ttl = _seconds(reply.result.ok.ttl_ms) if is_known else 0
    return pb.LeaseKeepAliveResponse(header=header(reply.header), ID=request.ID, TTL=ttl)


async def time_to_live(
    request: pb.LeaseTimeToLiveRequest, context: ApiRequestContext
) -> pb.LeaseTimeToLiveResponse:
    """Return the remaining time of a lease, and its keys."""
    keys: list[bytes] = []
    while True:
        last_key = keys[-1] if keys else b""
        arg = kv.kv_lease_ttl_args(HEADER, lease_id(request.ID), request.keys, last_key)
        reply = await context.call(procedures.LEASE_TTL, arg, kv.KV_LEASE_UNKNOWN)
        if reply.result.code != kv.KV_OK:
            return pb.LeaseTimeToLiveResponse(header=header(reply.header), ID=request.ID, TTL=-1)
        ok = reply.result.ok
        await context.request.quota.reserve(sum(len(key.key) + _ENTRY_SIZE for key in ok.keys))
        keys += (key.key for key in ok.keys)
        if not ok.more:
            return pb.LeaseTimeToLiveResponse(
                header=header(reply.header),
                ID=request.ID,
                TTL=ok.ttl_ms // 1000,
                grantedTTL=_seconds(ok.granted_ttl_ms),
                keys=keys,
            )


async def leases(_: pb.LeaseLeasesRequest, context: ApiRequestContext) -> pb.LeaseLeasesResponse:
    """Return the ids of all leases."""
    lease_ids: list[int] = []
    while True:
        arg = kv.kv_lease_list_args(HEADER, lease_ids[-1] if lease_ids else 0)
        reply = await context.call(procedures.LEASE_LIST, arg)
        ok = reply.result.ok
        await context.request.quota.reserve(len(ok.leases) * _ENTRY_SIZE)
        lease_ids += (lease.lease for lease in ok.leases)
        if not ok.more:
            return pb.LeaseLeasesResponse(
                header=header(reply.header),
                leases=[pb.LeaseStatus(ID=to_int64(lease)) for lease in lease_ids],
            )


def _seconds(ms: int) -> int:
    """Convert milliseconds to seconds, rounded up."""
    return -(-ms // 1000)
