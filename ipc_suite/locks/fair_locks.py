"""Fair locks that work across threads and processes: a reader-writer lock, and a semaphore.

Threads wait in a `WaitQueue`: first come, first served. Each lock decides how many threads at the
front of the queue are admitted. These hold the lock, and stay in the queue until they release it.
"""

import os
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from itertools import cycle
from typing import Final, NamedTuple, Self

from _sunrpc_stdlib.guards.options import check_flag
from ipc_suite.base.futex import LOCK_SIZE
from ipc_suite.base.lock_context import AsyncBlocks, FairLockContext, calling_frame
from ipc_suite.base.named_object import NamedObject, display_name
from ipc_suite.base.pickling import PickledByName
from ipc_suite.errors import IpcTimeout
from ipc_suite.locks.mutex import RobustLock, acquire_timeout, held_locks
from ipc_suite.locks.wait_queue import QUEUE_SIZE, WaitQueue

_READ: Final = 0
_WRITE: Final = 1


class ReadWriteLock(PickledByName):
    """A lock that many threads can hold to read, or one to write.

        lock = ReadWriteLock("prices")
        with lock.read_lock():
            ...
        with lock.write_lock():
            if lock.owner_died:
                ...  # the data may be half written

    First come, first served: adjacent readers in the queue read together, and nobody overtakes.
    So neither readers nor writers starve. In a coroutine, write `async with`.

    `mode`, `owner` and `persistent` work as for `Mutex`.

    If a signal handler raises (such as `KeyboardInterrupt`) just as a `with` block exits, the lock
    may stay held until the `except` block that catches the exception ends.
    """

    def __init__(
        self, name: str, *, mode: int = 0o600, owner: int | None = None, persistent: bool = False
    ) -> None:
        check_flag("persistent", persistent)
        self._name, size = f"rwlock {name}", QUEUE_SIZE + LOCK_SIZE
        with NamedObject.opening("rwlock", name, size, mode=mode, owner=owner) as shared:
            self._queue = WaitQueue(shared, _admit, name=self._name)
            # The queue already excludes others. A writer holds this only so that its death shows.
            self._writer = RobustLock(shared, QUEUE_SIZE, name=self._name)
            shared.keep_deaths(QUEUE_SIZE)
        if persistent:
            shared.persist()
        self._shared = shared
        self._holders = set[int]()

    @property
    def owner_died(self) -> bool:
        """True if a writer died, so that the data may be half written.

        Check it while you hold the lock. It stays true until a writer's `with` block ends without
        an exception.
        """
        return self._writer.owner_died

    def read_lock(self, timeout: float | None = None) -> FairLockContext[Self]:
        """Hold the lock to read. Raises `IpcTimeout` after `timeout` seconds."""
        return self._make_context(_READ, timeout)

    def write_lock(self, timeout: float | None = None) -> FairLockContext[Self]:
        """Hold the lock to write. Raises `IpcTimeout` after `timeout` seconds."""
        return self._make_context(_WRITE, timeout)

    def close(self) -> None:
        """Stop using the lock. Safe to call more than once."""
        self._writer.detach()
        self._queue.close()
        self._shared.close()

    def _make_context(self, tag: int, timeout: float | None) -> FairLockContext[Self]:
        return FairLockContext(
            partial(self._hold, tag, timeout), partial(self._hold_async, tag, timeout)
        )

    async def _hold_async(self, tag: int, timeout: float | None, block: ExitStack) -> Self:  # noqa: ASYNC109 (as in `_hold`)
        await self._queue.enqueue_task(block, tag, timeout, max_slots=1)
        return block.enter_context(contextmanager(self._use)(tag))

    @contextmanager
    def _hold(self, tag: int, timeout: float | None) -> Iterator[Self]:
        thread = threading.get_native_id()
        if thread in self._holders:
            raise RuntimeError(f"{self._name}: this thread already holds it")
        with self._queue.enqueue(tag, timeout):
            try:
                self._holders.add(thread)
                yield from self._use(tag)
            finally:
                self._holders.discard(thread)

    def _use(self, tag: int) -> Iterator[Self]:
        """Yield once, for the block of a reader or writer that is admitted."""
        if tag == _READ:
            yield self
            return
        try:
            self._writer.lock()
            yield self
            self._writer.mark_consistent()
        finally:
            self._writer.is_held = False  # `unlock`, a C function, does not change it
            self._writer.unlock()


def _admit(queue: list[int]) -> int:
    """Return how many threads at the front of the queue are admitted.

    Those are the readers before the first writer, or else that writer alone.
    """
    if _WRITE not in queue:
        return len(queue)
    return queue.index(_WRITE) or 1


class Permit(NamedTuple):
    """A permit of a `FairSemaphore`. Permits are numbered from 0."""

    number: int
    owner_died: bool


