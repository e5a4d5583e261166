"""Leases that end with their last key (LEASE_OF_KEYS), which etcd does not have.

A node looks for them in the background, so it also notices the changes of other nodes and programs.
It ends only those that it has granted, because etcd chooses ids of the same range for other leases.

etcd cannot revoke a lease on the condition that it is empty. So the node first seals an empty
lease: it attaches a key whose existence fails every put with this lease, at all nodes. If the seal
is then the lease's only key, no other key can be lost with it.
"""

import asyncio
from collections.abc import Iterable
from itertools import islice
from typing import Final

from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.etcd.client import LEASE_REVOKE, READ_TXN, TIME_TO_LIVE, TXN, EtcdClient
from kvstore.kvd.engine.etcd.health import RetryLog
from kvstore.kvd.engine.etcd.joined_gets import MAX_JOINED
from kvstore.kvd.engine.etcd.key_space import seals_root
from kvstore.kvd.mvcc.command_results import RequestError

MAX_NEW: Final = 10_000
MAX_USED: Final = 100_000
"""Limits on the remembered leases, before and after their first put. Others last their time."""

MIN_CHECKED: Final = 1000
"""Leases that are checked in a second. For each new one, two more are checked."""

MAX_DUE: Final = 5000
"""Pending checks above which grants wait, because ending a lease costs more than making one."""

STEP_TIMEOUT: Final = 5.0
"""Seconds that etcd has for the calls of one step."""

_NO_LEASE: Final = -0x5EA1ED1EA5E5EA1D
"""An id that neither etcd nor a node gives to a lease."""


class UnusedLeases:
    """Revokes the leases whose last key is gone."""

    def __init__(self, client: EtcdClient, prefix: str) -> None:
        self._client = client
        self._seals = seals_root(prefix)
        self._new: dict[int, None] = {}
        self._keys: dict[int, bytes] = {}
        """One key in etcd for each lease. While that key has the lease, the lease is in use."""
        self._due = 0
        """The number of pending checks."""

    async def admit_grant(self, lease: int, deadline: float) -> None:
        """Wait while the checks are behind, but leave half of the time for the grant."""
        now = asyncio.get_running_loop().time
        end = (now() + deadline) / 2
        while lease >= LEASE_OF_KEYS and self._due > MAX_DUE and now() < end:  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    def record_grant(self, lease: int) -> None:
        """Remember a new lease, if the id that the client has chosen is of this kind."""
        if lease >= LEASE_OF_KEYS:
            self._keys.pop(lease, None)
            self._new[lease] = None
            if len(self._new) > MAX_NEW:
                del self._new[next(iter(self._new))]

    def guard(self, request: pb.TxnRequest) -> None:
        """Make each branch fail with "lease not found" if it would put a key with a sealed lease.

        This adds a nested transaction to the end of a branch that needs it.
        """
        for branch in request.success, request.failure:
            leases = {op.request_put.lease for op in branch}
            if seals := [self._seal(lease) for lease in leases if lease >= LEASE_OF_KEYS]:
                check = branch.add().request_txn
                for seal in seals:
                    check.compare.add(key=seal, target=pb.Compare.CREATE, create_revision=0)
                check.failure.add(request_put={"key": self._seals, "lease": _NO_LEASE})

    def record_put(self, put: pb.PutRequest) -> None:
        """Remember a successful put. Its lease now ends with its last key."""
        if put.lease in self._new:
            del self._new[put.lease]
            if len(self._keys) < MAX_USED:
                self._keys[put.lease] = put.key
            self._due += 2

    async def run(self) -> None:
        """Check all leases in turn, and the faster, the more new ones there are."""
        retry_log = RetryLog("revoke unused leases")
        while True:
            await asyncio.sleep(1)
            keys = list(islice(self._keys.items(), self._due + MIN_CHECKED))
            self._due = len(keys)
            for i in range(0, len(keys), MAX_JOINED):
                step = dict(keys[i : i + MAX_JOINED])
                try:
                    await self._check(step)
                except RequestError as error:  # a later pass tries again
                    retry_log.record(error)
                self._due -= len(step)

    async def _check(self, keys: dict[int, bytes]) -> None:
        deadline = asyncio.get_running_loop().time() + STEP_TIMEOUT
        for lease in keys.keys() & self._keys.keys():
            self._keys[lease] = self._keys.pop(lease)  # now it is the last in turn
        # With `keys_only`, etcd 3.7 leaves out the lease unless it has to sort by value.
        ranges = (
            pb.RangeRequest(key=key, keys_only=True, sort_target=pb.RangeRequest.VALUE)
            for key in keys.values()
        )
        request = pb.TxnRequest(success=[pb.RequestOp(request_range=op) for op in ranges])
        reply = await self._client.call(READ_TXN, request, deadline)
        used = {pair.lease for response in reply.responses for pair in response.response_range.kvs}
        if empty := await self._find_empty(keys.keys() - used, deadline):
            seals = (pb.PutRequest(key=self._seal(lease), lease=lease) for lease in empty)
            request = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in seals])
            await self._client.call(TXN, request, deadline)
            # A reply without the seal would be older than it, and could lack another key as well.
            still_empty = await self._find_empty(empty, deadline)
            sealed = [lease for lease, has_seal in still_empty.items() if has_seal]
            await asyncio.gather(*(self._revoke(lease, deadline) for lease in sealed))

    async def _find_empty(self, leases: Iterable[int], deadline: float) -> dict[int, bool]:
        """Return the leases that have no key of a client, and whether each has its seal."""
        requests = (pb.LeaseTimeToLiveRequest(ID=lease, keys=True) for lease in leases)
        calls = (self._client.call(TIME_TO_LIVE, request, deadline) for request in requests)
        empty = {}
        for reply in await asyncio.gather(*calls):
            keys = [key for key in reply.keys if key != self._seal(reply.ID)]
            if reply.ID not in self._keys:  # it has been granted again
                continue
            if keys:
                self._keys[reply.ID] = keys[0]
            elif reply.TTL < 0:
                del self._keys[reply.ID]
            else:
                empty[reply.ID] = bool(reply.keys)
        return empty

    async def _revoke(self, lease: int, deadline: float) -> None:
        await self._client.call(LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease), deadline)
        self._keys.pop(lease, None)

    def _seal(self, lease: int) -> bytes:
        return self._seals + b"%x" % lease
