"""The channel between a node and one of its workers, and its messages.

It is an unnamed socket pair, one end of which the worker inherits. Each side notices immediately
when the other is gone. Some messages carry a file descriptor.
"""

from __future__ import annotations

import array
import asyncio
import logging
import os
import socket
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Generic, TypeAlias, TypeVar

import msgspec

from rpcgen_py import (
    Peer,  # noqa: TC001 (for msgspec)
    TlsOptions,  # noqa: TC001 (for msgspec)
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


log = logging.getLogger(__name__)

Message = TypeVar("Message")

_MESSAGE_MAX: Final = 1 << 21
"""Maximum size of a message in bytes. The longest messages contain the policy."""

_MAX_PENDING: Final = 1024
"""Maximum number of messages that the other end has not read yet."""

_RIGHTS_SIZE: Final = socket.CMSG_SPACE(array.array("i").itemsize)
"""Size of the ancillary data, for at most one descriptor."""


class WorkerChannel(Generic[Message]):
    """One end of a channel.

    `on_message` gets each message with its descriptors, and has to close them. `on_disconnect` is
    called once, when the other end is gone.
    """

    def __init__(
        self,
        sock: socket.socket,
        decoder: msgspec.json.Decoder[Message],
        on_message: Callable[[Message, Sequence[int]], object],
        on_disconnect: Callable[[], object],
    ) -> None:
        """Take ownership of the socket `sock`, and start reading from it.

        `decoder` decodes the messages.
        """
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _MESSAGE_MAX)
        self._socket = sock
        self._decoder = decoder
        self._on_message = on_message
        self._on_disconnect = on_disconnect
        self._loop = asyncio.get_running_loop()
        self._pending: deque[tuple[bytes, tuple[int, ...]]] = deque()
        """Messages with their descriptors."""
        self._is_open = True
        self._loop.add_reader(sock, self._read)

    @property
    def is_congested(self) -> bool:
        """True if messages are pending because the other end does not read them."""
        return bool(self._pending)

    def send(self, message: msgspec.Struct, *descriptors: int) -> bool:
        """Send a message, and close this process's copies of its descriptors.

        Return False if the other end is gone, or has not read for a long time.
        """
        if not self._is_open or len(self._pending) >= _MAX_PENDING:
            close_all(descriptors)
            return False
        self._pending.append((msgspec.json.encode(message), descriptors))
        if len(self._pending) == 1:
            self._write()
        return self._is_open

    def close(self) -> None:
        """Close the channel. `on_disconnect` is not called."""
        if not self._is_open:
            return
        self._is_open = False
        self._loop.remove_reader(self._socket)
        self._loop.remove_writer(self._socket)
        self._socket.close()
        while self._pending:
            _, descriptors = self._pending.popleft()
            close_all(descriptors)

    def _disconnect(self) -> None:
        if self._is_open:
            self.close()
            self._on_disconnect()

    def _write(self) -> None:
        try:
            while self._pending:
                data, descriptors = self._pending[0]
                socket.send_fds(self._socket, [data], descriptors)
                self._pending.popleft()
                close_all(descriptors)
        except BlockingIOError:
            self._loop.add_writer(self._socket, self._write)
            return
        except OSError:  # the other end is gone, or cannot take the descriptors
            self._disconnect()
            return
        self._loop.remove_writer(self._socket)

    def _read(self) -> None:
        try:
            data, ancillary_data, flags, _ = self._socket.recvmsg(
                _MESSAGE_MAX, _RIGHTS_SIZE, socket.MSG_CMSG_CLOEXEC
            )
        except BlockingIOError:
            return
        except OSError:
            self._disconnect()
            return
        descriptors = array.array("i")
        for _, _, control_data in ancillary_data:
            # Truncated ancillary data may end with a part of a descriptor.
            descriptors.frombytes(
                control_data[: len(control_data) - len(control_data) % descriptors.itemsize]
            )
        if not data or flags & (socket.MSG_TRUNC | socket.MSG_CTRUNC):
            close_all(descriptors)
            self._disconnect()
            return
        try:
            message = self._decoder.decode(data)
        except msgspec.DecodeError:
            log.exception("the other process sent invalid data")
            close_all(descriptors)
            self._disconnect()
            return
        self._on_message(message, descriptors)


def close_all(descriptors: Sequence[int]) -> None:
    """Close the descriptors of a message."""
    for descriptor in descriptors:
        with suppress(OSError):
            os.close(descriptor)


def create_socket_pair() -> tuple[socket.socket, socket.socket]:
    """Return the two ends of a new channel."""
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


class Configure(msgspec.Struct, frozen=True, tag=True):
    """A message to a worker: the node's identity, and the settings needed for replies.

    The node sends it again when they change.

    `segment` is the name of the shared memory with the hot keys, "" if there is none. `policy` is
    the text of the node's policy, None if everyone may do everything. `tls` names the files of the
    node's certificates.
    """

    cluster_id: int
    node_id: int
    segment: str
    policy: str | None
    tls: TlsOptions | None
    max_connections: int
    max_record: int


class AssignConnection(msgspec.Struct, frozen=True, tag=True):
    """A message to a worker, with one descriptor: a connection that the node has accepted."""


class OpenRelay(msgspec.Struct, frozen=True, tag=True):
    """A message from a worker, with one descriptor: the node's end of a new relay.

    A relay is a connection over which the worker forwards the calls of one client, `peer`.
    """

    peer: Peer


class Heartbeat(msgspec.Struct, frozen=True, tag=True):
    """A worker's counters, sent as soon as it is serving and then every second.

    `connections` counts open connections. `hits` and `forwarded` count calls since startup.
    `reached_limits` has the count for the name of each `Limit`, since the last heartbeat.
    """

    connections: int
    hits: int
    forwarded: int
    reached_limits: dict[str, int] = {}


ToWorker: TypeAlias = Configure | AssignConnection

ToNode: TypeAlias = OpenRelay | Heartbeat
