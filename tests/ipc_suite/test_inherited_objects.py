"""Objects that a child inherits, after `os.fork` and after a fork in C that runs no hooks."""

import gc
import os
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from functools import wraps
from pathlib import Path

import pytest

import ipc_suite
from ipc_suite import ClosedError, IpcTimeout
from ipc_suite.base.named_object import object_path
from ipc_suite.base.ofd_locks import is_locked
from tests.support.processes import breakpoints
from tests.support.processes.forking import Fork, both_forks

pytestmark = both_forks


def run_child(work: Callable[[], object], fork: Fork | None = None) -> None:
    assert not breakpoints.was_killed(breakpoints.fork(work, fork))


def without_threads[**P](test: Callable[P, None]) -> Callable[P, None]:
    """Run a test in a child, because pytest's threads could make a fork in C hang."""

    @wraps(test)
    def run(*arguments: P.args, **options: P.kwargs) -> None:
        run_child(lambda: test(*arguments, **options))

    return run


@contextmanager
def idle_child(fork: Fork) -> Iterator[None]:
    """Keep a child that uses nothing, like a worker that gets no request."""
    child = breakpoints.fork(lambda: os.kill(os.getpid(), signal.SIGSTOP), fork)
    os.waitpid(child, os.WUNTRACED)
    try:
        yield
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)


def assert_held(lock: AbstractContextManager[object]) -> None:
    with pytest.raises(IpcTimeout):
        lock.__enter__()


@pytest.mark.parametrize("kind", ["record", "rwlock", "permit"])
@without_threads
def test_child_neither_has_nor_releases_lock(
    fork: Fork, kind: str, name: str, tmp_path: Path
) -> None:
    records = ipc_suite.RecordFile(tmp_path / "records", records=10)
    rwlock, pool = ipc_suite.ReadWriteLock(name), ipc_suite.FairSemaphore(name, 1)
    locks: dict[str, Callable[[], AbstractContextManager[object]]] = {
        "record": lambda: records.locked("key", timeout=0.01),
        "rwlock": lambda: rwlock.write_lock(timeout=0.01),
        "permit": lambda: pool.permit(timeout=0.01),
    }
    lock = locks[kind]()
    with lock:
        run_child(lambda: lock.__exit__(None, None, None), fork)
        run_child(records.close, fork)
        run_child(lambda: assert_held(locks[kind]()), fork)
    rwlock.close()
    pool.close()


@without_threads
def test_thread_of_child_resets_the_one_that_forked(fork: Fork, name: str) -> None:
    def release() -> None:
        with ThreadPoolExecutor() as threads:
            threads.submit(pool.holders).result()
            assert not threads.submit(pool.acquire, blocking=False).result()
        with pytest.raises(RuntimeError, match="no permit"):
            pool.release()

    pool = ipc_suite.FairSemaphore(name, 1)
    with pool:
        run_child(release, fork)
    pool.close()


@without_threads
def test_object_stays_while_parent_or_child_has_it(fork: Fork, name: str) -> None:
    path, mutex = object_path("mutex", name), ipc_suite.Mutex(name)
    run_child(mutex.close, fork)
    assert path.exists()
    with idle_child(fork):
        mutex.close()
        assert path.exists()
    ipc_suite.Mutex(name).close()


@without_threads
def test_idle_child_keeps_no_record_locked(fork: Fork, tmp_path: Path) -> None:
    records = ipc_suite.RecordFile(tmp_path / "records", records=10)
    with idle_child(fork), ipc_suite.RecordFile(records.path) as other:
        with records.locked("key"):
            records.close()
        with other.locked("key", timeout=0):
            pass


@without_threads
def test_idle_child_keeps_no_replaced_database_locked(fork: Fork, tmp_path: Path) -> None:
    data = ipc_suite.MappedDatabase(tmp_path / "data", size=8192)
    with idle_child(fork), ipc_suite.MappedDatabase(data.path) as other:
        data["large"] = bytes(50_000)
        assert not is_locked(other.descriptor, ipc_suite.storage.mapped_database._WRITERS)  # noqa: SLF001 (a write would hang)


@without_threads
def test_ring_is_closed_in_child(fork: Fork, name: str) -> None:
    def use(method: Callable[[], object]) -> None:
        with pytest.raises(ClosedError, match="this end"):
            method()

    def collect() -> None:
        ends.clear()
        gc.collect()

    ends = [ipc_suite.RingSender(name)]
    vars(ends[0])["cycle"] = ends[0]
    with ipc_suite.RingReceiver(name) as receiver:
        ends[0].send(b"one")
        run_child(lambda: use(lambda: ends[0].send(b"child")), fork)
        run_child(lambda: use(receiver.receive), fork)
        for work in (receiver.close, collect):
            run_child(work, fork)
        assert receiver.receive() == b"one"
        with pytest.raises(IpcTimeout):
            receiver.receive(timeout=0)
        with idle_child(fork):
            ends[0].close()
            with ipc_suite.RingSender(name) as successor:
                successor.send(b"two")
        assert receiver.receive() == b"two"


@pytest.mark.parametrize("transport", ["unix", "fifo", "shm"])
@without_threads
def test_server_is_closed_in_child(fork: Fork, transport: str, name: str) -> None:
    def receive() -> None:
        with pytest.raises(ClosedError):
            server.receive(timeout=30)

    server = ipc_suite.listen(transport, name)
    with ipc_suite.connect(transport, name) as channel:
        channel.send(b"request")
        for work in (receive, server.close):
            run_child(work, fork)
        assert server.receive(timeout=30)[1] == b"request"
    with idle_child(fork):
        server.close()
        ipc_suite.listen(transport, name).close()
