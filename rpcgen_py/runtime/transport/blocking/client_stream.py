"""The blocking client over TCP and Unix sockets.

It opens links as `Lifecycle` decides, and retries calls. A `Link` sends and receives.
"""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from functools import partial
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import ref

from rpcgen_py.runtime.client_core import MARKED_RESULT_OFFSET
from rpcgen_py.runtime.errors import (
    ConnectError,
    ConnectionLostError,
    NotSentError,
    ReplyTimeout,
    RpcError,
)
from rpcgen_py.runtime.program import GeneratedAsyncServer
from rpcgen_py.runtime.transport.blocking.link import Link
from rpcgen_py.runtime.transport.client_lifecycle import Lifecycle
from rpcgen_py.runtime.transport.client_options import (
    Backoff,
    expecting_reply,
    keep_trying,
    probe_timeout,
)
from rpcgen_py.runtime.transport.connection import (
    INTERRUPTED,
    ConnectionLock,
    SharedConnection,
    close_unreferenced,
)
from rpcgen_py.runtime.transport.happy_eyeballs import connect_stream
from rpcgen_py.runtime.transport.sockets import DONT_WAIT, reraise_signal_error

if TYPE_CHECKING:
    from rpcgen_py.runtime.client_core import PendingCall
    from rpcgen_py.runtime.program import Procedure
    from rpcgen_py.runtime.server_core import Handler, ServerCore
    from rpcgen_py.runtime.transport.client_options import ClientSettings

R = TypeVar("R")

_CHECK_AFTER: Final = 0.01
"""Seconds without a call after which the client checks the connection before the next one.

Servers close idle connections. If the client sent a call over a closed one, it could not tell
whether the call was executed.
"""

_CALLS_PER_DRAIN: Final = 64
"""Number of one-way calls between reads. Unexpected replies must not fill the socket's buffer."""

MAX_RETIRED_LINKS: Final = 16
"""Maximum number of retired links that stay open for calls still in flight."""


