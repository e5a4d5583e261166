"""The calls that a worker forwards to its node, and the replies that come back.

A relay opens when a connection's first call is forwarded, and closes with that connection.
The node serves its end like a TCP connection from the caller's address.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import deque
from typing import TYPE_CHECKING, Any, Final, cast

from kvstore._generated import admin
from kvstore.server.workers.channel import OpenRelay
from rpcgen_py import DeferredReply, Identity
from rpcgen_py.lowlevel import LAST, MARK_SIZE, Call, RecordError, RecordParser, null_procedure

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.server.workers.hot_gets import HotGets
    from rpcgen_py.lowlevel import ServerConnection

log = logging.getLogger(__name__)

_RELAY_KEY: Final = "relay"
"""The key in a connection's state for its relay."""

_CHECK_INTERVAL: Final = 0.002
"""Seconds between checks of whether all relays have closed."""

_PROCEDURE: Final = null_procedure(program=0, version=0)
"""A placeholder procedure for all forwarded calls, because a worker does not decode them."""
_MIN_CALL_BYTES: Final = 12
"""Size of the transaction id, the kind of message and the RPC version."""

_ADMIN_PROGRAM: Final = admin.ADMIN_V1.program.to_bytes(4)


class _ForwardedCall(Call):
    """A call whose complete reply comes from the node."""

    def reply(self, result: object) -> bytes:
        return cast("bytes", result)


class Relays:
    """The relays of one worker, and the replies that need no relay.

    The worker's server passes every record to `accept`. `send` tells the node about a new relay, or
    returns False. `forwarded` counts calls.
    """

    def __init__(self, hot_gets: HotGets, send: Callable[[OpenRelay, int], bool]) -> None:
        self._hot_gets = hot_gets
        self.send = send
        self.open_relays: set[Relay] = set()
        self.forwarded = 0

    async def close(self) -> None:
        """Close all relays, and wait until they are closed."""
        while self.open_relays:
            for relay in tuple(self.open_relays):
                relay.end()
            await asyncio.sleep(_CHECK_INTERVAL)

    def accept(
        self,
        data: bytes,
        offset: int,
        end: int,
        connection: ServerConnection,
        deadline: float | None = None,
    ) -> Call | bytes | None:
        """Return the reply to the record `data[offset:end]`, or a call that the node handles.

        Return None if the record gets no reply.
        """
        reply = self._hot_gets.find_reply(data, offset, end, connection.peer)
        if reply is not None:
            return reply
        if end - offset < _MIN_CALL_BYTES or data[offset + 4 : offset + 8] != b"\0\0\0\0":
            return None  # not a call: the node would not reply either
        self.forwarded += 1
        return self._forward(data, offset, end, connection)

    def _forward(
        self, data: bytes, start: int, end: int, connection: ServerConnection
    ) -> Call | None:
        """Return the record `data[start:end]` as a call that the node handles.

        If the node cannot be reached, drop the connection and return None.
        """
        state: dict[str, Any] = connection.state
        relay: Relay | None = state.get(_RELAY_KEY)
        is_new = relay is None or relay.has_stopped
        if relay is None or relay.has_stopped:
            try:
                relay = state[_RELAY_KEY] = Relay(connection, self)
            except OSError as error:
                log.error("cannot connect to the node: %s", error)  # noqa: TRY400 (no traceback needed)
                connection.drop()
                return None
        if data.startswith(_ADMIN_PROGRAM, start + _MIN_CALL_BYTES):
            relay.may_have_login = True
        record = (LAST | end - start).to_bytes(MARK_SIZE) + data[start:end]
        xid, anonymous = data[start : start + 4], Identity(0, connection.peer)
        # The last 0 is the length limit for results, which are not encoded here.
        call = _ForwardedCall(connection, _PROCEDURE, relay.forward, xid, anonymous, (record,), 0)
        call.size = len(record)  # so that the server limits the bytes that wait for the node
        if is_new:
            # Run `stop_sending` when the caller disconnects, even if this call has ended by then.
            connection.add_cancel_callback(call, relay.stop_sending)
        return call


class Relay(asyncio.Protocol):
    """The relay of one caller.

    It needs no limits of its own: the worker's server limits the pending calls of each connection.
    """

    def __init__(self, connection: ServerConnection, relays: Relays) -> None:
        """Open the relay, and add it to `relays`. Raises `OSError`."""
        worker_end, node_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
        self._connection = connection
        self._transport: asyncio.WriteTransport | None = None
        self._unsent: list[bytes] = []
        self._pending: dict[bytes, deque[DeferredReply]] = {}
        self._parser = RecordParser()
        self.has_stopped = False
        """True once the caller has disconnected. Calls that are still queued use a new relay."""
        self.may_have_login = False
        """True if the caller may have logged in, or proved that it has the cluster key."""
        loop = asyncio.get_running_loop()
        worker_end.setblocking(False)
        self._opening = loop.create_task(loop.connect_accepted_socket(lambda: self, worker_end))
        self._opening.add_done_callback(self._on_open)
        self._relays = relays
        relays.open_relays.add(self)
        if not relays.send(OpenRelay(connection.peer), node_end.detach()):
            connection.drop()

    def forward(self, record: bytes, call: Call) -> DeferredReply:
        """Forward a record with its mark. The returned reply completes when the node replies."""
        reply = DeferredReply()
        self._pending.setdefault(call.xid_bytes, deque()).append(reply)
        if self._transport is None:
            self._unsent.append(record)
        else:
            self._transport.write(record)
        return reply

    def stop_sending(self) -> None:
        """Send no more calls, because the caller has disconnected.

        Earlier calls may still get replies.
        """
        self.has_stopped = True
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write_eof()

    def _on_open(self, opening: asyncio.Task[Any]) -> None:
        if opening.cancelled() or opening.exception() is not None:
            self.connection_lost(None)

    def end(self) -> None:
        """Drop the connection to the node."""
        if self._transport is not None:
            self._transport.abort()

    # ------------------------------------------------------------------ asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the calls that arrived while the relay was opening."""
        self._transport = write_transport = cast("asyncio.WriteTransport", transport)
        write_transport.write(b"".join(self._unsent))
        self._unsent.clear()
        if self.has_stopped:
            write_transport.write_eof()

    def data_received(self, data: bytes) -> None:
        """Forward the node's replies to the caller."""
        parser = self._parser
        if parser.is_single_record(data):
            self._deliver(data[MARK_SIZE : 2 * MARK_SIZE], data)
            return
        parser.feed(data)
        try:
            while (record := parser.next_record()) is not None:
                buffer, start, end = record
                mark = (LAST | end - start).to_bytes(MARK_SIZE)
                self._deliver(buffer[start : start + MARK_SIZE], mark + buffer[start:end])
        except RecordError as error:
            log.error("the node sent %s", error)  # noqa: TRY400 (no traceback needed)
            self.end()

    def connection_lost(self, exc: Exception | None) -> None:
        """Drop the caller's connection if calls are pending, or if it may have logged in.

        Only the caller can find out whether these calls were executed, or log in again.
        """
        self._relays.open_relays.discard(self)
        if self._connection.state.get(_RELAY_KEY) is self:
            del self._connection.state[_RELAY_KEY]
        if self._pending or self.may_have_login:
            self._pending.clear()
            self._connection.drop()

    def _deliver(self, xid: bytes, reply: bytes) -> None:
        pending = self._pending.get(xid)
        if pending is None:
            return
        pending.popleft().set_result(reply)
        if not pending:
            del self._pending[xid]
