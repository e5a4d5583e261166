"""The link of a client over UDP, blocking or in asyncio.

A call waits for room in the `SendWindow`, and is retransmitted with exponential backoff until the
reply arrives.
"""

from __future__ import annotations

import errno
import socket
from contextlib import suppress
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, cast
from weakref import WeakMethod

from rpcgen_py.runtime.errors import (
    ConnectError,
    ConnectionLostError,
    NotSentError,
    RemoteSystemError,
    ReplyTimeout,
)
from rpcgen_py.runtime.protocol.send_window import MAX_HOLD, Retransmission, SendWindow
from rpcgen_py.runtime.transport.sockets.datagram import DatagramSocket
from rpcgen_py.runtime.transport.sockets.system import DONT_WAIT, reason_of, reraise_signal_error
from rpcgen_py.runtime.transport.sockets.waiting import result_of
from rpcgen_py.runtime.wire.precomputed_headers import MARK_SIZE, MAX_DATAGRAM

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from rpcgen_py.runtime.programs.program import Procedure
    from rpcgen_py.runtime.protocol.client_core import PendingCall
    from rpcgen_py.runtime.transport.client.dialer import Dialer
    from rpcgen_py.runtime.transport.client.options import ClientSettings
    from rpcgen_py.runtime.transport.client.server_address import ServerAddress
    from rpcgen_py.runtime.transport.sockets.system import AddrInfo


RECEIVE_SIZE: Final = 65536
"""Size of one `recv`, larger than any datagram."""

_MAX_QUEUED: Final = 4096
"""Maximum number of datagrams to read in a row, as new ones may keep arriving."""


