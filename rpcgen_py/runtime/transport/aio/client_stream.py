"""The asyncio client over TCP and Unix sockets.

It queues calls, enforces their deadlines, and reconnects. `ClientProtocol` sends and receives.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from contextvars import ContextVar
from functools import partial
from inspect import isawaitable
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar
from weakref import WeakMethod, WeakSet, ref

from rpcgen_py.runtime.errors import (
    ConnectError,
    NotSentError,
    ReplyError,
    ReplyTimeout,
    SendTimeout,
)
from rpcgen_py.runtime.rate_limited_log import rate_limited_logger
from rpcgen_py.runtime.transport.aio.client_protocol import ClientProtocol
from rpcgen_py.runtime.transport.aio.sockets import connect_stream
from rpcgen_py.runtime.transport.aio.tls import open_stream
from rpcgen_py.runtime.transport.client_options import (
    Backoff,
    Keepalive,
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

    from rpcgen_py.runtime.client_core import PendingCall
    from rpcgen_py.runtime.program import Procedure
    from rpcgen_py.runtime.server_core import Handler, ServerCore
    from rpcgen_py.runtime.transport.aio.backchannel import AsyncCallbacks
    from rpcgen_py.runtime.transport.client_options import ClientSettings

P = ParamSpec("P")
R = TypeVar("R")

_MIN_CHECK_INTERVAL: Final = 0.001
"""Shortest time between checks for timed-out calls, in seconds. Each check looks at all calls."""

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


class AsyncStreamConnection(AsyncConnection):
    """A TCP or Unix connection to one server. If it is lost, the next call opens a new one.

    If it is lost before the server has read a call, that call is retried once.

    If a call times out, and nothing has arrived since it was sent, the next call uses a new
    connection: a firewall may have silently dropped the old one. Other calls in flight stay on the
    old one.

    All calls of one iteration of the event loop are sent in one write. While the server is not
    reading, or `max_pending` calls are in progress, further calls wait for their turn.
    """

    on_connect: Callable[[], object] | None = None
    """Called whenever the client has reconnected. It may return an awaitable."""

    def __init__(self, settings: ClientSettings) -> None:
        self._settings = settings
        self._core = core = settings.core
        self._address = settings.address
        self.limit = core.limit
        self.timeout = settings.timeout
        self._programs: ServerCore | None = None  # the programs that the server can call
        core.on_call = WeakMethod(self._run_call)
        self._reset()
        super().__init__()

    def _reset(self) -> None:
        """Begin without a connection; the first call opens one in the current event loop."""
        self._socket: socket.socket | None = None
        self._protocol: ClientProtocol | None = None
        self._callbacks: AsyncCallbacks | None = None  # None until the server's first call
        self._connecting: asyncio.Task[None] | None = None
        self._draining = WeakSet[DrainingConnection]()
        self._waiters: deque[asyncio.Future[None]] = deque()
        self._keepalive = Keepalive(self._settings.keepalive)
        self._latest_procedure: Procedure[..., Any] | None = None  # for keepalive calls
        self._backoff = Backoff()
        self._reconnect_timer: asyncio.TimerHandle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._next_check = math.inf

    def after_fork(self) -> None:
        """Drop the connection, but leave the selector alone: the parent's loop shares it."""
        if self._socket is not None:
            self._socket.close()  # closing the transport would affect the parent's loop
        self._core.pending.clear()
        self._reset()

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
        core, protocol = self._core, self._protocol
        if (
            protocol is None
            or self._connecting is not None
            or core.may_have_moved
            or self._waiters
            or self._free_slots() <= 0
            or seconds <= 0
        ):
            protocol = await self.wait_until_ready(deadline)
            now = monotonic()
        if not core.pending:
            protocol.last_received = now  # earlier silence means nothing, as no call was waiting
        self._keepalive.reset()
        pending = core.start_call(procedure, args, deadline)
        pending.stall_timeout = stall_timeout
        while True:
            future = self._loop.create_future()
            pending.notify = partial(_wake, future)
            protocol.post(pending)
            pending.deadline = min(deadline, now + pending.stall_timeout)
            due = min(pending.deadline, now + self._keepalive.seconds)
            if due < self._next_check:
                self._latest_procedure = procedure
                self._schedule_check(due)
            try:
                await future
            except asyncio.CancelledError:
                core.forget(pending)
                self._wake_waiters()
                for draining in self._draining:
                    draining.forget(pending)
                self._leave_if_dead(protocol, now)
                raise
            if monotonic() >= deadline or not core.must_repeat(pending):
                if type(pending.error) is ReplyTimeout and protocol.last_received <= now:
                    self._leave(protocol)
                return pending.get_result()
            protocol = await self.wait_until_ready(deadline)
            now = monotonic()
            core.prepare_retry(pending)

    async def send(self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs) -> None:
        packed = pack_arguments(procedure, self.limit, args, kwargs)
        protocol = self._protocol
        if (
            protocol is None
            or self._connecting is not None
            or protocol.writing_paused
            or self._waiters
        ):
            protocol = await self.wait_until_ready(monotonic() + self.timeout)
        _, message = self._core.encode(procedure, packed)
        protocol.post(message)

    def serve(self, handler: Handler, *, program: int | None = None) -> None:
        from rpcgen_py.runtime.transport.limits import make_server_core

        programs = self._programs or make_server_core(self._settings.hooks, limit=self.limit)
        programs.add(handler, program, replace_old=True)
        if self._programs is None:
            self._programs = programs
            self._callbacks = None  # without programs, it rejects all calls

    def _run_call(self, data: bytes, start: int, end: int) -> None:
        """Run a call from the server."""
        if self._protocol is None or self._socket is None:
            if self._connecting is not None:  # `_connect` will soon set `_protocol`
                self._loop.call_soon(self._run_call, data, start, end)
            return
        if self._callbacks is None:
            from rpcgen_py.runtime.transport.aio.backchannel import AsyncCallbacks

            self._callbacks = AsyncCallbacks(
                self._programs,
                self._socket,
                self._address.transport,
                self._protocol.send_reply,
                self._settings.max_record,
                self._loop,
            )
        self._callbacks.handle(data[start:end])

    async def close(self) -> None:
        self._core.closed = True
        if self._connecting is not None:
            self._connecting.cancel()
        for timer in (self._timer, self._reconnect_timer):
            if timer is not None:
                timer.cancel()
        self._core.disconnect("closed by this client", server=self._address)
        self._wake_waiters()
        await asyncio.gather(*(connection.close() for connection in self._draining))
        if self._protocol is not None:
            await self._protocol.close()

    def __del__(self) -> None:
        if not (self._protocol is None or self._core.closed):
            close_unreferenced(self, self._address, self._protocol.close_soon)

    async def wait_until_ready(self, deadline: float) -> ClientProtocol:
        """Return a connection that can send one more call.

        Raises `NotSentError`, or `ConnectError` if it cannot connect.
        """
        lost_connections = 0
        while True:
            self._core.check_can_send(monotonic(), deadline)
            if self._core.may_have_moved:
                await self._look_up(deadline)
            if self._connecting is not None and _on_connect_task.get() is not self._connecting:
                await self._reconnect(deadline)
            elif self._protocol is None:
                if self._connecting is not None:
                    raise NotSentError("the connection has ended", server=self._address)
                if lost_connections == _MAX_LOST_CONNECTIONS:
                    raise ConnectError(
                        f"{self._address}: "
                        f"every new connection is lost at once: {self._disconnect_reason}"
                    )
                await self._reconnect(deadline)
                lost_connections += self._protocol is None
            elif self._free_slots() > 0:
                return self._protocol
            else:
                await self._wait_for_slot(deadline)

    def _free_slots(self) -> int:
        """Return how many more calls can be sent now."""
        if self._protocol is None or self._protocol.writing_paused:
            return 0
        return self._core.max_pending - len(self._core.pending)

    async def _wait_for_slot(self, deadline: float) -> None:
        """Wait until this call can be sent. Raises `SendTimeout`."""
        protocol, start_time = self._protocol, monotonic()
        waiter = self._loop.create_future()
        self._waiters.append(waiter)
        try:
            async with asyncio.timeout(clamp_delay(deadline - monotonic())):
                await waiter
        except BaseException as error:
            if waiter in self._waiters:
                self._waiters.remove(waiter)
            else:  # it was this call's turn, so wake another one instead
                self._wake_waiters()
            if protocol is not None:
                self._leave_if_dead(protocol, start_time)
            if not isinstance(error, TimeoutError):
                raise
            raise SendTimeout(f"{self._address} accepted no more calls in time") from None

    def _wake_waiters(self) -> None:
        """Wake as many waiting calls as can be sent, or all if they must connect or fail."""
        if not self._waiters:
            return
        count = (
            len(self._waiters)
            if self._protocol is None or self._core.closed
            else self._free_slots()
        )
        for _ in range(min(count, len(self._waiters))):
            waiter = self._waiters.popleft()
            if not waiter.done():
                waiter.set_result(None)

    async def _reconnect(self, deadline: float) -> None:
        """Open a connection, or wait for the one that is being opened. Raises `ConnectError`."""
        connecting = self._connecting or self._start_connecting()
        await asyncio.wait([connecting], timeout=clamp_delay(deadline - monotonic()))
        if not connecting.done():
            raise ConnectError("timed out", server=self._address)
        if not connecting.cancelled() and (error := connecting.exception()) is not None:
            error_type = type(error) if isinstance(error, ConnectError) else ConnectError
            raise error_type(str(error)) from error  # each waiting call raises its own copy

    def _start_connecting(self) -> asyncio.Task[None]:
        if self._timer is not None:  # no call is in progress, and this may be another event loop
            self._timer.cancel()
            self._timer, self._next_check = None, math.inf
        self._loop = asyncio.get_running_loop()
        self._connecting = self._loop.create_task(self._connect())
        self._connecting.add_done_callback(self._finish_connecting)
        return self._connecting

    def _finish_connecting(self, connecting: asyncio.Task[None]) -> None:
        self._connecting = None
        error = None if connecting.cancelled() else connecting.exception()
        if error is None:
            self._backoff = Backoff()
        elif self._reconnect_later():
            log.warning("%s; trying again", error)

    def _reconnect_later(self) -> bool:
        """Schedule a reconnect if the client expects calls from the server.

        Return whether one was scheduled.
        """
        if self.on_connect is None or self._programs is None or self._core.closed:
            return False
        if self._reconnect_timer is not None:
            self._reconnect_timer.cancel()
        reconnect = _weak_callback(self._reconnect_now)
        self._reconnect_timer = self._loop.call_later(self._backoff.next(), reconnect)
        return True

    def _reconnect_now(self) -> None:
        """Reconnect, unless a call has already done so."""
        if self._protocol is None and self._connecting is None and not self._core.closed:
            self._start_connecting()

    async def run_on_connect(self) -> None:
        """Let the user's `on_connect` make the first calls over a new connection."""
        if self.on_connect is not None:
            result = self.on_connect()
            if isawaitable(result):
                await result
        if self._programs is not None and self._keepalive.seconds < math.inf:
            self._schedule_check(monotonic() + self._keepalive.seconds)

    async def _open_socket(self, deadline: float) -> socket.socket:
        sockets = self._settings.sockets
        try:
            # Reserve half of the time for asking rpcbind for the current address and retrying.
            first_deadline = (monotonic() + deadline) / 2 if sockets.can_ask_rpcbind else deadline
            return await self._connect_stream(first_deadline)
        except ConnectError:
            if not sockets.can_ask_rpcbind:
                raise
        seconds = (deadline - monotonic()) / 2
        self._address = await asyncio.to_thread(sockets.ask_rpcbind, self._address, seconds)
        return await self._connect_stream(deadline)

    async def _connect_stream(self, deadline: float) -> socket.socket:
        settings, address = self._settings, self._address
        if settings.wait_for_ready and not settings.sockets.has_user_socket:
            async with AsyncStreamConnection(settings.for_probe(address, deadline)) as connection:
                with expecting_reply(address):
                    await connection.wait_until_ready(deadline)
                    await connection.call(settings.probe, b"", probe_timeout(deadline))
        return await connect_stream(address, deadline, settings.sockets)

    async def _connect(self) -> None:
        settings, deadline = self._settings, monotonic() + self.timeout
        sock = await keep_trying_async(self._open_socket, deadline, wait=settings.wait_for_ready)
        self._socket = sock
        protocol = ClientProtocol(
            self._core,
            settings.max_record,
            _weak_callback(self._wake_waiters),
            _weak_callback(self._on_connection_lost),
            lenient=settings.lenient,
        )
        try:
            await open_stream(
                sock, protocol, self._address, settings.tls, deadline, settings.program
            )
        except BaseException:
            sock.close()
            raise
        self._protocol = protocol
        await protocol.register_loop_cleanup()
        if self.on_connect is not None:
            _on_connect_task.set(asyncio.current_task())
            try:
                await self.run_on_connect()
            except BaseException as error:
                protocol.abort("on_connect failed")
                self._protocol = None
                if isinstance(error, Exception):
                    raise ConnectError(
                        f"on_connect failed: {error}", server=self._address
                    ) from error
                raise

    def _on_connection_lost(self, reason: str, error: type[ReplyError]) -> None:
        self._disconnect_reason = reason
        protocol, self._protocol = self._protocol, None
        callbacks, self._callbacks = self._callbacks, None
        if callbacks is not None:
            callbacks.close()
        unread = protocol.unread if protocol else 0
        self._core.disconnect(reason, error, unread, server=self._address)
        self._wake_waiters()
        if self._connecting is None:
            self._reconnect_later()

    async def _look_up(self, deadline: float) -> None:
        """Switch to the server's new address if rpcbind reports one."""
        self._core.may_have_moved = False
        sockets = self._settings.sockets
        if sockets.can_ask_rpcbind:
            seconds = (deadline - monotonic()) / 2
            address = await asyncio.to_thread(sockets.ask_rpcbind, self._address, seconds)
            if address != self._address:
                if self._protocol is not None:
                    self._leave(self._protocol)
                self._address = address

    def _leave_if_dead(self, protocol: ClientProtocol, start_time: float) -> None:
        """Retire a connection if its host has sent and acknowledged nothing since `start_time`."""
        overdue = monotonic() - start_time > _ACK_TIMEOUT
        if overdue and protocol.last_received <= start_time and protocol.undelivered_bytes:
            self._leave(protocol)

    def _leave(self, protocol: ClientProtocol) -> None:
        """Retire a connection. Calls in flight finish on it; the next call opens a new one."""
        sock = self._socket
        if protocol is not self._protocol or sock is None:
            return  # another call has already retired it
        if not self._settings.sockets.can_open:
            return
        if not (self._core.pending or protocol.unsent):
            protocol.abort("the server was silent")
        else:
            settings = self._settings._replace(core=self._core.split_off_calls())
            draining = DrainingConnection(settings, sock, protocol)
            draining.adopt_callbacks(self._programs, self._callbacks)
            self._draining.add(draining)
            self._protocol = self._callbacks = self._socket = None
            self._wake_waiters()
            self._reconnect_later()

    def _schedule_check(self, when: float) -> None:
        """Schedule a check for timed-out calls and a silent server."""
        if self._timer is not None:
            self._timer.cancel()
        self._next_check = when
        delay = max(clamp_delay(when - monotonic()), _MIN_CHECK_INTERVAL)
        self._timer = self._loop.call_later(delay, _weak_callback(self._check))

    def _check(self) -> None:
        now = monotonic()
        protocol = self._protocol
        self._timer = None
        self._next_check = math.inf
        if protocol is not None and protocol.has_progressed(now):
            self._core.extend_deadlines(now)
        if self._core.expire(now, protocol.hint if protocol is not None else ""):
            self._wake_waiters()
        due = self._core.next_deadline()
        expects_calls = self.on_connect is not None and self._programs is not None
        if due is None and (self._waiters or expects_calls):
            due = math.inf
        if due is not None:
            due = min(due, self._check_keepalive(now))
            if due < math.inf:
                self._schedule_check(due)

    def _check_keepalive(self, now: float) -> float:
        """Send a keepalive call to a silent server, or give up; return when to check again."""
        protocol, keepalive = self._protocol, self._keepalive
        if self._core.pending:
            self._latest_procedure = next(iter(self._core.pending.values())).procedure
        if protocol is None or self._latest_procedure is None:
            return math.inf
        if now >= keepalive.next_check(protocol.last_received):
            if not keepalive.check(
                protocol.last_received, now, protocol.sent_bytes, protocol.undelivered_bytes
            ):
                protocol.abort(f"no reply to a keepalive call for {keepalive.seconds:g} s")
                return math.inf
            protocol.post(self._core.keepalive(self._latest_procedure))
        return keepalive.next_check(protocol.last_received)


