"""Coroutine functions that send and receive through a channel.

Use them in place of the `send` and `receive` methods:

    with listen("unix", "greeter") as server:
        client, message = await receive_async(server)
        await send_async(client, b"hello " + message)
"""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from threading import Thread
from time import monotonic
from typing import TYPE_CHECKING, Final, Protocol

from ipc_suite.base.text import as_bytes
from ipc_suite.errors import IpcTimeout

if TYPE_CHECKING:
    from ipc_suite.channels.interface import MessageChannel, MessageClient


_MAX_DIRECT_SIZE: Final = 1 << 14
"""Messages of up to this many bytes are sent without a thread, if there is room.

A stream socket may accept only a part of a larger one, and sending the rest would block the loop.
"""

_CHECK_INTERVAL: Final = 0.1
"""Seconds between calls of `receive`, which raises an error if the other end has died."""

_POLL_INTERVAL: Final = 0.001
"""Seconds between polls of a transport that has no descriptor to wake the event loop."""


class _Receiver[T](Protocol):
    def receive(self, timeout: float | None = None) -> T: ...
    def fileno(self) -> int: ...


async def receive_async[T](end: _Receiver[T], timeout: float | None = None) -> T:  # noqa: ASYNC109 (as in `receive`)
    """Call `end.receive` without blocking the loop. Cancelling this loses no message."""
    deadline = None if timeout is None else monotonic() + timeout
    while True:
        try:
            return end.receive(0)
        except IpcTimeout:
            remaining = _CHECK_INTERVAL if deadline is None else deadline - monotonic()
            if remaining <= 0:
                raise
        await _wait_readable(end.fileno(), min(remaining, _CHECK_INTERVAL))


async def send_async(
    to: MessageChannel | MessageClient,
    message: str | bytes,
    timeout: float | None = None,  # noqa: ASYNC109 (as in `send`)
) -> None:
    """Call `to.send` without blocking the loop. A cancelled call may still send the message."""
    message = as_bytes(message)
    if len(message) <= _MAX_DIRECT_SIZE:
        try:
            to.send(message, 0)
        except IpcTimeout:
            if timeout is not None and timeout <= 0:
                raise
        else:
            return
    sent = Future[None]()
    sent.set_running_or_notify_cancel()

    def send() -> None:
        try:
            to.send(message, timeout)
        except Exception as error:  # noqa: BLE001 (raised in the task)
            sent.set_exception(error)
        else:
            sent.set_result(None)

    # Not `to_thread`: after a cancellation, the program could not exit until there is room.
    Thread(target=send, name="send_async", daemon=True).start()
    await asyncio.wrap_future(sent)


async def _wait_readable(descriptor: int, seconds: float) -> None:
    """Wait for up to `seconds` until there may be a message."""
    if descriptor < 0:
        await asyncio.sleep(min(seconds, _POLL_INTERVAL))
        return
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    loop.add_reader(descriptor, ready.set)
    try:
        async with asyncio.timeout(seconds):
            await ready.wait()
    except TimeoutError:
        pass
    finally:
        loop.remove_reader(descriptor)
