"""The TLS handshake of an asyncio server."""

import asyncio
from collections.abc import Callable, Generator
from functools import partial
from typing import Final, cast

from _sunrpc_stdlib.rate_limited_log import rate_limited_logger
from rpcgen_py.runtime.programs.context import Peer
from rpcgen_py.runtime.tls.session import Admitted, TlsAlertError, peer_with_tls
from rpcgen_py.runtime.transport.server.limits import HandshakeQueue
from rpcgen_py.runtime.transport.sockets.aio.streams import Receiver, receive_buffer, transport_peer
from rpcgen_py.runtime.transport.sockets.aio.tls import TlsStream

log = rate_limited_logger(__name__)

_MAX_UNSENT: Final = 1 << 16
"""Maximum number of unsent bytes during a TLS handshake."""


class AsyncPendingHandshake(asyncio.BufferedProtocol):
    """A connection of an asyncio server during its TLS handshake, until its first call.

    Then `new_stream(peer, data)` returns the protocol that serves it. `data` was already received.

    `start_tls(peer)` returns the steps of the handshake, as `start_server_tls` does. A step costs
    much more CPU time than a call, so each one first waits in `wait_for_turn`.
    """

    def __init__(
        self,
        start_tls: Callable[[Peer], Generator[bytes, bytes, Admitted]],
        handshakes: HandshakeQueue,
        new_stream: Callable[[Peer, bytes], Receiver],
        wait_for_turn: Callable[[Callable[[], None]], None],
    ) -> None:
        self._handshakes = handshakes
        self._new_stream = new_stream
        self._wait_for_turn = wait_for_turn
        self._buffer = receive_buffer(asyncio.get_running_loop())
        self._start_tls = start_tls
        self._transport: asyncio.Transport
        self._peer: Peer

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        peer = transport_peer(transport, "tcp")
        if peer is None:
            self._transport.abort()
            return
        self._peer = peer
        self._steps = self._start_tls(peer)
        next(self._steps)
        self._handshakes.add(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._transport.pause_reading()
        self._wait_for_turn(partial(self._continue_handshake, bytes(self._buffer[:nbytes])))

    def _continue_handshake(self, data: bytes) -> None:
        """Do the next step of the handshake."""
        if self._transport.is_closing():
            return
        self._transport.resume_reading()
        try:
            reply = self._steps.send(data)
        except StopIteration as stop:
            self._serve(stop.value)
        except TlsAlertError as failure:
            log.warning("%s: TLS failed: %s", self._peer, failure)
            self._transport.write(failure.alert)
            self._transport.close()
        else:
            if not self._transport.is_closing():
                self._transport.write(reply)
            if self._transport.get_write_buffer_size() > _MAX_UNSENT:
                self.drop()

    def _serve(self, admitted: Admitted) -> None:
        """Pass the connection to the protocol that serves calls."""
        self._handshakes.forget(self)
        session, data = admitted
        peer = peer_with_tls(self._peer, session)
        stream = self._new_stream(peer, data)
        receiver = stream if session is None else TlsStream(session, stream)
        self._transport.set_protocol(receiver)
        receiver.connection_made(self._transport)

    def drop(self) -> None:
        """Close the connection, because it has made no call in time."""
        log.info("%s made no call in time: closing", self._peer)
        self._handshakes.forget(self)  # now, so that the queue does not drop it twice
        self._transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._handshakes.forget(self)
