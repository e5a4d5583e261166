"""Duplicate detection, so that a server does not execute the same call twice.

Over UDP, a client retransmits a call if it gets no reply (RFC 5531 §5). What the methods of
`DuplicateRequestCache` do depends on the state of the call:

    call is    unknown             running              finished
    begin      returns RUN         returns DROP         returns its reply, or DROP if it had none
    finish     -                   stores the reply     -
    abandon    -                   forgets the call     -

Replies expire with age. A full cache evicts from whoever holds the most, so a busy caller loses
its own replies, and not those of others. It first chooses a host, because a caller may use a new
socket for each call, then one of that host's sockets, and then that socket's oldest reply.
"""

from __future__ import annotations

from collections import OrderedDict
from enum import Enum
from typing import Any, Final
from zlib import crc32

Key = tuple[tuple[object, ...], bytes, int]
"""The caller's address, host first, the call's header words, and a checksum of the whole call."""

ENTRY_SIZE: Final = 1024
"""Bytes that a reply counts beyond its length, for its key and the bookkeeping."""

_HEADER_SIZE: Final = 24  # bytes: xid, CALL, RPC version, program, version, procedure


class CallDisposition(Enum):
    """The action for a call whose reply is not cached."""

    RUN = "run it, then `finish`"
    DROP = "send nothing: it is still running, had no reply, or there is no room to remember it"


RUN: Final = CallDisposition.RUN
DROP: Final = CallDisposition.DROP


def call_key(address: tuple[object, ...], datagram: bytes) -> Key:
    """Return a key that is the same for every retransmission of a call.

    It consists of address, xid, program, version, procedure and checksum. The xid is not enough,
    since clients reuse xids after a restart, and ports are reused, too.
    """
    return address, datagram[:_HEADER_SIZE], crc32(datagram)


class _Holder:
    """The whole cache, a host in it, or a socket of a host, with the `size` of its replies.

    `members` has the cache's hosts, a host's sockets, or a socket's replies, oldest first. Hosts
    and sockets are also in their parent's `ranks`, under the bit length of their size. That finds
    the largest, to within a factor of two, in constant time.
    """

    __slots__ = ("members", "name", "parent", "rank", "ranks", "size", "top_rank")

    def __init__(self, parent: _Holder | None = None, name: object = None) -> None:
        self.parent, self.name = parent, name
        self.size = self.rank = self.top_rank = 0
        self.members: OrderedDict[Any, Any] = OrderedDict()
        self.ranks: dict[int, OrderedDict[_Holder, None]] = {}
        if parent is not None:
            parent.members[name] = self

    def add_size(self, change: int) -> None:
        """Add to the size of this holder and its parents. One that becomes empty is removed."""
        self.size += change
        if (parent := self.parent) is None:
            return
        if (rank := self.size.bit_length()) != self.rank:
            if self.rank:
                del parent.ranks[self.rank][self]
                if not parent.ranks[self.rank]:
                    del parent.ranks[self.rank]
            if rank:
                parent.ranks.setdefault(rank, OrderedDict())[self] = None
            else:
                del parent.members[self.name]
            self.rank, parent.top_rank = rank, max(parent.ranks, default=0)
        parent.add_size(change)

    def largest(self) -> _Holder:
        """Return the member that has been in the highest rank for the longest time."""
        return next(iter(self.ranks[self.top_rank]))


class DuplicateRequestCache:
    """A cache of running calls, and of finished calls with their replies.

    The replies take at most `max_bytes`, with `ENTRY_SIZE` for each, and expire after `max_age`
    seconds. The default has room for a small reply to each of Linux's 28,232 ephemeral ports.

    While `max_running` calls are running, new ones are dropped, and their clients will retransmit
    them. But a call that has run for `max_age` gives up its place then, as it may never finish.

    Callers pass in the time, which must be monotonic. The cache is not thread-safe.
    """

    def __init__(
        self, max_running: int = 4096, max_bytes: int = 1 << 25, max_age: float = 120.0
    ) -> None:
        self._max_running = max_running
        self._max_bytes = max_bytes
        self._max_age = max_age
        self._running: OrderedDict[Key, float] = OrderedDict()  # start times, oldest first
        # When each reply expires, and the socket that holds it, oldest first:
        self._finished: OrderedDict[Key, tuple[float, _Holder]] = OrderedDict()
        self._next_expiry = 0.0  # no reply expires earlier
        self._hosts = _Holder()

    def begin(self, key: Key, now: float) -> CallDisposition | bytes:
        """Return what to do with a received call: RUN, DROP, or the reply to send again."""
        while now >= self._next_expiry and self._finished:
            self._next_expiry, socket = next(iter(self._finished.values()))
            if now >= self._next_expiry:
                socket.add_size(-self._pop_oldest(socket))
        if key in self._finished:
            return self._finished[key][1].members[key] or DROP
        if key in self._running:
            return DROP
        if len(self._running) >= self._max_running:
            if next(iter(self._running.values())) > now - self._max_age:
                return DROP
            self._running.popitem(last=False)
        self._running[key] = now
        return RUN

    def finish(self, key: Key, reply: bytes | None, now: float) -> None:
        """Remember the reply of a call that has finished, or None if it has none."""
        if self._running.pop(key, None) is None:  # it has given up its place
            return
        address, hosts = key[0], self._hosts
        host = hosts.members.get(address[0]) or _Holder(hosts, address[0])
        socket = host.members.get(address) or _Holder(host, address)
        self._finished[key] = now + self._max_age, socket
        socket.members[key] = reply = reply or b""
        growth = len(reply) + ENTRY_SIZE
        # A caller in the top two ranks, where equally busy ones end up, replaces its own reply.
        # That seldom changes any size, which saves a busy server about 3 µs a call.
        is_large = host.rank + 1 >= hosts.top_rank and socket.rank + 1 >= host.top_rank
        if is_large and socket.size and hosts.size + growth > self._max_bytes:
            growth -= self._pop_oldest(socket)
        if growth:
            socket.add_size(growth)
            while hosts.size > self._max_bytes:
                socket = hosts.largest().largest()
                socket.add_size(-self._pop_oldest(socket))

    def abandon(self, key: Key) -> None:
        """Forget a call that was not run after all."""
        self._running.pop(key, None)

    def _pop_oldest(self, socket: _Holder) -> int:
        """Forget a socket's oldest reply. Return its size, which the caller must subtract."""
        key, reply = socket.members.popitem(last=False)
        del self._finished[key]
        return len(reply) + ENTRY_SIZE
