"""The queues in which the calls of one client wait until they may be sent.

A program may start any number of calls at once. The client sends some of them, and the others wait
here. So no node is flooded, and the time of each attempt measures the node, not the crowd.

One rule covers all waiting inside the client: it does not count against a call's timeout, as long
as the cluster replies to the calls ahead.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable, Iterable
from math import inf
from typing import Final
from weakref import ref

from _sunrpc_stdlib.locks import signal_safe
from kvstore.client.base.flow import Flow, Sleep, WakeEvent
from kvstore.errors import DeadlineExceededError

# Together, these stay well below the 1024 calls that a node takes from one connection.
MAX_CONCURRENT_READS: Final = 64
MAX_CONCURRENT_CHANGES: Final = 64
MAX_CONCURRENT_URGENT_CALLS: Final = 256

MAX_CONCURRENT_PAGES: Final = 7
"""Pages can have 4 MiB, and values 1.5 MiB. A node closes the connection if 128 MiB are unread."""

CHECK_INTERVAL: Final = 1.0
"""Seconds between checks of whether a caller may go on, where Ctrl-C can prevent a wake-up."""

_MAX_LATENESS: Final = 0.01
"""Seconds by which a waiting call may give up too late. Equal timeouts differ by less."""


class Deadline:
    """The time at which a call gives up. Unless it `is_fixed`, waiting in a queue postpones it.

    Several calls may share one, but only one after the other.
    """

    __slots__ = ("__weakref__", "is_fixed", "time")

    def __init__(self, time: float, *, is_fixed: bool = False) -> None:
        self.time = time
        self.is_fixed = is_fixed


class Progress:
    """The last `time` at which a call got its reply while others may have been waiting for it."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.time = -inf

    def record(self) -> None:
        """Record such a reply."""
        self.time = self._clock()


class CallQueues:
    """The queues of one client. Each has its own slots, so that no kind of call starves another.

    `pages` is for reads that may return many values. `urgent` is for calls that must arrive before
    a lease expires. A grant needs a slot of `grants` before it joins `changes`. So the tasks that
    already have a lease wait behind only a few grants, and can finish their work before thousands
    of other leases begin.
    """

    def __init__(
        self,
        new_event: Callable[[], WakeEvent],
        clock: Callable[[], float],
        *,
        shares_timers: bool = False,
    ) -> None:
        """Create events with `new_event`. The driver's `Sleep` steps must accept them.

        With `shares_timers`, a waiting call relies on the timer of the one ahead. Threads cannot:
        a signal handler may block that call, or Ctrl-C may end it without a wake-up.
        """
        self.shares_timers = shares_timers
        self.new_event = new_event
        self.clock = clock
        # Some reads succeed without a majority, so their replies say nothing about changes.
        self.read_progress = read_progress = Progress(clock)
        self.change_progress = change_progress = Progress(clock)
        self.reads = CallQueue(self, read_progress, MAX_CONCURRENT_READS)
        self.pages = CallQueue(self, read_progress, MAX_CONCURRENT_PAGES)
        # The first change goes alone. It finds the leader and opens the session for all others.
        self.changes = CallQueue(self, change_progress, MAX_CONCURRENT_CHANGES, first_slots=1)
        self.grants = CallQueue(self, change_progress, MAX_CONCURRENT_CHANGES)
        self.urgent = CallQueue(self, change_progress, MAX_CONCURRENT_URGENT_CALLS)

    def wait_until(
        self,
        is_ready: Callable[[], bool],
        event: WakeEvent,
        deadline: Deadline,
        progress: Iterable[Progress],
        check_interval: float = inf,
        patience: float | None = None,
    ) -> Flow[bool]:
        """Wait until `is_ready` returns True, which `event` signals. Return False at `deadline`.

        The time until the latest `progress` does not count: `deadline` moves to `patience` seconds
        after it. By default, those are the seconds that are left now.
        """
        if patience is None:
            patience = deadline.time - self.clock()
        while True:
            if not deadline.is_fixed:
                progress_time = max(source.time for source in progress)
                deadline.time = max(deadline.time, progress_time + patience)
            remaining = deadline.time - self.clock()
            if remaining <= 0 or is_ready():
                return remaining > 0
            yield Sleep(min(remaining, check_interval), event)


