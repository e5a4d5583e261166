"""`async with` on locks and semaphores, with many tasks in one thread."""

import asyncio
import gc
import os
import signal
import subprocess
import sys
import threading
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from ipc_suite import FairSemaphore, Mutex, ReadWriteLock, RecordFile
from ipc_suite.errors import ClosedError, IpcTimeout
from ipc_suite.locks import task_lines
from tests.support.processes.breakpoints import fork, was_killed

Lock = Callable[[str], Any]

FAIR_LOCKS: dict[str, Lock] = {
    "semaphore": lambda name: FairSemaphore(name, 1),
    "permit": lambda name: FairSemaphore(name, 1).permit(),
    "write_lock": lambda name: ReadWriteLock(name).write_lock(),
}
LOCKS: dict[str, Lock] = FAIR_LOCKS | {"mutex": Mutex}


@pytest.fixture
def name(name: str) -> Iterator[str]:
    yield name
    gc.collect()  # the tracebacks of tasks refer to the locks


async def hold(lock: Any, log: list[object], label: object) -> None:
    async with lock:
        log.append(label)
        await asyncio.sleep(0)
        assert log[-1] == label


@pytest.mark.parametrize("make_lock", FAIR_LOCKS.values(), ids=FAIR_LOCKS)
async def test_tasks_are_served_in_order(
    name: str, make_lock: Lock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_lines, "MAX_TASKS", 8)
    locks, log = [make_lock(name), make_lock(name)], list[object]()
    await asyncio.gather(*(hold(locks[i % 2], log, i) for i in range(20)))
    assert log == list(range(20))


async def test_task_keeps_its_place_among_threads(name: str) -> None:
    def hold_in_thread() -> None:
        with pool:
            log.append("thread")

    pool, log = FairSemaphore(name, 1), list[object]()
    thread = threading.Thread(target=hold_in_thread)
    async with pool:
        tasks = [asyncio.create_task(hold(pool, log, i)) for i in range(2)]
        await asyncio.sleep(0)
        thread.start()
        while pool._queue._used[0] < 4:  # noqa: ASYNC110, SLF001
            await asyncio.sleep(0.001)
        tasks.append(asyncio.create_task(hold(pool, log, 2)))
    await asyncio.gather(*tasks)
    assert log == [0, 1, "thread", 2]


async def test_tasks_release_their_own_permits(name: str) -> None:
    async def use(rounds: int) -> None:
        async with AsyncExitStack() as stack:
            permit = await stack.enter_async_context(pool)
            assert permit.number not in numbers
            numbers.add(permit.number)
            for _ in range(rounds):
                await asyncio.sleep(0)
            numbers.remove(permit.number)

    pool, numbers = FairSemaphore(name, 3), set[int]()
    await asyncio.gather(*(use(i * 7 % 10) for i in range(30)))
    assert pool.holders() == []


async def test_generator_that_another_task_closes_releases_its_permit(name: str) -> None:
    async def stream() -> AsyncGenerator[int]:
        async with pool as permit:
            yield permit.number

    pool = FairSemaphore(name, 3)
    streams = [stream() for _ in range(3)]
    numbers = [await asyncio.ensure_future(anext(generator)) for generator in streams]
    await streams[1].aclose()
    async with pool as permit:
        assert permit.number == numbers[1]


async def test_readers_share_and_do_not_overtake(name: str) -> None:
    lock, log = ReadWriteLock(name), list[object]()
    async with lock.read_lock():
        await asyncio.create_task(hold(lock.read_lock(), log, "together"))
        waiting = asyncio.gather(
            hold(lock.write_lock(), log, "writer"), hold(lock.read_lock(), log, "reader")
        )
        await asyncio.sleep(0.01)
        assert log == ["together"]
    await waiting
    assert log == ["together", "writer", "reader"]


@pytest.mark.parametrize("make_lock", LOCKS.values(), ids=LOCKS)
async def test_cancelled_scopes_leave_lock_free(name: str, make_lock: Lock) -> None:
    anyio = pytest.importorskip("anyio", reason="needs anyio")

    async def hold_forever() -> None:
        async with lock:
            await asyncio.Event().wait()

    lock = make_lock(name)
    async with anyio.create_task_group() as group:
        for _ in range(3):
            group.start_soon(hold_forever)
        await asyncio.sleep(0.01)
        group.cancel_scope.cancel()
    await hold(lock, [], "free")


async def test_task_that_times_out_leaves_queue(name: str) -> None:
    pool = FairSemaphore(name, 1)
    async with pool.permit(timeout=0):
        with pytest.raises(IpcTimeout):
            await asyncio.create_task(hold(pool.permit(timeout=0.01), [], "late"))
    assert pool.holders() == []


@pytest.mark.parametrize("make_lock", LOCKS.values(), ids=LOCKS)
async def test_task_does_not_wait_for_itself(name: str, make_lock: Lock) -> None:
    async with make_lock(name):
        with pytest.raises(RuntimeError, match="this task already holds it"):
            await hold(make_lock(name), [], "again")


async def test_task_does_not_wait_for_its_thread(name: str) -> None:
    pool = FairSemaphore(name, 1)
    with pool, pytest.raises(RuntimeError, match="this thread already holds it"):
        await hold(pool, [], "again")


async def test_close_ends_waiting_tasks(name: str) -> None:
    pool = FairSemaphore(name, 1)
    async with FairSemaphore(name):
        tasks = [asyncio.create_task(hold(pool, [], i)) for i in range(2)]
        await asyncio.sleep(0)
        pool.close()
        errors = await asyncio.gather(*tasks, return_exceptions=True)
    assert [type(error) for error in errors] == [ClosedError] * 2


def test_task_learns_that_writer_died(name: str) -> None:
    async def die() -> None:
        async with lock.write_lock():
            os.kill(os.getpid(), signal.SIGKILL)

    async def repair() -> None:
        async with lock.write_lock():
            assert lock.owner_died

    lock = ReadWriteLock(name)
    assert was_killed(fork(lambda: asyncio.run(die())))
    asyncio.run(repair())
    assert not lock.owner_died


async def test_record_lock_says_what_to_use(tmp_path: Path) -> None:
    with RecordFile(tmp_path / "file") as file, pytest.raises(TypeError, match="to_thread"):
        await hold(file.locked("key"), [], "never")


FORK_IN_BLOCK = """
import asyncio, os, sys
from ipc_suite import ReadWriteLock

async def main():
    async with ReadWriteLock(sys.argv[1]).write_lock():
        if child := os.fork():
            assert os.waitpid(child, 0)[1] == 0
    if not child:
        os._exit(0)

asyncio.run(main())
"""


def test_forked_child_leaves_its_parents_block() -> None:
    command = [sys.executable, "-c", FORK_IN_BLOCK, f"tasks-{os.getpid()}"]
    subprocess.run(command, check=True, timeout=60)
