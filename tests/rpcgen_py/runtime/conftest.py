"""Fixtures for the runtime's tests.

Each test starts with fresh log rate limits, and may be a coroutine.
"""

import inspect
import logging
from functools import partial

import pytest

from _sunrpc_stdlib.rate_limited_log import RateLimitFilter
from tests.rpcgen_py.runtime.transport import harness
from tests.rpcgen_py.runtime.transport.harness import CLIENTS, SERVERS, Connecting, Serving, run


@pytest.fixture(autouse=True)
def _reset_log_limits() -> None:
    for logger in tuple(logging.root.manager.loggerDict.values()):
        if not isinstance(logger, logging.Logger):
            continue
        for log_filter in tuple(logger.filters):
            if isinstance(log_filter, RateLimitFilter):
                logger.removeFilter(log_filter)
                logger.addFilter(RateLimitFilter())


@pytest.fixture(params=SERVERS)
def serving(request: pytest.FixtureRequest) -> Serving:
    """Return `harness.serving` for one kind of server."""
    return partial(harness.serving, kind=request.param)


@pytest.fixture(params=CLIENTS)
def connect(request: pytest.FixtureRequest) -> Connecting:
    """Return `harness.connecting` for one kind of client."""
    return partial(harness.connecting, request.param)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a coroutine test in the event loop named by its `loop` parameter."""
    function, arguments = pyfuncitem.obj, pyfuncitem.funcargs
    if not inspect.iscoroutinefunction(function) or "loop" not in arguments:
        return None
    names = inspect.signature(function).parameters
    run(str(arguments["loop"]), function(**{name: arguments[name] for name in names}))
    return True
