"""Forking at awkward moments, and cross-process waits on futexes."""

import mmap
import os
import resource
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ipc_suite import Mutex, RecordFile
from ipc_suite.base import futex, named_object
from ipc_suite.base.named_object import ReadOnlyNamedObject, object_path, remove_unused
from ipc_suite.base.ofd_locks import fork_lock, try_lock_exclusive
from tests.support.processes.breakpoints import fork

NAME = f"{os.getpid()}-forks"


def fork_out_of_descriptors(work: Callable[[], object]) -> None:
    """Run `work` in a child that is forked while the parent is out of file descriptors.

    The child then cannot reopen any file.
    """
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard_limit))
    try:
        child = fork(work)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft_limit, hard_limit))
    assert os.waitpid(child, 0)[1] == 0


def test_child_without_own_locks_removes_no_object() -> None:
    mutex = Mutex(NAME)
    fork_out_of_descriptors(mutex.close)
    # If the failure had left `fork_lock` locked, another thread could not open an object.
    with ThreadPoolExecutor() as threads:
        threads.submit(lambda: Mutex(f"{NAME}-2").close()).result(timeout=30)
    assert not remove_unused(object_path("mutex", NAME))
    mutex.close()
    assert not object_path("mutex", NAME).exists()


def test_child_without_own_locks_cannot_write_records(tmp_path: Path) -> None:
    def write() -> None:
        assert records.descriptor == -1
        with pytest.raises((ValueError, OSError)):
            records[b"key"] = b"child"

    with RecordFile(tmp_path / "records", records=10) as records:
        fork_out_of_descriptors(write)
        records[b"key"] = b"parent"
        assert records.get(b"key") == b"parent"


@pytest.mark.parametrize(
    "lock_briefly",
    [
        lambda: remove_unused(object_path("mutex", NAME)),
        lambda: ReadOnlyNamedObject("mutex", NAME).close(),
    ],
)
def test_temporary_lock_is_not_inherited(
    lock_briefly: Callable[[], object], monkeypatch: pytest.MonkeyPatch
) -> None:
    could_fork = []

    def try_to_fork() -> None:
        could_fork.append(fork_lock().acquire(blocking=False))
        if could_fork[-1]:
            fork_lock().release()

    def try_to_fork_and_lock(descriptor: int) -> bool:
        threads.submit(try_to_fork).result()
        return try_lock_exclusive(descriptor)

    mutex = Mutex(NAME)
    monkeypatch.setattr(named_object, "try_lock_exclusive", try_to_fork_and_lock)
    with ThreadPoolExecutor() as threads:
        lock_briefly()
    monkeypatch.undo()
    mutex.close()
    assert could_fork == [False]


def test_changed_word_wakes_other_process() -> None:
    memory = mmap.mmap(-1, 4096)
    request, reply = futex.Word.from_buffer(memory, 0), futex.Word.from_buffer(memory, 64)
    child = os.fork()
    if child == 0:
        for turn in range(1000):
            while request.value == turn:
                futex.wait(request, turn)
            reply.value += 1
            futex.wake(reply)
        os._exit(0)
    for turn in range(1000):
        request.value += 1
        futex.wake(request)
        while reply.value == turn:
            futex.wait(reply, turn)
    assert os.waitpid(child, 0)[1] == 0


def test_futex_wait_times_out() -> None:
    word = futex.Word(7)
    start = time.monotonic()
    futex.wait(word, 7, 0.05)
    assert time.monotonic() - start >= 0.05
    futex.wait(word, 8)  # returns immediately, since the word is not 8
    assert futex.wake(word) == 0
