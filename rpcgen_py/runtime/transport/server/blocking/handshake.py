"""The TLS handshake of a threaded server."""

import contextlib
import socket
from time import monotonic

from _sunrpc_stdlib.rate_limited_log import rate_limited_logger
from rpcgen_py.runtime.programs.context import Peer
from rpcgen_py.runtime.tls.session import (
    Admitted,
    TlsAlertError,
    TlsContexts,
    peer_with_tls,
    start_server_tls,
)
from rpcgen_py.runtime.transport.sockets.blocking.tls import RECEIVE_SIZE, TlsSocket
from rpcgen_py.runtime.transport.sockets.system import READABLE, await_events, set_operation_timeout

log = rate_limited_logger(__name__)


class ThreadedPendingHandshake:
    """A connection of a threaded server during its TLS handshake, and until its first call."""

    def __init__(self, sock: socket.socket, peer: Peer) -> None:
        self._socket = sock
        self._peer = peer

    def admit(
        self, contexts: TlsContexts, timeout: float
    ) -> tuple[socket.socket, Peer, bytes] | None:
        """Run the handshake, within `timeout` seconds.

        Return the socket to use from now on, the client, and its first data. If the handshake
        fails, log the reason, close the connection, and return None.
        """
        sock, deadline = self._socket, monotonic() + timeout
        steps = start_server_tls(contexts, self._peer)
        message = next(steps)
        try:
            while (remaining := deadline - monotonic()) > 0:
                set_operation_timeout(sock, remaining)
                sock.sendall(message)
                message = b""
                if not await_events(sock, READABLE, deadline - monotonic()):
                    continue
                if not (data := sock.recv(RECEIVE_SIZE)):
                    raise ConnectionResetError("the client has disconnected")
                message = steps.send(data)
            raise TimeoutError("the client made no call in time")
        except StopIteration as stop:
            admitted: Admitted = stop.value
            session, data = admitted
            sock.settimeout(None)
            peer = peer_with_tls(self._peer, session)
            return (sock if session is None else TlsSocket(sock, session)), peer, data
        except TlsAlertError as error:
            log.warning("%s: TLS failed: %s", self._peer, error)
            with contextlib.suppress(OSError):
                sock.sendall(error.alert)
        except OSError as error:
            log.info("%s: TLS failed: %s", self._peer, error)
        self.drop()
        sock.close()
        return None

    def drop(self) -> None:
        """Shut down the connection. Its thread will close it."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
