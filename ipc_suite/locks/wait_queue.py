"""The queue in shared memory in which threads and tasks wait for a fair lock.

The memory of a queue begins with a lock, the *guard*, which protects the rest, and the number of
slots that have ever been in use. After that, each slot has:

    ticket   0 if the slot is free; the lowest ticket is the first in the queue
    tag      1 if its owner wants to write, 0 to read; for a semaphore, the owner's process id
    asleep   1 if its owner sleeps (a futex)
    owner    a lock that its owner holds, so that others notice when it dies

A thread takes or frees a slot with a single instruction, which writes the ticket. So the queue
stays consistent no matter when a process dies.
"""

import time
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from _sunrpc_stdlib.forks import notice_fork
from ipc_suite.base import futex
from ipc_suite.base.futex import LOCK_SIZE
from ipc_suite.base.named_object import NamedObject
from ipc_suite.base.timeouts import normalize_timeout
from ipc_suite.errors import ClosedError, IpcTimeout
from ipc_suite.locks.mutex import POLL_INTERVAL, RobustLock, this_process

MAX_WAITERS: Final = 1024
"""Maximum number of threads in a queue. Others wait until one leaves, in no particular order."""

_PAUSE_PER_SLOT: Final = 0.002
"""Seconds between a sleeper's checks, per slot in use. This limits the load of a long queue."""

_TASK_GUARD_TIMEOUT: Final = 0.002
"""Seconds for which a task may block its event loop to wait for the guard."""

# Offsets in the memory of a queue.
_USED: Final = LOCK_SIZE  # the offset of the count of slots ever used
_TICKETS: Final = _USED + 8
_TAGS: Final = _TICKETS + 8 * MAX_WAITERS
_ASLEEP: Final = _TAGS + 8 * MAX_WAITERS
_OWNER_LOCKS: Final = _ASLEEP + 4 * MAX_WAITERS
QUEUE_SIZE: Final = _OWNER_LOCKS + LOCK_SIZE * MAX_WAITERS


