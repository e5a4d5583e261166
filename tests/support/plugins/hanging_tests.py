"""A time limit for each test, so that one that hangs fails with its name and its stack.

At the limit, a signal raises a failure in the test, whose `finally` blocks and fixtures then clean
up. If these hang, too, the signal comes again. Code that no signal handler can interrupt gets a
second signal, which prints the stacks and ends the process.

The timers are the kernel's (timer_create(2)), unlike those of pytest-timeout and `faulthandler`.
Tests use SIGALRM themselves, a thread makes Python warn of each fork, and both plugins stop
watching a test as soon as it has failed.
"""

import ctypes
import faulthandler
import math
import os
import signal
import sys
import threading
import traceback
from collections.abc import Generator, Iterator
from contextlib import contextmanager

import pytest

from tests.support.plugins.reruns import FinalError

LIMIT = 300
"""Seconds for a test of the gate, and for its fixtures. On a quiet machine, none needs a tenth."""

DEEP_FACTOR = 4
"""A test with the marker `deep` may take this many times as long."""

MESSAGE = "the test hangs"
"""The start of the failure's message."""

_CLOCK_MONOTONIC = 1
_LIBRT = ctypes.CDLL("librt.so.1", use_errno=True)


class _Timer:
    """A timer that sends a signal to this process. Children do not inherit it."""

    def __init__(self, signal_number: int) -> None:
        event = (ctypes.c_int * 16)()  # struct sigevent, with SIGEV_SIGNAL
        event[ctypes.sizeof(ctypes.c_void_p) // ctypes.sizeof(ctypes.c_int)] = signal_number
        self._id = ctypes.c_void_p()
        if _LIBRT.timer_create(_CLOCK_MONOTONIC, event, ctypes.byref(self._id)):
            raise OSError(ctypes.get_errno(), "timer_create")

    def set(self, seconds: int, interval: int = 0) -> None:
        """Send the signal after `seconds`, and then at each `interval`. 0 stands for never."""
        _LIBRT.timer_settime(self._id, 0, (ctypes.c_long * 4)(interval, 0, seconds, 0), None)


class TimeLimit:
    """A pytest plugin that limits the time of each test, and of collecting each file."""

    def __init__(self, seconds: int) -> None:
        self._seconds = seconds
        # The lowest real-time signals, as QEMU does not emulate the highest.
        self._failure_timer = _Timer(signal.SIGRTMIN)
        self._exit_timer = _Timer(signal.SIGRTMIN + 1)
        signal.signal(signal.SIGRTMIN, self._fail)
        # pytest replaces descriptor 2 during tests. With `chain`, the signal then ends the process.
        faulthandler.register(signal.SIGRTMIN + 1, os.dup(2), chain=True)

    def _fail(self, *_: object) -> None:
        __tracebackhide__ = True
        frames = sys._current_frames()  # noqa: SLF001 (documented, in spite of its name)
        stacks = [
            f"\nThread {thread.name}:\n{''.join(traceback.format_stack(frames[thread.ident]))}"
            for thread in threading.enumerate()
            if thread is not threading.main_thread() and thread.ident in frames
        ]
        raise FinalError(f"{MESSAGE}; --time-limit=SECONDS allows more time\n{''.join(stacks)}")

    @contextmanager
    def _limited(self, seconds: int) -> Iterator[None]:
        self._failure_timer.set(seconds, interval=math.ceil(seconds / 10))
        self._exit_timer.set(seconds + max(seconds // 2, 10) if seconds else 0)
        try:
            yield
        finally:
            self._failure_timer.set(0)
            self._exit_timer.set(0)

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_make_collect_report(self) -> Generator[None, object, object]:
        with self._limited(self._seconds):
            return (yield)

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> Generator[None, object, object]:
        with self._limited(self._seconds * (DEEP_FACTOR if item.get_closest_marker("deep") else 1)):
            return (yield)

    pytest_runtest_call = pytest_runtest_teardown = pytest_runtest_setup

    def pytest_enter_pdb(self) -> None:
        self._seconds = 0
        self._failure_timer.set(0)
        self._exit_timer.set(0)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("sunrpc-kv").addoption(
        "--time-limit",
        type=int,
        default=LIMIT,
        metavar="SECONDS",
        help=f"fail a test that takes longer, or a deep one that takes {DEEP_FACTOR} times as long "
        f"(default: {LIMIT}; 0: no limit)",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(TimeLimit(config.getoption("time_limit")), "time-limit")
