"""Quotas on CPU time, memory and concurrent calls, per server, connection and request.

The limits are those of the RPC server (see `AsyncServer`), with one addition: a connection is
untrusted until a handler admits one of its requests. Untrusted connections share a single turn and
a separate memory quota, so a flood of them can't starve authorized clients.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Final

from kvstore.kvd.api.http.memory_queue import MemoryQueue
from rpcgen_py import Peer, rate_limited_logger
from rpcgen_py.lowlevel import SMALL_CALL, TIME_SLICE, LimitName, Limits, MemoryQuota, TurnScheduler

log = rate_limited_logger(__name__)

MAX_LARGE_REQUESTS: Final = 4
"""Maximum number of large bodies, and of large responses, in progress on one connection.

A shared limit could deadlock, because a body may be waiting for the end of a call that still has to
build its response.
"""

MAX_WIDE_WINDOWS: Final = 32
"""Maximum number of requests that get a wider window while their connection uses small ones."""

UNTRUSTED_DIVISOR: Final = 4
"""Untrusted connections share a memory quota of `max_buffered` divided by this number."""

RESERVED_CONNECTIONS: Final = 128
"""Untrusted connections that a full server keeps, for new clients and health checks.

Without this reserve, each new connection would evict the previous one before it could log in.
"""

type _Group = dict[ConnectionQuota, None]


class ServerQuotas:
    """The quotas of one server. `max_calls` limits the calls in progress on all connections."""

    def __init__(
        self, limits: Limits, max_calls: int, on_limit: Callable[[LimitName], object]
    ) -> None:
        self.limits = limits
        self.small_call = limits.small_call
        self.on_limit = on_limit
        self.turns = TurnScheduler(asyncio.get_running_loop())
        self.request_memory = MemoryQuota[ConnectionQuota](limits.max_buffered)
        """The memory of open requests, except for calls in progress."""
        self.response_memory = MemoryQuota[ConnectionQuota](limits.max_buffered)
        """The memory of responses that are being built or waiting to be sent."""
        self.memory_queue = MemoryQueue(self.response_memory, limits.max_buffered)
        max_untrusted_size = limits.max_buffered // UNTRUSTED_DIVISOR
        self.untrusted_memory = MemoryQuota[ConnectionQuota](max_untrusted_size)
        """The memory of all requests and responses on untrusted connections."""
        # Each connection is in exactly one group. Insertion order is also the eviction order.
        self.untrusted: _Group = {}
        self.idle: _Group = {}
        self.busy: _Group = {}
        """The connections with admitted requests, which may be long polls."""
        self.job_count = 0
        """The number of unfinished jobs, which shutdown waits for."""
        self._max_calls = max_calls
        self._call_count = self._call_size = 0
        self._untrusted_queue: deque[Callable[[], None]] = deque()

    def wait_for_untrusted_turn(self, callback: Callable[[], None]) -> None:
        """Schedule `callback` for the turn that all untrusted connections share."""
        self._untrusted_queue.append(callback)
        if len(self._untrusted_queue) == 1:
            self.turns.wait_for_turn(self._serve_untrusted)

    def _serve_untrusted(self) -> None:
        queue, deadline = self._untrusted_queue, monotonic() + TIME_SLICE
        try:
            while queue and monotonic() < deadline:
                try:
                    queue[0]()
                finally:
                    queue.popleft()
        finally:
            if queue:
                self.turns.wait_for_turn(self._serve_untrusted)

    def make_room(self) -> None:
        """Evict a connection if the server is at its connection limit."""
        untrusted, idle, busy = self.untrusted, self.idle, self.busy
        max_connections = self.limits.max_connections
        if len(untrusted) + len(idle) + len(busy) >= max_connections:
            exceeds_reserve = len(untrusted) > min(RESERVED_CONNECTIONS, max_connections // 4)
            group = untrusted if exceeds_reserve else idle or busy or untrusted
            next(iter(group)).evict("connections")

    def count_calls(self, count: int, size: int) -> None:
        """Add calls in progress and their bytes, or remove them if the numbers are negative."""
        self._call_count += count
        self._call_size += size
        turns, was_full = self.turns, self.turns.is_full
        turns.is_full = (
            self._call_count >= self._max_calls or self._call_size >= self.limits.max_call_bytes
        )
        if was_full and not turns.is_full:
            turns.schedule_round()

    def reached_limit(self, size: int, *, is_first: bool) -> LimitName | None:
        """Return the limit, if any, that prevents a call from starting on a full server.

        A connection's first call may exceed the limits, so that no client starves. That allowance
        is capped too, because clients could otherwise pile up calls by reconnecting.
        """
        limits = self.limits
        extra_calls = limits.max_connections if is_first else 0
        extra_size = extra_calls * self.small_call if size < self.small_call else 0
        if self._call_size >= limits.max_call_bytes + extra_size:
            return "call_bytes"
        return "calls" if self._call_count >= self._max_calls + extra_calls else None


class ConnectionQuota:
    """One connection's share of the server's quotas. `drop` aborts the connection."""

    def __init__(self, server: ServerQuotas, peer: Peer, drop: Callable[[], None]) -> None:
        self.server = server
        self.large_bodies = asyncio.Semaphore(MAX_LARGE_REQUESTS)
        self.wide_windows = asyncio.Semaphore(MAX_WIDE_WINDOWS)
        self.large_responses = asyncio.Semaphore(MAX_LARGE_REQUESTS)
        self.is_untrusted = True
        self.request_size = 0
        """The sum of `RequestQuota.size` over the connection's requests."""
        self.waiting_size = 0
        """The sum of `RequestQuota.waiting_size` over the connection's requests."""
        # `reserve` runs between two calls of `update_sizes`, and reuses the sizes from the last.
        self._charged_request_size = self._unsent_size = 0
        self._reserved_size = 0
        self._peer = peer
        self._drop = drop
        self._call_count = self._call_size = 0
        self._admitted_count = 0
        """The number of admitted requests whose handlers have not ended."""
        self._waiters: deque[tuple[asyncio.Future[None], int]] = deque()
        self._is_waiting_for_room = False
        """True while `_on_room` is registered with the scheduler."""
        self._is_charged = False
        """True if the last charge exceeded the free allowance, so the next must update it."""
        self._is_congested = False
        """True while the connection's calls are left out of the server's count."""
        self._is_closed = False
        server.make_room()
        self._group = server.untrusted
        self._group[self] = None

    def close(self) -> None:
        """Release the connection's slot and memory. Its calls still count until they end."""
        self._charge(0, 0)
        self._is_closed = True
        self._set_congested(is_congested=False)
        self._group.pop(self, None)
        self._drop = lambda: None  # the connection refers to this object

    def evict(self, limit: LimitName) -> None:
        """Close the connection, because the server has reached a limit."""
        log.info("%s is evicted at the limit of %s", self._peer, limit)
        self.server.on_limit(limit)
        drop = self._drop
        self.close()
        drop()

    def update_sizes(self, input_size: int, unsent_size: int, *, is_congested: bool) -> None:
        """Charge the connection for its unparsed input, open requests and unsent responses.

        A congested connection's calls can't finish until its client reads. To keep them from
        blocking other clients' calls, they are charged as request memory instead, which can get the
        connection evicted.
        """
        if is_congested != self._is_congested:
            self._set_congested(is_congested=is_congested)
        call_size = 0 if is_congested else self._call_size
        self._charged_request_size = input_size + self.request_size - call_size
        self._unsent_size = unsent_size
        self._charge(self._charged_request_size, unsent_size + self._reserved_size)

    def _set_congested(self, *, is_congested: bool) -> None:
        sign = self._is_congested - is_congested  # -1 removes the calls from the server's count
        self._is_congested = is_congested
        self.server.count_calls(sign * self._call_count, sign * self._call_size)
        self._start_waiting_calls()

    def reserve(self, size: int) -> None:
        """Charge `size` bytes for responses being built, or refund them if it is negative."""
        self._reserved_size += size
        self._charge(self._charged_request_size, self._unsent_size + self._reserved_size)

    def _charge(self, request_size: int, response_size: int) -> None:
        """Record the connection's memory use, and evict the largest user of an exceeded quota.

        Trusted connections get a small allowance for free, so that small calls always fit.
        """
        if self.is_untrusted:
            size = 0 if self._is_closed else request_size + response_size
            if largest := self.server.untrusted_memory.update(self, size):
                largest.evict("incomplete_call_bytes")
            return
        small = self.server.small_call
        is_large = request_size > small or response_size > small
        if (is_large or self._is_charged) and not self._is_closed:
            self._is_charged = is_large
            size = max(request_size - small, 0)
            if largest := self.server.request_memory.update(self, size):
                largest.evict("incomplete_call_bytes")
            size = 0 if self._is_closed else max(response_size - small, 0)
            if largest := self.server.response_memory.update(self, size):
                largest.evict("unread_reply_bytes")

    def count_admitted(self, count: int) -> None:
        """Add admitted requests, or remove them if `count` is negative."""
        if self.is_untrusted:
            self._charge(0, 0)
            self.is_untrusted = False
        self._admitted_count += count
        group = self.server.busy if self._admitted_count else self.server.idle
        if group is not self._group and not self._is_closed:
            group[self] = self._group.pop(self)
            self._group = group

    async def start_call(self, size: int) -> None:
        """Wait until the limits allow another call of `size` bytes, and count it."""
        if not (self._waiters or self._reached_limit(size)):
            self._count_calls(1, size)
            return
        waiter = self.server.turns.loop.create_future()
        self._waiters.append((waiter, size))
        self._start_waiting_calls()
        try:
            await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled():  # the call was counted just before the cancellation
                self.end_call(size)
            self._start_waiting_calls()
            raise

    def end_call(self, size: int) -> None:
        """Stop counting a call."""
        self._count_calls(-1, -size)
        if self._waiters:
            self._start_waiting_calls()

    def _count_calls(self, count: int, size: int) -> None:
        self._call_count += count
        self._call_size += size
        if not self._is_congested:
            self.server.count_calls(count, size)

    def _reached_limit(self, size: int) -> LimitName | None:
        server = self.server
        if self._call_count >= server.limits.max_queued:
            return "calls_per_connection"
        if server.turns.is_full:
            return server.reached_limit(size, is_first=not self._call_count)
        return None

    def _start_waiting_calls(self) -> None:
        while self._waiters and not self._is_congested:
            waiter, size = self._waiters[0]
            if not waiter.cancelled():
                if limit := self._reached_limit(size):
                    self.server.on_limit(limit)
                    if self.server.turns.is_full and not self._is_waiting_for_room:
                        self._is_waiting_for_room = True
                        self.server.turns.wait_for_room(self._on_room)
                    return
                self._count_calls(1, size)
                waiter.set_result(None)
            self._waiters.popleft()

    def _on_room(self) -> None:
        self._is_waiting_for_room = False
        self._start_waiting_calls()


