"""When to send a call over UDP, and when to send it again, without I/O.

A socket drops the datagrams that don't fit into its buffer, which on Linux holds about a dozen of
8 KB. A burst of calls must therefore wait for replies. But a fixed limit on the calls in flight
would deadlock a server that replies only once more calls have arrived, and would waste a long
round trip. So the window counts only the calls that are probably still in the server's buffer:

- A call leaves when it gets a reply, or when a later one does, since buffers are read in order.
- It also leaves after `MAX_HOLD`, as it is then slow or lost. The window grows by the same amount,
  so it doubles in that time if nothing is answered.
- Replies that arrive in a bunch after a long round trip show that the server could take more, as
  in Keshav's packet-pair probing. They grow the window, and all others shrink it.
- A reply that overtakes others shows that the server runs that many calls at once.
"""

from collections import deque
from typing import Final

MIN_SLOTS: Final = 4
"""The initial size. Even if it doubles twice, its calls and their replies fit into the buffers."""

MAX_SLOTS: Final = 128
"""The largest size. That many small calls fit into the server's buffer."""

MAX_HOLD: Final = 0.05
"""Seconds for which a call keeps its slots. It exceeds the usual pauses of a busy host."""


class Retransmission:
    """When a UDP call was first sent, and when it is due again.

    Jitter lengthens `interval` by up to a tenth, so that calls that were lost together are not lost
    together again. More would cost short timeouts a retransmission, and a shorter interval would
    make servers without a cache run slow calls twice. It comes from the xid: clients start at
    random ones, and multiples of the golden ratio spread consecutive ones evenly.
    """

    __slots__ = ("due_time", "interval", "sent_at")

    def __init__(self, now: float, interval: float, xid: int) -> None:
        self.interval = interval = interval * (1 + xid * 0.618034 % 1 / 10)
        self.sent_at, self.due_time = now, now + interval

    @property
    def has_resent(self) -> bool:
        """True if the call has been sent more than once."""
        return self.due_time > self.sent_at + self.interval

    def record_resend(self, now: float) -> None:
        """Double the interval after a retransmission."""
        self.interval *= 2
        self.due_time = now + self.interval


class SendWindow:
    """The recent calls of one client. A call's `Retransmission` stands for it.

    `slots` has each call once for every slot that it takes, oldest first. No separate total is
    kept, which an exception from a signal handler could leave wrong.
    """

    def __init__(self) -> None:
        self.slots: deque[Retransmission] = deque()
        self._size: float = MIN_SLOTS
        self._sent_at = self._replied_at = 0.0
        self._reply_length = 0

    def opening_time(self, now: float) -> float:
        """Return `now` if a call of any size may be sent, or else when the oldest one leaves."""
        while self.slots and self.slots[0].sent_at + MAX_HOLD <= now:
            self.slots.popleft()
            self._size = min(self._size + 1, MAX_SLOTS)
        return now if len(self.slots) < self._size else self.slots[0].sent_at + MAX_HOLD

    def room(self) -> int:
        """Return the number of free slots."""
        return int(self._size) - len(self.slots)

    def add(self, call: Retransmission, length: int) -> None:
        """Count a call of `length` bytes that was just sent.

        It takes a further slot for every 4 KiB, or for every 16 KiB of the latest reply, since the
        client enlarges its own buffer.
        """
        if call.sent_at > self._sent_at + 2 * MAX_HOLD:  # a new burst, perhaps of other procedures
            self._size = MIN_SLOTS
        self._sent_at = call.sent_at
        self.slots.extend([call] * (1 + max(length // 4096, self._reply_length // 16384)))

    def record_reply(self, call: Retransmission, length: int, now: float) -> None:
        """Free the slots of an answered call, and of all that were sent before it."""
        gap, self._replied_at, self._reply_length = now - self._replied_at, now, length
        if call in self.slots:
            # Replies also bunch up while the client is busy, so growth stops at the rate that
            # unanswered calls reach.
            is_small = (now - call.sent_at) / self._size > max(2 * gap, MAX_HOLD / MAX_SLOTS)
            least = MIN_SLOTS + 2 * self.slots.index(call)
            self._size = min(max(self._size + (1 if is_small else -0.5), least), MAX_SLOTS)
        while call in self.slots:
            self.slots.popleft()