class _Waiter:
    """A call in a queue. It leaves at most `patience` seconds after the last progress."""

    __slots__ = ("end_time", "event", "first_event", "next", "patience")

    def __init__(self, event: WakeEvent, end_time: float, patience: float) -> None:
        self.event = self.first_event = event
        self.end_time = end_time
        """The time at which the call gives up, unless there is progress."""
        self.patience = patience
        self.next: _Waiter | None = None
        """The next waiter, if that one has no timer until its `first_event` is set."""


class CallQueue:
    """Slots for calls in flight, given out in order of arrival. Its deadline identifies a call."""

    def __init__(
        self, queues: CallQueues, progress: Progress, max_slots: int, first_slots: int = 0
    ) -> None:
        """Use only `first_slots`, if given, until a call gets a reply."""
        self._queues = queues
        self._progress = progress
        self._max_slots = max_slots
        self._slots: float = first_slots or max_slots
        self._next_slots: float = max_slots
        """The number of slots after the next reply."""
        # Weak references, because an exception such as Ctrl-C can keep a call from `release`.
        self._holders: set[ref[Deadline]] = set()
        self._waiters: OrderedDict[Deadline, _Waiter] = OrderedDict()
        self._mutex = signal_safe(threading.RLock())  # a signal handler may make a call

    def acquire(self, deadline: Deadline) -> Flow[None]:
        """Wait for a slot. Call `release` even if this fails. Raises `DeadlineExceededError`."""
        holders = self._holders
        # Without the mutex, threads may take a few slots too many, which does no harm.
        if len(holders) < self._slots and not self._waiters:
            holders.add(ref(deadline, holders.discard))
            return
        queues = self._queues
        patience = deadline.time - queues.clock()
        waiter = _Waiter(queues.new_event(), deadline.time, patience)
        with self._mutex:
            # A call needs no timer while the one ahead would give up first. Otherwise, a whole
            # crowd wakes up once per timeout, and keeps this process from reading its replies.
            ahead = next(reversed(self._waiters.values()), None) if queues.shares_timers else None
            needs_timer = True
            if ahead and ahead.patience <= patience + _MAX_LATENESS and not deadline.is_fixed:
                needs_timer, ahead.next = False, waiter
                waiter.patience = max(patience, ahead.patience)
            self._waiters[deadline] = waiter
            self._admit_waiters()
        if not needs_timer:
            yield Sleep(inf, waiter.first_event)
            waiter.event = queues.new_event()
        has_slot = yield from queues.wait_until(
            lambda: ref(deadline) in holders,
            waiter.event,
            deadline,
            (self._progress,),
            patience=patience,
        )
        if not has_slot:
            raise DeadlineExceededError(
                "timed out behind earlier calls of this client, which the cluster has not answered"
            )

    def release(self, deadline: Deadline, *, has_reply: bool) -> None:
        """Give up the slot, or the place in the queue.

        `has_reply` is true if the call was executed or rejected for good.
        """
        if has_reply and self._slots < self._max_slots:
            self._slots = slots = self._next_slots
            self._next_slots = min(slots + 1 / slots, self._max_slots)
        self._holders.discard(ref(deadline))
        if self._waiters:
            if has_reply:
                self._progress.record()
            with self._mutex:
                self._remove_waiter(deadline)
                self._admit_waiters()

    def slow_down(self) -> None:
        """Go back to one slot. Each round of replies then adds one."""
        self._slots = self._next_slots = 1

    def _admit_waiters(self) -> None:
        holders = self._holders
        while len(holders) < self._slots and (first := self._first_waiter()) is not None:
            deadline, waiter = first
            holders.add(ref(deadline, holders.discard))
            waiter.event.set()
            self._remove_waiter(deadline)

    def _first_waiter(self) -> tuple[Deadline, _Waiter] | None:
        # Between `iter` and `next`, a signal handler's call could change the queue.
        for item in self._waiters.items():
            return item
        return None

    def _remove_waiter(self, deadline: Deadline) -> None:
        waiter = self._waiters.get(deadline)
        # Wake the next waiter, and all whose time is up. One after the other, each of them would
        # need an iteration of the event loop.
        while waiter is not None and (behind := waiter.next) is not None:
            behind.first_event.set()
            end_time = max(behind.end_time, self._progress.time + behind.patience)
            waiter.next, waiter = None, behind if end_time <= self._queues.clock() else None
        self._waiters.pop(deadline, None)  # last, so that Ctrl-C cannot lose a waiter
