"""The blocking client over UDP. It waits for the replies to what its `DatagramLink` sends."""

import socket
from contextlib import suppress
from functools import partial
from time import monotonic, sleep
from typing import Any, Final, cast

from _sunrpc_stdlib.forks import notice_fork
from rpcgen_py.runtime.errors import ConnectError, ConnectionLostError
from rpcgen_py.runtime.programs.program import Procedure
from rpcgen_py.runtime.protocol.client_core import RESULT_OFFSET, PendingCall
from rpcgen_py.runtime.transport.client.blocking.sharing import WAKE_TIMEOUT, SharedConnection
from rpcgen_py.runtime.transport.client.datagram_link import RECEIVE_SIZE, DatagramLink, call_again
from rpcgen_py.runtime.transport.client.dialer import Dialer
from rpcgen_py.runtime.transport.client.options import ClientSettings
from rpcgen_py.runtime.transport.connection import close_unreferenced
from rpcgen_py.runtime.transport.sockets.datagram import DatagramSocket
from rpcgen_py.runtime.transport.sockets.system import (
    READABLE,
    SHORT_WAIT,
    await_events,
    reraise_signal_error,
    set_receive_timeout,
)
from rpcgen_py.runtime.transport.sockets.waiting import Waiter, run_blocking

_MAX_CHECKS: Final = 50
"""Maximum number of checks for due calls within `retransmit_after`. Each looks at all calls."""


class DatagramConnection(SharedConnection):
    """A UDP client for one server. It accepts replies from that server only.

    Calls that do not fit into one datagram raise `NotSentError`. Calls are retransmitted only while
    a thread is waiting for a result, or for room in the window.
    """

    _next_check = 0.0
    """The time at which to look for calls that are due for retransmission."""

    def __init__(self, settings: ClientSettings) -> None:
        self._dialer = Dialer(settings, Waiter, DatagramConnection)
        self._server = self._dialer.server
        self._link = DatagramLink(settings, self._server, _set_up, DatagramSocket.close)
        self._set_options(settings.core.limit, settings.timeout, settings.auth)
        super().__init__(settings.core)

    def open(self, deadline: float) -> None:
        """Find the server, unless that is done. Raises `NotSentError`."""
        if self._server.addrinfo is None:
            run_blocking(self._connect(deadline))

    async def _connect(self, deadline: float) -> None:
        await self._dialer.connect(self._link.open, deadline, self.timeout)

    def _call[R](self, procedure: Procedure[..., R], args: bytes, now: float, deadline: float) -> R:
        try:
            return self._call_once(procedure, args, deadline)
        except ConnectError as error:
            call = partial(self._call_once, procedure, args, deadline)
            follow = partial(self._link.follow_server, procedure, deadline)
            steps = call_again(self._dialer, error, call, partial(self._connect, deadline), follow)
            return cast("R", run_blocking(steps))

    def _call_once[R](self, procedure: Procedure[..., R], args: bytes, deadline: float) -> R:
        core, link, now = self._core, self._link, monotonic()
        if core.pending or deadline <= now or core.may_have_moved:
            return self._await_result(self._start_call(procedure, args, deadline), deadline)
        # Fast path for nearly all calls: one send, one receive, one comparison.
        xid, message = core.encode(procedure, args)
        link.transmit(message)
        received = self._receive(min(deadline - now, link.retransmit_after))
        if type(received) is bytes and core.is_reply_datagram(received, xid):
            return core.unpack(procedure, received, RESULT_OFFSET, len(received))
        pending = PendingCall(xid, procedure, message, deadline)
        link.expect_reply(pending, now)
        link.handle(received)
        return self._await_result(pending, deadline)

    def _start_call[R](
        self, procedure: Procedure[..., R], args: bytes, deadline: float
    ) -> PendingCall[R]:
        core, link = self._core, self._link
        core.check_can_send(monotonic(), deadline)
        if core.pending:
            # Without this, the window would take answered calls for slow ones. With
            # `wait_for_ready`, a closed port must not fail them, as a retransmission may get in.
            link.drain(ignores_errors=self._dialer.settings.wait_for_ready)
            while (opening_time := link.opening_time(now := monotonic())) > now:
                self._advance(now, min(opening_time, deadline))
                core.check_can_send(monotonic(), deadline)
        if core.may_have_moved:
            run_blocking(link.follow_server(procedure, deadline))
        return link.start_call(procedure, args)

    def _send_one_way(self, procedure: Procedure[..., Any], args: bytes, deadline: float) -> None:
        if self._core.may_have_moved:
            run_blocking(self._link.follow_server(procedure, deadline))
        _, message = self._core.encode(procedure, args)
        self._link.transmit(message)

    def _await_result[R](self, pending: PendingCall[R], deadline: float) -> R:
        """Wait for a call to complete, and return its result.

        Meanwhile, receive all replies, and retransmit unanswered calls.
        """
        core, link = self._core, self._link
        try:
            while not pending.done:
                now = monotonic()
                has_timed_out_before = pending.xid not in core.pending and not pending.done
                if now >= deadline or has_timed_out_before:
                    raise link.time_out(pending)
                self._advance(now, deadline)
                if core.closed:
                    raise ConnectionLostError("closed by this client", server=self._server.current)
            return pending.get_result()
        finally:
            core.forget(pending)

    def _advance(self, now: float, deadline: float) -> None:
        """Retransmit the calls that are due, or else wait until `deadline` for one datagram."""
        link = self._link
        if now < self._next_check:
            link.handle(self._receive(min(deadline, self._next_check) - now))
            return
        link.drain()  # replies may have arrived while no thread was waiting
        calls = list(self._core.pending.values())  # another thread may forget a call
        times = [link.retransmit_if_due(call, now) for call in calls]
        interval = link.retransmit_after  # no call that starts later is due earlier
        self._next_check = max(min([now + interval, *times]), now + interval / _MAX_CHECKS)

    def _receive(self, seconds: float) -> bytes | OSError:
        """Return the next datagram or the network's error, or else b"" after `seconds`."""
        if (sock := self._link.socket) is None:
            # The client is closed, or has no route. A retransmission tries to open another socket.
            sleep(0 if self._core.closed else min(max(seconds, 0), WAKE_TIMEOUT))
            return b""
        try:
            try:
                return sock.recv(RECEIVE_SIZE)
            except BlockingIOError:
                if not await_events(sock.socket, READABLE, seconds):
                    return b""
            return sock.recv(RECEIVE_SIZE)
        except BlockingIOError:
            return b""
        except OSError as error:
            reraise_signal_error(error)
            return error

    def close(self) -> None:
        notice_fork()
        self._core.closed = True
        if (probe := self._dialer.probe) is not None:
            probe.close()
        if (sock := self._link.socket) is not None:
            with suppress(OSError):
                sock.socket.shutdown(socket.SHUT_RDWR)  # wakes a thread blocked in `recv`
        self._connection_lock.run_last(WAKE_TIMEOUT, self._link.disconnect)

    def __del__(self) -> None:
        notice_fork()
        if not (self._link.socket is None or self._core.closed):
            close_unreferenced(self, self._server.current, self.close)

    def after_fork(self) -> None:
        """Drop the parent's socket and calls."""
        super().after_fork()
        self._link.disconnect("the call was made by the parent process")
        self._core.after_fork()


def _set_up(sock: DatagramSocket) -> None:
    sock.socket.setblocking(True)
    set_receive_timeout(sock.socket, SHORT_WAIT)
