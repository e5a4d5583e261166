"""Fair reader-writer locks and semaphores, which recover from dead holders."""

import os
import signal
import threading
import time
from contextlib import suppress

import pytest

from ipc_suite.base.named_object import NamedObject
from ipc_suite.errors import ClosedError, IpcTimeout, ObjectNotFoundError
from ipc_suite.locks import wait_queue
from ipc_suite.locks.fair_locks import FairSemaphore, ReadWriteLock
from ipc_suite.locks.wait_queue import QUEUE_SIZE, WaitQueue
from tests.ipc_suite.conftest import CODE, EACH_STEP, killed_at_each_step
from tests.support.processes.breakpoints import fork, was_killed


def test_readers_share_lock_and_writers_do_not(name: str, shared_data: memoryview) -> None:
    lock = ReadWriteLock(name)
    counters = shared_data[:16].cast("Q")  # writers keep both equal
    active_readers, max_readers = shared_data[64:68], shared_data[68:72]  # a byte for each reader

    def write() -> None:
        for _ in range(200):
            with lock.write_lock(timeout=30):
                counters[0] += 1
                time.sleep(0)
                counters[1] += 1

    def read(reader: int) -> None:
        for _ in range(200):
            with lock.read_lock(timeout=30):
                active_readers[reader] = 1
                assert counters[0] == counters[1]
                time.sleep(0.0001)
                max_readers[reader] = max(max_readers[reader], sum(active_readers))
                active_readers[reader] = 0

    children = [
        fork(write),
        fork(write),
        *(fork(lambda reader=reader: read(reader)) for reader in range(4)),
    ]
    assert [os.waitpid(child, 0)[1] for child in children] == [0] * 6
    assert counters[0] == 400
    assert max(max_readers) > 1


def test_lock_is_granted_in_order(name: str, shared_data: memoryview) -> None:
    """Check that neither readers nor writers overtake each other in the queue."""
    lock = ReadWriteLock(name)
    children = []
    with lock.write_lock():
        for number, mode in enumerate("rrwrrw"):

            def use(number: int = number, mode: str = mode) -> None:
                with lock.read_lock(timeout=30) if mode == "r" else lock.write_lock(timeout=30):
                    # Readers may increment concurrently, but never while a writer does.
                    shared_data[0] += 1
                    shared_data[number + 1] = shared_data[0]
                    time.sleep(0.02)

            children.append(fork(use))
            time.sleep(0.1)  # so that they queue in this order
    assert [os.waitpid(child, 0)[1] for child in children] == [0] * 6
    order = list(shared_data[1:7])
    assert max(order[:2]) < order[2] < min(order[3:5])
    assert max(order[3:5]) < order[5]


def write(lock: ReadWriteLock, shared_data: memoryview) -> None:
    with lock.write_lock() as held_lock:
        if held_lock.owner_died:
            shared_data[1] = shared_data[0]
        shared_data[0] = (shared_data[0] + 1) % 256
        shared_data[1] = (shared_data[1] + 1) % 256


def read(lock: ReadWriteLock, shared_data: memoryview) -> None:
    with lock.read_lock() as held_lock:
        assert shared_data[0] == shared_data[1] or held_lock.owner_died


@pytest.mark.deep
@EACH_STEP
@pytest.mark.parametrize("work", [write, read])
def test_lock_survives_killed_holder(
    name: str, shared_data: memoryview, work: object, kind: str
) -> None:
    lock = ReadWriteLock(name)
    death_notices = half_written = 0
    for _ in killed_at_each_step(lambda: work(lock, shared_data), code=(CODE, __file__), kind=kind):
        with lock.read_lock(timeout=5) as held_lock:
            death_notices += held_lock.owner_died
            half_written += shared_data[0] != shared_data[1]
            assert held_lock.owner_died or shared_data[0] == shared_data[1]
        with lock.write_lock(timeout=5) as held_lock:
            shared_data[1] = shared_data[0]
        with lock.read_lock(timeout=5) as held_lock:
            assert not held_lock.owner_died
    assert (death_notices >= half_written > 0) if work is write else death_notices == 0


@pytest.mark.usefixtures("discard")
def test_sleepers_notice_dead_holder(name: str) -> None:
    lock = ReadWriteLock(name)
    reader, writer = os.pipe()

    def hold() -> None:
        with lock.write_lock():
            os.write(writer, b"!")
            time.sleep(60)

    holder = fork(hold)
    os.read(reader, 1)

    def wait() -> None:
        with lock.read_lock(timeout=30) as held_lock:
            assert held_lock.owner_died

    sleepers = [fork(wait) for _ in range(3)]
    with pytest.raises(IpcTimeout, match=name), lock.read_lock(timeout=0.2):
        pytest.fail("a writer holds it")
    os.kill(holder, signal.SIGKILL)
    assert was_killed(holder)
    assert [os.waitpid(sleeper, 0)[1] for sleeper in sleepers] == [0] * 3
    os.close(reader)
    os.close(writer)


