"""Locks that survive the death of their holder, compared with those of other libraries.

Processes that wait for each other sleep, and they sleep longer if other programs use the machine.
So the result is the CPU time of all processes, not the wall time.
"""

import multiprocessing
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, closing
from functools import partial
from multiprocessing.sharedctypes import RawValue
from pathlib import Path
from typing import Protocol

from benchmarks.interleave import interleave, measure_time, take_turns
from benchmarks.ipc.comparison import CPU, Comparison, compare, is_installed, run_together
from ipc_suite.locks.barrier import Barrier
from ipc_suite.locks.mutex import Condition, Mutex

PROCESSES = 5
LOCK_COUNT = 100


class AnyCondition(AbstractContextManager[object], Protocol):
    """The common part of both conditions."""

    def wait(self) -> object: ...
    def notify_all(self) -> None: ...


class AnyBarrier(Protocol):
    """The common part of both barriers."""

    def wait(self) -> object: ...


def run(name: str, directory: Path, *, quick: bool) -> list[Comparison]:
    """Measure all three kinds of locks. `name` is for the objects in shared memory."""
    with closing(Mutex(name)) as own_mutex, closing(Condition(name)) as own_condition:
        return [
            *mutex(own_mutex, directory, quick=quick),
            *condition(own_condition, quick=quick),
            *barrier(name, quick=quick),
        ]


def mutex(own_mutex: Mutex, directory: Path, *, quick: bool) -> list[Comparison]:
    """Lock and unlock a mutex that no other process uses."""
    locks: dict[str, AbstractContextManager[object]] = {"ours": own_mutex}
    if is_installed("fasteners"):
        import fasteners

        locks["fasteners"] = fasteners.InterProcessLock(directory / "fasteners")
    if is_installed("filelock"):
        import filelock

        locks["filelock"] = filelock.FileLock(directory / "filelock")

    def lock_repeatedly(peer_lock: AbstractContextManager[object]) -> None:
        for _ in range(LOCK_COUNT):
            with peer_lock:
                pass

    times = interleave(
        {peer: partial(lock_repeatedly, peer_lock) for peer, peer_lock in locks.items()},
        quick=quick,
        clock=time.process_time,
    )
    return compare(f"mutex, {LOCK_COUNT} times", CPU, times, ["fasteners", "filelock"])


def condition(own_condition: Condition, *, quick: bool) -> list[Comparison]:
    """Make processes take turns. Each waits for the previous one."""
    turns = 20 if quick else 1000

    def measure(shared: AnyCondition) -> float:
        turn = RawValue("i", 0)

        def take(number: int) -> None:
            with shared:
                while turn.value != number:
                    shared.wait()
                turn.value = (number + 1) % PROCESSES
                shared.notify_all()

        tasks = [partial(take, number) for number in range(PROCESSES)]
        times = run_together(
            [partial(measure_time, take_turn, turns, time.process_time) for take_turn in tasks]
        )
        # Each time is for one turn of a process, so the sum is for `PROCESSES` turns.
        return sum(times) / PROCESSES

    peer = "multiprocessing"
    times = take_turns(
        {
            "ours": partial(measure, own_condition),
            peer: partial(measure, multiprocessing.Condition(multiprocessing.Lock())),
        },
        quick=quick,
    )
    return compare(f"condition, {PROCESSES} processes", CPU, times, [peer])


def barrier(name: str, *, quick: bool) -> list[Comparison]:
    """Make processes wait for each other repeatedly."""
    steps = 20 if quick else 1000

    def measure(open_barrier: Callable[[], AnyBarrier]) -> float:
        def wait() -> float:
            return measure_time(open_barrier().wait, steps, time.process_time)

        return sum(run_together([wait] * PROCESSES))

    peer = "multiprocessing"
    shared = multiprocessing.Barrier(PROCESSES)
    times = take_turns(
        {
            "ours": partial(measure, lambda: Barrier(name, PROCESSES)),
            peer: partial(measure, lambda: shared),
        },
        quick=quick,
    )
    return compare(f"barrier, {PROCESSES} processes", CPU, times, [peer])