class RequestQuota:
    """The memory and slots that one request has taken from its connection's quota.

    Everything is recorded here so that `release` can return it exactly once, however the handler
    ends. A leaked slot would eventually block the connection, and leaked bytes would get it
    evicted.
    """

    # Class attributes serve as defaults, because setting them would slow down every request.
    size = 0
    """Bytes charged for the request's objects, headers and body."""
    waiting_size = 0
    """Bytes of the body that are waiting for the call to start, or for a stream to read them."""
    is_admitted = False
    """True once the handler has called `admit`."""
    slots: frozenset[asyncio.Semaphore] = frozenset()
    """The connection's semaphores that the request has acquired."""
    _call_size = 0
    """The size of the call in progress, or 0 if the request doesn't count as one."""
    _reserved_size = 0
    """Bytes charged for a response that is still being built."""
    _is_released = False
    """True after `release`. A late `hold` is then ignored, because nothing would undo it."""

    def __init__(self, connection: ConnectionQuota) -> None:
        self._connection = connection

    # ------------------------------------------------------------------ for handlers

    def admit(self) -> None:
        """Mark the client as authorized, which makes its connection trusted. Call it only once."""
        self.is_admitted = True
        self._connection.count_admitted(1)

    async def start_call(self) -> None:
        """Wait until the limits allow another call, and count it until the handler ends."""
        size = self.size  # more of the body may arrive during the wait
        await self._connection.start_call(size)
        self._call_size = size
        self._stop_waiting()

    async def reserve(self, size: int) -> None:
        """Wait until the handler may build `size` more bytes of its response, and charge them."""
        connection, total_size = self._connection, self._reserved_size + size
        if total_size > SMALL_CALL:
            await self.acquire_slot(connection.large_responses)
            await connection.server.memory_queue.wait(self, size, partial(self.hold, total_size))
        else:
            self.hold(total_size)

    def hold(self, size: int) -> None:
        """Set the charge for the response being built to `size` bytes, without waiting."""
        if self._is_released:
            return
        difference, self._reserved_size = size - self._reserved_size, size
        self._connection.reserve(difference)
        if self.slots and not size:
            self._release_slot(self._connection.large_responses)
            self._connection.server.memory_queue.release(self)

    # ------------------------------------------------------------------ for `HttpRequest`

    def add_size(self, size: int) -> None:
        """Charge `size` bytes, or refund them if it is negative."""
        self.size += size
        self._connection.request_size += size

    def add_waiting_size(self, size: int) -> None:
        """Count `size` more bytes of the body as waiting, or fewer if it is negative."""
        self.waiting_size += size
        self._connection.waiting_size += size

    async def acquire_slot(self, semaphore: asyncio.Semaphore) -> None:
        """Acquire one of the connection's semaphores, unless the request already holds it."""
        if semaphore not in self.slots:
            await semaphore.acquire()
            self.slots |= {semaphore}

    def end_call(self) -> None:
        """Stop counting the request as a call in progress, and let in the next large body."""
        self._release_slot(self._connection.large_bodies)
        if self._call_size:
            self._connection.end_call(self._call_size)
            self._call_size = 0

    def release(self) -> None:
        """Return everything except `size`, part of which outlives the handler."""
        if self._reserved_size or self._connection.large_responses in self.slots:
            self.hold(0)
        self._is_released = True
        if self.waiting_size:
            self._stop_waiting()
        self.end_call()
        if self.is_admitted:
            self._connection.count_admitted(-1)

    def _stop_waiting(self) -> None:
        self.add_waiting_size(-self.waiting_size)
        self._release_slot(self._connection.wide_windows)

    def _release_slot(self, semaphore: asyncio.Semaphore) -> None:
        if semaphore in self.slots:
            self.slots -= {semaphore}
            semaphore.release()
