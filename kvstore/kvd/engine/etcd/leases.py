"""The leases of an etcd cluster, and the rights that callers need on their keys.

etcd cannot check our policy. So the node reads the keys of a lease before it uses the lease, and
misses a key that is attached between the two calls.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote_to_bytes
from weakref import WeakValueDictionary

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd import client as methods
from kvstore.kvd.engine.etcd.client import EtcdClient
from kvstore.kvd.engine.etcd.errors import MemberUnavailableError
from kvstore.kvd.engine.etcd.key_space import (
    KeySpace,
    internal_root,
    namespaces_root,
    seals_root,
    to_lease_id,
)
from kvstore.kvd.engine.interface import ReadCall
from kvstore.kvd.mvcc.command_results import (
    LEASE_KEYS_MAX,
    LeaseGranted,
    LeaseKept,
    LeaseRevoked,
    RequestError,
)
from kvstore.kvd.mvcc.leases import allows_all, foreign_lease_error, unknown_lease_error
from kvstore.kvd.mvcc.ranges import DEFAULT_LIMIT

LIST_BATCH: Final = 50
"""Number of leases that a listing reads at the same time. It divides KV_LEASES_MAX."""

SCAN_PAGE: Final = 5000
"""Number of keys that a listing reads in one call, to find the leases that a policy hides."""

SCANNED_PER_LEASE: Final = 20
"""Maximum number of keys to scan for each unread lease. They cost less than reading that lease."""

MAX_CHECKS: Final = 8
"""Maximum number of checks in flight for callers with the same rights. Each reads many keys."""


class EtcdLeases:
    """The leases of etcd. `call` sends a request. All methods may raise `RequestError`.

    etcd's reads of leases are not linearizable, so `wait_until_current` lets the member catch up.
    """

    def __init__(
        self,
        client: EtcdClient,
        call: Callable[..., Awaitable[Any]],
        wait_until_current: Callable[[ReadCall], Awaitable[None]],
        prefix: str,
    ) -> None:
        self._client = client
        self._call = call
        self._wait_until_current = wait_until_current
        self._prefix = prefix
        self._check_slots: WeakValueDictionary[object, asyncio.Semaphore] = WeakValueDictionary()

    async def grant(self, grant: commands.command_lease_grant, deadline: float) -> LeaseGranted:
        """Create a lease. etcd counts its time in whole seconds."""
        lease_id, seconds = to_lease_id(grant.lease, kv.KV_INVALID), -(-grant.ttl_ms // 1000)
        request = pb.LeaseGrantRequest(ID=lease_id, TTL=seconds)
        reply = await self._call(methods.LEASE_GRANT, request, deadline)
        return LeaseGranted(reply.ID, reply.TTL * 1000)

    async def revoke(self, lease: int, deadline: float) -> LeaseRevoked:
        """End a lease, unless it has keys of other programs."""
        keys = self._without_seal((await self._time_to_live(lease, deadline)).keys)
        if not self._are_ours(keys):
            text = "this lease has keys outside of kvd's --prefix; use etcdctl lease revoke"
            raise RequestError(kv.KV_DENIED, text, lease=lease)
        request = pb.LeaseRevokeRequest(ID=to_lease_id(lease))
        reply = await self._call(methods.LEASE_REVOKE, request, deadline)
        return LeaseRevoked(reply.header.revision if keys else 0, len(keys))

    async def keep_alive(self, lease: int, deadline: float) -> LeaseKept:
        """Renew a lease, and confirm the renewal with a linearizable read.

        Old versions of etcd renew without a quorum, so a deposed leader does it, too. If the read
        finds no later term, any new leader takes over after this call began, and restarts the TTL.
        """
        request = pb.LeaseKeepAliveRequest(ID=to_lease_id(lease))
        probe = pb.RangeRequest(key=self._prefix.encode(), count_only=True)
        # The lease could end before the health check finds a frozen member.
        reply, current = await asyncio.gather(
            self._client.call_urgently(methods.KEEP_ALIVE, request, deadline),
            self._client.call_urgently(methods.RANGE, probe, deadline),
        )
        if reply.header.raft_term < current.header.raft_term:
            raise MemberUnavailableError("etcd's leader changed during the renewal")
        if not reply.TTL:
            raise unknown_lease_error(lease)
        return LeaseKept(reply.TTL * 1000)

    async def ttl(
        self, call: ReadCall, arg: kv.kv_lease_ttl_args, rights: commands.command_rights | None
    ) -> kv.kv_lease_ttl_ok:
        """Return the time that a lease has left, and its keys in the caller's namespace."""
        await self._wait_until_current(call)
        if rights is None:
            reply = await self._time_to_live(arg.lease, call.wait_deadline, keys=arg.keys)
        elif allowed_reply := await self._read_if_allowed(arg.lease, rights, call.wait_deadline):
            reply = allowed_reply
        else:
            raise foreign_lease_error(arg.lease)
        if reply.TTL < 0:
            raise unknown_lease_error(arg.lease)
        root = KeySpace(self._prefix, call.header.name_space).root
        keys = sorted(key[len(root) :] for key in reply.keys if key.startswith(root))
        keys = [key for key in keys if key > arg.after]
        page = tuple(map(kv.kv_lease_key, keys[:DEFAULT_LIMIT]))
        more = len(keys) > DEFAULT_LIMIT
        return kv.kv_lease_ttl_ok(reply.grantedTTL * 1000, reply.TTL * 1000, page, more)

    async def list_after(
        self, call: ReadCall, after: int, rights: commands.command_rights | None
    ) -> kv.kv_lease_list_ok:
        """Return leases with higher ids than `after`, also those of other programs.

        etcd lists only ids, so TTLs and keys take a call for each lease. If the caller needs no
        TTLs and no policy restricts it, the TTLs are 0. As with etcdctl, the result then includes
        expired leases that etcd has yet to revoke.
        """
        await self._wait_until_current(call)
        deadline = call.wait_deadline
        listing = await self._call(methods.LEASES, pb.LeaseLeasesRequest(), deadline)
        ids = sorted(lease.ID for lease in listing.leases if after < lease.ID)
        extension_ids = [extension.id for extension in call.header.extensions]
        if rights is None and kv.KV_IDS_ONLY_EXTENSION in extension_ids:
            page = tuple(kv.kv_lease_info(lease_id, 0, 0) for lease_id in ids[: kv.KV_LEASES_MAX])
            return kv.kv_lease_list_ok(page, more=len(page) < len(ids))
        infos: list[kv.kv_lease_info] = []
        read_count, has_scanned = 0, False
        # etcd lists all leases for each page, so pages are long. Only the last one may be empty.
        while ids and (read_count < kv.KV_LEASES_MAX or not infos):
            batch, ids = ids[:LIST_BATCH], ids[LIST_BATCH:]
            reads = (
                self._time_to_live(lease_id, deadline, keys=False)
                if rights is None
                else self._read_if_allowed(lease_id, rights, deadline)
                for lease_id in batch
            )
            replies = [reply for reply in await asyncio.gather(*reads) if reply is not None]
            read_count += len(batch)
            infos += [
                kv.kv_lease_info(reply.ID, reply.grantedTTL * 1000, reply.TTL * 1000)
                for reply in replies
                if reply.TTL >= 0  # it has not ended since
            ]
            if rights is not None and not (replies or has_scanned):
                ids, has_scanned = await self._without_foreign(ids, rights, deadline), True
        return kv.kv_lease_list_ok(tuple(infos), more=bool(ids))

    async def _without_foreign(
        self, ids: list[int], rights: commands.command_rights, deadline: float
    ) -> list[int]:
        """Return the leases that remain after a scan for keys that `rights` do not include.

        The scan only saves calls, so it may be incomplete, and gets half of the remaining time.
        """
        candidates, method = set(ids), methods.RANGE._replace(is_limited=True)
        deadline = (asyncio.get_running_loop().time() + deadline) / 2
        request = pb.RangeRequest(key=self._prefix.encode(), limit=SCAN_PAGE, keys_only=True)
        request.range_end = internal_root(self._prefix)  # seals hide no lease
        with suppress(NodeError):
            for _ in range(len(ids) * SCANNED_PER_LEASE // SCAN_PAGE):
                page = await self._client.call(method, request, deadline)
                for pair in page.kvs:
                    if pair.lease in candidates and not self._allows(rights, [pair.key]):
                        candidates.remove(pair.lease)
                if not page.more:
                    break
                request.key = page.kvs[-1].key + b"\0"
        return sorted(candidates)

    async def authorize(
        self, leases: Iterable[int], rights: commands.command_rights, deadline: float
    ) -> None:
        """Raise `RequestError` (KV_DENIED) unless `rights` include all keys of these leases."""
        for lease in leases:
            if await self._read_if_allowed(lease, rights, deadline) is None:
                raise foreign_lease_error(lease)

    async def _read_if_allowed(
        self, lease: int, rights: commands.command_rights, deadline: float
    ) -> pb.LeaseTimeToLiveResponse | None:
        """Return a lease with its keys, or None unless `rights` include them all."""
        async with self._check_slots.setdefault(rights, asyncio.Semaphore(MAX_CHECKS)):
            request = pb.LeaseTimeToLiveRequest(ID=to_lease_id(lease), keys=True)
            # As for a renewal, the lease could end while a frozen member does not answer.
            reply = await self._client.call_urgently(methods.TIME_TO_LIVE, request, deadline)
        is_small = len(reply.keys) <= LEASE_KEYS_MAX  # etcd has no limit, but the check takes time
        return reply if is_small and self._allows(rights, self._without_seal(reply.keys)) else None

    def _allows(self, rights: commands.command_rights, keys: Sequence[bytes]) -> bool:
        return self._are_ours(keys) and allows_all(rights, sorted(map(self._split_key, keys)))

    def _without_seal(self, keys: Sequence[bytes]) -> list[bytes]:
        root = seals_root(self._prefix)
        return [key for key in keys if not key.startswith(root)]

    def _are_ours(self, keys: Sequence[bytes]) -> bool:
        roots = self._prefix.encode(), namespaces_root(self._prefix)
        return all(key.startswith(roots) for key in keys)

    def _split_key(self, etcd_key: bytes) -> tuple[bytes, bytes]:
        """Return the key and the namespace for one of our keys in etcd."""
        root = self._prefix.encode()
        if etcd_key.startswith(root):
            return etcd_key[len(root) :], b""
        name, _, key = etcd_key.removeprefix(namespaces_root(self._prefix)).partition(b"/")
        return key, unquote_to_bytes(name)

    async def _time_to_live(
        self, lease: int, deadline: float, *, keys: bool = True
    ) -> pb.LeaseTimeToLiveResponse:
        request = pb.LeaseTimeToLiveRequest(ID=to_lease_id(lease), keys=keys)
        ttl: pb.LeaseTimeToLiveResponse = await self._call(methods.TIME_TO_LIVE, request, deadline)
        return ttl
