"""Leases that end with their last key (KV_LEASE_OF_KEYS), which etcd does not have.

A node looks for them in the background, so it also notices the changes of other nodes and programs.
It ends only those that it has granted, because etcd chooses ids of the same range for other leases.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kvstore._generated import etcd_pb2 as pb
from kvstore._generated import kv
from kvstore.engine.etcd.client import LEASE_REVOKE, READ_TXN, TIME_TO_LIVE
from kvstore.engine.etcd.joined_gets import MAX_JOINED
from kvstore.engine.etcd.leases import unknown_lease
from kvstore.mvcc.command_results import RequestError

if TYPE_CHECKING:
    from kvstore.engine.etcd.client import EtcdClient

MAX_NEW: Final = 10_000
MAX_USED: Final = 100_000
"""Limits on the remembered leases, before and after their first put. Others last their time."""

STEP_TIMEOUT: Final = 5.0
"""Seconds that etcd has for the calls of one step."""


class UnusedLeases:
    """Revokes the leases whose last key is gone."""

    def __init__(self, client: EtcdClient) -> None:
        self._client = client
        self._new: deque[int] = deque(maxlen=MAX_NEW)
        self._keys: dict[int, bytes] = {}
        """One key in etcd for each lease. While that key has the lease, the lease is in use."""
        self._ending: set[int] = set()

    def record_grant(self, lease: int) -> None:
        """Remember a new lease, if the id that the client has chosen is of this kind."""
        if lease >= kv.KV_LEASE_OF_KEYS:
            self._forget(lease)
            self._new.appendleft(lease)

    def admit_put(self, put: pb.PutRequest) -> None:
        """Keep the lease of a put from being revoked. Raises `RequestError` if it is too late."""
        if put.lease in self._ending:
            raise unknown_lease(put.lease)
        self._forget(put.lease)

    def record_put(self, put: pb.PutRequest) -> None:
        """Remember a successful put. Its lease now ends with its last key."""
        if put.lease >= kv.KV_LEASE_OF_KEYS and put.lease in self._new:
            self._new.remove(put.lease)
            if len(self._keys) < MAX_USED:
                self._keys[put.lease] = put.key

    async def run(self) -> None:
        """Check all leases again and again, but at most a thousand a second."""
        while True:
            await asyncio.sleep(1 + len(self._keys) / 1000)
            leases = list(self._keys.items())
            for i in range(0, len(leases), MAX_JOINED):
                with suppress(RequestError):  # the next pass tries again
                    await self._check(dict(leases[i : i + MAX_JOINED]))

    async def _check(self, keys: dict[int, bytes]) -> None:
        deadline = asyncio.get_running_loop().time() + STEP_TIMEOUT
        ranges = (pb.RangeRequest(key=key, keys_only=True) for key in keys.values())
        request = pb.TxnRequest(success=[pb.RequestOp(request_range=op) for op in ranges])
        reply = await self._client.call(READ_TXN, request, deadline)
        used = {pair.lease for response in reply.responses for pair in response.response_range.kvs}
        await asyncio.gather(*(self._end(lease, deadline) for lease in keys.keys() - used))

    async def _end(self, lease: int, deadline: float) -> None:
        """Revoke a lease, unless it has another key."""
        request = pb.LeaseTimeToLiveRequest(ID=lease, keys=True)
        reply = await self._client.call(TIME_TO_LIVE, request, deadline)
        if lease not in self._keys:  # it has been granted or used again
            return
        if reply.keys:
            self._keys[lease] = reply.keys[0]
            return
        if reply.TTL >= 0:
            self._ending.add(lease)
            await self._client.call(LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease), deadline)
        self._forget(lease)

    def _forget(self, lease: int) -> None:
        self._keys.pop(lease, None)
        self._ending.discard(lease)
