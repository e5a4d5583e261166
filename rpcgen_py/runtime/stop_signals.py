"""Ctrl-C and SIGTERM as requests to stop the servers of `serve` and `serve_async`.

A process has one handler for each signal, so all servers share it, and the last one restores the
previous handler. So does a forked child, because `multiprocessing` ends its workers with SIGTERM.

Without a server, the signal would have ended the program, so `end_main_task` makes up for that.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from contextlib import contextmanager
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_DUPLICATE_INTERVAL: Final = 1.0
"""Seconds in which another Ctrl-C is a duplicate, as from both a terminal and a wrapper script."""

_POLL_INTERVAL: Final = 0.05
"""Seconds between checks whether the other servers have stopped."""

_CANCELLATION_TIMEOUT: Final = 1.0
"""Seconds that a task waits for the cancellation of the main task to reach it."""

_callbacks: Final[dict[Callable[[bool], object], float]] = {}
"""The function that stops each server, with the time at which it was first called."""

_previous_handlers: Final[dict[int, Any]] = {}

_ending_tasks: Final[WeakSet[Any]] = WeakSet()
"""The tasks that know of the signal. Cancelling them would interrupt their cleanup."""


@contextmanager
def on_stop_signal(callback: Callable[[bool], object]) -> Iterator[None]:
    """Call `callback` at Ctrl-C and SIGTERM. A later Ctrl-C raises KeyboardInterrupt.

    Its argument says whether the program has a handler of its own for the signal. The blocks of
    several tasks may end in any order. Outside the main thread, this does nothing.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    _callbacks[callback] = inf
    try:
        for number in (signal.SIGINT, signal.SIGTERM):
            # Shells make background jobs ignore Ctrl-C, and None is a handler written in C.
            if (handler := signal.getsignal(number)) not in (signal.SIG_IGN, None, _handle_signal):
                _previous_handlers[number] = handler
                signal.signal(number, _handle_signal)
        yield
    finally:
        _callbacks.pop(callback, None)
        _restore_unused_handlers()


async def end_main_task() -> None:
    """Cancel the main task when all servers have stopped, and exit with code 0 when it has ended.

    Await this after the block of `on_stop_signal`. A main task that has itself been serving is not
    cancelled, because it goes on to its end anyway, unless a `TaskGroup` would make it wait.
    """
    if not any(_has_callback_of(task, "asyncio.taskgroups") for task in asyncio.all_tasks()):
        _ending_tasks.add(asyncio.current_task())
    while min(_callbacks.values(), default=inf) < inf:  # noqa: ASYNC110 (an Event would be tied to one loop)
        await asyncio.sleep(_POLL_INTERVAL)
    loops = "asyncio.base_events", "uvloop.loop"  # whose callback stops them after the main task
    main_task = next((task for task in asyncio.all_tasks() if _has_callback_of(task, *loops)), None)
    if main_task is None:  # as in `loop.run_forever()`
        asyncio.get_running_loop().call_soon(sys.exit)
    elif main_task not in _ending_tasks:
        _ending_tasks.add(main_task)
        # Otherwise `asyncio.run` would raise CancelledError, and print a traceback.
        main_task.add_done_callback(lambda done: sys.exit() if done.cancelled() else None)
        main_task.cancel()
    if main_task and (main_task is not asyncio.current_task() or main_task.cancelling()):
        # Receive the cancellation here, and not in the middle of the caller's cleanup.
        await asyncio.wait([main_task], timeout=_CANCELLATION_TIMEOUT)


def _has_callback_of(task: asyncio.Task[Any], *modules: str) -> bool:
    """Return whether one of these modules waits for the end of `task`.

    asyncio has no public way to tell. anyio finds the main task like this, too.
    """
    callbacks = task._callbacks or ()  # noqa: SLF001
    return any(getattr(callback, "__module__", "") in modules for callback, _ in callbacks)


def _restore_unused_handlers() -> None:
    for number, handler in _previous_handlers.items():
        if not _callbacks and signal.getsignal(number) is _handle_signal:
            signal.signal(number, handler)


def _handle_signal(number: int, frame: object) -> None:
    # The Ctrl-C handlers of Python and of `asyncio.run` would end the program with a traceback.
    previous = _previous_handlers[number]
    module = getattr(getattr(previous, "func", previous), "__module__", "")
    has_own_handler = callable(previous) and module not in {"_signal", "asyncio.runners"}
    for callback, stop_time in _callbacks.items():
        if number == signal.SIGINT and monotonic() > stop_time + _DUPLICATE_INTERVAL:
            raise KeyboardInterrupt
        _callbacks[callback] = min(stop_time, monotonic())
        callback(has_own_handler)
    if has_own_handler:
        previous(number, frame)


if sys.platform != "win32":
    _forking_thread: Final = threading.local()

    def _block() -> None:
        """Hold signals back during a fork, because Python discards those that reach a new child."""
        _forking_thread.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [*_previous_handlers])

    def _unblock() -> None:
        # A fork in C, as in uWSGI, may run only the child's hook.
        if (mask := vars(_forking_thread).pop("mask", None)) is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _reset_child() -> None:
        _callbacks.clear()
        _restore_unused_handlers()
        _unblock()

    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_reset_child)
