"""The way in which the tasks of an event loop wait for a fair lock.

Each task takes a slot in the lock's shared queue, as a thread does, and so keeps its place among
all threads and processes. Other processes cannot wake an event loop, so the tasks must poll. But no
task is admitted before those ahead of it, so only the first of them does.
"""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

MAX_TASKS: Final = 256
"""Maximum number of tasks of one event loop in a shared queue. Others wait for a slot, in order.

Each slot is a robust mutex, and the kernel releases only 2,048 of these when a thread dies.
"""

_POLL_INTERVAL: Final = 0.001
"""Seconds between checks of whether a task has been woken."""

_POLLS_PER_CHECK: Final = 50
"""After this many polls, a task checks the whole queue, in which a holder may have died."""


class TaskLine:
    """The tasks of one event loop that hold a lock, or wait for it."""

    def __init__(self) -> None:
        self.tasks: dict[int, object] = {}
        """The tasks in the shared queue, by their slots."""
        self._room = asyncio.Semaphore(MAX_TASKS)
        self._entering = asyncio.Lock()
        self._polling = asyncio.Lock()

    def count_own_slots(self) -> int:
        """Return the number of slots that the calling task has."""
        return list(self.tasks.values()).count(asyncio.current_task())

    async def wait(
        self,
        block: ExitStack,
        own_slots: list[int],
        advance: Callable[[], bool],
        is_asleep: Callable[[int], object],
    ) -> None:
        """Wait until the calling task is admitted. It leaves the line at the end of `block`.

        `advance` tries to add a slot to `own_slots`, if that is empty, and returns whether the slot
        is admitted.
        """
        await self._room.acquire()
        block.callback(lambda: self._room.release())  # noqa: PLW0108 (keeps the line alive)
        async with self._entering:
            while not (is_admitted := advance()) and not own_slots:  # noqa: ASYNC110 (it must poll)
                await asyncio.sleep(_POLL_INTERVAL)
        (slot,) = own_slots
        self.tasks[slot] = asyncio.current_task()
        block.callback(self.tasks.pop, slot)
        if is_admitted:
            return
        async with self._polling:
            while not advance():
                for _ in range(_POLLS_PER_CHECK):
                    await asyncio.sleep(_POLL_INTERVAL)
                    if not is_asleep(slot):
                        break


_lines: Final = WeakValueDictionary[tuple[asyncio.AbstractEventLoop, Path], TaskLine]()


def find_line(path: Path) -> TaskLine:
    """Return the running event loop's line for the lock at `path`."""
    return _lines.setdefault((asyncio.get_running_loop(), path), TaskLine())
