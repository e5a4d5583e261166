"""The session of an authentication flavor that protects each call, such as RPCSEC_GSS."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from _sunrpc_stdlib.forks import notice_fork
from rpcgen_py.runtime.errors import AuthError, RpcError, SendTimeout
from rpcgen_py.runtime.protocol.wrapped_core import procedure_for_call, session_procedure
from rpcgen_py.runtime.transport.sockets.waiting import Waiter, result_of

if TYPE_CHECKING:
    from collections.abc import Generator

    from rpcgen_py.runtime.auth.flavor import CallProtection, ProtectingAuth
    from rpcgen_py.runtime.programs.program import Procedure
    from rpcgen_py.runtime.protocol.client_core import ClientCore
    from rpcgen_py.runtime.protocol.hooks import Observation
    from rpcgen_py.runtime.protocol.wrapped_core import CallProcedure

FAREWELL_TIMEOUT: Final = 0.25
"""Timeout in seconds for the final call, which ends the session with the server."""

LOGIN_TIMED_OUT: Final = "timed out while the server authenticated this client"


class Login:
    """The session of `auth` with the server of the connection `inner`. It survives reconnects.

    Without `auth` there is no session, and calls are not protected.
    """

    def __init__(self, inner: Any, core: ClientCore, auth: ProtectingAuth | None = None) -> None:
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
        """Return whether to repeat a rejected call, as the server has forgotten the session.

        After a retransmission, the server may have executed an earlier copy while it still knew the
        session. Only the next call then gets a new one.
        """
        if self._session is None or attempt.protection is None:
            return False
        is_forgotten = self._session.should_repeat(attempt.protection, error.stat)
        return is_forgotten and not error.was_retransmitted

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
                raise SendTimeout(LOGIN_TIMED_OUT) from None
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
    steps: Generator[CallProtection, bytes], result: bytes | RpcError | None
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
