"""The asyncio connection that runs hooks around each call, or logs in; see `blocking.wrapped`."""

from __future__ import annotations

from time import monotonic
from typing import TYPE_CHECKING, Any

from _sunrpc_stdlib.forks import notice_fork
from rpcgen_py.runtime.errors import AuthError, ConnectionClosedError, SendTimeout
from rpcgen_py.runtime.transport.client.aio.sharing import LoopBinding
from rpcgen_py.runtime.transport.client.login import LOGIN_TIMED_OUT, Login
from rpcgen_py.runtime.transport.connection import AsyncConnection, forwarded, pack_arguments
from rpcgen_py.runtime.transport.sockets.waiting import AsyncWaiter

if TYPE_CHECKING:
    from rpcgen_py.runtime.programs.program import Procedure
    from rpcgen_py.runtime.protocol.hooks import ClientHooks, Observation
    from rpcgen_py.runtime.protocol.server_core import Handler
    from rpcgen_py.runtime.protocol.wrapped_core import CallProcedure


class AsyncWrappedConnection(AsyncConnection):
    """A wrapper around the asyncio connection `inner`."""

    timeout: float = forwarded("_inner", "timeout")
    stall_timeout: float = forwarded("_inner", "stall_timeout")
    keepalive: float = forwarded("_inner", "keepalive")

    def __init__(self, inner: Any, hooks: ClientHooks, login: Login) -> None:
        self._inner = inner
        self._hooks = hooks
        self._login = login
        self._copy_options(inner)
        self._binding = LoopBinding()
        super().__init__()

    def after_fork(self) -> None:
        self._login.after_fork()
        self._binding.leave()

    async def call[R](
        self,
        procedure: Procedure[..., R],
        args: bytes,
        timeout: float | None = None,  # noqa: ASYNC109 (see `AsyncConnection.call`)
    ) -> R:
        notice_fork()
        deadline = monotonic() + (self.timeout if timeout is None else timeout)
        with self._hooks.begin(procedure) as observation:
            attempt = await self._prepare(procedure, args, observation, deadline)
            try:
                result: R = await self._inner.call(attempt, args, deadline - monotonic())
            except AuthError as error:
                if not self._login.should_repeat(attempt, error):
                    raise
                attempt = await self._prepare(procedure, args, observation, deadline)
                result = await self._inner.call(attempt, args, deadline - monotonic())
            observation.succeed(result)
            return result

    async def send[**P, R](
        self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs
    ) -> None:
        notice_fork()
        packed = pack_arguments(procedure, self.limit, args, kwargs)
        deadline = monotonic() + self.timeout
        with self._hooks.begin(procedure) as observation:
            await self._inner.send(await self._prepare(procedure, packed, observation, deadline))
            observation.succeed(None)

    def serve(self, handler: Handler, *, program: int | None = None) -> None:
        self._inner.serve(handler, program=program)

    async def close(self) -> None:
        from _sunrpc_stdlib.cleanup import run_cleanup

        self._binding.enter()
        if self._binding.task is not None:
            self._binding.task.cancel()
        await run_cleanup(self._login.close)

    async def _prepare(
        self, procedure: Procedure[..., Any], args: bytes, observation: Observation, deadline: float
    ) -> CallProcedure:
        """Return what the inner connection must call. Calls that need a login share one attempt."""
        while (attempt := self._login.protect(procedure, args, observation)) is None:
            self._binding.enter()
            await self._inner.open(deadline)  # first, as `on_connect` may log in, too
            task = await self._binding.join(
                lambda: self._login.establish(AsyncWaiter, monotonic() + self.timeout), deadline
            )
            if not task.done():
                raise SendTimeout(LOGIN_TIMED_OUT)
            if task.cancelled():
                raise ConnectionClosedError("the connection was closed by this client")
            task.result()
        return attempt
