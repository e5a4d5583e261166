"""The UDP socket of a client.

A host with several addresses may reply from an address other than the one that was called. A
connected socket would drop that reply, and an unconnected socket accepts datagrams from any host.
So the client connects its socket once the server has replied from the address that was called, as
nearly all servers do. Systems other than Linux report a closed port only to connected sockets. So
there the client connects at once.
"""

import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from rpcgen_py.runtime.transport.sockets.system import DONT_WAIT, SocketAddress

_RECVERR: Final = {
    socket.AF_INET: (socket.IPPROTO_IP, 11),
    socket.AF_INET6: (socket.IPPROTO_IPV6, 25),
}
"""The option that reports closed ports to unconnected sockets (IP_RECVERR, ip(7)).

The `socket` module has no constants for these numbers.
"""

_RECEIVE_BUFFER: Final = 2 << 20
"""Bytes to ask for, as a server may answer many slow calls at once. The system may grant less."""


class DatagramSocket:
    """A socket that sends to one address and receives from the server there.

    `send` and `recv` work as for a connected socket. Until the server has replied from the address
    that was called, `recv` also accepts replies from other addresses with the same port. For all
    other datagrams it returns b"". The client drops replies with an unknown xid.
    """

    __slots__ = ("_connected", "_sockaddr", "recv", "send", "socket")

    send: Callable[..., int]
    recv: Callable[..., bytes]

    def __init__(self, sock: socket.socket, sockaddr: SocketAddress = None) -> None:
        """Wrap a new socket for calls to `sockaddr`, or a socket that is already connected.

        Raises OSError, and closes the socket, if there is no route to the server.
        """
        self.socket = sock
        self._sockaddr = sockaddr
        self._connected = False
        self.send = sock.send
        self.recv = sock.recv
        if sockaddr is None:
            return
        with suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)
        try:
            local_address = _local_address_for(sock.family, sockaddr)
            with suppress(OSError):  # it is already bound to a source port
                sock.bind(local_address)
            self._enable_error_reports()
        except OSError:
            sock.close()
            raise
        self.send = self._send_unconnected
        self.recv = self._recv_unconnected
        if sys.platform != "linux":
            self._connect()

    def _send_unconnected(self, data: memoryview, flags: int = 0) -> int:
        try:
            return self.socket.sendto(data, flags, self._sockaddr)
        except BlockingIOError:
            raise
        except OSError:
            self._enable_error_reports()
            raise

    def _recv_unconnected(self, size: int, flags: int = 0) -> bytes:
        try:
            data, source = self.socket.recvfrom(size, flags)
        except BlockingIOError:
            raise
        except OSError:
            self._enable_error_reports()
            raise
        return self.filter_by_source(data, source)

    def filter_by_source(self, data: bytes, source: SocketAddress) -> bytes:
        """Return a datagram, or b"" if another host sent it.

        Connect the socket at the first datagram from the address that was called.
        """
        if source is None or self._sockaddr is None:  # it was shut down, or connected by the user
            return data
        host, port, *_ = source
        called_host, called_port, *_ = self._sockaddr
        if host == called_host and port == called_port:
            if not self._connected:
                self._connect()
            return data
        return data if port == called_port and not self._connected else b""

    def _connect(self) -> None:
        with suppress(OSError):  # if there is no route now, the socket stays unconnected
            self.socket.connect(self._sockaddr)
            if sys.platform == "linux":  # a connected socket reports closed ports anyway
                self.socket.setsockopt(*_RECVERR[self.socket.family], 0)
            self.send = self.socket.send
            self.recv = self._recv_queued
            self._connected = True

    def _recv_queued(self, size: int, flags: int = 0) -> bytes:
        """Receive the datagrams that arrived before the socket was connected, from any host."""
        try:
            data, source = self.socket.recvfrom(size, DONT_WAIT)
        except BlockingIOError:
            self.recv = self.socket.recv
            return self.recv(size, flags)
        return self.filter_by_source(data, source)

    def _enable_error_reports(self) -> None:
        """Turn on error reports, and drop old ones, which would keep the socket readable."""
        if sys.platform == "linux":
            for is_enabled in (0, 1):  # turning them off drops the old ones
                self.socket.setsockopt(*_RECVERR[self.socket.family], is_enabled)

    def close(self) -> None:
        """Close the socket."""
        self.socket.close()


def _local_address_for(family: int, sockaddr: SocketAddress) -> SocketAddress:
    """Return the local address from which this host reaches `sockaddr`, with port 0."""
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect(sockaddr)
        host, _, *scope = probe.getsockname()
    return (host, 0, *scope)
