"""The two ways in which a process forks: with Python's hooks, and without them."""

import ctypes
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import pytest

type Fork = Callable[[], int]


def _other_threads() -> list[str]:
    """Return the state and the number of context switches of each other thread."""
    lines = []
    for task in Path("/proc/self/task").iterdir():
        if int(task.name) != threading.get_native_id():
            with suppress(OSError):  # it has ended
                lines += (task / "status").read_text().splitlines()
    return [line for line in lines if line.startswith("State") or "ctxt_switches" in line]


def _wait_for_idle_threads() -> None:
    deadline = time.monotonic() + 5
    while (before := _other_threads()) and time.monotonic() < deadline:
        time.sleep(0.02)
        if before == _other_threads() and not any("running" in line for line in before):
            return


def fork_in_c() -> int:
    """Fork as uWSGI does, without the hooks of `os.register_at_fork`. Return what `os.fork` does.

    Python does not learn of this fork. If another thread waits for the GIL at that moment, the
    child hangs when it releases the GIL, so this first lets other threads become idle.
    """
    _wait_for_idle_threads()
    pid: int = ctypes.PyDLL(None, use_errno=True).fork()
    if pid < 0:
        raise OSError(ctypes.get_errno(), "fork failed")
    return pid


def fork_in_python() -> int:
    """Call `os.fork`, which Windows does not have."""
    return os.fork()


both_forks: Final = pytest.mark.parametrize(
    "fork", [fork_in_python, fork_in_c], ids=["os.fork", "c_fork"]
)
"""Run a test with each kind of fork as its argument `fork`."""
