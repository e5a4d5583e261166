"""Leases, which delete their keys when they end.

The leader proposes a command that ends the expired leases. Applying it deletes their keys.
"""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from heapq import heappop, heappush
from itertools import islice
from typing import Final

from kvstore._generated import kv
from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import snapshot
from kvstore.kvd.mvcc.command_results import LEASE_TTL_MAX_MS, LEASES_MAX, TTL_MIN_MS, RequestError
from kvstore.kvd.mvcc.sorted_map import SortedMap

WORK_MAX: Final = kv.KV_CHANGE_KEYS_MAX
"""Maximum number of keys that any command deletes in one step. No lease has more keys."""

_PROPOSED_WORK_MAX: Final = 8192
"""Maximum number of leases plus keys in one proposed expiry command: about 10 ms of work.

A command for a single lease may have more.
"""

_MAX_CHECKED: Final = 8192
"""Maximum number of entries that one call of `ExpiryQueue.find_expired` checks."""

_MAX_OUTDATED: Final = 1024
"""The queue is rebuilt when it has more than two entries for each lease, plus this number."""

_STEP_MS: Final = 32
"""Length of a step in milliseconds. Leases that end within the same step share a list."""


Lease = snapshot.snapshot_lease
"""A lease. A renewal replaces the object. Times are milliseconds of the replicated clock.

`renewal` is the number of renewals so far. An expiry command includes this number, so that it does
not end a lease that was renewed meanwhile.
"""


type LeasedKey = tuple[bytes, bytes]
"""A key that is attached to a lease, and its namespace."""


def allows_all(rights: commands.command_rights, keys: Iterable[LeasedKey]) -> bool:
    """Return whether `rights` include all `keys`, which must be sorted."""
    remaining = list(keys)
    for rule in rights.rules:
        namespaces = frozenset(rule.namespaces)
        for span in rule.spans:
            if not remaining:
                return True
            begin = bisect_left(remaining, (span.start,))
            end = bisect_left(remaining, (span.stop,)) if span.stop else len(remaining)
            if namespaces:
                remaining[begin:end] = [k for k in remaining[begin:end] if k[1] not in namespaces]
            else:
                del remaining[begin:end]
    return not remaining


def foreign_lease_error(lease_id: int) -> RequestError:
    """Return the error for a lease with keys that the caller may not use."""
    return RequestError(
        kv.KV_DENIED,
        "this lease has keys that the cluster's policy does not let you use; grant one of your own",
        lease=lease_id,
    )


def unknown_lease_error(lease_id: int) -> RequestError:
    """Return the error for a lease that does not exist."""
    return RequestError(kv.KV_LEASE_UNKNOWN, "no such lease; it may have expired", lease=lease_id)


def expiry_time(lease: Lease) -> int:
    """Return the time at which a lease ends unless it is renewed."""
    return lease.renewed_ms + lease.ttl_ms


