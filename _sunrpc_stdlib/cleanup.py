"""Cleanup that survives cancellation, such as closing a connection or releasing a lock.

A task can be cancelled again while it cleans up. anyio, on which FastAPI runs, even cancels every
`await` of a cancelled scope. So each cleanup that needs an `await` goes through `run_cleanup`.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from math import inf
from time import monotonic
from typing import Final

_tasks: Final[set[asyncio.Task[None]]] = set()
"""The running cleanups. An event loop has only weak references to its tasks."""


async def run_cleanup(cleanup: Callable[[], Awaitable[object]], max_wait: float = inf) -> None:
    """Await `cleanup()` in a task of its own. If the caller is cancelled, raise that afterwards.

    `cleanup` must limit its own time, and be safe to repeat: an event loop that ends cancels all
    tasks, and `cleanup` is then called again. After `max_wait` seconds, this function returns, and
    `cleanup` continues in the background for as long as the event loop runs.
    """
    deadline = monotonic() + max_wait
    cancellation: asyncio.CancelledError | None = None
    task = _start(cleanup)
    with ExitStack() as shields:
        while not task.done() and (remaining := deadline - monotonic()) > 0:
            try:
                await asyncio.wait((task,), timeout=None if remaining == inf else remaining)
            except asyncio.CancelledError as error:
                # Without its own shield, anyio would keep the event loop busy with cancelling.
                if cancellation is None and (anyio := sys.modules.get("anyio")):
                    shields.enter_context(anyio.CancelScope(shield=True))
                cancellation = error
            if task.cancelled() and task.cancelling():
                task = _start(cleanup)
    try:
        if task.done():
            task.result()
    finally:
        if cancellation is not None:
            raise cancellation


def _start(cleanup: Callable[[], Awaitable[object]]) -> asyncio.Task[None]:
    async def run() -> None:
        await cleanup()

    task = asyncio.create_task(run(), name="cleanup")
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task
