"""Lightweight tasks that are scheduled by their connection instead of by the event loop.

The event loop runs every ready task in each iteration, so with a task per request, a flood of
requests could stall the node. Jobs wait for their connection's turn instead, and are also cheaper.

A job can await futures and anything built on them, and yields to other jobs with
`asyncio.sleep(0)`. Because there is no current task, `asyncio.timeout` raises RuntimeError.
"""

from asyncio import CancelledError, Future
from collections.abc import Callable, Coroutine
from typing import Any


class JobFuture(Future[Any]):
    """A future that schedules its job directly, which saves an iteration of the event loop.

    At most one job may await it. Whoever completes or cancels it must then call `wake`, or the job
    hangs. Tasks can await it like any other future.
    """

    job: Job | None = None

    def wake(self) -> None:
        """Schedule the waiting job, if any."""
        job, self.job = self.job, None
        if job is not None:
            job.wake()


class Job:
    """A running coroutine, which passes itself to `schedule` whenever it is ready for a `step`.

    `schedule` must defer the step. Otherwise the job would run inside the code that completes its
    `JobFuture`, for example while the node is applying its log.

    When the coroutine finishes, `on_done` is called with the job and its result or exception.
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
        """Run the coroutine until it suspends or finishes."""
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
                # `await` has set this flag for a task to clear, or else the next `await` raises.
                awaited._asyncio_future_blocking = False  # noqa: SLF001 (there is no public way)
                if isinstance(awaited, JobFuture):
                    awaited.job = self
                else:
                    awaited.add_done_callback(self.wake)
                if self._must_cancel:  # the job was cancelled during this step
                    self.cancel()

    def cancel(self) -> None:
        """Raise `CancelledError` in the coroutine, as `Task.cancel` does."""
        self._must_cancel = self._awaited is None or not self._awaited.cancel()

    def wake(self, _: object = None) -> None:
        """Schedule the next step, because the awaited future is done."""
        self._schedule(self)
