"""Duplicate detection, so that a server does not execute the same call twice.

Over UDP, a client retransmits a call if it gets no reply (RFC 5531 §5). What the methods of
`DuplicateRequestCache` do depends on the state of the call:

    call is    unknown             running              finished
    begin      returns RUN         returns DROP         returns its reply, or DROP if it had none
    finish     -                   stores the reply     -
    abandon    -                   forgets the call     -

Entries expire with age. If the cache holds too many finished calls, or too many bytes of replies,
the oldest are evicted first.
"""

from __future__ import annotations

from collections import OrderedDict
from enum import Enum
from typing import Final
from zlib import crc32

Key = tuple[object, bytes, int]
"""The caller's address, the call's header words, and a checksum of the whole call."""

_HEADER_SIZE: Final = 24  # bytes: xid, CALL, RPC version, program, version, procedure


class CallDisposition(Enum):
    """The action for a call whose reply is not cached."""

    RUN = "run it, then `finish`"
    DROP = "send nothing: it is still running, had no reply, or there is no room to remember it"


RUN: Final = CallDisposition.RUN
DROP: Final = CallDisposition.DROP


def call_key(address: object, datagram: bytes) -> Key:
    """Return a key that is the same for every retransmission of a call.

    It consists of address, xid, program, version, procedure and checksum. The xid is not enough,
    since clients reuse xids after a restart, and ports are reused, too.
    """
    return address, datagram[:_HEADER_SIZE], crc32(datagram)


class DuplicateRequestCache:
    """A cache of running calls, and of finished calls with their replies.

    It holds at most `max_entries` calls of each kind, and at most `max_bytes` of replies. An entry
    expires `max_age` seconds after its call began or finished. Callers pass in the time, which must
    be monotonic. While too many calls are running, new ones are dropped; their clients will
    retransmit them. The cache is not thread-safe.
    """

    def __init__(
        self, max_entries: int = 4096, max_bytes: int = 1 << 22, max_age: float = 120.0
    ) -> None:
        self._max_entries = max_entries
        self._max_bytes = max_bytes
        self._max_age = max_age
        self._running: OrderedDict[Key, float] = OrderedDict()  # start times, oldest first
        # The end time and the reply of each call, oldest first:
        self._finished: OrderedDict[Key, tuple[float, bytes | None]] = OrderedDict()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._running) + len(self._finished)

    def begin(self, key: Key, now: float) -> CallDisposition | bytes:
        """Return what to do with a received call: RUN, DROP, or the reply to send again."""
        self._forget_old(now - self._max_age)
        if key in self._finished:
            _, reply = self._finished[key]
            return DROP if reply is None else reply
        if key in self._running or len(self._running) >= self._max_entries:
            return DROP
        self._running[key] = now
        return RUN

    def finish(self, key: Key, reply: bytes | None, now: float) -> None:
        """Remember the reply of a call that has finished, or None if it has none."""
        if self._running.pop(key, None) is None:  # it ran for longer than `max_age`
            return
        self._finished[key] = now, reply
        self._bytes += len(reply or b"")
        while len(self._finished) > self._max_entries or self._bytes > self._max_bytes:
            self._drop_oldest_reply()

    def abandon(self, key: Key) -> None:
        """Forget a call that was not run after all."""
        self._running.pop(key, None)

    def _forget_old(self, cutoff: float) -> None:
        while self._running and next(iter(self._running.values())) <= cutoff:
            self._running.popitem(last=False)
        while self._finished and next(iter(self._finished.values()))[0] <= cutoff:
            self._drop_oldest_reply()

    def _drop_oldest_reply(self) -> None:
        _, (_, reply) = self._finished.popitem(last=False)
        self._bytes -= len(reply or b"")
