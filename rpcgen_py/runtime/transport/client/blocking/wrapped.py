"""Connections that run hooks around each call, or whose authentication flavor protects each call.

    hooks: before ─► log in, unless there is a session ─► inner connection ─► hooks: after, error
                      ▲                                      │
                      └──── once: the session is unknown ────┘

RPCSEC_GSS is such a flavor (RFC 2203 §5.3). The inner connection can be any whose core is a
`WrappedCore`.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar

from _sunrpc_stdlib.forks import notice_fork
from rpcgen_py.runtime.errors import AuthError, ConnectionClosedError, RpcError, SendTimeout
from rpcgen_py.runtime.protocol.hooks import ClientHooks
from rpcgen_py.runtime.protocol.wrapped_core import procedure_for_call, session_procedure
from rpcgen_py.runtime.transport.client.blocking.sharing import ConnectionLock, LoopBinding
from rpcgen_py.runtime.transport.connection import (
    AsyncConnection,
    CallFuture,
    Connection,
    forwarded,
    pack_arguments,
)
from rpcgen_py.runtime.transport.sockets.waiting import AsyncWaiter, Waiter, result_of, run_blocking

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable

    from rpcgen_py.runtime.auth.flavor import CallProtection, ProtectingAuth
    from rpcgen_py.runtime.programs.context import Peer
    from rpcgen_py.runtime.programs.program import Procedure
    from rpcgen_py.runtime.protocol.client_core import ClientCore, PendingCall
    from rpcgen_py.runtime.protocol.hooks import Hook, Observation
    from rpcgen_py.runtime.protocol.server_core import Handler
    from rpcgen_py.runtime.protocol.wrapped_core import CallProcedure
    from rpcgen_py.runtime.wire.address import Address

P = ParamSpec("P")
R = TypeVar("R")

FAREWELL_TIMEOUT: Final = 0.25
"""Timeout in seconds for the final call, which ends the session with the server."""

_LOGIN_TIMED_OUT: Final = "timed out while the server authenticated this client"


def wrap(
    inner: Connection | AsyncConnection,
    core: ClientCore,
    peer: Address | Peer,
    hooks: Iterable[Hook],
    auth: ProtectingAuth | None = None,
) -> Any:
    """Return a connection of the same kind around `inner`, which has `core` and leads to `peer`."""
    wrapper_class = WrappedConnection if isinstance(inner, Connection) else AsyncWrappedConnection
    wrapper = wrapper_class(inner, ClientHooks(hooks, peer), _Login(inner, core, auth))
    for name in ("limit", "timeout", "stall_timeout", "keepalive", "_auth", "_tls"):
        setattr(wrapper, name, getattr(inner, name))
    return wrapper


class WrappedConnection(Connection):
    """A wrapper around the blocking connection `inner`."""

    timeout: float = forwarded("_inner", "timeout")
    stall_timeout: float = forwarded("_inner", "stall_timeout")
    keepalive: float = forwarded("_inner", "keepalive")

    def __init__(self, inner: Any, hooks: ClientHooks, login: _Login) -> None:
        self._inner = inner
        self._hooks = hooks
        self._login = login
        self._login_lock = ConnectionLock()
        super().__init__()

    def after_fork(self) -> None:
        self._login.after_fork()
        self._login_lock = ConnectionLock()

    def call(self, procedure: Procedure[..., R], args: bytes, timeout: float | None = None) -> R:
        notice_fork()
        deadline = monotonic() + (self.timeout if timeout is None else timeout)
        with self._hooks.begin(procedure) as observation:
            attempt = self._prepare(procedure, args, observation, deadline)
            try:
                result: R = self._inner.call(attempt, args, deadline - monotonic())
            except AuthError as error:
                result = self._repeat(attempt, error, observation, deadline)
            observation.succeed(result)
            return result

    def submit(
        self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs
    ) -> CallFuture[R]:
        notice_fork()
        packed = pack_arguments(procedure, self.limit, args, kwargs)
        with self._hooks.begin(procedure) as observation:
            attempt = self._prepare(procedure, packed, observation, monotonic() + self.timeout)
            pending = self._inner.submit(attempt).pending
        conclude = partial(self._conclude, attempt, pending, observation)
        return _WrappedCallFuture(self, pending, conclude)

    def _conclude(
        self,
        attempt: CallProcedure,
        pending: PendingCall[R],
        observation: Observation,
        timeout: float | None,
    ) -> R:
        """Do the rest of `call` for a submitted call, and leave the outcome in `pending`."""
        seconds = self.timeout if timeout is None else timeout
        deadline = monotonic() + seconds
        with observation:
            try:
                try:
                    pending.result = self._inner.wait(pending, seconds)
                except AuthError as error:
                    pending.result = self._repeat(attempt, error, observation, deadline)
            except RpcError as error:
                pending.error = error
                raise
            pending.error = None
            observation.succeed(pending.result)
            return pending.result

    def send(self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs) -> None:
        notice_fork()
        packed = pack_arguments(procedure, self.limit, args, kwargs)
        with self._hooks.begin(procedure) as observation:
            deadline = monotonic() + self.timeout
            self._inner.send(self._prepare(procedure, packed, observation, deadline))
            observation.succeed(None)

    def wait(self, pending: PendingCall[R], timeout: float | None) -> R:
        result: R = self._inner.wait(pending, timeout)
        return result

    def serve(self, handler: Handler, *, program: int | None = None) -> None:
        self._inner.serve(handler, program=program)

    def close(self) -> None:
        run_blocking(self._login.close())

    def _prepare(
        self, procedure: Procedure[..., Any], args: bytes, observation: Observation, deadline: float
    ) -> CallProcedure:
        """Return what the inner connection must call. Threads take turns if they need to log in."""
        while (attempt := self._login.protect(procedure, args, observation)) is None:
            self._inner.open(deadline)  # first, as `on_connect` may log in, too
            self._login_lock.run(
                deadline, lambda: run_blocking(self._login.establish(Waiter, deadline))
            )
        return attempt

    def _repeat(
        self, attempt: CallProcedure, error: AuthError, observation: Observation, deadline: float
    ) -> Any:
        """Make a rejected call again if a new session can help, or else raise `error`."""
        if not self._login.should_repeat(attempt, error):
            raise error
        attempt = self._prepare(attempt.original, attempt.args, observation, deadline)
        return self._inner.call(attempt, attempt.args, deadline - monotonic())


class _WrappedCallFuture(CallFuture[R]):
    """A submitted call. The first request for its result calls `conclude(timeout)`."""

    __slots__ = ("_conclude",)

    def __init__(
        self, connection: Connection, pending: PendingCall[R], conclude: Callable[[float | None], R]
    ) -> None:
        super().__init__(connection, pending)
        self._conclude: Callable[[float | None], R] | None = conclude

    def result(self, timeout: float | None = None) -> R:
        """Return the result; see `CallFuture.result`."""
        conclude, self._conclude = self._conclude, None
        return super().result(timeout) if conclude is None else conclude(timeout)


class AsyncWrappedConnection(AsyncConnection):
    """A wrapper around the asyncio connection `inner`."""

    timeout: float = forwarded("_inner", "timeout")
    stall_timeout: float = forwarded("_inner", "stall_timeout")
    keepalive: float = forwarded("_inner", "keepalive")

    def __init__(self, inner: Any, hooks: ClientHooks, login: _Login) -> None:
        self._inner = inner
        self._hooks = hooks
        self._login = login
        self._binding = LoopBinding()
        super().__init__()

    def after_fork(self) -> None:
        self._login.after_fork()
        self._binding.leave()

    async def call(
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

    async def send(self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs) -> None:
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
                raise SendTimeout(_LOGIN_TIMED_OUT)
            if task.cancelled():
                raise ConnectionClosedError("the connection was closed by this client")
            task.result()
        return attempt


class _Login:
    """The session of `auth` with the server of the connection `inner`. It survives reconnects.

    Without `auth` there is no session, and calls are not protected.
    """

    def __init__(self, inner: Any, core: ClientCore, auth: ProtectingAuth | None) -> None:
        self._auth = auth
        self._inner = inner
        self._core = core
        self._session = None if auth is None else auth.session()
        # The calls that establish and end the session use its program.
        self._latest_procedure: Procedure[..., Any] | None = None

    def after_fork(self) -> None:
        """Start a new session, or the server would mistake the child's calls for replays."""
        self._session = None if self._auth is None else self._auth.session()

    def protect(
        self, procedure: Procedure[..., Any], args: bytes, observation: Observation
    ) -> CallProcedure | None:
        """Return the procedure for one attempt, or None if the client must `establish` first.

        If a generated client has its own `auth`, its procedures have a `header`, and their calls
        are not protected.
        """
        if self._session is None or procedure.header:
            return procedure_for_call(procedure, args, None, observation.call)
        if (protection := self._session.protection()) is None:
            self._latest_procedure = procedure
            return None
        return procedure_for_call(procedure, args, protection, observation.call)

    def should_repeat(self, attempt: CallProcedure, error: AuthError) -> bool:
        """Return whether to repeat a rejected call, as the server has forgotten the session."""
        if self._session is None or attempt.protection is None:
            return False
        return self._session.should_repeat(attempt.protection, error.stat)

    async def establish(self, waiter_class: type[Waiter], deadline: float) -> None:
        """Establish a session, unless another caller has done so. Raises `RpcError`."""
        session, latest = self._session, self._latest_procedure
        if session is None or latest is None or session.protection() is not None:
            return
        steps, waiter = session.establish(), waiter_class(self._core)
        result: bytes | RpcError | None = None
        while True:
            try:  # in a thread, because a step may wait for another server, such as a KDC
                step = partial(next_establishing_call, steps, result)
                protection = await waiter.run_in_thread(step, deadline)
            except TimeoutError:
                raise SendTimeout(_LOGIN_TIMED_OUT) from None
            if protection is None:
                break
            procedure, seconds = session_procedure(latest, protection), deadline - monotonic()
            try:
                result = await result_of(self._inner.call(procedure, b"", seconds))
            except RpcError as error:
                result = error
        self._core.max_pending = min(self._core.max_pending, session.max_pending)

    async def close(self) -> None:
        """End the session if that is quick, and close the connection."""
        notice_fork()
        try:
            farewell = None if self._session is None else self._session.farewell()
            if farewell is not None and self._latest_procedure is not None:
                self._inner.timeout = min(self._inner.timeout, FAREWELL_TIMEOUT)
                procedure = session_procedure(self._latest_procedure, farewell)
                with suppress(RpcError, RuntimeError):  # a signal handler has interrupted a call
                    await result_of(self._inner.send(procedure))
        finally:
            await result_of(self._inner.close())


def next_establishing_call(
    steps: Generator[CallProtection, bytes, None], result: bytes | RpcError | None
) -> CallProtection | None:
    """Return the next call of `ClientSession.establish`, or None once it has finished.

    `result` is the result or error of the previous call, or None for the first.
    """
    try:
        if result is None:
            return next(steps)
        return steps.throw(result) if isinstance(result, RpcError) else steps.send(result)
    except StopIteration:
        return None