class WaitQueue:
    """The queue in the first QUEUE_SIZE bytes of a shared object.

    `admit` gets the tags of all slots in the queue, in its order, and returns how many are
    admitted. It runs under the guard.
    """

    def __init__(
        self, shared: NamedObject, admit: Callable[[list[int]], int], *, name: str
    ) -> None:
        memory = shared.memory
        self._guard = RobustLock(shared, name=name)
        self._shared = shared
        self._used = memory[_USED:_TICKETS].cast("Q")
        self._tickets = memory[_TICKETS:_TAGS].cast("Q")
        self._tags = memory[_TAGS:_ASLEEP].cast("Q")
        self._asleep = (futex.Word * MAX_WAITERS).from_buffer(memory, _ASLEEP)
        self._owner_locks: dict[int, RobustLock] = {}
        self._admit = admit
        self._name = name

    @contextmanager
    def enqueue(
        self, tag: int, timeout: float | None = None, task_slots: list[int] | None = None
    ) -> Iterator[None]:
        """Wait in the queue until you are admitted, and stay there during the `with` block.

        Raises `IpcTimeout` after `timeout` seconds, and `RuntimeError` if this thread would wait
        for itself. With `task_slots`, do not wait, but only free the slot in that list at the end.
        """
        timeout = normalize_timeout(timeout)
        deadline = None if timeout is None else time.monotonic() + timeout
        # `_enter` fills this list. A return value would be lost if a signal handler raised.
        own_slots = [] if task_slots is None else task_slots
        notice_fork()
        process = this_process[0]  # replaced on fork, so it tells a child from its parent
        try:
            while task_slots is None and not self._guard.run(
                _guard_timeout(deadline), self._advance, tag, own_slots, deadline
            ):
                self._sleep(own_slots, deadline)
            yield
        finally:
            # A forked child must not remove its parent from the queue.
            if own_slots:
                try:
                    notice_fork()
                    if process is this_process[0]:
                        self._leave(own_slots[0])
                finally:
                    # No signal handler can run between here and the release of the slot.
                    # A closed queue has no locks.
                    if process is this_process[0] and own_slots[0] in self._owner_locks:
                        self._tickets[own_slots[0]] = 0
                        self._owner_locks[own_slots[0]].is_held = False
                        self._owner_locks[own_slots[0]].unlock()

    async def enqueue_task(
        self,
        block: ExitStack,
        tag: int,
        timeout: float | None,  # noqa: ASYNC109 (as in `enqueue`)
        max_slots: int,
    ) -> None:
        """Like `enqueue`, for a task. It may hold `max_slots` slots, each until `block` exits."""
        import asyncio

        from ipc_suite.locks.task_lines import find_line

        line = find_line(self._shared.path)
        if line.count_own_slots() >= max_slots:
            raise RuntimeError(f"{self._name}: this task already holds it")
        own_slots: list[int] = []

        def advance() -> bool:
            try:
                return self._guard.run(
                    _TASK_GUARD_TIMEOUT, self._advance, tag, own_slots, None, line.tasks
                )
            except IpcTimeout:
                return False

        block.enter_context(self.enqueue(tag, task_slots=own_slots))
        try:
            async with asyncio.timeout(normalize_timeout(timeout)):
                await line.wait(block, own_slots, advance, self._asleep.__getitem__)
        except TimeoutError:
            raise IpcTimeout(f"{self._name}: timed out waiting to acquire it") from None

    def admitted_tags(self) -> list[int]:
        """Return the tags of the admitted threads, in the order of the queue."""
        return self._guard.run(None, self._living_tags)

    def close(self) -> None:
        """Stop using the memory."""
        for lock in (self._guard, *self._owner_locks.values()):
            lock.detach()
        self._owner_locks.clear()

    def _advance(
        self, tag: int, own_slots: list[int], deadline: float | None, tasks: Container[int] = ()
    ) -> bool:
        """Enter the queue, unless this thread is in it. Return whether the thread is admitted."""
        if not own_slots and self._enter(tag, own_slots):
            return True
        return bool(own_slots) and self._check_admitted(own_slots[0], deadline, tasks)

    def _enter(self, tag: int, own_slots: list[int]) -> bool:
        """Take a free slot, if any, and add it to `own_slots`.

        Return whether it is the only one in use.
        """
        used = self._used[0]
        tickets = self._tickets[:used].tolist()
        if 0 not in tickets:
            self._remove_dead(range(used))
            tickets = self._tickets[:used].tolist()
        ticket = max(tickets, default=0) + 1
        for slot in range(MAX_WAITERS):
            if slot == used:
                self._owner_lock(slot, is_new=True)
                self._used[0] = used + 1
            # The last owner frees the ticket before the lock, so the lock may still be held.
            if (slot == used or not tickets[slot]) and self._owner_lock(slot).lock(timeout=0):
                break
        else:
            return False
        self._tags[slot] = tag
        self._asleep[slot] = 0
        self._tickets[slot] = ticket
        own_slots.append(slot)
        return ticket == 1

    def _check_admitted(self, slot: int, deadline: float | None, tasks: Container[int]) -> bool:
        """Return whether the slot is admitted. If not, mark it as asleep.

        `tasks` has the slots that this thread can free while the caller waits.
        """
        admitted = self._admitted_slots()
        # A waiting thread that has died can block the ones after it.
        while slot not in admitted and self._remove_dead(self._admitted_slots(extra=1)):
            admitted = self._admitted_slots()
        is_admitted = slot in admitted
        self._asleep[slot] = not is_admitted
        # If this thread itself holds all admitted slots, it would wait forever.
        if (
            not is_admitted
            and (deadline is None or time.monotonic() < deadline)
            and all(
                holder not in tasks and self._owner_lock(holder).is_owned() for holder in admitted
            )
        ):
            raise RuntimeError(f"{self._name}: this thread already holds it")
        return is_admitted

    def _leave(self, slot: int) -> None:
        """Free the slot, and wake the threads that are admitted now.

        If a suspended process (SIGSTOP) holds the guard, these threads wake up at their next check.
        """
        with suppress(IpcTimeout, ClosedError):
            for woken_slot in self._guard.run(POLL_INTERVAL, self._free_slot, slot):
                futex.wake(self._word(woken_slot))

    def _free_slot(self, slot: int) -> list[int]:
        """Free the ticket, and return the slots to wake."""
        self._tickets[slot] = 0
        sleeping_slots = [other for other in self._admitted_slots() if self._asleep[other]]
        for sleeping_slot in sleeping_slots:
            self._asleep[sleeping_slot] = 0
        return sleeping_slots

    def _living_tags(self) -> list[int]:
        self._remove_dead(range(self._used[0]))
        return [self._tags[slot] for slot in self._admitted_slots()]

    def _owner_lock(self, slot: int, *, is_new: bool = False) -> RobustLock:
        owner_lock = self._owner_locks.get(slot)
        if owner_lock is None:
            offset = _OWNER_LOCKS + LOCK_SIZE * slot
            owner_lock = RobustLock(self._shared, offset, name=self._name, is_new=is_new)
            self._owner_locks[slot] = owner_lock
        return owner_lock

    def _admitted_slots(self, extra: int = 0) -> list[int]:
        """Return the admitted slots, and `extra` after them, in the order of the queue."""
        tickets = self._tickets[: self._used[0]].tolist()
        if not any(tickets):
            return []
        queue = sorted(filter(tickets.__getitem__, range(len(tickets))), key=tickets.__getitem__)
        return queue[: self._admit([self._tags[slot] for slot in queue]) + extra]

    def _remove_dead(self, slots: Iterable[int]) -> bool:
        """Free the slots whose owners have died. Return whether there were any."""
        has_dead = False
        for slot in slots:
            if self._tickets[slot] and self._owner_lock(slot).lock(timeout=0):
                has_dead = True
                try:
                    self._tickets[slot] = 0
                finally:
                    self._owner_locks[slot].is_held = False
                    self._owner_locks[slot].unlock()
        return has_dead

    def _sleep(self, own_slots: list[int], deadline: float | None) -> None:
        """Sleep until another thread wakes this slot, or until the next check for dead owners."""
        seconds = max(POLL_INTERVAL, self._used[0] * _PAUSE_PER_SLOT)
        if deadline is not None:
            seconds = min(deadline - time.monotonic(), seconds)
            if seconds <= 0:
                raise IpcTimeout(f"{self._name}: timed out waiting to acquire it")
        if own_slots:
            futex.wait(self._word(own_slots[0]), 1, seconds)  # while it is marked as asleep
        else:
            time.sleep(min(seconds, POLL_INTERVAL))

    def _word(self, slot: int) -> futex.Word:
        return futex.Word.from_buffer(self._asleep, 4 * slot)


def _guard_timeout(deadline: float | None) -> float | None:
    """Return how long to wait for the guard.

    Even after the deadline, wait a little, as others hold it only for microseconds.
    """
    return None if deadline is None else max(deadline - time.monotonic(), POLL_INTERVAL)
