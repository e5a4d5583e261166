"""Calls from the server to an asyncio client."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rpcgen_py.runtime.protocol.server_core import Call, ServerConnection, ServerCore
from rpcgen_py.runtime.transport.server.aio.handlers import HandlerRunner
from rpcgen_py.runtime.transport.server.backchannel import SMALL_CALLS
from rpcgen_py.runtime.transport.server.limits import Limits
from rpcgen_py.runtime.transport.sockets.system import connected_peer
from rpcgen_py.runtime.wire.record_marking import RecordError

if TYPE_CHECKING:
    import asyncio
    import socket
    from collections.abc import Callable

    from rpcgen_py.runtime.wire.address import Transport


class AsyncCallbacks:
    """Calls from the server over one connection. `send` sends the replies.

    Only `programs` can be called. At most 1,024 calls, totalling at most `max_size` bytes, can be
    in progress.
    """

    def __init__(
        self,
        programs: ServerCore | None,
        sock: socket.socket,
        transport: Transport,
        send: Callable[[bytes], None],
        max_size: int,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        limits = Limits(
            max_connections=1,
            max_queued=SMALL_CALLS,
            max_record=max_size,
            max_buffered=max_size,
        )
        self._runner = HandlerRunner(programs or ServerCore(), limits, SMALL_CALLS, loop)
        self._connection = ServerConnection(connected_peer(sock, transport))
        self._send = send

    def handle(self, record: bytes) -> None:
        """Run a call. Raises `RecordError` if too many are in progress."""
        if self._runner.is_full:
            raise RecordError("more calls than this client can handle")
        self._runner.new_context().run(self._serve, record)

    def _serve(self, record: bytes) -> None:
        call = self._runner.core.accept(record, 0, len(record), self._connection)
        reply = self._runner.run(call, self._send_reply) if isinstance(call, Call) else call
        if isinstance(reply, bytes):  # otherwise there is none, or it comes later
            self._send(reply)

    def _send_reply(self, call: Call, reply: bytes | None) -> None:
        self._runner.release((call,))
        if reply is not None and not self._connection.closed:
            self._send(reply)

    def close(self) -> None:
        """Notify the handlers that the server has disconnected."""
        self._connection.cancel()
