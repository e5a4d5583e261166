"""Coroutines that run in the turns of their connection, instead of in tasks of their own.

The event loop runs all tasks that are ready in each iteration, however many there are. So clients
could stall the node with enough requests. Jobs wait in their connection's queue instead. They are
also cheaper than tasks.

A job can await futures, and everything that is built on them. `asyncio.sleep(0)` gives way to the
other jobs. But it has no current task, so `asyncio.timeout` raises RuntimeError.
"""

from __future__ import annotations

from asyncio import CancelledError
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from asyncio import Future
    from collections.abc import Callable, Coroutine


class Job:
    """A coroutine. Whenever it can continue, it is passed to `schedule`, which later calls `step`.

    At its end, `on_done` gets the job, and the coroutine's result or exception.
    """

    __slots__ = ("_awaited", "_coroutine", "_must_cancel", "_on_done", "_schedule")

    def __init__(
        self,
        coroutine: Coroutine[Any, Any, Any],
        schedule: Callable[[Job], None],
        on_done: Callable[[Job, Any], None],
    ) -> None:
        self._coroutine = coroutine
        self._schedule = schedule
        self._on_done = on_done
        self._awaited: Future[Any] | None = None
        self._must_cancel = False
        schedule(self)

    def step(self) -> None:
        """Run the coroutine until it waits or ends."""
        self._awaited = None
        try:
            if self._must_cancel:
                self._must_cancel = False
                awaited = self._coroutine.throw(CancelledError())
            else:
                awaited = self._coroutine.send(None)
        except StopIteration as stop:
            self._on_done(self, stop.value)
        except (Exception, CancelledError) as error:  # noqa: BLE001 (`on_done` handles it)
            self._on_done(self, error)
        else:
            if awaited is None:
                self._schedule(self)
            else:
                self._awaited = awaited
                awaited._asyncio_future_blocking = False  # noqa: SLF001 (or else nobody else could await it)
                awaited.add_done_callback(self._wake)
                if self._must_cancel:  # it has cancelled itself
                    self.cancel()

    def cancel(self) -> None:
        """Raise `CancelledError` in the coroutine, as `Task.cancel` does."""
        self._must_cancel = self._awaited is None or not self._awaited.cancel()

    def _wake(self, _: Future[Any]) -> None:
        self._schedule(self)
