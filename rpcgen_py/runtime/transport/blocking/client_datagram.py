"""The blocking client over UDP. It retransmits with exponential backoff until a reply arrives."""

from __future__ import annotations

import socket
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, TypeVar

from rpcgen_py.runtime.client_core import RESULT_OFFSET
from rpcgen_py.runtime.errors import (
    ConnectError,
    ConnectionLostError,
    NotSentError,
    RemoteSystemError,
    ReplyTimeout,
)
from rpcgen_py.runtime.program import null_procedure
from rpcgen_py.runtime.transport.client_datagram import (
    RECEIVE_SIZE,
    DatagramClient,
    DatagramSocket,
    to_datagram,
    with_tcp_hint,
)
from rpcgen_py.runtime.transport.client_options import (
    Retransmission,
    expecting_reply,
    keep_trying,
    probe_timeout,
)
from rpcgen_py.runtime.transport.connection import (
    WAKE_TIMEOUT,
    ConnectionLock,
    SharedConnection,
    close_unreferenced,
)
from rpcgen_py.runtime.transport.sockets import (
    READABLE,
    SHORT_WAIT,
    await_events,
    reraise_signal_error,
    resolve,
    set_receive_timeout,
)

if TYPE_CHECKING:
    from rpcgen_py.runtime.client_core import PendingCall
    from rpcgen_py.runtime.program import Procedure
    from rpcgen_py.runtime.transport.client_options import AddrInfo, ClientSettings

R = TypeVar("R")


def send_probe(settings: ClientSettings, deadline: float) -> None:
    """Raise `ConnectError` unless the server replies to a probe."""
    settings = settings.for_probe(deadline)
    with expecting_reply(settings.address), DatagramConnection(settings) as connection:
        connection.call(settings.probe, b"", probe_timeout(deadline))


