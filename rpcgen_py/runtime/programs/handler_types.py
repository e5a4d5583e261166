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
    from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, overload

    P = ParamSpec("P")
    R_co = TypeVar("R_co", covariant=True)

    class _DeferredReply(Protocol):
        """A `DeferredReply`, which cannot be imported here because it belongs to the transports."""

        def set_result(self, result: object) -> None: ...
        def abandon(self) -> None: ...

    type _Outcome[R_co] = R_co | Awaitable[R_co] | Future[R_co] | _DeferredReply

    class _BoundMethod(Protocol[P, R_co]):
        """A bound method. Calls use the first signature, and overrides must fit both.

        The `Any` lets every override fit the first, while `await` still yields a checked result.
        """

        @overload
        def __call__(
            self, *args: P.args, **kwargs: P.kwargs
        ) -> Coroutine[Any, Any, R_co] | Any: ...
        @overload
        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> _Outcome[R_co]: ...  # type: ignore[overload-cannot-match]

    class _Method(Protocol[P, R_co]):
        """An unbound method. Overrides must fit `__call__` in Pyright, and `__get__` in mypy."""

        def __call__(
            self, handler: Any, /, *args: P.args, **kwargs: P.kwargs
        ) -> _Outcome[R_co]: ...
        @overload
        def __get__(
            self, handler: None, owner: type, /
        ) -> _BoundMethod[Concatenate[Any, P], R_co]: ...
        @overload
        def __get__(self, handler: object, owner: type, /) -> _BoundMethod[P, R_co]: ...


def overridable(method: Callable[Concatenate[Any, P], Awaitable[R_co]]) -> _Method[P, R_co]:
    """Return `method` unchanged, with a type that lets a plain method override it."""
    return cast("_Method[P, R_co]", method)
