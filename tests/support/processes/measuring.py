"""Coverage measurement in processes that fork or get killed, for `make coverage`."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from typing import Any

IS_MEASURED = "COVERAGE_PROCESS_CONFIG" in os.environ

_SAVE_AND_DIE = 63
"""A real-time signal of Linux that nothing else uses. Other systems have no name for it."""


def flush_before_forks() -> None:
    """Save before each fork, because every child would otherwise save its parent's data again."""
    if not IS_MEASURED:
        return
    coverage = sys.modules["coverage"]

    def flush() -> None:
        with suppress(coverage.CoverageException):  # some tests use up all file descriptors
            coverage.Coverage.current().get_data()

    flush()  # creates the data file, which a failure at this step would leave broken for good
    os.register_at_fork(before=flush)


def accept_request_to_save() -> None:
    """Let `request_to_save` end this process as SIGKILL would, but with its data saved."""

    def save_and_die(*_: object) -> None:
        try:
            sys.modules["coverage"].Coverage.current().save()
        finally:
            signal.raise_signal(signal.SIGKILL)

    if IS_MEASURED:
        signal.signal(_SAVE_AND_DIE, save_and_die)


def request_to_save(process: subprocess.Popen[Any]) -> None:
    """Give a process that is about to be killed a moment to save. A frozen one can't use it."""
    if IS_MEASURED:
        process.send_signal(_SAVE_AND_DIE)
        with suppress(subprocess.TimeoutExpired):
            process.wait(2)
