"""The asyncio client over TCP and Unix sockets.

It opens links as `Lifecycle` decides, and retries calls. An `AsyncLink` sends and receives.
"""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from contextvars import ContextVar
from inspect import isawaitable
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar
from weakref import WeakMethod

from rpcgen_py.runtime.errors import ConnectError, NotSentError, ReplyTimeout
from rpcgen_py.runtime.rate_limited_log import rate_limited_logger
from rpcgen_py.runtime.transport.aio.link import AsyncLink
from rpcgen_py.runtime.transport.aio.sockets import connect_stream
from rpcgen_py.runtime.transport.aio.tls import open_stream
from rpcgen_py.runtime.transport.client_lifecycle import Lifecycle
from rpcgen_py.runtime.transport.client_options import (
    Backoff,
    expecting_reply,
    keep_trying_async,
    probe_timeout,
)
from rpcgen_py.runtime.transport.connection import (
    AsyncConnection,
    clamp_delay,
    close_unreferenced,
    pack_arguments,
)

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable

    from rpcgen_py.runtime.program import Procedure
    from rpcgen_py.runtime.server_core import Handler
    from rpcgen_py.runtime.transport.client_options import ClientSettings

P = ParamSpec("P")
R = TypeVar("R")

_ACK_TIMEOUT: Final = 0.2
"""Seconds within which a reachable host acknowledges that it has received a call."""

_MAX_LOST_CONNECTIONS: Final = 3
"""Maximum number of reconnects for one call, if each connection drops before the call is sent."""

log = rate_limited_logger(__name__)

_on_connect_task: ContextVar[asyncio.Task[Any] | None] = ContextVar("on_connect_task", default=None)
"""The task that runs `on_connect`. Until it finishes, other tasks cannot make calls.

Tasks that `on_connect` starts inherit this variable, so they can make calls, too. During a later
reconnect, they wait like any other task.
"""