class Leases:
    """All leases, and the keys attached to each."""

    def __init__(self, leases: dict[int, Lease] | None = None) -> None:
        """Start with these leases. Attach their keys with `move`."""
        self._by_id = SortedMap(0, leases)
        self._leases = self._by_id.entries
        self._keys: dict[int, list[LeasedKey]] = {}
        """The keys of each lease that has any, sorted."""
        self._expiries = ExpiryQueue(self._leases)

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self._leases

    def get(self, lease_id: int) -> Lease:
        """Return a lease. Raises `RequestError` (KV_LEASE_UNKNOWN)."""
        lease = self._leases.get(lease_id)
        if lease is None:
            raise unknown_lease_error(lease_id)
        return lease

    def all(self) -> list[Lease]:
        """Return all leases, sorted by id."""
        return list(self._from_id(0))

    def _from_id(self, first: int) -> Iterator[Lease]:
        return map(self._leases.__getitem__, self._by_id.between(first, None, reverse=False))

    def grant(self, lease_id: int, ttl_ms: int, now: int) -> Lease:
        """Create a lease. Raises `RequestError`: KV_LEASE_EXISTS, KV_INVALID, KV_TOO_LARGE."""
        check_ttl(ttl_ms)
        if not lease_id:
            raise RequestError(kv.KV_INVALID, "0 is not a valid lease id")
        if lease_id in self._leases:
            raise RequestError(kv.KV_LEASE_EXISTS, "this id is already in use", lease=lease_id)
        if len(self._leases) >= LEASES_MAX:
            raise RequestError(
                kv.KV_TOO_LARGE,
                f"leases: the cluster has reached its limit of {LEASES_MAX:,}; put several keys "
                "under one lease, or revoke some",
                kv.KV_REASON_TOO_MANY_LEASES,
            )
        ttl_ms = max(ttl_ms, TTL_MIN_MS)
        lease = Lease(lease_id, ttl_ms, renewal=0, renewed_ms=now)
        self._by_id.add(lease_id, lease)
        self._expiries.add(lease_id)
        return lease

    def renew(self, lease_id: int, now: int) -> Lease:
        """Renew a lease. Raises `RequestError` (KV_LEASE_UNKNOWN)."""
        old = self.get(lease_id)
        lease = Lease(lease_id, old.ttl_ms, renewal=old.renewal + 1, renewed_ms=now)
        self._leases[lease_id] = lease
        return lease

    def remove(self, lease_id: int) -> Collection[LeasedKey]:
        """Remove a lease, and return its keys.

        Raises `RequestError` (KV_LEASE_UNKNOWN).
        """
        self.get(lease_id)
        self._by_id.remove(lease_id)
        return self._keys.pop(lease_id, ())

    # ------------------------------------------------------------------ expiry

    def find_expired(self, now: int) -> commands.command_expire | None:
        """Return the command that ends the first expired leases, or None if none has expired.

        It covers at most `_PROPOSED_WORK_MAX` leases plus keys, unless it has only one lease.
        """
        leases, attached = self._leases, self._keys
        expired_leases: list[Lease] = []
        remaining_work = _PROPOSED_WORK_MAX
        for lease_id in self._expiries.find_expired(now, commands.COMMAND_EXPIRIES_MAX):
            remaining_work -= 1 + len(attached.get(lease_id, ()))
            if remaining_work < 0 and expired_leases:
                break
            expired_leases.append(leases[lease_id])
        if not expired_leases:
            return None
        return commands.command_expire(
            leases=tuple([lease.id for lease in expired_leases]),
            renewals=tuple([lease.renewal for lease in expired_leases]),
        )

    def expire(self, expire: commands.command_expire, now: int) -> list[LeasedKey]:
        """Remove those leases in the command that have expired and were not renewed since.

        Return their keys. Remove at most `WORK_MAX` + 1 leases and keys. The other leases remain
        due.
        """
        leases, attached = self._leases, self._keys
        leased_keys: list[LeasedKey] = []
        remaining_work = WORK_MAX + 1  # the keys of one lease, and the lease itself
        for lease_id, renewal in zip(expire.leases, expire.renewals, strict=False):
            lease = leases.get(lease_id)
            if lease is None or lease.renewal != renewal or expiry_time(lease) > now:
                continue
            keys = attached.get(lease_id, ())
            remaining_work -= 1 + len(keys)
            if remaining_work < 0:
                break
            self._by_id.remove(lease_id)
            if keys:
                del attached[lease_id]
                leased_keys += keys
        return leased_keys

    # ------------------------------------------------------------------ keys

    def count(self, lease_id: int) -> int:
        """Return the number of keys attached to a lease."""
        return len(self._keys.get(lease_id, ()))

    def move(self, namespace: bytes, key: bytes, old_lease: int, new_lease: int) -> None:
        """Move a key from one lease to another. 0 means no lease."""
        if old_lease:
            keys = self._keys[old_lease]
            del keys[bisect_left(keys, (key, namespace))]
            if not keys:
                del self._keys[old_lease]
        if new_lease:
            insort(self._keys.setdefault(new_lease, []), (key, namespace))

    def is_allowed(self, lease_id: int, rights: commands.command_rights) -> bool:
        """Return whether `rights` include all keys of a lease. An unknown lease has no keys."""
        return allows_all(rights, self._keys.get(lease_id, ()))

    def authorize(self, lease_ids: Iterable[int], rights: commands.command_rights) -> None:
        """Raise `RequestError` (KV_DENIED) unless `rights` include all keys of these leases."""
        for lease_id in lease_ids:
            if not self.is_allowed(lease_id, rights):
                raise foreign_lease_error(lease_id)

    def remove_unused(self, lease_ids: Collection[int]) -> None:
        """Remove the leases that end with their last key and have no keys left.

        Such leases have ids from LEASE_OF_KEYS up to 0x7fffffffffffffff.
        """
        for lease_id in lease_ids:
            is_unused = LEASE_OF_KEYS <= lease_id < 1 << 63 and lease_id not in self._keys
            if is_unused and lease_id in self._leases:
                self._by_id.remove(lease_id)

    # ------------------------------------------------------------------ reads

    def ttl(
        self, lease_id: int, now: int, namespace: bytes | None, after_key: bytes
    ) -> kv.kv_lease_ttl_ok:
        """Return the remaining time of a lease.

        With a `namespace`, also return the lease's keys in it that follow `after_key`. Raises
        `RequestError` (KV_LEASE_UNKNOWN).
        """
        lease = self.get(lease_id)
        keys: list[kv.kv_lease_key] = []
        has_more = False
        if namespace is not None:
            size = 0
            attached = self._keys.get(lease_id, ())
            for key in (k for k, owner in attached if owner == namespace and k > after_key):
                size += len(key)
                if len(keys) == kv.KV_ITEMS_MAX or size > kv.KV_REPLY_MAX:
                    has_more = True
                    break
                keys.append(kv.kv_lease_key(key=key))
        return kv.kv_lease_ttl_ok(
            granted_ttl_ms=lease.ttl_ms,
            ttl_ms=max(expiry_time(lease) - now, 0),
            keys=tuple(keys),
            more=has_more,
        )

    def list_after(self, after_lease: int, now: int) -> kv.kv_lease_list_ok:
        """Return the leases with ids above `after_lease`."""
        max_count = kv.KV_LEASES_MAX
        leases = list(islice(self._from_id(after_lease + 1), max_count + 1))
        infos = [
            kv.kv_lease_info(
                lease=lease.id,
                granted_ttl_ms=lease.ttl_ms,
                ttl_ms=max(expiry_time(lease) - now, 0),
            )
            for lease in leases[:max_count]
        ]
        return kv.kv_lease_list_ok(leases=tuple(infos), more=len(leases) > max_count)


