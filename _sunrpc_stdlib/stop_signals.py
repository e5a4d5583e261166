"""Ctrl-C and SIGTERM as requests to stop the servers of `serve` and `serve_async`.

A process has one handler for each signal, so all servers share it, and the last one restores the
previous handler. So does a forked child, because `multiprocessing` ends its workers with SIGTERM.
"""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from time import monotonic
from typing import Any, Final

_DUPLICATE_INTERVAL: Final = 1.0
"""Seconds in which another Ctrl-C is a duplicate, as from both a terminal and a wrapper script."""

_callbacks: Final[dict[Callable[[], object], float]] = {}
"""The function that stops each server, with the time at which it was first called."""

_previous_handlers: Final[dict[int, Any]] = {}


@contextmanager
def on_stop_signal(callback: Callable[[], object]) -> Iterator[None]:
    """Call `callback` at Ctrl-C and SIGTERM. A later Ctrl-C raises KeyboardInterrupt.

    The blocks of several tasks may end in any order. Outside the main thread, this does nothing.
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


def _restore_unused_handlers() -> None:
    for number, handler in _previous_handlers.items():
        if not _callbacks and signal.getsignal(number) is _handle_signal:
            signal.signal(number, handler)


def _handle_signal(number: int, frame: object) -> None:
    # The Ctrl-C handlers of Python and of `asyncio.run` would not wait for the servers.
    previous = _previous_handlers[number]
    module = getattr(getattr(previous, "func", previous), "__module__", "")
    has_own_handler = callable(previous) and module not in {"_signal", "asyncio.runners"}
    for callback, stop_time in _callbacks.items():
        if number == signal.SIGINT and monotonic() > stop_time + _DUPLICATE_INTERVAL:
            raise KeyboardInterrupt
        _callbacks[callback] = min(stop_time, monotonic())
        callback()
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
