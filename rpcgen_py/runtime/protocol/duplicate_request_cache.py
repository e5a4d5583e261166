"""Duplicate detection, so that a server does not execute the same call twice.

Over UDP, a client retransmits a call if it gets no reply (RFC 5531 §5). What the methods of
`DuplicateRequestCache` do depends on the state of the call:

    call is    unknown             running              finished
    begin      returns RUN         returns DROP         returns its reply, or DROP if it had none
    finish     -                   stores the reply     -
    abandon    -                   forgets the call     -

Replies expire with age. A full cache evicts the oldest reply of the busiest caller, so that it
loses its own replies, and not those of others. The cache first chooses a host, because a caller may
use a new socket for each call, and then one of that host's sockets. If no host is busy, or none of
the chosen host's sockets, their replies leave in order of age, whatever their size.
"""

from collections import OrderedDict, defaultdict
from enum import Enum
from typing import Final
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

    `members` has the cache's hosts or a host's sockets. A member's load is the number of its
    replies times their size: by size alone, one large reply would make a caller busy, and by number
    alone, a few could fill the cache. A member is busy if its load is an eighth of the cache's
    capacity or more. It is then in its parent's `ranks`, under the logarithm of its load, which
    finds the busiest, to within a factor of two, in constant time.
    """

    __slots__ = ("members", "rank", "ranks", "replies", "size", "top_rank")

    def __init__(self) -> None:
        self.size = self.rank = self.top_rank = 0
        self.members: defaultdict[object, _Holder] = defaultdict(_Holder)
        self.ranks: dict[int, OrderedDict[_Holder, None]] = {}
        self.replies: OrderedDict[int, Key] = OrderedDict()  # by serial number, oldest first

    def resize(self, name: object, member: _Holder, change: int, busy_load: int) -> None:
        """Add to the size of a member, and rank it again. One that becomes empty is removed."""
        member.size += change
        if (rank := (len(member.replies) * member.size // busy_load).bit_length()) != member.rank:
            if member.rank:
                del self.ranks[member.rank][member]
                if not self.ranks[member.rank]:
                    del self.ranks[member.rank]
            if rank:
                self.ranks.setdefault(rank, OrderedDict())[member] = None
            member.rank, self.top_rank = rank, max(self.ranks, default=0)
        if not member.size:
            del self.members[name]

    def busiest(self) -> _Holder:
        """Return the busiest member, or its busiest member in turn, or else this holder."""
        return next(iter(self.ranks[self.top_rank])).busiest() if self.top_rank else self


class DuplicateRequestCache:
    """A cache of running calls, and of finished calls with their replies.

    The replies take at most `max_bytes`, with `ENTRY_SIZE` for each, and expire after `max_age`
    seconds. The default has room for a small reply to each of Linux's 28,232 ephemeral ports.
    With it, a caller is busy from about 64 small replies, 22 of 8 KB, or one of 4 MiB.

    While `max_running` calls are running, new ones are dropped, and their clients will retransmit
    them. But a call that has run for `max_age` gives up its place then, as it may never finish.

    Callers pass in the time, which must be monotonic. The cache is not thread-safe.
    """

    def __init__(
        self, max_running: int = 4096, max_bytes: int = 1 << 25, max_age: float = 120.0
    ) -> None:
        self._max_running = max_running
        self._max_bytes = max_bytes
        self._busy_load = max_bytes // 8
        self._max_age = max_age
        self._running: dict[Key, float] = {}  # start times, oldest first
        # The expiry time, serial number, host, socket and reply of each call, oldest first:
        self._finished: OrderedDict[Key, tuple[float, int, _Holder, _Holder, bytes]] = OrderedDict()
        self._next_expiry = 0.0  # no reply expires earlier
        self._hosts, self._serial = _Holder(), 0

    def begin(self, key: Key, now: float) -> CallDisposition | bytes:
        """Return what to do with a received call: RUN, DROP, or the reply to send again."""
        while now >= self._next_expiry and self._finished:
            oldest, (self._next_expiry, _, _, _, _) = next(iter(self._finished.items()))
            if now >= self._next_expiry:
                self._evict(oldest)
        if key in self._finished:
            return self._finished[key][-1] or DROP
        if key in self._running:
            return DROP
        if len(self._running) >= self._max_running:
            if next(iter(self._running.values())) > now - self._max_age:
                return DROP
            del self._running[next(iter(self._running))]
        self._running[key] = now
        return RUN

    def finish(self, key: Key, reply: bytes | None, now: float) -> None:
        """Remember the reply of a call that has finished, or None if it has none."""
        if self._running.pop(key, None) is None:  # it has given up its place
            return
        address, hosts, reply = key[0], self._hosts, reply or b""
        host = hosts.members[address[0]]
        socket = host.members[address]
        self._serial = serial = self._serial + 1
        self._finished[key] = now + self._max_age, serial, host, socket, reply
        host.replies[serial] = socket.replies[serial] = key
        growth = len(reply) + ENTRY_SIZE
        # A busy caller in the top two ranks, where its equals end up, replaces its own reply.
        # That seldom changes any size, which saves a busy server about 3 µs a call.
        may_replace = socket.rank and hosts.size + growth > self._max_bytes
        if may_replace and host.rank + 1 >= hosts.top_rank and socket.rank + 1 >= host.top_rank:
            serial, oldest = socket.replies.popitem(last=False)
            del host.replies[serial]
            growth -= len(self._finished.pop(oldest)[4]) + ENTRY_SIZE
        if growth:
            host.resize(address, socket, growth, self._busy_load)
            hosts.resize(address[0], host, growth, self._busy_load)
            hosts.size += growth
            while hosts.size > self._max_bytes:
                self._evict(next(iter(hosts.busiest().replies.values() or self._finished)))

    def abandon(self, key: Key) -> None:
        """Forget a call that was not run after all."""
        self._running.pop(key, None)

    def _evict(self, key: Key) -> None:
        _, serial, host, socket, reply = self._finished.pop(key)
        del host.replies[serial], socket.replies[serial]
        address, size = key[0], len(reply) + ENTRY_SIZE
        host.resize(address, socket, -size, self._busy_load)
        self._hosts.resize(address[0], host, -size, self._busy_load)
        self._hosts.size -= size
