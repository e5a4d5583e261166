"""Mutexes and conditions shared across threads and processes, some of which are killed."""

import asyncio
import os
import runpy
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from ipc_suite.base import futex
from ipc_suite.errors import ClosedError, IpcTimeout
from ipc_suite.locks.mutex import RECHECK_INTERVAL, Condition, Mutex
from tests.ipc_suite.conftest import CODE, killed_at_each_step
from tests.support.processes.breakpoints import fork, was_killed


@pytest.mark.deep
def test_threads_exclude_each_other(name: str) -> None:
    mutex = Mutex(name)
    number = 0

    def add() -> None:
        nonlocal number
        for _ in range(2000):
            with mutex:
                old_number = number
                time.sleep(0)
                number = old_number + 1

    threads = [threading.Thread(target=add) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert number == 6000


@pytest.mark.parametrize("kind", [Mutex, Condition])
async def test_tasks_exclude_each_other(name: str, kind: type[Mutex]) -> None:
    mutex, number = kind(name), 0

    async def add() -> None:
        nonlocal number
        for _ in range(20):
            async with mutex as held_mutex:
                assert not held_mutex.owner_died
                assert not await asyncio.to_thread(mutex.lock, timeout=0)
                old_number = number
                await asyncio.sleep(0)
                number = old_number + 1

    await asyncio.gather(*(add() for _ in range(3)))
    assert number == 60
    assert not mutex.locked()


WITHOUT_CLOCKLOCK = """
import ctypes, sys, threading

class Musl(ctypes.CDLL):
    def __getitem__(self, name):
        if name == "pthread_mutex_clocklock":
            raise AttributeError(name)
        return super().__getitem__(name)

ctypes.CDLL = Musl
from ipc_suite import Mutex

mutex = Mutex(sys.argv[1])
print(mutex.acquire(timeout=0.1), flush=True)
print(mutex.acquire(timeout=30), flush=True)
mutex.release()
mutex.close()
"""


def test_waiting_works_with_musl(name: str) -> None:
    mutex = Mutex(name)
    mutex.acquire()
    argv = [sys.executable, "-c", WITHOUT_CLOCKLOCK, name]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as process:
        first_result = process.stdout.readline()
        mutex.release()
        assert (first_result, process.stdout.read()) == ("False\n", "True\n")
    mutex.close()


@pytest.mark.parametrize(
    ("machine", "bits", "number"),
    [
        ("x86_64", 64, 202),
        ("x86_64", 32, 240),
        ("i686", 32, 240),
        ("i686", 64, 202),  # under `setarch i686`
        ("aarch64", 64, 98),
        ("aarch64", 32, 240),
        ("armv6l", 32, 240),
        ("ppc64le", 64, 221),
        ("s390x", 64, 238),
    ],
)
def test_futex_call_fits_python(
    machine: str, bits: int, number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    library = Mock(**{"syscall.return_value": 0})
    with monkeypatch.context() as patched:
        patched.setattr("platform.machine", lambda: machine)
        patched.setattr("sys.maxsize", (1 << bits - 1) - 1)
        patched.setattr("ctypes.PyDLL", Mock(return_value=library))
        module = runpy.run_path(futex.__file__)
    module["wake"](futex.Word())
    assert library.syscall.call_args.args[0].value == number


@pytest.mark.usefixtures("discard")
def test_release_in_other_thread_is_rejected(name: str) -> None:
    mutex = Mutex(name)
    with ThreadPoolExecutor(1) as other:
        other.submit(mutex.acquire).result()
        with pytest.raises(RuntimeError, match="use `async with` in coroutines"):
            mutex.release()


def change(mutex: Mutex, shared_data: memoryview) -> None:
    with mutex as held_mutex:
        if held_mutex.owner_died:
            shared_data[1] = shared_data[0]
        shared_data[0] = (shared_data[0] + 1) % 256
        shared_data[1] = (shared_data[1] + 1) % 256


def test_mutex_of_killed_holder_is_released(name: str, shared_data: memoryview) -> None:
    """Kill the holder at any instruction. The next holder must see `owner_died`."""
    mutex = Mutex(name)
    death_notices = half_written = 0
    for _ in killed_at_each_step(lambda: change(mutex, shared_data), code=(CODE, __file__)):
        assert mutex.acquire(timeout=5)
        death_notices += mutex.owner_died
        half_written += shared_data[0] != shared_data[1]
        assert mutex.owner_died or shared_data[0] == shared_data[1]
        shared_data[1] = shared_data[0]
        mutex.release()
        with mutex:
            assert not mutex.owner_died
    assert death_notices > half_written > 0


def test_owner_died_until_block_succeeds(name: str) -> None:
    mutex = Mutex(name)
    # A process that exits without releasing the mutex counts as dead, too.
    assert os.waitpid(fork(mutex.acquire), 0)[1] == 0
    with pytest.raises(ZeroDivisionError), mutex as held_mutex:
        print(1 / (not held_mutex.owner_died))  # the error shows that `owner_died` is true
    with mutex as held_mutex:
        assert held_mutex.owner_died
    with mutex as held_mutex:
        assert not held_mutex.owner_died


def test_acquire_ends_by_timeout_or_signal(name: str) -> None:
    mutex = Mutex(name)
    reader, writer = os.pipe()

    def hold() -> None:
        with mutex:
            os.write(writer, b"!")
            time.sleep(60)

    holder = fork(hold)
    os.read(reader, 1)
    assert mutex.locked()
    assert not mutex.acquire(blocking=False)
    assert not mutex.acquire(timeout=0.01)
    with pytest.raises(IpcTimeout, match=f"mutex {name}"):
        mutex.run(0.01, lambda: pytest.fail("another process holds it"))
    threading.Timer(0.1, lambda: os.kill(os.getpid(), signal.SIGINT)).start()
    with pytest.raises(KeyboardInterrupt), mutex:
        pytest.fail("two threads hold the mutex")
    threading.Timer(0.1, lambda: os.kill(holder, signal.SIGKILL)).start()
    with mutex as held_mutex:
        assert held_mutex.owner_died
    assert was_killed(holder)
    os.close(reader)
    os.close(writer)


def test_interrupted_acquire_leaves_mutex_free(name: str) -> None:
    """Interrupt a waiting thread just before it gets the mutex, which must be free afterwards."""
    mutex = Mutex(name)
    is_held, may_interrupt = threading.Semaphore(0), threading.Semaphore(0)

    def hold() -> None:
        with mutex:
            is_held.release()
            may_interrupt.acquire()  # outside `pytest.raises`, the signal would end the whole run
            time.sleep(0.02)
            os.kill(os.getpid(), signal.SIGINT)

    def acquire() -> None:
        may_interrupt.release()
        mutex.acquire()

    for _ in range(5):
        holder = threading.Thread(target=hold)
        holder.start()
        is_held.acquire()
        with pytest.raises(KeyboardInterrupt):
            acquire()
        holder.join()
        assert mutex.acquire(blocking=False)
        mutex.release()


def test_invalid_use_of_mutex_is_rejected(name: str) -> None:
    mutex = Mutex(name)
    with pytest.raises(RuntimeError, match="does not hold it"):
        mutex.release()
    second = Mutex(name)
    with mutex:
        for same_mutex in (mutex, second):
            with pytest.raises(RuntimeError, match="already holds it"):
                same_mutex.acquire()
        assert os.waitpid(fork(lambda: os._exit(mutex.acquire(blocking=False))), 0)[1] == 0
    second.close()
    mutex.close()
    mutex.close()
    with pytest.raises(ClosedError, match=name), mutex:
        pytest.fail("the mutex is closed")


def test_close_ends_acquire_in_other_thread(name: str) -> None:
    """Close the mutex while another thread waits for it. libc must not abort the process."""

    def close_while_a_thread_waits() -> None:
        mutex, is_closed = Mutex(name), threading.Event()

        def wait() -> None:
            with pytest.raises(ClosedError):
                mutex.acquire(timeout=30)
            is_closed.set()

        threading.Thread(target=wait).start()
        time.sleep(0.1)  # until the thread is waiting for the mutex
        mutex.close()
        assert is_closed.wait(30)

    with Mutex(name):
        assert os.waitpid(fork(close_while_a_thread_waits), 0)[1] == 0


def test_condition_lets_processes_take_turns(name: str, shared_data: memoryview) -> None:
    condition = Condition(name)

    def take_turns(turn: int) -> None:
        for _ in range(500):
            with condition:
                assert condition.wait_for(lambda: shared_data[0] == turn, timeout=30)
                shared_data[0] = (turn + 1) % 3
                condition.notify_all()

    players = [fork(lambda turn=turn: take_turns(turn)) for turn in range(3)]
    assert [os.waitpid(player, 0)[1] for player in players] == [0, 0, 0]


def test_condition_wait_ends_by_timeout_or_signal(name: str) -> None:
    condition = Condition(name)
    with condition:
        assert condition.wait_for(lambda: 0, timeout=0.01) == 0
        start = time.monotonic()
        assert not condition.wait(timeout=2 * RECHECK_INTERVAL)
        assert time.monotonic() - start >= 2 * RECHECK_INTERVAL
        threading.Timer(0.1, lambda: os.kill(os.getpid(), signal.SIGINT)).start()
        with pytest.raises(KeyboardInterrupt):
            condition.wait_for(lambda: False)


@pytest.mark.parametrize("killed", ["sleeper", "notifier"])
def test_condition_survives_killed_process(name: str, shared_data: memoryview, killed: str) -> None:
    """Kill a waiting or notifying process. Another pair must still be able to use the condition."""
    condition = Condition(name)

    def sleep() -> None:
        with condition:
            assert condition.wait_for(lambda: shared_data[0], timeout=30) == 1

    def wake() -> None:
        with condition:
            shared_data[0] = 1
            condition.notify()

    victim, helper = (sleep, wake) if killed == "sleeper" else (wake, sleep)
    if killed == "sleeper":
        shared_data[0] = 1  # so that the victim does not wait for a notification
    for _ in killed_at_each_step(victim, kind="line"):
        child = fork(sleep)
        wake()
        assert os.waitpid(child, 0)[1] == 0
        shared_data[0] = killed == "sleeper"
    helper()


def test_killed_sleepers_do_not_block_notify(name: str, shared_data: memoryview) -> None:
    condition = Condition(name)

    def sleep() -> None:
        with condition:
            shared_data[1] += 1
            assert condition.wait_for(lambda: shared_data[0], timeout=30) == 1

    sleepers = [fork(sleep) for _ in range(4)]
    while shared_data[1] < 4:
        time.sleep(0.001)
    for sleeper in sleepers[:3]:
        os.kill(sleeper, signal.SIGKILL)
        assert was_killed(sleeper)
    with condition:
        shared_data[0] = 1
        condition.notify()
    assert os.waitpid(sleepers[3], 0)[1] == 0


def test_wait_returns_after_notify_or_death(name: str, shared_data: memoryview) -> None:
    """Notify a sleeper, or kill the mutex holder before it can notify."""
    condition = Condition(name)

    def sleep() -> None:
        with condition:
            shared_data[0] = 1
            assert condition.wait(timeout=30)

    def notify() -> None:
        with condition:
            condition.notify()

    def die() -> None:
        with condition:
            os.kill(os.getpid(), signal.SIGKILL)

    for wake in (notify, die):
        shared_data[0] = 0
        sleeper = fork(sleep)
        while not shared_data[0]:
            time.sleep(0.001)
        assert was_killed(fork(wake)) == (wake is die)
        assert not was_killed(sleeper)
    with pytest.raises(RuntimeError, match="notify needs the lock"):
        condition.notify()