class AsyncStreamConnection(Lifecycle[AsyncLink], AsyncConnection):
    """A TCP or Unix connection to one server. The first call opens a link in its event loop."""

    _connecting: asyncio.Task[None] | None = None
    _reconnect_timer: asyncio.TimerHandle | None = None

    def __init__(self, settings: ClientSettings) -> None:
        self._backoff = Backoff()
        super().__init__(settings)

    def after_fork(self) -> None:
        super().after_fork()
        self._backoff = Backoff()
        self._connecting = self._reconnect_timer = None

    async def call(
        self,
        procedure: Procedure[..., R],
        args: bytes,
        timeout: float | None = None,  # noqa: ASYNC109 (see `AsyncConnection.call`)
    ) -> R:
        seconds = self.timeout if timeout is None else timeout
        stall_timeout = self.stall_timeout
        now = monotonic()
        deadline = now + seconds
        core, link = self._core, self._link
        if (
            link is None
            or self._connecting is not None
            or core.may_have_moved
            or link.waiters
            or link.free_slots() <= 0
            or seconds <= 0
        ):
            link = await self.wait_until_ready(deadline)
            now = monotonic()
        if not core.pending:
            link.last_received = now  # earlier silence means nothing, as no call was waiting
        link.keepalive.reset()
        pending = core.start_call(procedure, args, deadline)
        pending.stall_timeout = stall_timeout
        while True:
            try:
                await link.start(pending, now, deadline)
            except asyncio.CancelledError:
                link.forget(pending)
                self._retire_if_dead(link, now)
                raise
            if monotonic() >= deadline or not core.must_repeat(pending):
                if type(pending.error) is ReplyTimeout:
                    self._retire_if_silent(link, now)
                return pending.get_result()
            link = await self.wait_until_ready(deadline)
            now = monotonic()
            core.prepare_retry(pending)

    async def send(self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs) -> None:
        packed = pack_arguments(procedure, self.limit, args, kwargs)
        link = self._link
        if link is None or self._connecting is not None or link.writing_paused or link.waiters:
            link = await self.wait_until_ready(monotonic() + self.timeout)
        _, message = self._core.encode(procedure, packed)
        link.post(message)

    def serve(self, handler: Handler, *, program: int | None = None) -> None:
        self._programs = self._programs_with(handler, program)
        if self._link is not None:
            self._link.serve(self._programs)

    async def close(self) -> None:
        self._core.closed = True
        for scheduled in (self._connecting, self._reconnect_timer):
            if scheduled is not None:
                scheduled.cancel()
        for link in self._links:
            link.fail_calls("closed by this client")
        await asyncio.gather(*(link.close() for link in self._retired if not link.is_closed))
        if self._link is not None:
            await self._link.close()

    def __del__(self) -> None:
        if not (self._link is None or self._core.closed):
            close_unreferenced(self, self._settings.address, self._link.close_soon)

    async def wait_until_ready(self, deadline: float) -> AsyncLink:
        """Return a link that can send one more call.

        Raises `NotSentError`, or `ConnectError` if it cannot connect.
        """
        lost_connections = 0
        while True:
            self._core.check_can_send(monotonic(), deadline)
            if self._core.may_have_moved:
                await self._look_up(deadline)
            link, address = self._link, self._settings.address
            if self._connecting is not None and _on_connect_task.get() is not self._connecting:
                await self._reconnect(deadline)
            elif link is None:
                if self._connecting is not None:
                    raise NotSentError("the connection has ended", server=address)
                if lost_connections == _MAX_LOST_CONNECTIONS:
                    raise ConnectError(
                        f"{address}: every new connection is lost at once: {self._end_reason}"
                    )
                await self._reconnect(deadline)
                lost_connections += self._link is None
            elif link.free_slots() > 0:
                return link
            else:
                start_time = monotonic()
                try:
                    await link.wait_for_slot(deadline)
                except BaseException:
                    self._retire_if_dead(link, start_time)
                    raise

    async def _reconnect(self, deadline: float) -> None:
        """Open a link, or wait for the one that is being opened. Raises `ConnectError`."""
        connecting = self._connecting or self._start_connecting()
        await asyncio.wait([connecting], timeout=clamp_delay(deadline - monotonic()))
        if not connecting.done():
            raise ConnectError("timed out", server=self._settings.address)
        if not connecting.cancelled() and (error := connecting.exception()) is not None:
            error_type = type(error) if isinstance(error, ConnectError) else ConnectError
            raise error_type(str(error)) from error  # each waiting call raises its own copy

    def _start_connecting(self) -> asyncio.Task[None]:
        self._connecting = asyncio.create_task(self._connect())
        self._connecting.add_done_callback(self._finish_connecting)
        return self._connecting

    def _finish_connecting(self, connecting: asyncio.Task[None]) -> None:
        self._connecting = None
        if connecting.cancelled():  # by `close`, or because the event loop is ending
            return
        if (error := connecting.exception()) is None:
            self._backoff = Backoff()
        if self._reconnect_later() and error is not None:
            log.warning("%s; trying again", error)

    def _reconnect_later(self) -> bool:
        """Schedule a reconnect if the client `must_reconnect`, and return whether it must."""
        if not self.must_reconnect:
            return False
        if self._reconnect_timer is not None:
            self._reconnect_timer.cancel()
        loop, reconnect = asyncio.get_running_loop(), _weak_callback(self._reconnect_now)
        self._reconnect_timer = loop.call_later(self._backoff.next(), reconnect)
        return True

    def _reconnect_now(self) -> None:
        """Reconnect, unless a call has already done so."""
        if self.must_reconnect and self._connecting is None:
            self._start_connecting()

    async def run_on_connect(self) -> None:
        """Let the user's `on_connect` make the first calls over a new connection."""
        if self.on_connect is not None:
            result = self.on_connect()
            if isawaitable(result):
                await result
        link = self._link
        if link is not None and self._programs is not None and link.keepalive.seconds < math.inf:
            link.schedule_check(monotonic() + link.keepalive.seconds)

    async def _connect(self) -> None:
        """Open a link, and let `on_connect` make the first calls. Raises `ConnectError`."""
        deadline, wait = monotonic() + self.timeout, self._settings.wait_for_ready
        sock = await keep_trying_async(self._open_socket, deadline, wait=wait)
        settings = self._settings
        link = AsyncLink(settings, sock, self._programs, _weak_callback(self._on_link_end))
        try:
            await open_stream(
                sock, link, settings.address, settings.tls, deadline, settings.program
            )
        except BaseException:
            sock.close()
            raise
        self._link = link
        link.serve(self._programs)  # the user may have called `serve` meanwhile
        await link.register_loop_cleanup()
        if self.on_connect is not None:
            _on_connect_task.set(asyncio.current_task())
            with self._running_on_connect(Exception):
                await self.run_on_connect()

    async def _open_socket(self, deadline: float) -> socket.socket:
        if self._settings.sockets.can_ask_rpcbind:
            with suppress(ConnectError):  # leave time to ask for the current address, and to retry
                return await self._connect_stream((monotonic() + deadline) / 2)
            await self._look_up(deadline)
        return await self._connect_stream(deadline)

    async def _connect_stream(self, deadline: float) -> socket.socket:
        settings, address = self._settings, self._settings.address
        if settings.wait_for_ready and not settings.sockets.has_user_socket:
            async with AsyncStreamConnection(settings.for_probe(deadline)) as connection:
                with expecting_reply(address):
                    await connection.wait_until_ready(deadline)
                    await connection.call(settings.probe, b"", probe_timeout(deadline))
        return await connect_stream(address, deadline, settings.sockets)

    async def _look_up(self, deadline: float) -> None:
        self._core.may_have_moved = False
        sockets, address = self._settings.sockets, self._settings.address
        if sockets.can_ask_rpcbind:
            seconds = (deadline - monotonic()) / 2
            self._move_to(await asyncio.to_thread(sockets.ask_rpcbind, address, seconds))

    def _on_link_end(self, link: AsyncLink, reason: str) -> None:
        self._end_reason = reason
        if link is self._link:
            self._link = None
            if self._connecting is None:
                self._reconnect_later()

    def _retire_if_dead(self, link: AsyncLink, start_time: float) -> None:
        """Retire a link if its host has sent and acknowledged nothing since `start_time`."""
        is_overdue = monotonic() - start_time > _ACK_TIMEOUT
        if is_overdue and not link.is_closed and link.undelivered_bytes:
            self._retire_if_silent(link, start_time)


def _weak_callback(method: Callable[P, None]) -> Callable[P, None]:
    """Return a function that calls `method`, unless its object was garbage-collected."""
    reference = WeakMethod(method)

    def call(*args: P.args, **kwargs: P.kwargs) -> None:
        if (function := reference()) is not None:
            function(*args, **kwargs)

    return call