@pytest.mark.deep
def test_slots_of_killed_readers_are_reused(name: str) -> None:
    lock = ReadWriteLock(name)
    readers = wait_queue.MAX_WAITERS // 2

    def read_by_many() -> None:
        barrier = threading.Barrier(readers + 1)

        def read() -> None:
            with lock.read_lock():
                barrier.wait()
                time.sleep(60)

        for _ in range(readers):
            threading.Thread(target=read, daemon=True).start()
        barrier.wait()
        os.kill(os.getpid(), signal.SIGKILL)

    for _ in range(2):
        assert was_killed(fork(read_by_many))
    with lock.read_lock(timeout=30):
        pass


def test_invalid_use_of_lock_is_rejected(name: str) -> None:
    lock = ReadWriteLock(name)
    with lock.read_lock(), pytest.raises(RuntimeError, match="already holds it"), lock.write_lock():
        pytest.fail("this would wait for itself")
    lock.close()
    with pytest.raises(ClosedError, match=name), lock.read_lock():
        pytest.fail("the lock is closed")


def test_dead_writer_in_queue_does_not_block_readers(name: str) -> None:
    """Kill a waiting writer while another reader still holds the lock."""
    lock = ReadWriteLock(name)
    has_read: list[bool] = []

    def read_after(writer: int) -> None:
        with suppress(IpcTimeout):
            while True:
                with lock.read_lock(timeout=0):
                    time.sleep(0.01)  # the writer is not in the queue yet
        os.kill(writer, signal.SIGKILL)
        os.waitpid(writer, 0)
        with lock.read_lock(timeout=10):
            has_read.append(True)

    with lock.read_lock():
        writer = fork(lambda: write(ReadWriteLock(name), memoryview(bytearray(2))))
        reader = threading.Thread(target=read_after, args=(writer,))
        reader.start()
        reader.join()
    assert has_read


def test_permit_has_one_holder_at_a_time(name: str, shared_data: memoryview) -> None:
    pool = FairSemaphore(name, 3)
    assert FairSemaphore(name).size == 3

    def use(worker_id: int) -> None:
        for _ in range(100):
            with pool.permit(timeout=30) as permit:
                shared_data[permit.number] = worker_id
                time.sleep(0.0001)
                assert shared_data[permit.number] == worker_id

    children = [fork(lambda worker_id=worker_id: use(worker_id)) for worker_id in range(6)]
    assert [os.waitpid(child, 0)[1] for child in children] == [0] * 6
    assert pool.holders() == []


@pytest.mark.deep
@EACH_STEP
def test_permits_of_killed_holders_are_released(name: str, kind: str) -> None:
    pool = FairSemaphore(name, 2)

    def hold_two_permits() -> None:
        with pool.permit(timeout=30), pool.permit(timeout=30):
            pass

    death_notices = 0
    for _ in killed_at_each_step(hold_two_permits, kind=kind):
        with pool.permit(timeout=5) as first, pool.permit(timeout=5) as second:
            assert {first.number, second.number} == {0, 1}
            death_notices += first.owner_died + second.owner_died
            assert pool.holders() == [os.getpid()] * 2
            with pytest.raises(IpcTimeout, match=name), pool.permit(timeout=0):
                pytest.fail("there are only two permits")
    assert death_notices > 0


def test_waiting_process_gets_permit_of_killed_holder(name: str) -> None:
    pool = FairSemaphore(name, 1)
    reader, writer = os.pipe()

    def hold() -> None:
        with pool.permit():
            os.write(writer, b"!")
            time.sleep(60)

    holder = fork(hold)
    os.read(reader, 1)
    assert pool.holders() == [holder]

    def wait() -> None:
        with pool.permit(timeout=30):
            pass

    successor = fork(wait)
    time.sleep(0.1)  # until the successor is waiting for a permit
    os.kill(holder, signal.SIGKILL)
    assert was_killed(holder)
    assert os.waitpid(successor, 0)[1] == 0
    os.close(reader)
    os.close(writer)


def test_missing_semaphore_and_invalid_size(name: str) -> None:
    with pytest.raises(ObjectNotFoundError, match=name):
        FairSemaphore(name)
    with pytest.raises(ValueError, match="at least 1"):
        FairSemaphore(name, 0)


def test_stopped_process_does_not_delay_timeout(name: str) -> None:
    with NamedObject.opening("test", name, QUEUE_SIZE) as shared:
        queue = WaitQueue(shared, admit=lambda _: 1, name=name)  # one thread at a time

    def stop() -> None:
        def admit(_: list[int]) -> int:
            os.kill(os.getpid(), signal.SIGSTOP)
            return 1

        with NamedObject.opening("test", name, QUEUE_SIZE) as same_object:
            queue = WaitQueue(same_object, admit, name=name)
        with queue.enqueue(tag=0):
            pytest.fail("the parent is first in the queue")

    with queue.enqueue(tag=0):
        stopped = fork(stop)
        os.waitpid(stopped, os.WUNTRACED)
        with pytest.raises(IpcTimeout, match=name), queue.enqueue(tag=0, timeout=0):
            pytest.fail("the parent is in the queue already")
    os.kill(stopped, signal.SIGKILL)
    assert was_killed(stopped)
    with queue.enqueue(tag=0, timeout=30):
        assert queue.admitted_tags() == [0]
