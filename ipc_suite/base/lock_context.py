"""Locks that are held during a `with` block, such as `lock.write_lock()`."""

import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial, wraps
from threading import get_ident
from types import FrameType
from typing import TYPE_CHECKING, NoReturn

from _sunrpc_stdlib.guards.unentered import Unentered
from _sunrpc_stdlib.pickling import NotPicklable


class LockContext[T](NotPicklable, Unentered):
    """A lock that each `with` block acquires anew. Several threads can use it at once."""

    _pickle_advice = "pass the object that it locks"

    def __init__(self, create_context: Callable[[], AbstractContextManager[T]]) -> None:
        self._create_context = create_context
        self._contexts: dict[int, list[AbstractContextManager[T]]] = {}
        super().__init__("a lock", "write `with` before the call, as in `with lock.write_lock():`")

    def __enter__(self) -> T:
        self._mark_used()
        contexts = self._contexts.setdefault(get_ident(), [])
        contexts.append(self._create_context())
        try:
            return contexts[-1].__enter__()
        except BaseException:
            contexts.pop()
            raise

    def __exit__(self, *error: object) -> bool | None:
        return self._contexts[get_ident()].pop().__exit__(*error)  # type: ignore[arg-type]

    if not TYPE_CHECKING:

        def __aenter__(self, *_: object) -> NoReturn:
            self._mark_used()
            raise TypeError(
                "this lock does not support `async with`; use `with` and no `await` in its block, "
                "and run that block in `asyncio.to_thread` if the lock may be held"
            )

        __aexit__ = __aenter__


class AsyncBlocks:
    """The open `async with` blocks of one object.

    Leaving a block needs no `await`, so cancellation cannot interrupt it.
    """

    def __init__(self) -> None:
        self._blocks: dict[ExitStack, tuple[FrameType, object]] = {}
        """The exit callbacks of each block, with the function and the task that entered it."""

    async def enter[T](self, frame: FrameType, acquire: Callable[[ExitStack], Awaitable[T]]) -> T:
        """Open a block for the caller of `__aenter__`, which runs in `frame`.

        `acquire` gets an `ExitStack`, and pushes the lock's release onto it.
        """
        caller = frame, _current_task()
        with ExitStack() as block:
            result = await acquire(block)
            self._blocks[block.pop_all()] = caller
        return result

    def exit(self, frame: FrameType, *error: object) -> None:
        """Close the innermost block of the caller of `__aexit__`, which runs in `frame`."""
        blocks, task = self._blocks.copy(), _current_task()
        # Another task may close an async generator, and `AsyncExitStack` exits in another function.
        matches = (
            [block for block in blocks if blocks[block][0] is frame]
            or [block for block in blocks if blocks[block][1] is task]
            or list(blocks if len(blocks) == 1 else ())
        )
        if not matches:
            raise RuntimeError(
                "cannot tell which `with` block to exit, as several tasks share this object; give "
                "each block its own object, such as `pool.permit()`"
            )
        del self._blocks[matches[-1]]
        matches[-1].__exit__(*error)  # type: ignore[arg-type]


def calling_frame() -> FrameType:
    """Return the frame of the function that has called this function's caller."""
    return sys._getframe(2)  # noqa: SLF001 (`inspect` is slow to import)


def _current_task() -> object:
    from asyncio import current_task

    with suppress(RuntimeError):  # a forked child has no running event loop
        return current_task()
    return None


class FairLockContext[T](LockContext[T]):
    """A lock that each `with` or `async with` block acquires anew."""

    __reduce__ = object.__reduce__  # type: ignore[assignment]  # it only refers to a named lock

    def __init__(
        self,
        create_context: Callable[[], AbstractContextManager[T]],
        acquire: Callable[[ExitStack], Awaitable[T]],
    ) -> None:
        super().__init__(create_context)
        self._acquire = acquire
        self._blocks = AsyncBlocks()

    async def __aenter__(self) -> T:
        self._mark_used()
        return await self._blocks.enter(calling_frame(), self._acquire)

    async def __aexit__(self, *error: object) -> None:
        self._blocks.exit(calling_frame(), *error)


def lock_context[**P, T](function: Callable[P, Iterator[T]]) -> Callable[P, LockContext[T]]:
    """Wrap a generator like `contextlib.contextmanager`, but produce a `LockContext`."""
    create_context = contextmanager(function)

    @wraps(function)
    def create_lock(*arguments: P.args, **options: P.kwargs) -> LockContext[T]:
        return LockContext(partial(create_context, *arguments, **options))

    return create_lock
