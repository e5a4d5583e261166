"""Support for test functions that are coroutines.

Each test runs in its own event loop, with a timeout of one minute. If a fixture returns an
asynchronous context manager, it is entered in that loop, and the test gets the value that it
yields. This lets fixtures start servers in the test's event loop.
"""

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any

import pytest

TEST_TIMEOUT = 60.0
"""Seconds after which a test fails."""


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a coroutine function in its own event loop; leave all others to pytest."""
    function = pyfuncitem.obj
    if not inspect.iscoroutinefunction(function):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(function).parameters}
    asyncio.run(_run(function, arguments))
    return True


async def _run(
    function: Callable[..., Coroutine[Any, Any, None]], arguments: dict[str, Any]
) -> None:
    async with asyncio.timeout(TEST_TIMEOUT), AsyncExitStack() as stack:
        for name, value in arguments.items():
            if isinstance(value, AbstractAsyncContextManager):
                arguments[name] = await stack.enter_async_context(value)
        await function(**arguments)
