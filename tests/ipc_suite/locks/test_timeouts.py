"""All locks read a timeout alike, also if it is negative, infinite or not a number."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial
from math import inf, nan
from pathlib import Path
from typing import Any

import pytest

from ipc_suite import Barrier, Condition, FairSemaphore, Mutex, ReadWriteLock, RecordFile
from ipc_suite.errors import IpcTimeout

EXPIRED = (0, -0.01, -2, -inf)
UNLIMITED = (inf, 1e300, 10**400, threading.TIMEOUT_MAX - 1)

Hold = Callable[[Any, float | None], AbstractContextManager[object]]
"""A function that holds a lock during a `with` block, or raises `IpcTimeout`."""


@contextmanager
def acquire(lock: Mutex | FairSemaphore, timeout: float | None) -> Iterator[None]:
    if not lock.acquire(timeout=timeout):
        raise IpcTimeout("not acquired")
    try:
        yield
    finally:
        lock.release()


def lock_record(file: RecordFile, timeout: float | None) -> AbstractContextManager[object]:
    return file.locked("key", timeout)


def enter(hold: Hold, lock: object, timeout: float) -> None:
    with hold(lock, timeout):
        pass


def enter_in_task(hold: Any, lock: object, timeout: float) -> None:
    async def main() -> None:
        async with hold(lock, timeout):
            pass

    asyncio.run(main())


def run(_hold: Hold, lock: Mutex, timeout: float) -> None:
    lock.run(timeout, int)


SEMAPHORE = partial(FairSemaphore, size=1)
LOCKS = {
    "Mutex.acquire": (Mutex, acquire, enter),
    "Mutex.run": (Mutex, acquire, run),
    "Condition.acquire": (Condition, acquire, enter),
    "FairSemaphore.acquire": (SEMAPHORE, acquire, enter),
    "permit": (SEMAPHORE, FairSemaphore.permit, enter),
    "permit in a task": (SEMAPHORE, FairSemaphore.permit, enter_in_task),
    "write_lock": (ReadWriteLock, ReadWriteLock.write_lock, enter),
    "write_lock in a task": (ReadWriteLock, ReadWriteLock.write_lock, enter_in_task),
    "RecordFile.locked": (partial(RecordFile, records=10), lock_record, enter),
}
"""How to create each lock, how to hold it, and how another thread waits for it."""


@pytest.mark.parametrize("kind", LOCKS)
def test_locks_read_timeout_alike(
    kind: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # for the record file
    create_lock, hold, use = LOCKS[kind]
    with closing(create_lock(name)) as lock, ThreadPoolExecutor(len(UNLIMITED)) as pool:
        for timeout in EXPIRED + UNLIMITED:
            use(hold, lock, timeout)
        with pytest.raises(ValueError, match="timeout=nan"):
            use(hold, lock, nan)
        with hold(lock, None):
            for timeout in EXPIRED:
                with pytest.raises(IpcTimeout):
                    pool.submit(use, hold, lock, timeout).result(60)
            waiters = [pool.submit(use, hold, lock, timeout) for timeout in UNLIMITED]
            assert not wait(waiters, timeout=0.05).done
        for waiter in waiters:
            waiter.result(60)


def test_condition_reads_timeout_as_locks_do(name: str) -> None:
    def notify() -> None:
        with condition:
            condition.notify()

    with closing(Condition(name)) as condition, ThreadPoolExecutor(1) as pool, condition:
        for timeout in EXPIRED:
            assert not condition.wait(timeout)
            assert not condition.wait_for(bool, timeout)
        for call in (condition.wait, partial(condition.wait_for, bool)):
            with pytest.raises(ValueError, match="timeout=nan"):
                call(nan)
        for timeout in UNLIMITED:
            pool.submit(notify)
            assert condition.wait(timeout)


def test_barrier_reads_timeout_as_locks_do(name: str) -> None:
    with closing(Barrier(name, 2)) as barrier, ThreadPoolExecutor(1) as pool:
        for timeout in EXPIRED:
            with pytest.raises(IpcTimeout):
                barrier.wait(timeout)
        with pytest.raises(ValueError, match="timeout=nan"):
            barrier.wait(nan)
        for timeout in UNLIMITED:
            other = pool.submit(barrier.wait, 60)
            assert {barrier.wait(timeout), other.result(60)} == {0, 1}
