"""Callbacks whose result is not awaited, so that an `async def` would never run."""

from collections.abc import Callable
from functools import partial
from types import CoroutineType, FunctionType, MethodType
from typing import Final

_NOT_AWAITED: Final = "nothing would await a coroutine here; pass a plain function"


def is_plain_function(value: object) -> bool:
    """Return whether `value` is callable, and not known to return a coroutine."""
    return callable(value) and not (_is_async_def(value) or _is_async_def(type(value).__call__))


def _is_async_def(function: object) -> bool:
    """Return whether this is certainly an `async def`. Mocks and proxies can mislead `inspect`."""
    from inspect import iscoroutinefunction  # slow to import

    while isinstance(function, partial):
        function = function.func
    return type(function) in (FunctionType, MethodType) and iscoroutinefunction(function)


def checked_callback[R](
    name: str, function: Callable[..., R], *, is_awaited: bool = False
) -> Callable[..., R]:
    """Return the function to call in place of a callback, which is the argument `name`.

    Raises TypeError if it is not callable. Unless its result `is_awaited`, an `async def` raises
    TypeError now, and any other function, such as a lambda, when it returns a coroutine.
    """
    if not callable(function):
        raise TypeError(f"{name}={function!r:.60}: pass a function, without calling it")
    if is_awaited:
        return function
    if not is_plain_function(function):
        raise TypeError(f"{name}: {_NOT_AWAITED}")
    return lambda *arguments: plain_result(name, function(*arguments))


def plain_result[R](name: str, result: R) -> R:
    """Return the result of the callback `name`. Raises TypeError if it is a coroutine."""
    if isinstance(result, CoroutineType):
        result.close()  # or Python would also warn that it was never awaited
        raise TypeError(f"{name}: {_NOT_AWAITED}")
    return result