class DatagramLink:
    """A client's UDP socket to `server`, and the calls in flight on it. It never waits for a reply.

    The connection waits for datagrams, and passes them to `handle`. It gets each new socket through
    `on_open`, and must close it in `on_close`.
    """

    _sole_xid: int | None = None
    """The call that was sent while none was in flight, until anything else is sent.

    An error doesn't say which datagram it concerns, so only this call can count as undelivered.
    """

    _was_refused = False
    _alone_until = 0.0
    """After an error, the next call goes alone, so that another error shows it undelivered."""

    def __init__(
        self,
        settings: ClientSettings,
        server: ServerAddress,
        on_open: Callable[[DatagramSocket], object],
        on_close: Callable[[DatagramSocket], object],
    ) -> None:
        self.socket: DatagramSocket | None = None
        self._server = server
        self._core = settings.core
        self._sockets = settings.sockets
        self._max_datagram = settings.max_datagram
        self.retransmit_after = settings.retransmit_after
        self._window = SendWindow()
        self._on_open = on_open
        self._on_close = on_close
        self._core.on_call = WeakMethod(self._reject_call)

    # ------------------------------------------------------------------ calls

    def opening_time(self, now: float) -> float:
        """Return `now` if a call may start, or else when to ask again unless one ends earlier."""
        if self._core.pending and now < self._alone_until:
            return self._alone_until
        is_full = len(self._core.pending) >= self._core.max_pending
        return inf if is_full else self._window.opening_time(now)

    def room(self) -> int:
        """Return about how many small calls may start now."""
        return min(self._core.max_pending - len(self._core.pending), self._window.room())

    def start_call[R](self, procedure: Procedure[..., R], args: bytes) -> PendingCall[R]:
        """Send a call and register it. Raises `NotSentError`."""
        pending = self._core.new_call(procedure, args)
        self.transmit(pending.message)
        self.expect_reply(pending, monotonic())
        return pending

    def expect_reply(self, pending: PendingCall[Any], now: float) -> None:
        """Register a call that was sent `now`, and begin to retransmit it."""
        pending.retransmission = Retransmission(now, self.retransmit_after, pending.xid)
        if self._core.pending:
            self._window.add(pending.retransmission, len(pending.message))
        else:  # a single call overflows nothing, and is spared the window's cost
            self._sole_xid = pending.xid
            self._alone_until = now + MAX_HOLD if self._was_refused else 0.0
            self._was_refused = False
        self._core.expect_reply(pending)

    def transmit(self, message: bytes) -> None:
        """Send a message once, so it may be lost. Raises `NotSentError`."""
        datagram = to_datagram(message, self._max_datagram)
        self._core.check_open()
        self._sole_xid = None
        for attempt in (0, 1, 2):
            sock = self.socket or self._open_socket()
            try:
                sock.send(datagram, DONT_WAIT)
            except BlockingIOError:
                return  # treat it as lost; it is retransmitted later
            except OSError as error:
                reraise_signal_error(error)
                # The first error may concern an earlier datagram; reporting it has cleared it.
                # After the second, use a new socket, as this host may have a new address.
                if attempt == 1 and self._sockets.can_open:
                    self._close_socket()
                elif attempt > 0:
                    raise NotSentError(reason_of(error), server=self._server.current) from error
            else:
                return

    def retransmit_if_due(self, pending: PendingCall[Any], now: float) -> float:
        """Retransmit a call in flight if it is time. Return when it is time again."""
        retransmission = pending.retransmission
        if now >= retransmission.due_time:
            retransmission.record_resend(now)
            with suppress(NotSentError):  # it was sent before, and will be sent again
                self.transmit(self._core.current_message(pending))
        return retransmission.due_time

    def time_out(self, pending: PendingCall[Any]) -> ReplyTimeout:
        """Return the error for a call that got no reply. The next one looks up the server again."""
        self._core.may_have_moved = True
        address = self._server.current
        return ReplyTimeout(f"{pending.procedure.name}: {address} did not reply in time")

    def handle(self, received: bytes | OSError) -> None:
        """Finish the call whose reply has arrived, or fail all after an error, as a closed port."""
        if isinstance(received, OSError):
            self.drain(received)
        elif call := self._core.receive(received, 0, len(received)):
            if self._window.slots:
                self._window.record_reply(call.retransmission, len(received), monotonic())
            if call.error and isinstance(call.error, RemoteSystemError):
                hint = f"if its result has more than {MAX_DATAGRAM} bytes, use TCP"
                call.error.args = (f"{call.error.reason}; {hint}",)

    def drain(self, failure: OSError | None = None, *, ignores_errors: bool = False) -> None:
        """Handle the replies that have arrived, and only then `failure`, or any other error.

        The kernel reports errors first, although a server may reply and then exit. EMSGSIZE fails
        no call: a router has reported a smaller MTU, so the kernel fragments the retransmission.
        """
        for _ in range(_MAX_QUEUED):
            if self.socket is None or self._core.closed:
                break
            try:
                self.handle(self.socket.recv(RECEIVE_SIZE, DONT_WAIT))
            except BlockingIOError:
                break
            except OSError as error:
                reraise_signal_error(error)
                if failure is None or failure.errno == errno.EMSGSIZE:
                    failure = error.with_traceback(None)  # it would keep the client alive
        if failure is not None and failure.errno != errno.EMSGSIZE and not ignores_errors:
            self._fail_calls(failure)

    def _fail_calls(self, error: OSError) -> None:
        calls = list(self._core.pending.values())
        self._was_refused = True
        if isinstance(error, ConnectionError):  # Windows reports a closed port as a reset
            error = ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        if len(calls) > 1 and self._sockets.can_open:
            self._close_socket()  # or the errors for the other calls would be blamed on later ones
        for call in calls:
            self._core.may_have_moved = True
            # If there were several messages, a server that has exited may have received some.
            is_undelivered = call.xid == self._sole_xid and not self._core.closed
            error_class = ConnectError if is_undelivered else ConnectionLostError
            problem = error_class(reason_of(error), server=self._server.current)
            problem.__cause__ = error
            self._server.add_advice(problem)
            self._core.fail(call, problem)

    def _reject_call(self, data: bytes, start: int, end: int) -> None:
        """Reject a call from the server, because a client has no handlers over UDP."""
        from rpcgen_py.runtime.protocol.server_core import reject_call

        if (reply := reject_call(data, start, end)) is not None:
            with suppress(NotSentError):
                self.transmit(reply)

    # ------------------------------------------------------------------ the socket

    async def open(self, deadline: float) -> None:
        """Find the server and open a socket, for `Dialer.connect`. Raises `ConnectError`."""
        await self._server.resolve(deadline, self._leave_server)
        if self.socket is None and not self._core.may_have_moved:
            self._open_socket()

    async def follow_server(self, procedure: Procedure[..., Any], deadline: float) -> None:
        """Look for the server of `procedure`, and send later calls to where it is."""
        await self._server.choose(procedure, deadline, self._leave_server)

    def _leave_server(self) -> None:
        """Fail the calls in flight, as two servers could execute them if they were resent."""
        self.disconnect("the server's address has changed")

    def _open_socket(self) -> DatagramSocket:
        """Open a socket. Raises `ConnectError`, and `ConnectionClosedError`."""
        user_socket = self._sockets.take_user_socket()
        if user_socket is not None:
            sock = DatagramSocket(user_socket)
        else:
            family, sockaddr = cast("AddrInfo", self._server.addrinfo)
            try:
                sock = DatagramSocket(self._sockets.open(family, socket.SOCK_DGRAM), sockaddr)
            except OSError as error:
                reraise_signal_error(error)
                raise ConnectError(reason_of(error), server=self._server.current) from error
        self._on_open(sock)
        self.socket = sock
        if self._core.closed:  # by a signal handler, which has missed this socket
            self._close_socket()
            self._core.check_open()
        return sock

    def disconnect(self, reason: str = "closed by this client") -> None:
        """Close the socket, and fail all calls. The next call opens a new one."""
        self._close_socket()
        self._core.disconnect(reason, server=self._server.current)

    def _close_socket(self) -> None:
        if self.socket is not None:
            self._on_close(self.socket)
            self.socket = None


async def call_again(
    dialer: Dialer,
    error: ConnectError,
    call: Callable[[], Any],
    reconnect: Callable[[], Awaitable[None]],
    follow_server: Callable[[], Awaitable[None]],
) -> Any:
    """Make a call anew that has found the port closed, once the server is ready or has moved.

    That is safe, because `_fail_calls` reports a `ConnectError` only if the call was not delivered.
    """
    while dialer.settings.wait_for_ready:
        await reconnect()
        with suppress(ConnectError):
            return await result_of(call())
    addrinfo = dialer.server.addrinfo
    await follow_server()
    if dialer.server.addrinfo == addrinfo:
        dialer.server.add_advice(error)  # the lookup may have found the reason
        raise error
    return await result_of(call())


def to_datagram(message: bytes, max_size: int = MAX_DATAGRAM) -> memoryview:
    """Return a call without its record mark. Raises `NotSentError` if it is too large for UDP."""
    datagram = memoryview(message)[MARK_SIZE:]
    if len(datagram) > max_size:
        raise NotSentError(
            f"a call of {len(datagram)} bytes is too large for UDP, which allows {max_size}; "
            "use TCP, or raise max_datagram if the server accepts more"
        )
    return datagram
