"""Locks that a signal handler's exception cannot leave held."""

import threading
from collections.abc import Callable
from typing import Any

import pytest

from _sunrpc_stdlib.locks import signal_safe
from _sunrpc_stdlib.threads import SignalSafeCondition
from tests.rpcgen_py.runtime.transport.harness import STEP_TIMEOUT, in_thread
from tests.support.processes.interrupts import repeat_until_interrupted

LOCKS: dict[str, Callable[[], Any]] = {
    "Lock": lambda: signal_safe(threading.Lock()),
    "RLock": lambda: signal_safe(threading.RLock()),
    "Condition": SignalSafeCondition,
}


def is_free(lock: Any) -> bool:
    """Return whether another thread can acquire `lock`."""

    def try_lock() -> bool:
        if is_acquired := lock.acquire(blocking=False):
            lock.release()
        return bool(is_acquired)

    return bool(in_thread(try_lock).result(STEP_TIMEOUT))


@pytest.mark.parametrize("kind", LOCKS)
def test_interrupted_block_releases_lock(kind: str) -> None:
    lock = LOCKS[kind]()

    def enter_and_exit() -> None:
        with lock:
            pass

    for _ in range(200):
        repeat_until_interrupted(enter_and_exit, 0.0001)
        assert is_free(lock)


@pytest.mark.parametrize("kind", LOCKS)
def test_block_excludes_other_threads(kind: str) -> None:
    lock = LOCKS[kind]()
    with lock:
        assert not is_free(lock)
    assert is_free(lock)


@pytest.mark.parametrize("kind", LOCKS)
def test_reentrancy_is_unchanged(kind: str) -> None:
    lock = LOCKS[kind]()
    with lock:
        if is_reentrant := lock.acquire(blocking=False):
            lock.release()
    assert is_reentrant == (kind != "Lock")