class FairSemaphore(PickledByName):
    """A semaphore with `size` numbered permits, for example for connections.

    Each permit is held by one thread at a time. First come, first served.

        pool = FairSemaphore("database", 5)
        with pool.permit(timeout=10) as permit:
            use(connections[permit.number])

    `acquire`, `release` and `with pool as permit` work as with `threading.Semaphore`, but only the
    thread that has a permit can release it. You keep it until you release it, or the thread or
    process ends, even if you keep no reference to the semaphore.

    In a coroutine, write `async with pool` or `async with pool.permit()`. Each task then gets its
    own permit, and other tasks run while one waits.

    If a holder dies, its permit becomes free, and the next holder sees `permit.owner_died`. If
    `size` is None, the semaphore must already exist. `mode`, `owner` and `persistent` work as for
    `Mutex`.

    If a signal handler raises (such as `KeyboardInterrupt`) just as the block of `pool.permit()`
    exits, the permit may stay held until the `except` block that catches the exception ends.
    """

    def __init__(
        self,
        name: str,
        size: int | None = None,
        *,
        mode: int = 0o600,
        owner: int | None = None,
        persistent: bool = False,
    ) -> None:
        check_flag("persistent", persistent)
        if size is not None and size < 1:
            raise ValueError(f"size {size}: use at least 1")
        length = None if size is None else QUEUE_SIZE + size * LOCK_SIZE
        with NamedObject.opening("pool", name, length, mode=mode, owner=owner) as shared:
            self._permit_locks = [
                RobustLock(shared, offset, name=f"pool {name}")
                for offset in range(QUEUE_SIZE, len(shared.memory), LOCK_SIZE)
            ]
            shared.keep_deaths(QUEUE_SIZE)
            self.size = permit_count = len(self._permit_locks)
            self._queue = WaitQueue(shared, lambda _: permit_count, name=f"pool {name}")
        if persistent:
            shared.persist()
        self._shared = shared
        self._file = str(shared.path)
        self._blocks = AsyncBlocks()

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Acquire a permit. Return False if none is free within `timeout` seconds."""
        try:
            self._acquire(acquire_timeout(blocking, timeout))
        except IpcTimeout:
            return False
        return True

    def release(self) -> None:
        """Return the permit that this thread acquired last. Raises `RuntimeError` without one."""
        if not held_locks().get(self._file):
            raise RuntimeError(
                f"{display_name(self._shared.path)}: this thread has no permit to release"
            )
        self.__exit__(None, None, None)

    def __enter__(self) -> Permit:
        return self._acquire(None)

    def __exit__(self, *error: object) -> None:
        if permits := held_locks().get(self._file):  # otherwise the semaphore is closed
            permits.pop().__exit__(*error)

    async def __aenter__(self) -> Permit:
        return await self._blocks.enter(calling_frame(), partial(self._hold_async, None))

    async def __aexit__(self, *error: object) -> None:
        self._blocks.exit(calling_frame(), *error)

    def _acquire(self, timeout: float | None) -> Permit:
        context = self._hold(self._queue.enqueue(os.getpid(), timeout))
        permit = context.__enter__()
        held_locks().setdefault(self._file, []).append(context)
        return permit

    def permit(self, timeout: float | None = None) -> FairLockContext[Permit]:
        """Hold a permit. Raises `IpcTimeout` after `timeout` seconds."""
        return FairLockContext(
            lambda: self._hold(self._queue.enqueue(os.getpid(), timeout)),
            partial(self._hold_async, timeout),
        )

    async def _hold_async(self, timeout: float | None, block: ExitStack) -> Permit:  # noqa: ASYNC109 (as in `permit`)
        await self._queue.enqueue_task(block, os.getpid(), timeout, max_slots=self.size)
        return block.enter_context(self._hold(nullcontext()))

    @contextmanager
    def _hold(self, admission: AbstractContextManager[None]) -> Iterator[Permit]:
        with admission:
            # Every admitted thread is guaranteed a free permit, but the free one may change during
            # the scan, so keep cycling.
            for number, permit_lock in cycle(enumerate(self._permit_locks)):  # noqa: B007 (used below)
                if permit_lock.lock(timeout=0):
                    break
            try:
                yield Permit(number, permit_lock.owner_died)
                permit_lock.mark_consistent()
            finally:
                permit_lock.is_held = False  # `unlock`, a C function, does not change it
                permit_lock.unlock()

    def holders(self) -> list[int]:
        """Return the ids of the processes that hold permits, the earliest first."""
        return self._queue.admitted_tags()

    def close(self) -> None:
        """Release the permits of this thread, and stop using the semaphore. Idempotent."""
        held_locks().pop(self._file, None)
        self._queue.close()
        for lock in self._permit_locks:
            lock.detach()
        self._shared.close()
