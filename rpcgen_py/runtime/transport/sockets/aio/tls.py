"""TLS over asyncio's transports, for clients and servers.

After the handshake, `TlsStream` encrypts. It replaces asyncio's own TLS, which takes twice as long
per call and uses 256 KiB per connection.
"""

from __future__ import annotations

import asyncio
import ssl
from typing import TYPE_CHECKING, Any, Final, cast

from rpcgen_py.runtime.transport.sockets.aio.streams import Receiver, receive_buffer
from rpcgen_py.runtime.transport.sockets.tls import start_tls
from rpcgen_py.runtime.transport.sockets.waiting import AsyncWaiter

if TYPE_CHECKING:
    import socket

    from rpcgen_py.runtime.programs.program import Version
    from rpcgen_py.runtime.tls.session import TlsContexts, TlsSession
    from rpcgen_py.runtime.wire.address import Address


_RECEIVE_SIZE: Final = 96 * 1024
"""Bytes to receive at once: enough for 64 KiB of data after encryption."""


class TlsStream(asyncio.Transport, asyncio.BufferedProtocol):
    """A TLS layer: a transport to `protocol` above it, and a protocol to the socket below it."""

    def __init__(self, session: TlsSession, protocol: Receiver) -> None:
        super().__init__()
        self._session = session
        self._encrypt, self._decrypt = session.encrypt, session.decrypt
        self._protocol = protocol
        self._buffer = receive_buffer(asyncio.get_running_loop(), _RECEIVE_SIZE)
        self._problem: ssl.SSLError | None = None
        self._has_ended = False  # whether the protocol has been told about EOF
        self._is_paused = False  # whether the protocol has paused reading
        self._transport: asyncio.Transport

    # ------------------------------------------------------------------ the protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._protocol.connection_made(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self._has_ended:
            return
        if nbytes and self._protocol.defer_decryption(nbytes, self._on_turn):
            self._session.feed(self._buffer[:nbytes])
            self._transport.pause_reading()
            return
        try:
            data = self._decrypt(self._buffer[:nbytes])
        except ssl.SSLError as error:
            self._problem = error
            self._transport.abort()
            return
        self._protocol.received = data
        self._protocol.buffer_updated(len(data))  # even if 0, as a sign that the peer is alive
        self._protocol.received = b""
        if self._session.ended and not self.eof_received():
            self.close()

    def _on_turn(self) -> None:
        """Decrypt the deferred bytes, unless the protocol has stopped reading meanwhile."""
        if not (self._is_paused or self._transport.is_closing()):
            self._transport.resume_reading()
            self.buffer_updated(0)

    def eof_received(self) -> bool | None:
        """Report EOF only once, even if the peer closes both TLS and the connection."""
        if self._has_ended:
            return True
        self._has_ended = True
        return self._protocol.eof_received()

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        try:
            self._protocol.connection_lost(self._problem or exc)
        finally:  # both refer to this object, and a cycle would keep the session's memory
            del self._protocol, self._problem

    # ------------------------------------------------------------------ the transport

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if data and not self._transport.is_closing():
            self._transport.write(self._encrypt(data))

    def close(self) -> None:
        if not self._transport.is_closing():
            if alert := self._session.close():  # `write_eof` may have sent it
                self._transport.write(alert)
            self._transport.close()

    def write_eof(self) -> None:
        self._transport.write(self._session.close())
        self._transport.write_eof()

    def abort(self) -> None:
        self._transport.abort()

    def is_closing(self) -> bool:
        return self._transport.is_closing()

    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size()

    def pause_reading(self) -> None:
        self._is_paused = True
        self._transport.pause_reading()

    def resume_reading(self) -> None:
        self._is_paused = False
        self._transport.resume_reading()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "ssl_object":
            return self._session.ssl_object
        return self._transport.get_extra_info(name, default)


async def open_stream(
    sock: socket.socket,
    protocol: Receiver,
    address: Address,
    contexts: TlsContexts | None,
    deadline: float,
    program: Version | None = None,
) -> None:
    """Let `protocol` talk to the server at `address` over a connected, non-blocking socket.

    Starts TLS first, unless `contexts` is None. `program` is the version that the client will call,
    if known. `deadline` is the time on `time.monotonic`'s clock by which TLS must have started.

    Raises `ConnectError`, and OSError. The socket is then still open.
    """
    session = None
    if contexts is not None:
        session = await start_tls(AsyncWaiter(), sock, address, contexts, program, deadline)
    await attach_protocol(sock, protocol, session)


async def attach_protocol(sock: socket.socket, protocol: Receiver, tls: TlsSession | None) -> None:
    """Let `protocol` use a connected socket, through `tls` unless that is None."""
    receiver = protocol if tls is None else TlsStream(tls, protocol)
    await asyncio.get_running_loop().create_connection(lambda: receiver, sock=sock)
