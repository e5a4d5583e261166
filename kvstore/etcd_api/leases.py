"""The calls of etcd's API for leases."""

from __future__ import annotations

import asyncio
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kvstore._generated import etcd_pb2 as pb
from kvstore._generated import kv
from kvstore.etcd_api.translation import (
    ApiError,
    GrpcCode,
    error_for_code,
    header,
    lease_id,
)
from kvstore.item import to_int64
from kvstore.service.in_process_calls import HEADER

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from kvstore.etcd_api.callers import ApiRequestContext

T = TypeVar("T")

_MIN_TTL: Final = 2
_MAX_TTL: Final = 9_000_000_000
"""Limits of a lease's TTL in seconds, as in etcd."""

MAX_RENEWALS: Final = 128
"""Maximum number of renewals on one stream that have started, but are not answered yet."""

_LEADER_CHECK_INTERVAL: Final = 1.0
"""Seconds between checks whether an idle stream must end for lack of a leader."""


async def grant(request: pb.LeaseGrantRequest, context: ApiRequestContext) -> pb.LeaseGrantResponse:
    """Create a lease."""
    if request.TTL > _MAX_TTL:
        raise ApiError(GrpcCode.OUT_OF_RANGE, "etcdserver: too large lease TTL")
    if request.ID >= kv.KV_LEASE_OF_KEYS:  # such a lease would end with its last key
        text = f"etcdserver: lease ids from {kv.KV_LEASE_OF_KEYS} on are reserved; use another"
        raise ApiError(GrpcCode.INVALID_ARGUMENT, text)
    ttl_ms = max(request.TTL, _MIN_TTL) * 1000
    arg = kv.kv_lease_grant_args(HEADER, ttl_ms, lease_id(request.ID))
    reply = await context.call(context.service.KV_LEASE_GRANT, arg)
    ok = reply.result.ok
    return pb.LeaseGrantResponse(
        header=header(reply.header), ID=to_int64(ok.lease), TTL=_seconds(ok.ttl_ms)
    )


async def revoke(
    request: pb.LeaseRevokeRequest, context: ApiRequestContext
) -> pb.LeaseRevokeResponse:
    """Revoke a lease, and delete its keys."""
    arg = kv.kv_lease_revoke_args(HEADER, lease_id(request.ID))
    reply = await context.call(context.service.KV_LEASE_REVOKE, arg)
    return pb.LeaseRevokeResponse(header=header(reply.header, reply.result.ok.commit.revision))


async def keep_alive(
    requests: AsyncGenerator[pb.LeaseKeepAliveRequest, None], context: ApiRequestContext
) -> AsyncGenerator[pb.LeaseKeepAliveResponse, None]:
    """Renew leases, and yield the responses in the order of the requests. Raises `ApiError`.

    A renewal does not wait for those before it, so they share a sync of the log.
    """
    renewals: asyncio.Queue[asyncio.Task[pb.LeaseKeepAliveResponse] | None] = asyncio.Queue()
    slots = asyncio.Semaphore(MAX_RENEWALS)

    async def start_renewals() -> None:
        try:
            async with aclosing(requests):
                async for request in requests:
                    await slots.acquire()
                    renewals.put_nowait(
                        asyncio.create_task(_renew(request, context.fork(is_repeatable=True)))
                    )
        finally:
            renewals.put_nowait(None)

    reader = asyncio.create_task(start_renewals())
    try:
        while renewal := await _next_renewal(renewals, context):
            yield await renewal
            slots.release()
        await reader  # raises the error that has ended the requests
    finally:
        _abandon(reader)
        while not renewals.empty():
            if renewal := renewals.get_nowait():
                _abandon(renewal)


async def _next_renewal(renewals: asyncio.Queue[T], context: ApiRequestContext) -> T:
    """Wait for a renewal. Raises `ApiError` if the client needs a leader, and none is in sight."""
    while True:
        with suppress(TimeoutError):
            async with asyncio.timeout(_LEADER_CHECK_INTERVAL if context.needs_leader else None):
                return await renewals.get()
        if context.service.node.is_leaderless:
            raise error_for_code(kv.KV_NO_QUORUM)


def _abandon(task: asyncio.Task[Any]) -> None:
    """Cancel a task, and keep asyncio from logging its error as never retrieved."""
    task.cancel()
    task.add_done_callback(lambda _: task.cancelled() or task.exception())


async def _renew(
    request: pb.LeaseKeepAliveRequest, context: ApiRequestContext
) -> pb.LeaseKeepAliveResponse:
    """Renew a lease. For an unknown lease, return a TTL of 0 and no error, as etcd does."""
    arg = kv.kv_lease_keepalive_args(HEADER, lease_id(request.ID))
    reply = await context.call(context.service.KV_LEASE_KEEPALIVE, arg, kv.KV_LEASE_UNKNOWN)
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
        reply = await context.call(context.service.KV_LEASE_TTL, arg, kv.KV_LEASE_UNKNOWN)
        if reply.result.code != kv.KV_OK:
            return pb.LeaseTimeToLiveResponse(header=header(reply.header), ID=request.ID, TTL=-1)
        ok = reply.result.ok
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
        reply = await context.call(context.service.KV_LEASE_LIST, arg)
        ok = reply.result.ok
        lease_ids += (lease.lease for lease in ok.leases)
        if not ok.more:
            return pb.LeaseLeasesResponse(
                header=header(reply.header),
                leases=[pb.LeaseStatus(ID=to_int64(lease)) for lease in lease_ids],
            )


def _seconds(ms: int) -> int:
    """Convert milliseconds to seconds, rounded up."""
    return -(-ms // 1000)