class StreamConnection(Lifecycle[Link], SharedConnection):
    """A TCP or Unix connection to one server."""

    _one_way_count = 0
    """Number of one-way calls sent."""

    _new_socket: socket.socket | None = None
    """The socket of the next link, during its TLS handshake."""

    _is_running_on_connect = False

    def __init__(self, settings: ClientSettings) -> None:
        super().__init__(settings)
        self.reconnect_lock = threading.Lock()  # held by the thread that reconnects
        self._connect(monotonic() + self.timeout)

    def after_fork(self) -> None:
        self._connection_lock = ConnectionLock(self._on_interrupt)
        self.reconnect_lock = threading.Lock()
        self._is_running_on_connect = False
        if self._new_socket is not None:
            self._new_socket.close()
        super().after_fork()

    def _call(self, procedure: Procedure[..., R], args: bytes, now: float, seconds: float) -> R:
        link = self._link
        if link is None or not link.is_quiet or now - link.used_at > _CHECK_AFTER or seconds <= 0:
            deadline = now + seconds
            return self._await_result(self._start_call(procedure, args, deadline), deadline)
        # Fast path for nearly all calls: one send, one receive, one comparison.
        link.used_at = now
        core = self._core
        xid, message = core.encode(procedure, args)
        try:
            sent = link.socket.send(message, DONT_WAIT)
        except OSError as error:
            reraise_signal_error(error)
            sent = 0
        if sent != len(message):
            link = self._transmit(link, message, now + seconds, sent)
            link.used_at = monotonic()
        try:
            data = link.receive(min(seconds, self._settings.keepalive, self.stall_timeout))
        except ConnectionLostError:
            if not link.unread:  # the server may have executed the call
                raise
            pending = self._start_call(procedure, args, now + seconds)
            pending.repeated = True
            return self._await_result(pending, now + seconds)
        if data is not None and core.is_sole_reply(data, xid):
            return core.unpack(procedure, data, MARKED_RESULT_OFFSET, len(data))
        pending = core.expect_reply(xid, procedure, message, now + seconds)
        pending.sent, pending.sent_at = True, now
        return self._await_result(pending, now + seconds, data)

    def close(self) -> None:
        self._core.closed = True
        if (sock := self._new_socket) is not None:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)  # wakes the thread that connects
        for link in self._links:
            link.close()

    def __del__(self) -> None:
        if not (self._core.closed or all(link.is_closed for link in self._links)):
            close_unreferenced(self, self._settings.address, self.close)

    def _on_interrupt(self) -> None:
        if self._link is not None:
            self._link.abort(INTERRUPTED)  # a message may have been partly sent or received

    def _start_call(
        self, procedure: Procedure[..., R], args: bytes, deadline: float
    ) -> PendingCall[R]:
        core = self._core
        core.latest_procedure = procedure
        if core.may_have_moved:
            self._look_up(deadline)
        link = self._ensure_connected(deadline)
        if core.pending:
            link.wait_for_slot(deadline)
        xid, message = core.encode(procedure, args)
        link = self._transmit(link, message, deadline)
        pending = core.expect_reply(xid, procedure, message, deadline)
        pending.sent, pending.sent_at = True, link.used_at
        link.is_quiet = False
        return pending

    def _send_one_way(self, procedure: Procedure[..., Any], args: bytes, deadline: float) -> None:
        link = self._ensure_connected(deadline)
        _, message = self._core.encode(procedure, args)
        link = self._transmit(link, message, deadline)
        self._one_way_count += 1
        if self._one_way_count % _CALLS_PER_DRAIN == 0:
            link.drain()

    def _transmit(self, link: Link, message: bytes, deadline: float, sent: int = 0) -> Link:
        """Send a call as `Link.send` does, and return the link that carries it.

        If `link` is lost before the last byte is sent, retry once on a new one. That is safe, as
        servers ignore incomplete records.
        """
        if link.send(message, deadline, sent) is not None:
            link = self._ensure_connected(deadline)
            if (problem := link.send(message, deadline)) is not None:
                raise NotSentError(problem, server=self._settings.address)
        return link

    def _await_result(
        self, pending: PendingCall[R], deadline: float, data: bytes | None = b""
    ) -> R:
        """Receive until a call completes, and return its result. For `data`, see `Link.wait`."""
        core, link = self._core, self._link
        if link is not None and pending.xid in core.pending:
            try:
                link.wait(pending, deadline, self.stall_timeout, data)
            except ReplyTimeout:
                self._retire_if_silent(link, pending.sent_at)
                raise
        elif not pending.done:
            self._wait_on_retired(pending, deadline)
        if not core.must_repeat(pending):
            return pending.get_result()
        link = self._ensure_connected(deadline)
        core.prepare_retry(pending)
        core.forget(pending)  # until it is sent, as `_transmit` may have to reconnect
        link = self._transmit(link, pending.message, deadline)
        core.pending[pending.xid] = pending
        pending.sent, pending.sent_at = True, link.used_at
        return self._await_result(pending, deadline)

    def _wait_on_retired(self, pending: PendingCall[Any], deadline: float) -> None:
        """Receive until a call on a retired link is done, and close the link if it is now idle."""
        link = next((link for link in self._retired if pending.xid in link.core.pending), None)
        if link is not None:
            try:
                link.lock.run(deadline, link.wait, pending, deadline, self.stall_timeout, b"")
            finally:
                link.core.forget(pending)
                if link.is_idle:
                    link.close()
        elif not pending.done:  # it has timed out before
            raise ReplyTimeout(f"{pending.procedure.name}: no reply in time")

    def _retire(self, link: Link) -> None:
        super()._retire(link)
        if len(self._retired) > MAX_RETIRED_LINKS:  # the user may never request their results
            self._retired.pop(0).close()

    def _ensure_connected(self, deadline: float) -> Link:
        """Return the link, or a new one if it is known to be lost. Raises `NotSentError`."""
        now, link = monotonic(), self._link
        self._core.check_can_send(now, deadline)
        # With callbacks, `unread_bytes` could not tell later whether the server read the call.
        if link is not None and (now - link.used_at > _CHECK_AFTER or link.callbacks is not None):
            link.check()
        if link is None or link.is_closed:
            if not self._is_running_on_connect:
                self._connect(min(deadline, now + self.timeout))
            now, link = monotonic(), self._link
            self._core.check_can_send(now, deadline)
            if link is None or self._is_running_on_connect:
                raise NotSentError("the connection has ended", server=self._settings.address)
        link.used_at = now
        return link

    def _connect(self, deadline: float) -> None:
        """Open a link, and let `on_connect` make the first calls. Raises `ConnectError`."""
        sock = keep_trying(self._open_socket, deadline, wait=self._settings.wait_for_ready)
        settings, on_end = self._settings, partial(_reconnect, ref(self))
        try:
            if settings.tls is not None:
                from rpcgen_py.runtime.transport.blocking.tls import start_tls

                self._new_socket = sock
                sock = start_tls(sock, settings.address, settings.tls, settings.program, deadline)
            link = self._link = Link(settings, sock, self._connection_lock, on_end)
        except BaseException:
            sock.close()
            raise
        finally:
            self._new_socket = None
        if self._core.closed:  # by another thread, which has missed this link
            link.close()
            return
        if self._programs is not None:
            link.serve(self._programs)
        if self.on_connect is not None:
            self._is_running_on_connect = True
            try:
                with self._running_on_connect(RpcError):
                    self._connection_lock.run_nested(self.on_connect)
            finally:
                self._is_running_on_connect = False

    def _open_socket(self, deadline: float) -> socket.socket:
        if self._settings.sockets.can_ask_rpcbind:
            with suppress(ConnectError):  # leave time to ask for the current address, and to retry
                return self._connect_stream((monotonic() + deadline) / 2)
            self._look_up(deadline)
        return self._connect_stream(deadline)

    def _connect_stream(self, deadline: float) -> socket.socket:
        settings, address = self._settings, self._settings.address
        if settings.wait_for_ready and not settings.sockets.has_user_socket:
            with expecting_reply(address), StreamConnection(settings.for_probe(deadline)) as probe:
                probe.call(settings.probe, b"", probe_timeout(deadline))
        return connect_stream(address, deadline, settings.sockets)

    def _look_up(self, deadline: float) -> None:
        self._core.may_have_moved = False
        settings = self._settings
        self._move_to(settings.sockets.ask_rpcbind(settings.address, (deadline - monotonic()) / 2))

    def serve(self, handler: Handler, *, program: int | None = None) -> None:
        if isinstance(handler, GeneratedAsyncServer):
            raise TypeError(f"{type(handler).__name__} is for asyncio: connect by connect_async")
        programs = self._programs_with(handler, program)
        if self._programs is None:
            self._connection_lock.run(monotonic() + self.timeout, self._serve, programs)

    def _serve(self, programs: ServerCore) -> None:
        self._programs = programs
        if self._link is not None and not self._link.is_closed:
            self._link.serve(programs)

    def reconnect(self) -> None:
        """Reconnect, unless a call has already done so. Raises `RpcError`."""
        deadline = monotonic() + self.timeout
        self._connection_lock.run(deadline, self._ensure_connected, deadline)


def _reconnect(connection_ref: ref[StreamConnection]) -> None:
    """Keep trying to reconnect until it succeeds, or the connection is no longer in use."""
    from rpcgen_py.runtime.rate_limited_log import rate_limited_logger

    log = rate_limited_logger(__name__)
    while (connection := connection_ref()) is not None and connection.must_reconnect:
        reconnect_lock = connection.reconnect_lock
        del connection  # so that it can be garbage-collected meanwhile
        if not reconnect_lock.acquire(blocking=False):
            return  # another thread is reconnecting, and checks again before it exits
        try:
            backoff = Backoff()
            while True:
                sleep(backoff.next())
                connection = connection_ref()
                if connection is None or not connection.must_reconnect:
                    break
                try:
                    connection.reconnect()
                except Exception as error:  # noqa: BLE001 (`on_connect` may raise anything)
                    log.warning("%s; trying again", error)
                del connection
        finally:
            reconnect_lock.release()
