"""The limit on the watches of a node, and on the share that one caller can have.

A watch is a series of polls, and the node has no call of it between two of them. If a new watch
could take its place then, a full node would reject old watches. So the place is kept for a moment
after each reply, for the poll that continues at the reply's position.
"""

from collections import Counter
from typing import Final

from kvstore._generated import kv
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.service.limits import Limit, record_reached
from kvstore.kvd.service.requests import Request

CALLER_SHARE: Final = 3 / 4
"""The part of the watches that one caller can have if the cluster has a policy."""

WATCH_SIZE: Final = 1024
"""Bytes of a request that count as one watch. Watches with very long keys count several times."""

KEEP_TIME: Final = 1.0
"""Seconds for which a place is kept after a reply: at least this long, and less than twice that."""

RETRY_AFTER_MS: Final = 2000
"""Milliseconds after which a rejected caller should retry."""

type Place = tuple[str | None, int, int]
"""A kept place: its caller, the number of watches it counts as, and a hash of the next poll."""


class WatchQuota:
    """The places of a node's watches. A `caller` of None may have all of them."""

    def __init__(self, max_watches: int) -> None:
        self._max_watches = max_watches
        self._max_per_caller = int(max_watches * CALLER_SHARE)
        self._count = 0
        self._counts: Counter[str] = Counter()
        """The number of places that each caller has."""
        self._newer: dict[Place, int] = {}
        self._older: dict[Place, int] = {}
        """How often each place is kept. `expire` frees the older ones."""
        self._next_expiry = 0.0

    @property
    def is_empty(self) -> bool:
        """True if no place is in use or kept."""
        return not self._count

    def acquire(self, request: Request, caller: str | None) -> None:
        """Give a poll the place that was kept for it, or a new one.

        Raises `NodeError` (KV_BUSY).
        """
        place = _place(request, caller, request.arg.position)
        for kept in (self._newer, self._older):
            if count := kept.pop(place, 0):
                if count > 1:
                    kept[place] = count - 1
                return
        _, weight, _ = place
        self.take(caller, weight)

    def take(self, caller: str | None, weight: int) -> None:
        """Take the places of a watch that counts `weight` times. Raises `NodeError` (KV_BUSY)."""
        if self._count + weight > self._max_watches:
            raise _reject(f"this node has reached its limit of {self._max_watches:,}")
        if caller is not None and self._counts[caller] + weight > self._max_per_caller:
            raise _reject(
                f"{caller} has reached the limit of {self._max_per_caller:,} that one caller can "
                "have on a node"
            )
        self._add(caller, weight)

    def give_back(self, caller: str | None, weight: int) -> None:
        """Undo `take`."""
        self._add(caller, -weight)

    def release(self, request: Request, caller: str | None) -> None:
        """Free the place of a poll."""
        self._add(caller, -_weight(request))

    def keep(self, request: Request, caller: str | None, position: kv.kv_watch_position) -> None:
        """Keep the place of a poll for the next one, which will continue at `position`."""
        place = _place(request, caller, position)
        self._newer[place] = self._newer.get(place, 0) + 1

    def expire(self, now: float) -> None:
        """Free the places that were kept long enough. Call this several times a second."""
        if now >= self._next_expiry:
            self._next_expiry = now + KEEP_TIME
            for (caller, weight, _), count in self._older.items():
                self._add(caller, -weight * count)
            self._older, self._newer = self._newer, {}

    def _add(self, caller: str | None, count: int) -> None:
        self._count += count
        if caller is not None:
            self._counts[caller] += count
            if not self._counts[caller]:
                del self._counts[caller]


def _weight(request: Request) -> int:
    return 1 + request.context.size // WATCH_SIZE


def _place(request: Request, caller: str | None, position: kv.kv_watch_position) -> Place:
    return caller, _weight(request), hash((request.header.name_space, request.arg.ranges, position))


def _reject(problem: str) -> NodeError:
    """Count that a watch is rejected, and return the error for it."""
    record_reached(Limit.WATCHES)
    return NodeError(
        kv.KV_BUSY,
        f"watches: {problem}; close some, or watch a prefix instead of many keys",
        retry_after_ms=RETRY_AFTER_MS,
    )