class DrainingConnection(AsyncStreamConnection):
    """A retired connection that takes no new calls, and closes once those in flight finish."""

    def __init__(
        self, settings: ClientSettings, sock: socket.socket, protocol: ClientProtocol
    ) -> None:
        super().__init__(settings)
        self._loop = asyncio.get_running_loop()
        self._socket = sock
        self._protocol = protocol
        self._closing: asyncio.Task[None] | None = None
        protocol.set_core(self._core, self._wake_waiters, self._on_connection_lost)
        self._loop.call_soon(self._check)

    def adopt_callbacks(
        self, programs: ServerCore | None, callbacks: AsyncCallbacks | None
    ) -> None:
        """Take over the handling of calls from the server."""
        self._programs, self._callbacks = programs, callbacks

    def forget(self, call: PendingCall[Any]) -> None:
        """Forget a cancelled call, if it was sent over this connection."""
        self._core.forget(call)
        self._wake_waiters()

    def _check(self) -> None:
        super()._check()
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        """Close the connection once no call is in progress. New calls never wait for this one."""
        if not self._core.pending and self._closing is None:
            self._closing = self._loop.create_task(self.close())


def _weak_callback(method: Callable[P, None]) -> Callable[P, None]:
    """Return a function that calls `method`, unless its object was garbage-collected."""
    reference = ref(method.__self__)  # type: ignore[attr-defined]
    function = method.__func__  # type: ignore[attr-defined]

    def call(*args: P.args, **kwargs: P.kwargs) -> None:  # faster than a `WeakMethod`
        if (instance := reference()) is not None:
            function(instance, *args, **kwargs)

    return call


def _wake(future: asyncio.Future[None], _call: PendingCall[Any]) -> None:
    if not future.done():  # it may have been cancelled just before its task resumes
        future.set_result(None)
