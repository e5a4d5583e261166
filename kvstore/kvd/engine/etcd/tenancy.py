"""A store as one of etcd's tenants: its id, and the checks that keep it apart from the others.

etcd derives its own ids from its options (`computeMemberID` in server/etcdserver/api/membership),
so they stay the same if it loses its data. The store's id is random, and is lost with the data,
which lets backups tell the two apart. It is not part of the cluster id, because nodes that don't
know it must agree on that. A new store gets it at the start, and any other with its next backup.
"""

import asyncio
import logging
import re
import secrets
from collections.abc import Awaitable, Callable
from typing import Any, Final

from kvstore._generated import kv
from kvstore.item import prefix_end
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd import STORE_ID_PREFIX
from kvstore.kvd.engine.etcd.client import RANGE, TXN
from kvstore.kvd.engine.etcd.errors import PermissionDeniedError
from kvstore.kvd.engine.etcd.key_space import internal_root, namespaces_root

log = logging.getLogger(__name__)

TIMEOUT: Final = 5.0
"""Seconds that etcd has for each call of the check at the start."""

PAGE_KEYS: Final = 10_000
"""Number of keys in each read of the search for nested stores."""

MAX_STRAY_KEYS: Final = 10
"""Number of keys on either side of the store that may be mere leftovers, as of a smoke test."""

_INTERNAL_KEY: Final = re.compile(rb"(.*?)~~/(?:id$|sessions/)", re.DOTALL)
"""A key that shows that a store exists: its id, or a receipt. The group begins all its keys."""


class Tenancy:
    """The store at `prefix`. `call` sends a request. All methods may raise `NodeError`."""

    def __init__(self, call: Callable[..., Awaitable[Any]], prefix: str) -> None:
        self._call, self._prefix = call, prefix
        self._now = asyncio.get_running_loop().time

    async def identify(self, deadline: float, *, serializable: bool = False) -> bytes:
        """Return the store's id, which is created if necessary, or b"" if etcd prevents that.

        It is never cached, because etcd can be rebuilt while this node runs.
        """
        key = internal_root(self._prefix) + b"id"
        txn = pb.TxnRequest()  # of several nodes, only the first one writes
        txn.compare.add(key=key, target=pb.Compare.CREATE, create_revision=0)
        value = STORE_ID_PREFIX + secrets.token_hex(16).encode()
        txn.success.add(request_put={"key": key, "value": value})
        txn.failure.add(request_range={"key": key})
        deadline = (self._now() + deadline) / 2  # leave time for the backup
        try:
            request = pb.RangeRequest(key=key, serializable=serializable)
            pairs = (await self._call(RANGE, request, deadline)).kvs
            if not pairs:
                responses = (await self._call(TXN, txn, deadline)).responses
                pairs = [pair for response in responses for pair in response.response_range.kvs]
        except NodeError as error:  # an etcd that is full, or has no quorum, needs backups most
            log.warning("cannot read or create the store's id %s: %s", key.decode(), error.message)
            return b""
        return (pairs[0].value if pairs else value).removeprefix(STORE_ID_PREFIX)

    async def claim_prefix(self) -> None:
        """Give a new store its id. Raises `NodeError` instead if it would overlap with another.

        A store that already has data only gets a warning, because its clients depend on it.
        """
        try:
            is_known = bool(await self._read_keys(internal_root(self._prefix)))
            # This reads all keys, so it is done only once. Later, the inner store's nodes warn.
            inner, has_data = ([], True) if is_known else await self._find_inner_stores()
        except PermissionDeniedError:
            log.warning("etcd's account cannot check whether %s contains a store", self._prefix)
            is_known, inner, has_data = True, [], True
        for other in [*await self._find_outer_stores(is_new=not is_known), *inner][:1]:
            problem = (
                f"--prefix={self._prefix} overlaps with the store at {other}, so clients of the "
                "outer one can read and delete the keys and the policy of the inner one; choose "
                "prefixes of which neither begins with the other, such as /kv/ and /team/. If "
                f"that store is gone, run: etcdctl del --prefix {internal_root(other).decode()}"
            )
            if not has_data:
                raise NodeError(kv.KV_INVALID, problem)
            log.warning("%s", problem)
        if not is_known:
            await self.identify(self._now() + 2 * TIMEOUT)

    async def _find_outer_stores(self, *, is_new: bool) -> list[str]:
        """Return the prefixes of the stores that contain this one."""
        stores = []
        for slash in re.finditer("/", self._prefix[:-1]):
            prefix = self._prefix[: slash.end()]
            try:
                if await self._read_keys(internal_root(prefix)):
                    stores.append(prefix)
            except PermissionDeniedError:
                if is_new and prefix != "/":  # which is denied to every restricted account
                    log.warning("etcd's account cannot check whether %s is a store, too", prefix)
        return stores

    async def _find_inner_stores(self) -> tuple[list[str], bool]:
        """Return the prefixes of the stores inside this one, and whether it has other keys."""
        root, stores, directories = self._prefix.encode(), set[str](), set[bytes]()
        keys = await self._read_keys(root, PAGE_KEYS)
        while keys:
            for key in keys:
                directories.add(key[: key.rindex(b"/") + 1])
                if match := _INTERNAL_KEY.match(key):
                    stores.add(match[1].decode(errors="replace") + "/")
            keys = await self._read_keys(root, PAGE_KEYS, after=keys[-1])
        directories.update(await self._read_keys(namespaces_root(self._prefix)))
        inner_roots = tuple(inner for store in stores for inner in _roots(store))
        return sorted(stores), any(not name.startswith(inner_roots) for name in directories)

    async def _read_keys(self, root: bytes, limit: int = 1, after: bytes = b"") -> list[bytes]:
        start = after + b"\0" if after else root
        request = pb.RangeRequest(key=start, range_end=prefix_end(root), limit=limit)
        request.keys_only = True
        return [pair.key for pair in (await self._call(RANGE, request, self._now() + TIMEOUT)).kvs]

    async def check_compaction(self, revision: int, deadline: float) -> None:
        """Raise `NodeError` if others may have history in etcd, which compacts all keys at once."""
        roots = _roots(self._prefix)
        for start, end in zip([b"\0", *map(prefix_end, roots)], [*roots, b"\0"], strict=True):
            request = pb.RangeRequest(key=start, range_end=end, limit=MAX_STRAY_KEYS)
            request.keys_only = True
            try:
                reply = await self._call(RANGE, request, deadline)
            except PermissionDeniedError:
                finding = "looking for them needs the role root"
            else:
                if not reply.more and all(map(_is_stray, reply.kvs)):
                    continue
                finding = "etcd has such keys"
            raise NodeError(
                kv.KV_UNSUPPORTED,
                f"compaction would also erase the history of keys outside of {self._prefix}, and "
                f"{finding}; to compact all of etcd, run `etcdctl compact {revision}`",
            )


def _roots(prefix: str) -> tuple[bytes, bytes, bytes]:
    """Return the prefixes of all keys of a store, in ascending order."""
    return prefix.encode(), namespaces_root(prefix), internal_root(prefix)


def _is_stray(pair: pb.KeyValue) -> bool:
    """Return whether a key was written only once, and shows no application or store in use."""
    return pair.version == 1 and not pair.lease and not _INTERNAL_KEY.match(pair.key)
