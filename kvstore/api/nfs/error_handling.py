"""Decorators for procedures, which handle errors, late calls and retransmitted calls."""

from __future__ import annotations

import asyncio
from functools import partial, wraps
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from kvstore._generated import kv, nfs3
from kvstore.api.nfs.duplicate_requests import change_call
from kvstore.api.nfs.late_calls import ArrivedCall, ClientConnection
from kvstore.api.nfs.write_back_cache import NfsError
from kvstore.mvcc.command_results import RequestError

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from rpcgen_py import Context

    Procedure = Callable[[Any, Any, Any], Coroutine[Any, Any, Any]]

Status: Final = nfs3.nfsstat3

_STATUS_FOR_CODE: Final = {
    kv.KV_DENIED: Status.NFS3ERR_ACCES,
    kv.KV_INVALID: Status.NFS3ERR_INVAL,
    kv.KV_TOO_LARGE: Status.NFS3ERR_FBIG,
    kv.KV_NO_SPACE: Status.NFS3ERR_NOSPC,
    kv.KV_COMPACTED: Status.NFS3ERR_BAD_COOKIE,
    kv.KV_FUTURE_REVISION: Status.NFS3ERR_BAD_COOKIE,  # the store was restored from a backup
    kv.KV_FAILED: Status.NFS3ERR_IO,
    kv.KV_STALE: Status.NFS3ERR_JUKEBOX,  # only the client knows if it still wants the change
}
"""The NFS status for each error code that the node does not retry."""

_RETRY_TIMEOUT: Final = 4.0
"""Seconds for which the node retries a rejected call itself. A client would wait 5 s to retry."""
_RETRY_PAUSE: Final = 0.05


def handle_errors(
    make_failure: Callable[..., Any], *fields: Any
) -> Callable[[Procedure], Procedure]:
    """Turn `NfsError` and `RequestError` into the reply `make_failure(status, *fields)`."""

    def decorate(procedure: Procedure) -> Procedure:
        @wraps(procedure)
        async def run(self: Any, arg: Any, context: Context) -> Any:
            try:
                return await procedure(self, arg, context)
            except NfsError as error:
                return make_failure(error.status, *fields)
            except RequestError as error:
                retry = partial(procedure, self, arg, context)
                return await _retry_call(error, retry, lambda status: make_failure(status, *fields))

        return run

    return decorate


async def _retry_call(
    error: RequestError,
    retry: Callable[[], Coroutine[Any, Any, Any]],
    make_failure: Callable[[nfs3.nfsstat3], Any],
) -> Any:
    """Retry a call on the client's behalf after a transient error, and return the result."""
    deadline = monotonic() + _RETRY_TIMEOUT
    while error.code not in _STATUS_FOR_CODE and monotonic() < deadline:
        await asyncio.sleep(_RETRY_PAUSE)
        try:
            return await retry()
        except NfsError as nfs_error:
            return make_failure(nfs_error.status)
        except RequestError as latest_error:
            error = latest_error.with_traceback(None)  # it would form a cycle with this frame
    return make_failure(_STATUS_FOR_CODE.get(error.code, Status.NFS3ERR_JUKEBOX))


def handle_change(
    make_failure: Callable[..., Any], *fields: Any, make_reply: Callable[..., Any] | None = None
) -> Callable[[Procedure], Procedure]:
    """Like `handle_errors`, for a procedure that changes files. Reject its late calls, too.

    The procedure gets an `ArrivedCall` as its context, which stays the same in all retries. For
    `make_reply` see `_replay_result`.
    """

    def decorate(procedure: Procedure) -> Procedure:
        async def admit(self: Any, arg: Any, call: ArrivedCall) -> Any:
            _, may_write = self.volume.rights(call, b"")
            if may_write:  # others can change nothing, and must not put a fence
                await self.volume.fences.admit(call)
            return await procedure(self, arg, call)

        execute = handle_errors(make_failure, *fields)(
            admit if make_reply is None else _replay_result(admit, make_reply)
        )

        @wraps(procedure)
        async def run(self: Any, arg: Any, context: Context) -> Any:
            connection = ClientConnection.of(context)
            call = ArrivedCall(
                context.peer,
                connection.record_arrival(context, arg),
                context.deadline,
                context.identity,
                context=context,
                connection=connection,
                fences=self.volume.fences,
            )
            reply = await execute(self, arg, call)
            if reply.status == Status.NFS3ERR_JUKEBOX and not context.cancelled():
                connection.record_deferral(call, arg, self.volume.revision)
            else:
                connection.record_result(context, arg)
            return reply

        return run

    return decorate


def _replay_result(procedure: Procedure, make_reply: Callable[..., Any]) -> Procedure:
    """Make a retransmitted call return the original result, even on another node.

    The procedure gets a `ChangeCall` as its context. `make_reply` converts the file or directory
    that it returns to a reply.
    """

    async def run(self: Any, arg: Any, context: ArrivedCall) -> Any:
        call = change_call(context, arg)
        try:
            file = await procedure(self, arg, call)
        except (NfsError, RequestError) as error:
            if isinstance(error, RequestError) and error.code != kv.KV_STALE:
                raise
            file = await self.volume.replies.find_result(call)
            if file is None:
                raise
        return make_reply(self, context, file)

    return run
