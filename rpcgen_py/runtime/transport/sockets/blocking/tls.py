"""TLS over plain sockets, for blocking clients and threaded servers, after the handshake."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import threading
from typing import TYPE_CHECKING, Any, Final

from _sunrpc_stdlib.locks import signal_safe
from rpcgen_py.runtime.transport.sockets.system import DONT_WAIT

if TYPE_CHECKING:
    from rpcgen_py.runtime.tls.session import TlsSession


RECEIVE_SIZE: Final = 96 * 1024
"""Size of one `recv`: enough for 64 KiB of data after encryption. Larger buffers are slower."""

_MAX_SEND_SIZE: Final = 1 << 18
"""Maximum number of bytes to send at once."""

_send, _receive = socket.socket.send, socket.socket.recv


class TlsSocket(socket.socket):
    """A socket with an established TLS session. It takes over `sock`.

    It has the features of a plain socket that this package uses. `send` never waits. It buffers the
    ciphertext that the kernel does not accept, at most `_MAX_SEND_SIZE`. Until they are sent, the
    last byte of the data does not count as sent, so that the caller tries again.

    `recv` can return more than `size` bytes, because `poll` would not report data buffered in this
    object. If only part of a TLS record has arrived, it raises BlockingIOError, as after a timeout.
    """

    def __init__(self, sock: socket.socket, session: TlsSession) -> None:
        super().__init__(sock.family, sock.type, sock.proto, fileno=sock.detach())
        self._session = session
        self._encrypt, self._decrypt = session.encrypt, session.decrypt
        self._session_lock = signal_safe(threading.Lock())
        self._unsent: memoryview | bytes = b""
        self._owner_pid = os.getpid()

    def send(self, data: Any, flags: int = 0, /) -> int:
        """Send as much of `data` as possible, and return the number of bytes sent."""
        with self._session_lock:
            if self._unsent:
                self._send_rest()
                return 1  # the last byte of the earlier data
            if not data:
                return 0
            size = len(data)
            if size > _MAX_SEND_SIZE:
                data = memoryview(data)[:_MAX_SEND_SIZE]
                size = _MAX_SEND_SIZE
            encrypted = self._encrypt(data)
            try:
                sent = _send(self, encrypted, DONT_WAIT)
            except BlockingIOError:
                sent = 0
            if sent == len(encrypted):
                return size
            self._unsent = memoryview(encrypted)[sent:]
            return size - 1

    def _send_rest(self) -> None:
        """Send the buffered ciphertext.

        Raises BlockingIOError if some of it remains.
        """
        self._unsent = self._unsent[_send(self, self._unsent, DONT_WAIT) :]
        if self._unsent:
            raise BlockingIOError(errno.EAGAIN, "the peer is not reading")

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        """Receive and decrypt data."""
        received = b"" if self._session.ended else _receive(self, RECEIVE_SIZE, flags & DONT_WAIT)
        if not received:
            return b""
        with self._session_lock:
            data = self._decrypt(received)
        if not data and not self._session.ended:
            raise BlockingIOError(errno.EAGAIN, "only a part of a TLS record has arrived")
        return data

    def shutdown(self, how: int, /) -> None:
        """Shut down one or both directions."""
        if how != socket.SHUT_RD:
            self._end_session()
        super().shutdown(how)

    def close(self) -> None:
        """Close the socket."""
        self._end_session()
        super().close()

    def _end_session(self) -> None:
        """Send `close_notify` to the peer, unless a message is only partly sent."""
        # A forked child must not end the session of its parent. A signal handler may close the
        # connection while its own thread holds the lock.
        if os.getpid() == self._owner_pid and self._session_lock.acquire(blocking=False):
            with contextlib.suppress(OSError):
                if not self._unsent:
                    _send(self, self._session.close(), DONT_WAIT)
            self._session_lock.release()
