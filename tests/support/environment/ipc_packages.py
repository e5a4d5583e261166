"""Skips for tests that need `posix_ipc` or `sysv_ipc`, which lack wheels for the newest Pythons."""

from importlib.util import find_spec

import pytest

from ipc_suite import TRANSPORTS


def _needs(package: str) -> pytest.MarkDecorator:
    reason = f"needs {package}, from the 'ipc' extra, which needs a C compiler"
    return pytest.mark.skipif(find_spec(package) is None, reason=reason)


needs_posix_ipc = _needs("posix_ipc")
needs_sysv_ipc = _needs("sysv_ipc")


def transport_marks(name: str) -> list[pytest.MarkDecorator]:
    """Return the marks for a test case whose name contains the name of a transport."""
    marks = {"posix-queue": needs_posix_ipc, "sysv-queue": needs_sysv_ipc}
    return [mark for transport, mark in marks.items() if transport in name]


TRANSPORT_CASES = [pytest.param(name, marks=transport_marks(name)) for name in TRANSPORTS]
"""The transports of `ipc_suite`, for `pytest.mark.parametrize`."""
