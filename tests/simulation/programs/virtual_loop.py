"""An asyncio event loop whose callbacks are events of a simulation.

It needs only one private part of asyncio: `_set_running_loop`, which all third-party loops use.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from math import ceil
from typing import Any

from tests.simulation.world import SECOND, Events

_TURN_TIME = 1000
"""Nanoseconds between two turns of a loop, so that time passes even if a task never waits."""
_MAX_SHUTDOWN_STEPS = 10_000


class _Handle:
    """A scheduled callback, in place of `asyncio.Handle`, which has no public way to run it."""

    def __init__(
        self, callback: Callable[..., object], arguments: tuple[Any, ...], context: Context | None
    ) -> None:
        self._call: tuple[Any, ...] = (callback, *arguments)
        self._context = copy_context() if context is None else context

    def cancel(self) -> None:
        self._call = ()

    def run(self) -> None:
        if self._call:
            self._context.run(*self._call)


class VirtualLoop(asyncio.BaseEventLoop):
    """The event loop of one process, in virtual time.

    `later` is like `Events.after`, but may hold back or drop the callbacks of its process.
    Exceptions that asyncio would only log are raised, which ends the simulation.
    """

    def __init__(self, events: Events, later: Callable[..., None]) -> None:
        super().__init__()
        self.set_debug(False)
        self._events = events
        self._later = later
        self._next_turn: deque[_Handle] = deque()
        self._is_shutting_down = False
        self.tasks: dict[asyncio.Task[Any], None] = {}
        """The unfinished tasks. Unlike `asyncio.all_tasks`, this has a repeatable order."""

    def time(self) -> float:
        return self._events.now / SECOND

    def call_soon(self, callback: Any, *args: Any, context: Context | None = None) -> Any:
        handle = _Handle(callback, args, context)
        if not self._next_turn:
            self._later(_TURN_TIME, self.run, self._run_turn)
        self._next_turn.append(handle)
        return handle

    def call_at(
        self, when: float, callback: Any, *args: Any, context: Context | None = None
    ) -> Any:
        handle = _Handle(callback, args, context)
        delay = max(ceil(when * SECOND) - self._events.now, 0)
        self._later(delay + _TURN_TIME, self.run, handle.run)
        return handle

    def call_later(
        self, delay: float, callback: Any, *args: Any, context: Context | None = None
    ) -> Any:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def create_task[T](self, coro: Coroutine[Any, Any, T], **options: Any) -> asyncio.Task[T]:
        task = super().create_task(coro, **options)
        self.tasks[task] = None
        task.add_done_callback(self.tasks.pop)
        return task

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Raise an exception that nobody has retrieved. A destructor can't, so do it later."""
        if "exception" in context and not self._is_shutting_down:
            self._events.after(0, _raise, context["exception"])

    def run[T](self, callback: Callable[..., T], *arguments: Any) -> T:
        """Call a function while this is the running loop."""
        previous = asyncio._get_running_loop()  # noqa: SLF001
        asyncio._set_running_loop(self)  # noqa: SLF001
        try:
            return callback(*arguments)
        finally:
            asyncio._set_running_loop(previous)  # noqa: SLF001

    def _run_turn(self) -> None:
        handles, self._next_turn = self._next_turn, deque()
        for handle in handles:
            handle.run()

    def shut_down(self, clean_up: Callable[[], Coroutine[Any, Any, None]] | None = None) -> None:
        """Cancel all tasks, run `clean_up`, and close the loop, while the simulation stands still.

        Otherwise, the garbage collector would run the tasks' `finally` blocks during another run.
        """
        events = Events()
        events.now = self._events.now
        self._events, self._later, self._is_shutting_down = events, events.after, True
        events.after(0, self.run, self._run_turn)
        for task in self.tasks:
            task.cancel()
        if clean_up is not None:
            self.create_task(clean_up())
        while self.tasks and events and events.count < _MAX_SHUTDOWN_STEPS:
            events.step()
        self.close()


def _raise(error: BaseException) -> None:
    raise error
