"""Connections that run hooks around each call, or whose authentication flavor protects each call.

    hooks: before ─► log in, unless there is a session ─► inner connection ─► hooks: after, error
                      ▲                                      │
                      └──── once: the session is unknown ────┘

RPCSEC_GSS is such a flavor (RFC 2203 §5.3). The inner connection can be any whose core is a
`WrappedCore`.
"""

from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Any

from _sunrpc_stdlib.forks import notice_fork
from rpcgen_py.runtime.errors import AuthError, RpcError
from rpcgen_py.runtime.programs.program import Procedure
from rpcgen_py.runtime.protocol.client_core import PendingCall
from rpcgen_py.runtime.protocol.hooks import ClientHooks, Observation
from rpcgen_py.runtime.protocol.wrapped_core import CallProcedure
from rpcgen_py.runtime.transport.client.blocking.sharing import ConnectionLock
from rpcgen_py.runtime.transport.client.login import Login
from rpcgen_py.runtime.transport.connection import CallFuture, Connection, forwarded, pack_arguments
from rpcgen_py.runtime.transport.sockets.waiting import Waiter, run_blocking


class WrappedConnection(Connection):
    """A wrapper around the blocking connection `inner`."""

    timeout: float = forwarded("_inner", "timeout")
    stall_timeout: float = forwarded("_inner", "stall_timeout")
    keepalive: float = forwarded("_inner", "keepalive")

    def __init__(self, inner: Any, hooks: ClientHooks, login: Login) -> None:
        self._inner = inner
        self._hooks = hooks
        self._login = login
        self._copy_options(inner)
        self._login_lock = ConnectionLock()
        super().__init__()

    def after_fork(self) -> None:
        self._login.after_fork()
        self._login_lock = ConnectionLock()

    def call[R](self, procedure: Procedure[..., R], args: bytes, timeout: float | None = None) -> R:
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

    def submit[**P, R](
        self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs
    ) -> CallFuture[R]:
        notice_fork()
        packed = pack_arguments(procedure, self.limit, args, kwargs)
        with self._hooks.begin(procedure) as observation:
            attempt = self._prepare(procedure, packed, observation, monotonic() + self.timeout)
            pending = self._inner.submit(attempt).pending
        conclude = partial(self._conclude, attempt, pending, observation)
        return _WrappedCallFuture(self, pending, conclude)

    def _conclude[R](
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

    def send[**P, R](self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs) -> None:
        notice_fork()
        packed = pack_arguments(procedure, self.limit, args, kwargs)
        with self._hooks.begin(procedure) as observation:
            deadline = monotonic() + self.timeout
            self._inner.send(self._prepare(procedure, packed, observation, deadline))
            observation.succeed(None)

    def wait[R](self, pending: PendingCall[R], timeout: float | None) -> R:
        result: R = self._inner.wait(pending, timeout)
        return result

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


class _WrappedCallFuture[R](CallFuture[R]):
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
