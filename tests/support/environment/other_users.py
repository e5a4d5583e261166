"""Acting as another user of the host, for tests that are marked `needs("other users")`."""

import ctypes
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

import pytest

from tests.support.plugins.machine import NOBODY, has

_libc = ctypes.CDLL(None)


@contextmanager
def stranger(uid: int = NOBODY) -> Iterator[None]:
    """Make the current thread open files and create sockets as another user (setfsuid(2)).

    Other threads keep their user. SO_PEERCRED and System V IPC use the effective user instead, so
    they need `os.seteuid`. Import first what the block needs, since nobody may lack access to it.
    """
    _libc.setfsgid(uid)
    _libc.setfsuid(uid)
    try:
        assert _libc.setfsuid(-1) == uid  # the call reports no errors
        yield
    finally:
        _libc.setfsuid(os.geteuid())
        _libc.setfsgid(os.getegid())


def as_user(user: int | str) -> list[str]:
    """Return the words that run a command as another user. Skip the test if that is impossible.

    The command may read all files, because Python may be in root's home directory.
    """
    words = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"]
    words += ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
    if not shutil.which("setpriv") or subprocess.run([*words, "true"], check=False).returncode:
        pytest.skip("needs setpriv (util-linux), and the capability CAP_DAC_READ_SEARCH")
    return words


def stranger_if_possible() -> AbstractContextManager[None]:
    """Return `stranger()` for root, so that other users can still run the test as themselves."""
    return stranger() if has("other users") else nullcontext()
