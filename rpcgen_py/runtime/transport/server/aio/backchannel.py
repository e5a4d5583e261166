"""Calls from an asyncio server to its client, over the client's connection.

The other end is `client.aio.callbacks`.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from _sunrpc_stdlib.forks import notice_fork
from rpcgen_py.runtime.errors import ConnectionClosedError, ReplyTimeout
from rpcgen_py.runtime.programs.program import Procedure
from rpcgen_py.runtime.protocol.client_core import PendingCall
from rpcgen_py.runtime.protocol.hooks import ClientHooks
from rpcgen_py.runtime.protocol.server_core import ServerConnection
from rpcgen_py.runtime.protocol.wrapped_core import WrappedCore, procedure_for_call
from rpcgen_py.runtime.transport.connection import DEFAULT_TIMEOUT, AsyncConnection, pack_arguments
from rpcgen_py.runtime.transport.server.aio.handlers import MAX_CALLBACKS
from rpcgen_py.runtime.transport.sockets.waiting import clamp_delay

_DISCONNECTED: Final = "the client has disconnected"


class Backchannel(AsyncConnection):
    """The `Context.backchannel` of one client. `write` sends a message to that client.

    `on_wait` gets 1 when a call begins to wait for its reply, and -1 when it stops. The server's
    hooks run around each call.
    """

    def __init__(
        self,
        connection: ServerConnection,
        write: Callable[[bytes], None],
        on_wait: Callable[[int], None],
    ) -> None:
        self._core = WrappedCore(max_pending=MAX_CALLBACKS)
        self._connection = connection
        self._write, self._on_wait = write, on_wait
        self._hooks = ClientHooks(connection.hooks, lambda: connection.peer)
        self.limit, self.timeout = self._core.limit, DEFAULT_TIMEOUT
        connection.take_reply = self._core.receive
        connection.add_cancel_callback(self, partial(self._core.disconnect, _DISCONNECTED))
        super().__init__()

    def after_fork(self) -> None:
        """Forget the calls in progress, and refuse new ones: the parent reads the replies."""
        self._core.pending.clear()
        self._core.closed = True

    def stop_waiting(self) -> None:
        """Fail the calls in progress, whose replies may be behind calls that cannot start."""
        self._core.disconnect("the server is overloaded; make fewer calls at once", ReplyTimeout)

    async def call[R](
        self,
        procedure: Procedure[..., R],
        args: bytes,
        timeout: float | None = None,  # noqa: ASYNC109 (see `AsyncConnection.call`)
    ) -> R:
        with self._hooks.begin(procedure) as observation:
            self._check_open()
            observed = procedure_for_call(procedure, args, details=observation.call)
            pending: PendingCall[R] = self._core.new_call(observed, args)
            await self._send_and_wait(pending, self.timeout if timeout is None else timeout)
            observation.succeed(pending.get_result())
            return pending.result

    async def _send_and_wait[R](self, pending: PendingCall[R], seconds: float) -> None:
        done = asyncio.Event()
        pending.notify = lambda _: done.set()
        self._core.expect_reply(pending)
        self._on_wait(1)
        try:
            self._write(pending.message)
            async with asyncio.timeout(clamp_delay(seconds)):
                await done.wait()
        except TimeoutError:
            name, peer = pending.procedure.name, self._connection.peer
            raise ReplyTimeout(f"{name}: {peer} did not reply in time") from None
        finally:
            self._core.forget(pending)
            self._on_wait(-1)

    async def send[**P, R](
        self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs
    ) -> None:
        packed = pack_arguments(procedure, self.limit, args, kwargs)
        with self._hooks.begin(procedure) as observation:
            self._check_open()
            observed = procedure_for_call(procedure, packed, details=observation.call)
            _, message = self._core.encode(observed, packed)
            self._write(message)
            observation.succeed(None)

    def _check_open(self) -> None:
        notice_fork()
        if self._core.closed:
            raise ConnectionClosedError("the client's connection belongs to the parent process")
        if self._connection.closed:
            raise ConnectionClosedError(_DISCONNECTED)

    async def close(self) -> None:
        """Do nothing: the client owns the connection."""
