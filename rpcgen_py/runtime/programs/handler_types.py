"""The types against which type checkers check the methods of an asyncio handler.

The generated methods are coroutines, but a subclass may override them with plain methods. A union
as their return type would allow that, but would reject `await super().ADD(...)`. `overridable`
therefore gives a method one signature for its callers, and another for its overrides.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine
    from concurrent.futures import Future
    from typing import Any, Concatenate, Protocol, overload

    class _DeferredReply(Protocol):
        """A `DeferredReply`, which cannot be imported here because it belongs to the transports."""

        def set_result(self, result: object) -> None: ...
        def abandon(self) -> None: ...

    type _Outcome[R] = R | Awaitable[R] | Future[R] | _DeferredReply

    class _BoundMethod[**P, R](Protocol):
        """A bound method. Calls use the first signature, and overrides must fit both.

        The `Any` lets every override fit the first, while `await` still yields a checked result.
        """

        @overload
        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R] | Any: ...
        @overload
        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> _Outcome[R]: ...  # type: ignore[overload-cannot-match]

    class _Method[**P, R](Protocol):
        """An unbound method. Overrides must fit `__call__` in Pyright, and `__get__` in mypy."""

        def __call__(self, handler: Any, /, *args: P.args, **kwargs: P.kwargs) -> _Outcome[R]: ...
        @overload
        def __get__(
            self, handler: None, owner: type, /
        ) -> _BoundMethod[Concatenate[Any, P], R]: ...
        @overload
        def __get__(self, handler: object, owner: type, /) -> _BoundMethod[P, R]: ...


def overridable[**P, R](method: Callable[Concatenate[Any, P], Awaitable[R]]) -> _Method[P, R]:
    """Return `method` unchanged, with a type that lets a plain method override it."""
    return cast("_Method[P, R]", method)
