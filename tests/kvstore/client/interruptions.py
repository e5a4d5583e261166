"""Settings of the tests that interrupt the client at each step."""

import pytest
from hypothesis import settings

import _sunrpc_stdlib
import kvstore
import rpcgen_py

CODE = tuple(package.__path__[0] for package in (_sunrpc_stdlib, kvstore, rpcgen_py))

IS_SOAK = settings.get_current_profile_name() == "soak"

ignore_dropped_interrupt = pytest.mark.filterwarnings(
    r"ignore:(?s).*\nKeyboardInterrupt\n:pytest.PytestUnraisableExceptionWarning"
)
"""Python drops Ctrl-C in a finalizer. Match the exception, since the wording varies."""


def interrupt() -> None:
    raise KeyboardInterrupt
