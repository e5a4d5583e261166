"""The connection to an instrument, which VXI-11 calls the core channel."""

from __future__ import annotations

import os
import threading
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from rpcgen_py.runtime.address import parse_address
from rpcgen_py.runtime.errors import ConnectionLostError, NotSentError, ReplyTimeout, RpcError
from rpcgen_py.runtime.rpcbind.locate import find
from rpcgen_py.runtime.transport.client import connect
from rpcgen_py.runtime.transport.client_options import ClientSockets
from rpcgen_py.runtime.transport.happy_eyeballs import connect_stream
from rpcgen_py.runtime.transport.sockets import READABLE, await_events
from rpcgen_py.vxi11._generated import vxi11

if TYPE_CHECKING:
    from rpcgen_py.runtime.program import Procedure

RPCError = RpcError
"""The name that programs for python-vxi11 catch."""

MAX_READ_SIZE: Final = 1 << 27
"""Maximum number of bytes in one reply."""


class CoreChannel:
    """One connection to an instrument.

    It never reconnects: after a restart, the number of a link can belong to another device.
    `is_busy` is true during a call.
    """

    def __init__(self, host: str, timeout: float) -> None:
        """Connect to a host, or to `tcp://HOST:PORT`. Raises `RpcError` and ValueError."""
        if "://" not in host:
            host = find(host, vxi11.DEVICE_CORE_1, timeout=timeout)
        self.address = parse_address(host)
        if self.address.transport != "tcp":
            raise ValueError(f"{host!r}: VXI-11 needs TCP; write HOST or tcp://HOST:PORT")
        self.pid = os.getpid()
        self.is_busy = False
        self._lock = threading.RLock()
        self._socket = connect_stream(self.address, monotonic() + timeout, ClientSockets())
        self.local_host: str = self._socket.getsockname()[0]
        # Some instruments never mark the last fragment of a reply.
        self._connection = connect(
            sock=self._socket, timeout=timeout, max_length=MAX_READ_SIZE, record_marking="lenient"
        )
        self.client = vxi11.DEVICE_CORE_1Client(self._connection)

    def call(self, procedure: Procedure[..., Any], *args: object, timeout: float) -> Any:
        """Return the result of a call. Raises TimeoutError, ConnectionError and `RpcError`."""
        with self._lock:
            deadline = monotonic() + timeout
            self._connection.timeout = timeout
            try:
                self.is_busy = True
                future = self._connection.submit(procedure, *args)
                # Wait here, because Ctrl-C inside `result` closes the connection, and the link
                # could not be destroyed.
                await_events(self._socket, READABLE, 0 if future.done() else timeout)
                return future.result(max(deadline - monotonic(), 0.01))
            except ReplyTimeout as error:
                raise TimeoutError(str(error)) from error
            except (ConnectionLostError, NotSentError) as error:
                raise ConnectionError(
                    f"{self.address}: the connection has ended, and with it the link and its "
                    "lock; the next call connects again"
                ) from error
            finally:
                self.is_busy = False
