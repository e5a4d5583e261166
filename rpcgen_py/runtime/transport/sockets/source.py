"""The source of a client's sockets: new ones with the chosen source port, or the user's own."""

from __future__ import annotations

import errno
import os
import socket
from typing import TYPE_CHECKING, Final, Literal

from rpcgen_py.runtime.errors import ConnectError, SourcePortUnavailableError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from rpcgen_py.runtime.transport.sockets.address_rotation import RotatingAddress


type SourcePort = Literal[0, "reserved"]
"""The client's own port: any free one, or "reserved" for one below 1024."""

_RESERVED_PORTS: Final = range(665, 1024)
"""Source ports that need root. Linux's NFS client uses the same range.

Lower ones belong to well-known services.
"""

BLACKLIST: Final = "/etc/bindresvport.blacklist"
"""The file that lists ports to leave to local services. C's `bindresvport` reads it too."""

_WILDCARDS: Final = {int(socket.AF_INET): "0.0.0.0", int(socket.AF_INET6): "::"}  # noqa: S104 (only for clients)


class ClientSockets:
    """The source of a client's sockets.

    `sock` is a connected socket supplied by the user, which the client uses first. If `can_open` is
    true, the client can open others later. `rotation` orders the addresses of the server's host.
    """

    def __init__(
        self,
        source_port: SourcePort = 0,
        sock: socket.socket | None = None,
        rotation: RotatingAddress | None = None,
        *,
        can_open: bool = True,
    ) -> None:
        self.rotation = rotation
        self._source_port = source_port
        self._sock = sock
        self.can_open = can_open

    @property
    def has_user_socket(self) -> bool:
        """True if the next socket is the user's."""
        return self._sock is not None

    def take_user_socket(self) -> socket.socket | None:
        """Return the user's connected socket the first time, and then None.

        Raises `ConnectError` if it was already returned, and no other can be opened.
        """
        sock, self._sock = self._sock, None
        if sock is None and not self.can_open:
            raise ConnectError(
                "the connection has ended; to reconnect, pass an address to connect, too"
            )
        return sock

    def without_user_socket(self) -> ClientSockets:
        """Return a source that opens a new socket each time."""
        return ClientSockets(self._source_port)

    def open(self, family: int, kind: int) -> socket.socket:
        """Return a new socket, bound to the source port.

        Raises `SourcePortUnavailableError`, and OSError.
        """
        return next(self.candidates(family, kind))

    def candidates(self, family: int, kind: int) -> Iterator[socket.socket]:
        """Yield new sockets, bound to each possible source port in turn.

        If an earlier connection to the same server still occupies a port, close that socket and try
        the next. After the last one, this raises the errors of `open`.
        """
        if not self._source_port:
            yield socket.socket(family, kind)
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        name = f"source ports {_RESERVED_PORTS[0]} to {_RESERVED_PORTS[-1]}"
        for port in _candidate_ports():
            sock = socket.socket(family, kind)
            try:
                if kind == socket.SOCK_STREAM:  # otherwise the port stays in use for a minute
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                sock.bind((_WILDCARDS[family], port))
            except OSError as error:
                sock.close()
                if isinstance(error, PermissionError):
                    reason = "not permitted; run as root, or with CAP_NET_BIND_SERVICE"
                    raise SourcePortUnavailableError(f"{name}: {reason}") from None
                if error.errno != errno.EADDRINUSE:
                    raise SourcePortUnavailableError(f"{name}: {error.strerror}") from error
            else:
                yield sock
        raise SourcePortUnavailableError(f"{name}: in use; try again later")


def _candidate_ports() -> list[int]:
    """Return the ports to try for "reserved", in order, starting at a random one."""
    try:
        with open(BLACKLIST, "rb") as lines:  # noqa: PTH123 (pathlib is slow to load)
            excluded = {line.partition(b"#")[0].strip() for line in lines}
    except OSError:
        excluded = set()
    ports = [port for port in _RESERVED_PORTS if b"%d" % port not in excluded]
    start = int.from_bytes(os.urandom(4)) % max(len(ports), 1)
    return ports[start:] + ports[:start]
