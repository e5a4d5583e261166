"""Acting as another user of the host, for tests that are marked `needs("other users")`."""

import ctypes
import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

from tests.support.plugins.machine import NOBODY, has

_libc = ctypes.CDLL(None)


@contextmanager
def stranger() -> Iterator[None]:
    """Make the current thread open files and create sockets as the user nobody (setfsuid(2)).

    Other threads keep their user. SO_PEERCRED and System V IPC use the effective user instead, so
    they need `os.seteuid`. Import first what the block needs, since nobody may lack access to it.
    """
    _libc.setfsgid(NOBODY)
    _libc.setfsuid(NOBODY)
    try:
        assert _libc.setfsuid(-1) == NOBODY  # the call reports no errors
        yield
    finally:
        _libc.setfsuid(os.geteuid())
        _libc.setfsgid(os.getegid())


def stranger_if_possible() -> AbstractContextManager[None]:
    """Return `stranger()` for root, so that other users can still run the test as themselves."""
    return stranger() if has("other users") else nullcontext()
