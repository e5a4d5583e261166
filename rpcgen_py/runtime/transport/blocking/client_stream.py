"""The blocking client over TCP and Unix sockets."""

from __future__ import annotations

import contextlib
import socket
import threading
from functools import partial
from math import inf
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakMethod, ref

from rpcgen_py.runtime.client_core import MARKED_RESULT_OFFSET, invalid_reply_error
from rpcgen_py.runtime.errors import (
    ConnectError,
    ConnectionLockTimeout,
    ConnectionLostError,
    NotSentError,
    ReplyError,
    ReplyTimeout,
    RpcError,
    SendTimeout,
)
from rpcgen_py.runtime.precomputed_headers import MARK_SIZE
from rpcgen_py.runtime.program import GeneratedAsyncServer
from rpcgen_py.runtime.record_marking import RecordError, SplitRecord
from rpcgen_py.runtime.transport.client_options import (
    LARGE_TRANSFER,
    Backoff,
    Keepalive,
    expecting_reply,
    keep_trying,
    probe_timeout,
)
from rpcgen_py.runtime.transport.connection import (
    INTERRUPTED,
    WAKE_TIMEOUT,
    ConnectionLock,
    SharedConnection,
    close_unreferenced,
)
from rpcgen_py.runtime.transport.happy_eyeballs import connect_stream
from rpcgen_py.runtime.transport.sockets import (
    DONT_WAIT,
    READABLE,
    SHORT_WAIT,
    WRITABLE,
    await_events,
    reason_of,
    reraise_signal_error,
    set_receive_timeout,
    unacknowledged_bytes,
    unread_bytes,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from rpcgen_py.runtime.client_core import ClientCore, PendingCall
    from rpcgen_py.runtime.program import Procedure
    from rpcgen_py.runtime.server_core import Handler, ServerCore
    from rpcgen_py.runtime.transport.blocking.backchannel import Callbacks
    from rpcgen_py.runtime.transport.client_options import ClientSettings

R = TypeVar("R")

_CHECK_AFTER: Final = 0.01
"""Seconds without a call after which the client checks the connection before the next one.

Servers close idle connections. If the client sent a call over a closed one, it could not tell
whether the call was executed.
"""

_WAIT_FOR_ALL: Final = socket.MSG_WAITALL if DONT_WAIT else 0
"""MSG_WAITALL, which Windows rejects for non-blocking sockets."""

_RECEIVE_SIZE: Final = 65536
"""Size of one `recv`.

Larger buffers are allocated differently, which is ten times slower.
"""

_MAX_DRAIN_READS: Final = 64
"""Maximum number of reads in `_drain`, as the server may never stop sending."""

_READ_INTERVAL: Final = 0.01
"""Seconds between reads while another thread is blocked sending a reply to the server.

The server may itself be blocked sending, so not reading could deadlock.
"""

_CALLS_PER_DRAIN: Final = 64
"""Number of one-way calls between reads. Unexpected replies must not fill the socket's buffer."""

MAX_OLDER_CONNECTIONS: Final = 16
"""Maximum number of retired connections that stay open for calls still in flight."""


class StreamConnection(SharedConnection):
    """A TCP or Unix connection to one server. If it is lost, the next call opens a new one.

    If it is lost before the server has read a call, the call is retried once on a new connection.

    If a call times out, and nothing has arrived since it was sent, the next call uses a new
    connection: a firewall may have silently dropped the old one. Other calls in flight stay on the
    old one.

    `_is_quiet` is true if no call is in progress and no record is incomplete. Then the next bytes
    are probably the reply to the next call.
    """

    _one_way_count = 0
    """Number of one-way calls sent."""

    _received_at = 0.0
    """The time when data last arrived, except for replies that arrived alone."""

    _is_disconnected = True
    """True while there is no connection."""

    on_connect: Callable[[], object] | None = None
    """Called whenever the client has reconnected."""

    _is_running_on_connect = False
    """True while `on_connect` runs."""

    _progress_at: float
    """The time when a large call or a reply last made progress."""

    _undelivered: int
    """Number of sent bytes that had not reached the server's host at the last check."""

    _is_quiet: bool
    _used_at: float
    """The time of the last call."""

    def __init__(self, settings: ClientSettings) -> None:
        self._settings = settings
        self._core = core = settings.core
        self._address = settings.address
        self.limit = core.limit
        self.timeout = settings.timeout
        # Retired connections that still have calls in flight.
        self._older_connections: list[StreamConnection] = []
        self._send_lock = ConnectionLock()
        self._programs: ServerCore | None = None  # the programs that the server can call
        self._callback_keepalive = Keepalive(settings.keepalive)
        self.reconnect_lock = threading.Lock()  # held by the thread that reconnects
        # Keepalive calls use its program.
        self._latest_procedure: Procedure[..., Any] | None = None
        self._callbacks: Callbacks | None = None  # None until the server may call this client
        core.on_call = WeakMethod(self._queue_call)
        self._connect(monotonic() + self.timeout)
        super().__init__()

    def after_fork(self) -> None:
        """Close this process's copy of the socket; the parent's stays open."""
        self._connection_lock = ConnectionLock(self._on_interrupt)
        self._send_lock = ConnectionLock()
        self.reconnect_lock = threading.Lock()
        while self._older_connections:
            self._older_connections.pop().after_fork()
        self._callbacks = None  # it would shut down the parent's socket, too
        self._is_running_on_connect = False
        self._disconnect("the call was made by the parent process")

    def _call(self, procedure: Procedure[..., R], args: bytes, now: float, seconds: float) -> R:
        deadline = now + seconds
        if not self._is_quiet or now - self._used_at > _CHECK_AFTER or seconds <= 0:
            return self._await_result(self._start_call(procedure, args, deadline), deadline)
        # Fast path for nearly all calls: one send, one receive, one comparison.
        self._used_at = now
        core = self._core
        xid, message = core.encode(procedure, args)
        try:
            sent = self._socket.send(message, DONT_WAIT)
        except OSError as error:
            reraise_signal_error(error)
            sent = 0
        if sent != len(message):
            self._transmit(message, deadline, sent)
            self._used_at = monotonic()
        try:
            data = self._receive(min(seconds, self._settings.keepalive, self.stall_timeout))
        except ConnectionLostError:
            if not self._unread:  # the server may have executed the call
                raise
            pending = self._start_call(procedure, args, deadline)
            pending.repeated = True
            return self._await_result(pending, deadline)
        if data is not None and core.is_sole_reply(data, xid):
            return core.unpack(procedure, data, MARKED_RESULT_OFFSET, len(data))
        pending = core.expect_reply(xid, procedure, message, deadline)
        pending.sent = True
        pending.sent_at = now
        return self._await_result(pending, deadline, data)

    def close(self) -> None:
        while self._older_connections:
            self._older_connections.pop().close()
        self._core.closed = True
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)  # wakes a thread blocked in `recv`
        self._connection_lock.run_last(WAKE_TIMEOUT, self._disconnect, "closed by this client")

    def __del__(self) -> None:
        if not (self._is_disconnected or self._core.closed):
            close_unreferenced(self, self._address, self.close)

    def _start_call(
        self, procedure: Procedure[..., R], args: bytes, deadline: float
    ) -> PendingCall[R]:
        core = self._core
        self._latest_procedure = procedure
        if core.may_have_moved:
            self._look_up(deadline)
        self._ensure_connected(deadline)
        while len(core.pending) >= core.max_pending and not self._is_disconnected:
            remaining = deadline - monotonic()
            if remaining <= 0:
                raise NotSentError(f"{core.max_pending} calls are already in progress")
            self._handle_data(self._receive(remaining) or b"")
        xid, message = core.encode(procedure, args)
        self._transmit(message, deadline)
        pending = core.expect_reply(xid, procedure, message, deadline)
        pending.sent = True
        pending.sent_at = self._used_at
        self._is_quiet = False
        return pending

    def _send_one_way(self, procedure: Procedure[..., Any], args: bytes, deadline: float) -> None:
        self._ensure_connected(deadline)
        _, message = self._core.encode(procedure, args)
        self._transmit(message, deadline)
        self._one_way_count += 1
        if self._one_way_count % _CALLS_PER_DRAIN == 0:
            self._drain()

    def _on_interrupt(self) -> None:
        self._disconnect(INTERRUPTED)  # a message may have been partly sent or received

    def _await_result(
        self, pending: PendingCall[R], deadline: float, data: bytes | None = b""
    ) -> R:
        """Receive until a call completes, and return its result.

        `data` has already been received. It is None if nothing has arrived for `keepalive` seconds.
        Raises the errors of `Connection.call`.
        """
        if self._older_connections and (older := self._older_connection_of(pending)) is not None:
            return self._finish_on_older(older, pending, deadline)
        keepalive = Keepalive(self._settings.keepalive)
        start = self._progress_at = self._used_at if data is None else monotonic()
        self._undelivered = len(pending.message)
        try:
            while True:
                if data is not None:
                    self._handle_data(data)
                if pending.done:
                    if not self._core.must_repeat(pending):
                        return pending.get_result()
                    self._repeat(pending, deadline)
                now = monotonic()
                received_at = max(start, self._received_at)
                progress_at = self._last_progress(now, received_at, is_silent=data is None)
                stall_deadline = min(deadline, progress_at + self.stall_timeout)
                if now >= stall_deadline:
                    raise self._abandon_call(pending)
                if data is None and now >= keepalive.next_check(received_at):
                    if not keepalive.check(received_at, now, undelivered=self._undelivered):
                        raise self._disconnect(
                            f"no reply to a keepalive call for {keepalive.seconds:g} s"
                        )
                    self._send_keepalive(pending.procedure, deadline)
                seconds = min(stall_deadline, keepalive.next_check(received_at)) - now
                try:
                    data = self._receive(seconds, self._parser.missing)
                except ConnectionLostError:
                    data = b""  # the disconnect has failed the call, too
        finally:
            self._core.forget(pending)
            is_idle = not self._core.pending and self._parser.between_records
            self._is_quiet = is_idle and self._callbacks is None and not self._core.may_have_moved

    def _last_progress(self, now: float, received_at: float, *, is_silent: bool) -> float:
        """Return the time when a large call or a reply last made progress."""
        if not self._parser.between_records:
            self._progress_at = received_at
        if is_silent:
            previous, self._undelivered = self._undelivered, unacknowledged_bytes(self._socket)
            if previous > max(self._undelivered, LARGE_TRANSFER):
                self._progress_at = now
        return self._progress_at

    def _repeat(self, pending: PendingCall[Any], deadline: float) -> None:
        """Retry a call over a new connection. Raises `NotSentError`."""
        self._ensure_connected(deadline)
        self._core.prepare_retry(pending)
        self._core.forget(pending)  # until it is sent, as `_transmit` may have to reconnect
        self._transmit(pending.message, deadline)
        self._core.pending[pending.xid] = pending
        pending.sent = True
        pending.sent_at = self._used_at

    def _send_keepalive(self, procedure: Procedure[..., Any], deadline: float) -> None:
        """Send a keepalive call. Any data that arrives later shows that the server is alive."""
        with contextlib.suppress(NotSentError):  # the caller's own call is not affected
            self._transmit(self._core.keepalive(procedure), deadline)

    def _abandon_call(self, pending: PendingCall[Any]) -> ReplyTimeout:
        """Stop waiting for a reply that is late. Return the error to raise."""
        hint = self._parser.hint
        self._core.forget(pending)
        if self._received_at < pending.sent_at and self._settings.sockets.can_open:
            self._leave_connection()
        return ReplyTimeout(
            f"{pending.procedure.name}: {self._address} did not reply in time{hint}"
        )

    def _leave_connection(self) -> None:
        """Retire the connection. Calls in flight finish on it; the next call opens a new one."""
        if self._core.pending:
            older = type(self).__new__(type(self))
            vars(older).update(vars(self))
            older.take_over(self._core.split_off_calls())
            self._older_connections.append(older)
            # The user may never request the results of these calls.
            if len(self._older_connections) > MAX_OLDER_CONNECTIONS:
                self._older_connections.pop(0).close()
            self._callbacks = None
            self._send_lock = ConnectionLock()
            # `older` has the real socket, so give `_disconnect` another one to close.
            self._socket = socket.socket()
        self._disconnect("the server was silent")

    def take_over(self, core: ClientCore) -> None:
        """Turn this copy of a connection into a retired one that only finishes `core`'s calls."""
        self._core = core
        self._older_connections = []
        self.on_connect = None
        core.on_call = WeakMethod(self._queue_call)
        if self._parser.is_complete_record is not None:
            self._parser.is_complete_record = core.is_complete_record
        SharedConnection.__init__(self)
        self._watch()

    def _finish_on_older(
        self, older: StreamConnection, pending: PendingCall[R], deadline: float
    ) -> R:
        """Return the result of a call on a retired connection, and close it if it is now idle."""
        try:
            return older.wait(pending, deadline - monotonic())
        finally:
            if not older.in_use:
                older.close()
                self._older_connections = [
                    connection for connection in self._older_connections if connection is not older
                ]

    def is_waiting_for(self, pending: PendingCall[Any]) -> bool:
        """Return whether a call is in progress over this connection, or an older one."""
        return pending.xid in self._core.pending or self._older_connection_of(pending) is not None

    def _older_connection_of(self, pending: PendingCall[Any]) -> StreamConnection | None:
        return next(
            (older for older in self._older_connections if older.is_waiting_for(pending)), None
        )

    @property
    def in_use(self) -> bool:
        """True while calls are in progress."""
        return bool(self._core.pending or self._older_connections)

    def _open_socket(self, deadline: float) -> socket.socket:
        sockets = self._settings.sockets
        try:
            # Reserve half of the time for asking rpcbind for the current address and retrying.
            first_deadline = (monotonic() + deadline) / 2 if sockets.can_ask_rpcbind else deadline
            return self._connect_stream(first_deadline)
        except ConnectError:
            if not sockets.can_ask_rpcbind:
                raise
        self._address = sockets.ask_rpcbind(self._address, (deadline - monotonic()) / 2)
        return self._connect_stream(deadline)

    def _connect_stream(self, deadline: float) -> socket.socket:
        settings, address = self._settings, self._address
        if settings.wait_for_ready and not settings.sockets.has_user_socket:
            probe_settings = settings.for_probe(address, deadline)
            with expecting_reply(address), StreamConnection(probe_settings) as connection:
                connection.call(settings.probe, b"", probe_timeout(deadline))
        return connect_stream(address, deadline, settings.sockets)

    def _connect(self, deadline: float) -> None:
        settings = self._settings
        self._socket = keep_trying(self._open_socket, deadline, wait=settings.wait_for_ready)
        if settings.tls is not None:
            from rpcgen_py.runtime.transport.blocking.tls import start_tls

            self._socket = start_tls(
                self._socket, self._address, settings.tls, settings.program, deadline
            )
        self._is_disconnected = False
        self._unread = 0  # number of bytes that the server did not read, if the connection ends
        self._parser = self._core.parser(settings.max_record, lenient=settings.lenient)
        self._receive_size = _RECEIVE_SIZE  # size of the next `recv`, if no record is incomplete
        set_receive_timeout(self._socket, SHORT_WAIT)
        # On a Unix socket, frequent signals could extend even a short wait in `recv` forever.
        self._polls_first = self._address.transport == "unix"
        self._used_at = monotonic()
        self._is_quiet = True
        if self._programs is not None:
            self._start_callbacks()
        if self.on_connect is not None:
            self._run_on_connect(self.on_connect)

    def _run_on_connect(self, on_connect: Callable[[], object]) -> None:
        """Call `on_connect`, which can make the first calls. Raises `ConnectError` if one fails."""
        self._is_running_on_connect = True
        try:
            self._connection_lock.run_nested(on_connect)
        except BaseException as error:
            self._disconnect("on_connect failed")
            if isinstance(error, RpcError):
                raise ConnectError(f"on_connect failed: {error}", server=self._address) from error
            raise
        finally:
            self._is_running_on_connect = False

    def _ensure_connected(self, deadline: float) -> None:
        """Reconnect if the connection is known to be lost. Raises `NotSentError`."""
        now = monotonic()
        self._core.check_can_send(now, deadline)
        if not self._is_disconnected and (
            now - self._used_at > _CHECK_AFTER or self._callbacks is not None
        ):
            # With callbacks, `unread_bytes` could not tell later whether the server read the call.
            self._check_connection()
        if self._is_disconnected:
            if self._is_running_on_connect:
                raise NotSentError("the connection has ended", server=self._address)
            self._connect(min(deadline, now + self.timeout))
            now = monotonic()
            self._core.check_can_send(now, deadline)
        self._used_at = now

    def _check_connection(self) -> None:
        """Check whether the server has closed the connection."""
        try:
            if not self._socket.recv(1, socket.MSG_PEEK | DONT_WAIT):
                self._handle_disconnect(None)
        except BlockingIOError:
            pass
        except OSError as error:
            reraise_signal_error(error)
            self._handle_disconnect(error)

    def _transmit(self, message: bytes, deadline: float, sent: int = 0) -> None:
        """Send a call without its first `sent` bytes, which have already been sent.

        Read replies meanwhile, because a server may stop reading until it can send. If the
        connection is lost before the last byte is sent, retry once on a new one. That is safe, as
        servers ignore incomplete records. Raises `NotSentError`, or `ReplyTimeout` if only part of
        the call was sent in time.
        """
        retried = False
        while True:
            try:
                problem = self._send_lock.run(
                    monotonic() + _READ_INTERVAL, self._transmit_locked, message, deadline, sent
                )
            except ConnectionLockTimeout:  # another thread is sending a reply to the server
                if monotonic() >= deadline:
                    raise SendTimeout(
                        f"{self._address} does not read the replies to its calls"
                    ) from None
                self._drain()
                continue
            if problem is None:
                return
            if retried:
                raise NotSentError(problem, server=self._address)
            retried = True
            sent = 0
            self._ensure_connected(deadline)

    def _transmit_locked(self, message: bytes, deadline: float, sent: int) -> str | None:
        """Send the rest of a call, as `_transmit` does, while no other thread sends.

        Return the reason if the connection ends meanwhile, else None.
        """
        rest = memoryview(message)[sent:]
        while rest:
            try:
                rest = rest[self._socket.send(rest, DONT_WAIT) :]
            except BlockingIOError:
                self._wait_until_writable(len(rest) < len(message), deadline)
            except OSError as error:
                reraise_signal_error(error)
                is_partial = len(rest) < len(message)
                self._disconnect(reason_of(error))
                if is_partial:
                    return "the connection ended before the whole call was sent"
                return str(error)
        return None

    def _wait_until_writable(self, is_partial: bool, deadline: float) -> None:
        """Wait until more can be sent, and read meanwhile.

        `is_partial` is true if part of the call has been sent. Raises `NotSentError`, or
        `ReplyTimeout` if a partly sent call times out.
        """
        timeout = 2 * self._settings.keepalive  # after this, a silent server is presumed dead
        undelivered = unacknowledged_bytes(self._socket)
        start = monotonic()
        events = await_events(self._socket, READABLE | WRITABLE, min(deadline - start, timeout))
        if events & ~WRITABLE:  # data has arrived, or an error
            self._drain()
        now = monotonic()
        if now < deadline:
            if events or now - start < timeout or unacknowledged_bytes(self._socket) < undelivered:
                return
            self._disconnect(f"accepted no data for {timeout:g} s")
            raise NotSentError(f"{self._address} accepted no data for {timeout:g} s")
        if not is_partial:
            raise SendTimeout(f"{self._address} accepted no more calls in time")
        self._disconnect("the call timed out after a part of it was sent")
        raise ReplyTimeout(f"{self._address} did not accept the whole call in time")

    def _receive(self, seconds: float, missing: int = 0) -> bytes | None:
        """Return the next data, or None after `seconds` without any. Raises `ConnectionLostError`.

        `missing` is the number of bytes that an incomplete record lacks. They are received together
        if they arrive without a pause.
        """
        flags = _WAIT_FOR_ALL if missing else 0
        if not self._polls_first:
            try:
                return self._receive_now(missing, flags)
            except BlockingIOError:
                pass  # wait below, so that a traceback after Ctrl-C does not show this error
        if not await_events(self._socket, READABLE, seconds):
            return None
        with contextlib.suppress(BlockingIOError):
            return self._receive_now(missing, flags)
        self._received_at = monotonic()  # part of a TLS record has arrived
        return None

    def _receive_now(self, size: int = 0, flags: int = DONT_WAIT) -> bytes:
        """Return the data that has already arrived, or that arrives soon if `flags` allow waiting.

        Raises BlockingIOError and `ConnectionLostError`.
        """
        try:
            data = self._socket.recv(size or self._receive_size, flags)
        except BlockingIOError:
            raise
        except OSError as error:
            reraise_signal_error(error)
            raise self._handle_disconnect(error) from error
        if not data:
            raise self._handle_disconnect(None)
        return data

    def _drain(self) -> None:
        """Handle the data that has already arrived."""
        with contextlib.suppress(BlockingIOError, ConnectionLostError):
            for _ in range(_MAX_DRAIN_READS):
                self._handle_data(self._receive_now())

    def _handle_data(self, data: bytes) -> None:
        """Finish the calls whose replies are in `data`."""
        self._receive_size = _RECEIVE_SIZE
        if data:
            self._received_at = monotonic()
        self._parser.feed(data)
        try:
            while (record := self._parser.next_record()) is not None:
                received, start, end = record
                self._core.receive(received, start, end)
                self._receive_size = _RECEIVE_SIZE
                if isinstance(received, SplitRecord):
                    # The next reply may have the same size, so receive its large field separately.
                    self._receive_size = MARK_SIZE + received.split_point.offset
        except RecordError as error:
            self._disconnect(f"the server sent {error}", invalid_reply_error(error))

    def _handle_disconnect(self, error: OSError | None) -> ReplyError:
        """Close a connection that the server or the network has ended. Return the error to raise.

        `error` is None if the server closed it normally.
        """
        unread = 0
        # The number of unread bytes is unknown if this client closed the connection, or if it also
        # sent replies to the server. With TLS, TCP's signals are unauthenticated and so not
        # trusted.
        if not self._core.closed and self._callbacks is None and self._settings.tls is None:
            unread = unread_bytes(self._socket, error)
        reason = "the server closed the connection" if error is None else reason_of(error)
        return self._disconnect(reason, unread=unread)

    def _disconnect(
        self, reason: str, error: type[ReplyError] = ConnectionLostError, unread: int = 0
    ) -> ReplyError:
        """Close the connection, and fail its calls with `error`. Return an error to raise.

        The server did not read the last `unread` bytes; see `ClientCore.disconnect`.
        """
        if self._callbacks is not None:
            self._callbacks.close()
            self._callbacks = None
        self._socket.close()
        self._is_disconnected = True
        self._is_quiet = False
        self._unread = unread
        self._core.disconnect(reason, error, unread, server=self._address)
        return error(reason, server=self._address)

    def serve(self, handler: Handler, *, program: int | None = None) -> None:
        from rpcgen_py.runtime.transport.limits import make_server_core

        if isinstance(handler, GeneratedAsyncServer):
            raise TypeError(f"{type(handler).__name__} is for asyncio: connect by connect_async")
        programs = self._programs or make_server_core(self._settings.hooks, limit=self.limit)
        programs.add(handler, program, replace_old=True)
        if self._programs is None:
            self._connection_lock.run(monotonic() + self.timeout, self._serve, programs)

    def _serve(self, programs: ServerCore) -> None:
        self._programs = programs
        if not self._is_disconnected:
            self._start_callbacks()

    def _start_callbacks(self) -> None:
        """Start to read calls from the server, even while no thread makes a call."""
        from rpcgen_py.runtime.transport.blocking.backchannel import Callbacks

        self._is_quiet = False  # other threads send over this connection, too
        self._callbacks = Callbacks(
            self._programs,
            self._socket,
            self._address.transport,
            self._send_lock,
            self._settings.max_record,
        )
        self._watch()

    def _watch(self) -> None:
        """Let a thread read calls from the server, without keeping this connection alive."""
        if self._programs is not None and self._callbacks is not None:
            self._callbacks.watch(
                partial(_read, ref(self), self._callbacks),
                partial(_reconnect, ref(self)),
                self._callback_keepalive.seconds / 4,  # often enough for `_check_keepalive`
            )

    def read_calls(self, callbacks: Callbacks) -> bool:
        """Handle the data that has arrived. Return whether `callbacks` are still in use."""
        return self._connection_lock.run(inf, self._read_calls, callbacks)

    def _read_calls(self, callbacks: Callbacks) -> bool:
        """Do the work of `read_calls`, while no other thread uses the connection."""
        if callbacks is self._callbacks:
            self._drain()
        if callbacks is self._callbacks:
            self._check_keepalive()
        return callbacks is self._callbacks

    def _check_keepalive(self) -> None:
        """Send a keepalive call to a silent server, or disconnect if the last one got no reply."""
        now = monotonic()
        received_at = max(self._received_at, self._used_at)
        if (
            self._latest_procedure is None
            or self._core.pending
            or now < self._callback_keepalive.next_check(received_at)
        ):
            return
        undelivered = unacknowledged_bytes(self._socket)
        if self._callback_keepalive.check(received_at, now, undelivered=undelivered):
            self._send_keepalive(self._latest_procedure, now + self._callback_keepalive.seconds)
        else:
            self._disconnect(
                f"no reply to a keepalive call for {self._callback_keepalive.seconds:g} s"
            )

    @property
    def must_reconnect(self) -> bool:
        """True if the client expects calls from the server, but is disconnected."""
        expects_calls = self.on_connect is not None and self._programs is not None
        return expects_calls and self._is_disconnected and not self._core.closed

    def reconnect(self) -> None:
        """Reconnect, unless a call has already done so. Raises `RpcError`."""
        deadline = monotonic() + self.timeout
        self._connection_lock.run(deadline, self._ensure_connected, deadline)

    def _queue_call(self, data: bytes, start: int, end: int) -> None:
        """Pass a call from the server to its handler."""
        if self._callbacks is None:
            self._start_callbacks()
        if self._callbacks is not None:  # always true now, but type checkers do not know
            self._callbacks.put(data[start:end])

    def _look_up(self, deadline: float) -> None:
        """Retire the connection if rpcbind reports a new address for the server."""
        self._core.may_have_moved = False
        sockets = self._settings.sockets
        address = sockets.ask_rpcbind(self._address, (deadline - monotonic()) / 2)
        if address != self._address:
            if not self._is_disconnected and sockets.can_open:
                self._leave_connection()
            self._address = address


def _read(connection_ref: ref[StreamConnection], callbacks: Callbacks) -> bool:
    """Read calls from the server. Return False if the connection is no longer in use."""
    connection = connection_ref()
    return connection is not None and connection.read_calls(callbacks)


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
