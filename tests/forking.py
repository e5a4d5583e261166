"""The two ways in which a process forks: with Python's hooks, and without them."""

import ctypes
import os
from collections.abc import Callable
from typing import Final, TypeAlias

import pytest

Fork: TypeAlias = Callable[[], int]


def fork_in_c() -> int:
    """Fork as uWSGI does, without the hooks of `os.register_at_fork`. Return what `os.fork` does.

    Python does not learn of this fork. If another thread waits for the GIL at that moment, the
    child hangs when it releases the GIL, so let other threads become idle first.
    """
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
