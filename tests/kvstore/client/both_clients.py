"""Both client libraries behind the blocking interface, so that each test is written once."""

import asyncio
import inspect
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import kvstore

STEP_TIMEOUT = 60.0
"""Timeout for each step of a test, in seconds."""


class BlockingWrapper:
    """A wrapper that makes an object of the asyncio library look like a blocking one."""

    def __init__(self, loop: asyncio.AbstractEventLoop, inner: Any) -> None:
        self._loop = loop
        self.inner = inner

    def _run(self, function: Callable[[], Any]) -> Any:
        async def run() -> Any:
            value = function()
            return await value if inspect.isawaitable(value) else value

        value = asyncio.run_coroutine_threadsafe(run(), self._loop).result(STEP_TIMEOUT)
        if type(value).__module__.startswith("kvstore.client.async_") or hasattr(
            value, "__anext__"
        ):
            return BlockingWrapper(self._loop, value)
        return value

    def __getattr__(self, name: str) -> Any:
        value = getattr(self.inner, name)
        if not callable(value):
            return value
        return lambda *arguments, **keywords: self._run(lambda: value(*arguments, **keywords))

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        try:
            return self._run(self.inner.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self) -> Any:
        resource = self._run(self.inner.__aenter__)
        return self if resource.inner is self.inner else resource

    def __exit__(self, *error: object) -> None:
        self._run(lambda: self.inner.__aexit__(*error))


@contextmanager
def asyncio_library() -> Iterator[Callable[..., Any]]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    def connect(*servers: str, **options: Any) -> Any:
        return BlockingWrapper(loop, kvstore.connect_async(*servers, **options))

    try:
        yield connect
    finally:
        asyncio.run_coroutine_threadsafe(loop.shutdown_asyncgens(), loop).result(STEP_TIMEOUT)
        loop.call_soon_threadsafe(loop.stop)
        thread.join(STEP_TIMEOUT)
        loop.close()


@contextmanager
def blocking_library() -> Iterator[Callable[..., Any]]:
    yield kvstore.connect


LIBRARIES = {"sync": blocking_library, "asyncio": asyncio_library}
