"""Real signals whose handler raises an exception, as that of Ctrl-C does.

Unlike `breakpoints`, they assume nothing about where Python runs a handler.
"""

import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from unittest.mock import patch


class _Interrupt(BaseException):
    """A stand-in for KeyboardInterrupt, which would end the test run if it escaped."""


def repeat_until_interrupted(action: Callable[[], object], seconds: float) -> None:
    """Call `action` in a loop, until a signal interrupts it after `seconds`."""
    is_interrupted = False
    report_unraisable = sys.unraisablehook

    def interrupt(_number: int, _frame: object) -> None:
        nonlocal is_interrupted
        is_interrupted = True  # the exception is lost if raised inside a finalizer
        raise _Interrupt

    def report_others(unraisable: sys.UnraisableHookArgs) -> None:
        if unraisable.exc_type is not _Interrupt:
            report_unraisable(unraisable)

    previous_handler = signal.signal(signal.SIGALRM, interrupt)
    try:
        with patch("sys.unraisablehook", report_others), suppress(_Interrupt):
            signal.setitimer(signal.ITIMER_REAL, seconds)
            while not is_interrupted:
                action()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous_handler)