class DatagramConnection(DatagramClient, SharedConnection):
    """A UDP client for one server. It accepts replies from that server only.

    Calls that do not fit into one datagram raise `NotSentError`. Calls are retransmitted only while
    a thread is waiting for a result.
    """

    def __init__(self, settings: ClientSettings) -> None:
        DatagramClient.__init__(self, settings, resolve(settings.address, seconds=settings.timeout))
        if not self._addrinfos:
            self._open()
        SharedConnection.__init__(self)

    def after_fork(self) -> None:
        """Drop the parent's socket and calls."""
        self._connection_lock = ConnectionLock(self._on_interrupt)
        self._close_socket()
        self._core.disconnect("the call was made by the parent process", server=self._address)
        self._retransmissions.clear()

    def _on_interrupt(self) -> None:
        super()._on_interrupt()
        if self._socket is not None:
            # `_open` may have been interrupted before it did this.
            set_receive_timeout(self._socket.socket, SHORT_WAIT)

    def _open(self) -> DatagramSocket:
        sock = super()._open()
        sock.socket.setblocking(True)
        set_receive_timeout(sock.socket, SHORT_WAIT)
        return sock

    def call(self, procedure: Procedure[..., R], args: bytes, timeout: float | None = None) -> R:
        seconds = self.timeout if timeout is None else timeout
        now = monotonic()
        deadline = now + seconds
        try:
            return self._connection_lock.run(deadline, self._call, procedure, args, now, seconds)
        except ConnectError:  # the server has not executed the call
            if wait := self._settings.wait_for_ready:
                keep_trying(partial(send_probe, self._settings), deadline)
            has_moved = self._connection_lock.run(deadline, self._look_up, procedure, deadline)
            if not (has_moved or wait):
                raise
        now = monotonic()
        return self._connection_lock.run(deadline, self._call, procedure, args, now, deadline - now)

    def _look_up(self, procedure: Procedure[..., Any], deadline: float) -> bool:
        """Choose one of the host's addresses. Except on the first call, look them up again.

        Return whether the address has changed. `procedure` can be any procedure of the server's
        program.
        """
        self._core.may_have_moved = False
        address, addrinfos = self._address, self._addrinfos
        self._addrinfos = []
        # Each step can use half of the remaining time, so that some is left for the call.
        if not addrinfos:
            address = self._sockets.ask_rpcbind(address, (deadline - monotonic()) / 2)
            try:
                addrinfos = resolve(address, seconds=(deadline - monotonic()) / 2)
            except ConnectError:
                return False
        addrinfo: AddrInfo | None = addrinfos[0]
        if len(addrinfos) > 1:
            from rpcgen_py.runtime.transport.happy_eyeballs import find_responding_address

            _, message = self._core.encode(
                null_procedure(procedure.program, procedure.version), b""
            )
            probe = bytes(to_datagram(message))
            probe_deadline = (monotonic() + deadline) / 2
            addrinfo = find_responding_address(addrinfos, probe, probe_deadline, DatagramSocket)
        return addrinfo is not None and self._change_address(address, addrinfo)

    def _call(self, procedure: Procedure[..., R], args: bytes, now: float, seconds: float) -> R:
        deadline = now + seconds
        if self._core.pending or seconds <= 0 or self._core.may_have_moved:
            return self._await_result(self._start_call(procedure, args, deadline), deadline)
        # Fast path for nearly all calls: one send, one receive, one comparison.
        xid, message = self._core.encode(procedure, args)
        self._transmit(message)
        data = problem = None
        try:
            data = self._receive_within(min(seconds, self._retransmit_after))
            if self._core.is_reply_datagram(data, xid):
                return self._core.unpack(procedure, data, RESULT_OFFSET, len(data))
        except BlockingIOError:
            pass
        except OSError as error:
            reraise_signal_error(error)
            problem = error
        pending = self._register_call(xid, procedure, message, now, deadline)
        if problem is not None:
            self._fail_calls(problem)
        elif data is not None:
            self._handle_datagram(data)
        return self._await_result(pending, deadline)

    def close(self) -> None:
        self._core.closed = True
        sock = self._socket
        if sock is not None:
            with suppress(OSError):
                sock.socket.shutdown(socket.SHUT_RDWR)  # wakes a thread blocked in `recv`
        self._connection_lock.run_last(WAKE_TIMEOUT, self._disconnect)

    def __del__(self) -> None:
        if not (self._socket is None or self._core.closed):
            close_unreferenced(self, self._address, self.close)

    def _disconnect(self) -> None:
        self._close_socket()
        self._core.disconnect("closed by this client", server=self._address)

    def _start_call(
        self, procedure: Procedure[..., R], args: bytes, deadline: float
    ) -> PendingCall[R]:
        self._core.check_can_send(monotonic(), deadline)
        if self._core.may_have_moved:
            self._look_up(procedure, deadline)
        if len(self._core.pending) >= self._core.max_pending:
            raise NotSentError(f"{self._core.max_pending} calls are already in progress")
        xid, message = self._core.encode(procedure, args)
        self._transmit(message)
        return self._register_call(xid, procedure, message, monotonic(), deadline)

    def _send_one_way(self, procedure: Procedure[..., Any], args: bytes, deadline: float) -> None:
        if self._core.may_have_moved:
            self._look_up(procedure, deadline)
        _, message = self._core.encode(procedure, args)
        self._transmit_one_way(message)

    def _register_call(
        self, xid: int, procedure: Procedure[..., R], message: bytes, now: float, deadline: float
    ) -> PendingCall[R]:
        """Register a call that was sent `now`, so that its reply is accepted."""
        pending = self._core.expect_reply(xid, procedure, message, deadline)
        pending.sent = True
        self._retransmissions[xid] = Retransmission(now, self._retransmit_after)
        return pending

    def _await_result(self, pending: PendingCall[R], deadline: float) -> R:
        """Wait for a call to complete, and return its result.

        Meanwhile, receive all replies, and retransmit unanswered calls.
        """
        try:
            while not pending.done:
                now = monotonic()
                if now >= deadline:
                    self._core.may_have_moved = True
                    raise ReplyTimeout(
                        f"{pending.procedure.name}: {self._address} did not reply in time"
                    )
                data = self._receive(min(deadline, self._repeat_due_calls(now)) - now)
                if self._core.closed:
                    raise ConnectionLostError("closed by this client", server=self._address)
                if data:
                    self._handle_datagram(data)
            return pending.get_result()
        except RemoteSystemError as error:
            raise with_tcp_hint(error) from None
        finally:
            self._core.forget(pending)
            self._retransmissions.pop(pending.xid, None)

    def _repeat_due_calls(self, now: float) -> float:
        """Retransmit the calls that are due. Return the time of the next retransmission."""
        times = []
        for xid, retransmission in list(self._retransmissions.items()):
            call = self._core.pending.get(xid)
            if call is None:
                del self._retransmissions[xid]
                continue
            if retransmission.due_time <= now:
                retransmission.record_resend(now)
                with suppress(NotSentError):  # it will be sent again later
                    self._transmit(self._core.current_message(call))
            times.append(retransmission.due_time)
        return min(times)

    def _receive(self, seconds: float) -> bytes | None:
        """Return the next datagram, or None after a timeout or a network error."""
        try:
            return self._receive_within(seconds)
        except BlockingIOError:
            return None
        except OSError as error:
            reraise_signal_error(error)
            self._fail_calls(error)
            return None

    def _receive_within(self, seconds: float) -> bytes:
        """Return the next datagram. Raises BlockingIOError after a timeout, and OSError."""
        sock = self._socket or self._open()
        try:
            return sock.recv(RECEIVE_SIZE)
        except BlockingIOError:
            if not await_events(sock.socket, READABLE, seconds):
                raise
        return sock.recv(RECEIVE_SIZE)
