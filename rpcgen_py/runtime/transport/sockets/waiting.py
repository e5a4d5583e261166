"""Waits that end at a deadline, or soon after the user closes the client.

Steps that both kinds of client take are written once, as coroutines that wait through a `Waiter`.
With `AsyncWaiter`, they run in an event loop. A plain `Waiter` blocks instead, so they never yield,
and `run_blocking` runs them without a loop. All deadlines are on `time.monotonic`'s clock.
"""

from __future__ import annotations

import select
import selectors
import sys
from contextlib import ExitStack, suppress
from itertools import chain
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, cast

from _sunrpc_stdlib.threads import BackgroundCall, SignalSafeEvent, start_daemon

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Coroutine, Iterator
    from socket import socket

    from rpcgen_py.runtime.protocol.client_core import ClientCore


_CHECK_INTERVAL: Final = 0.2
"""Seconds between checks for a closed client. No system can wake every kind of wait."""


def run_blocking[T](steps: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never yields, and return its result."""
    try:
        steps.send(None)
    except StopIteration as stop:
        return cast("T", stop.value)
    raise AssertionError("a blocking client has awaited an event loop")


async def result_of(result: Any) -> Any:
    """Return the result of a method that is a coroutine function only in asyncio."""
    return await result if hasattr(result, "__await__") else result


class Waiter:
    """The waits of a blocking client. They raise `ConnectionClosedError` once `core` is closed."""

    def __init__(self, core: ClientCore | None = None) -> None:
        self._core = core

    def time_slices(self, deadline: float) -> Iterator[float]:
        """Yield the seconds of short waits that last until `deadline`; at least one."""
        while True:
            if self._core is not None:
                self._core.check_open()
            remaining = max(deadline - monotonic(), 0)
            yield min(remaining, _CHECK_INTERVAL)
            if not remaining:
                return

    async def wait(self, deadline: float, call: BackgroundCall[Any] | None = None) -> None:
        """Wait until `deadline`, or until `call` is done."""
        done = SignalSafeEvent()
        if call is not None:
            call.add_done_callback(done.set)
        any(map(done.wait, self.time_slices(deadline)))

    async def select(self, socks: Collection[socket], event: int, seconds: float) -> list[socket]:
        """Wait at most `seconds` until sockets are ready for `event`, and return those that are.

        `event` is EVENT_READ or EVENT_WRITE. A socket with an error is ready, too.
        """
        return _select(socks, event, seconds)

    async def run_in_thread[T](self, function: Callable[[], T], deadline: float) -> T:
        """Return `function()`. Raises TimeoutError at `deadline`, and leaves it running."""
        call = BackgroundCall(function)
        start_daemon(call.run, "rpc-connect")
        await self.wait(deadline, call)
        return call.result()


class AsyncWaiter(Waiter):
    """The waits of an asyncio client."""

    async def wait(self, deadline: float, call: BackgroundCall[Any] | None = None) -> None:
        import asyncio

        loop = asyncio.get_running_loop()
        done = loop.create_future()

        def wake() -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(done.cancel)

        if call is not None:
            call.add_done_callback(wake)
        for seconds in self.time_slices(deadline):
            await asyncio.wait([done], timeout=seconds)
            if done.done():
                return

    async def select(self, socks: Collection[socket], event: int, seconds: float) -> list[socket]:
        import asyncio

        if (ready := _select(socks, event, 0)) or seconds <= 0:
            return ready
        loop = asyncio.get_running_loop()
        done, is_read = loop.create_future(), event == selectors.EVENT_READ
        try:
            with ExitStack() as stack:
                for descriptor in [sock.fileno() for sock in socks]:
                    (loop.add_reader if is_read else loop.add_writer)(descriptor, done.cancel)
                    stack.callback(
                        loop.remove_reader if is_read else loop.remove_writer, descriptor
                    )
                await asyncio.wait([done], timeout=seconds)
        except NotImplementedError:  # as in the default event loop of Windows
            return await asyncio.to_thread(_select, list(socks), event, seconds)
        return _select(socks, event, 0)


def _select(socks: Collection[socket], event: int, seconds: float) -> list[socket]:
    is_read = event == selectors.EVENT_READ
    if sys.platform == "win32":  # it has no `poll`, and reports a failed connect as an exception
        reading, writing = (socks, ()) if is_read else ((), socks)
        return list(chain(*select.select(reading, writing, writing, seconds)))
    poller = select.poll()  # unlike a selector, it works when no descriptor is free
    for sock in socks:
        poller.register(sock, select.POLLIN if is_read else select.POLLOUT)
    ready = dict(poller.poll(max(seconds, 0) * 1000))
    return [sock for sock in socks if sock.fileno() in ready]


_MAX_TIMER_DELAY: Final = 1e6
"""Longest timer delay in seconds (eleven days), since uvloop's timers do not accept infinity."""


def clamp_delay(seconds: float) -> float:
    """Return a delay that event loops accept for timers: neither negative nor infinite."""
    return min(max(seconds, 0.0), _MAX_TIMER_DELAY)
