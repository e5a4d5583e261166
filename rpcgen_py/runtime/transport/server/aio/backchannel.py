"""Both ends of calls from a server to its client, for asyncio."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, ParamSpec, TypeVar

from rpcgen_py.runtime.transport.connection import DEFAULT_TIMEOUT, AsyncConnection, pack_arguments
from rpcgen_py.runtime.transport.sockets.waiting import clamp_delay

if TYPE_CHECKING:
    from rpcgen_py.runtime.programs.program import Procedure
    from rpcgen_py.runtime.transport.server.backchannel import CallsToClient

P = ParamSpec("P")
R = TypeVar("R")


class AsyncBackchannel(AsyncConnection):
    """The backchannel of an asyncio server."""

    def __init__(self, calls: CallsToClient) -> None:
        self.limit, self.timeout = calls.core.limit, DEFAULT_TIMEOUT
        self._calls = calls
        super().__init__()

    def after_fork(self) -> None:
        self._calls.after_fork()

    async def call(
        self,
        procedure: Procedure[..., R],
        args: bytes,
        timeout: float | None = None,  # noqa: ASYNC109 (see `AsyncConnection.call`)
    ) -> R:
        pending = self._calls.start(procedure, args)
        done = asyncio.Event()
        pending.notify = lambda _: done.set()
        try:
            async with asyncio.timeout(clamp_delay(self.timeout if timeout is None else timeout)):
                await done.wait()
        except TimeoutError:
            raise self._calls.time_out(pending) from None
        finally:
            self._calls.core.forget(pending)
        return pending.get_result()

    async def send(self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs) -> None:
        self._calls.send_one_way(procedure, pack_arguments(procedure, self.limit, args, kwargs))

    async def close(self) -> None:
        """Do nothing: the client owns the connection."""
