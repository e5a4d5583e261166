"""Calls from a server to its client, over the client's connection.

`Backchannel` and `AsyncBackchannel` are the server's end. `Callbacks` and `AsyncCallbacks` are the
client's. They are in `blocking` and `aio`, and this module has what they share.
"""

from __future__ import annotations

import threading
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from _sunrpc_stdlib.forks import notice_fork
from rpcgen_py.runtime.errors import ConnectionClosedError, ReplyTimeout
from rpcgen_py.runtime.transport.client.blocking.wrapped import wrap
from rpcgen_py.runtime.transport.client.options import core_class

if TYPE_CHECKING:
    from collections.abc import Callable

    from rpcgen_py.runtime.programs.program import Procedure
    from rpcgen_py.runtime.protocol.client_core import PendingCall
    from rpcgen_py.runtime.protocol.server_core import ServerConnection
    from rpcgen_py.runtime.transport.connection import AsyncConnection, Connection

C = TypeVar("C", bound="Connection | AsyncConnection")
R = TypeVar("R")
_DISCONNECTED: Final = "the client has disconnected"


SMALL_CALLS: Final = 1024
"""Number of small calls that can always be queued, however low the record size limit is."""


class CallsToClient:
    """The calls of a backchannel (`Context.backchannel`), from a server to one of its clients.

    `send` sends a message. Any thread can start a call, and must wait for the reply itself.
    """

    def __init__(self, connection: ServerConnection, send: Callable[[bytes], None]) -> None:
        self.core = core_class(wrapped=bool(connection.hooks))()
        self._connection = connection
        self._send = send
        self._lock = threading.Lock()  # so that each call gets its own xid
        connection.take_reply = self.core.receive
        connection.add_cancel_callback(self, partial(self.core.disconnect, _DISCONNECTED))

    def with_hooks(self, backchannel: C) -> C:
        """Return a backchannel with the server's hooks around its calls."""
        hooks, peer = self._connection.hooks, self._connection.peer
        return wrap(backchannel, self.core, peer, hooks) if hooks else backchannel

    def after_fork(self) -> None:
        """Forget the calls in progress, and refuse new ones: the parent reads the replies."""
        self.core.pending.clear()
        self.core.closed = True

    def _check_process(self) -> None:
        notice_fork()
        if self.core.closed:
            raise ConnectionClosedError("the client's connection belongs to the parent process")

    def start(self, procedure: Procedure[..., R], args: bytes) -> PendingCall[R]:
        """Send a call. Raises `NotSentError`."""
        self._check_process()
        with self._lock:
            pending = self.core.start_call(procedure, args)
        pending.sent = True
        if self._connection.closed:
            self.core.forget(pending)
            raise ConnectionClosedError(_DISCONNECTED)
        self._send(pending.message)
        return pending

    def send_one_way(self, procedure: Procedure[..., Any], args: bytes) -> None:
        """Send a call that gets no reply. Raises `NotSentError`."""
        self._check_process()
        with self._lock:
            _, message = self.core.encode(procedure, args)
        if self._connection.closed:
            raise ConnectionClosedError(_DISCONNECTED)
        self._send(message)

    def time_out(self, pending: PendingCall[Any]) -> ReplyTimeout:
        """Forget a call that got no reply in time. Return the error to raise."""
        self.core.forget(pending)
        peer = self._connection.peer
        return ReplyTimeout(f"{pending.procedure.name}: {peer} did not reply in time")
