"""NFS calls that a test sends on sockets of its own, so that it can repeat or abandon them."""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from time import sleep
from typing import Any, Final

from kvstore._generated import nfs3
from kvstore.api.nfs.late_calls import MIN_REPEAT_DELAY
from tests.kvstore.api.nfs.interrupting_relay import LAST_FRAGMENT, NFS

HOST: Final = "127.0.0.1"

HEADER: Final = struct.Struct(">10I")
"""The header of a call without credentials (RFC 5531)."""

REPLY_HEADER_SIZE: Final = 28
"""The offset of the result in a reply, including the record mark."""


class Call:
    """A call with a unique xid, which stays the same when the call is retransmitted."""

    _last_xid = 1 << 20

    def __init__(self, name: str, arg: Any, xid: int = 0) -> None:
        Call._last_xid += 1
        self._name, self._arg = name, arg
        self.xid = xid or Call._last_xid
        self.procedure = getattr(nfs3.NFS_V3, f"NFSPROC3_{name}")
        # An RPC version 2 call to an NFSv3 procedure, without credentials.
        header = HEADER.pack(self.xid, 0, 2, NFS, 3, self.procedure.number, 0, 0, 0, 0)
        record = header + self.procedure.pack_args(arg, limit=1 << 20)
        self._record = struct.pack(">I", len(record) | LAST_FRAGMENT) + record

    def send(self, connection: socket.socket) -> None:
        connection.sendall(self._record)

    def receive(self, connection: socket.socket) -> Any:
        """Return the result, or None if the connection ends before it."""
        reply = connection.recv(4096)
        if not reply:
            return None
        result, _ = self.procedure.unpack_result(reply, REPLY_HEADER_SIZE, len(reply), 1 << 20)
        return result

    def with_new_xid(self) -> Call:
        return Call(self._name, self._arg)

    def run(self, connection: socket.socket) -> Any:
        """Send the call and `receive` its result. Repeat it if the node asks to try again later."""
        self.send(connection)
        result = self.receive(connection)
        if result is not None and result.status == nfs3.nfsstat3.NFS3ERR_JUKEBOX:
            sleep(MIN_REPEAT_DELAY)
            return self.with_new_xid().run(connection)
        return result

    def get_result(self, port: int) -> Any:
        """Send the call and return its result. Reconnect and retransmit until a reply arrives."""
        result = None
        while result is None:
            with suppress(ConnectionError), connect(port) as connection:
                result = self.run(connection)
        return result


def connect(port: int) -> socket.socket:
    return socket.create_connection((HOST, port), timeout=60)