class ExpiryQueue:
    """An index of leases by expiry time, to find the expired ones without a scan.

    Times are rounded to steps of `_STEP_MS`. A renewal does not update this index. Instead,
    `find_expired` moves the entries of leases that were renewed.
    """

    def __init__(self, leases: Mapping[int, Lease]) -> None:
        """Index `leases`. Call `add` for each new one."""
        self._leases = leases
        self._rebuild()

    def _rebuild(self) -> None:
        self._entry_count = 0
        self._steps: dict[int, list[int]] = {}
        self._step_heap: list[int] = []
        """A heap of the steps."""
        self._candidates: deque[int] = deque()
        """Leases that may have expired, because their step has begun."""
        for lease_id in self._leases:
            self._put(lease_id)

    def add(self, lease_id: int) -> None:
        """Add a new lease."""
        if self._entry_count > 2 * len(self._leases) + _MAX_OUTDATED:
            self._rebuild()
        else:
            self._put(lease_id)

    def _put(self, lease_id: int) -> None:
        step = expiry_time(self._leases[lease_id]) // _STEP_MS
        lease_ids = self._steps.get(step)
        if lease_ids is None:
            lease_ids = self._steps[step] = []
            heappush(self._step_heap, step)
        lease_ids.append(lease_id)
        self._entry_count += 1

    def find_expired(self, now: int, max_count: int) -> list[int]:
        """Return up to `max_count` ids of expired leases, roughly in the order in which they ended.

        They are returned again, after all others, until they are renewed or removed. The work is
        limited, so after a burst of renewals some expired leases appear only in the next call.
        """
        leases, candidates, step_heap = self._leases, self._candidates, self._step_heap
        while step_heap and step_heap[0] <= now // _STEP_MS:
            candidates.extend(self._steps.pop(heappop(step_heap)))
        expired_leases: dict[int, None] = {}
        for _ in range(min(_MAX_CHECKED, len(candidates))):
            if len(expired_leases) == max_count:
                break
            lease_id = candidates.popleft()
            self._entry_count -= 1
            lease = leases.get(lease_id)
            if lease is None:
                continue
            if expiry_time(lease) <= now:
                expired_leases[lease_id] = None
            else:
                self._put(lease_id)
        candidates.extend(expired_leases)
        self._entry_count += len(expired_leases)
        return list(expired_leases)


def leases_of_puts(operations: Iterable[kv.kv_operation]) -> list[int]:
    """Return the leases to which some operations attach keys, sorted."""
    puts = (op.put for op in operations if isinstance(op, kv.kv_operation_KV_OPERATION_PUT))
    return sorted({put.lease for put in puts if put.lease})


def check_ttl(ttl_ms: int) -> None:
    """Raise `RequestError` (KV_INVALID) if a time to live is too long."""
    if ttl_ms > LEASE_TTL_MAX_MS:
        raise RequestError(
            kv.KV_INVALID,
            f"a time to live of {ttl_ms} ms is too long; at most {LEASE_TTL_MAX_MS} are possible",
        )
