"""Conversion of RPC errors and error replies to `kvstore.errors`, as callers get them."""

import re
from typing import Any, Final

from kvstore import errors
from kvstore._generated import kv
from kvstore.errors import KvError
from rpcgen_py.errors import (
    AuthError,
    AuthStat,
    BadReplyError,
    ConnectError,
    CredentialsError,
    GarbageArgumentsError,
    HttpReplyError,
    NotSentError,
    ProcedureUnavailableError,
    ReplyError,
    ReplyTimeout,
    RpcError,
    TlsError,
    UnknownHostError,
    XdrError,
)

_ERROR_CLASSES: Final[dict[int, type[KvError]]] = {
    kv.KV_NOT_FOUND: errors.KeyNotFoundError,
    kv.KV_INVALID: errors.InvalidRequestError,
    kv.KV_TOO_LARGE: errors.SizeLimitError,
    kv.KV_COMPACTED: errors.CompactedError,
    kv.KV_FUTURE_REVISION: errors.FutureRevisionError,
    kv.KV_UNSUPPORTED: errors.UnsupportedError,
    kv.KV_UNKNOWN_EXTENSION: errors.UnsupportedError,
    kv.KV_WRONG_CLUSTER: errors.WrongClusterError,
    kv.KV_DENIED: errors.PermissionDeniedError,
    kv.KV_BUSY: errors.NodeBusyError,
    kv.KV_DEADLINE: errors.DeadlineExceededError,
    kv.KV_NO_QUORUM: errors.NoQuorumError,
    kv.KV_NOT_LEADER: errors.NotLeaderError,
    kv.KV_SESSION_UNKNOWN: errors.SessionExpiredError,
    kv.KV_SESSION_REQUIRED: errors.InvalidRequestError,
    kv.KV_OUTCOME_FORGOTTEN: errors.SessionExpiredError,
    kv.KV_LEASE_UNKNOWN: errors.LeaseNotFoundError,
    kv.KV_LEASE_EXISTS: errors.LeaseExistsError,
    kv.KV_NO_SPACE: errors.NoSpaceError,
    kv.KV_STALE: errors.StaleNodeError,
    kv.KV_UNAVAILABLE: errors.UnavailableError,
    kv.KV_FAILED: errors.NodeFailedError,
}


def _copy_as(error_class: type[KvError], error: KvError) -> KvError:
    copy = error_class(*error.args)
    vars(copy).update(vars(error))
    return copy.with_traceback(error.__traceback__)


def _retryable_subclass(error_class: type[KvError], builtin: type[OSError]) -> type[KvError]:
    """Return a subclass that is also a `builtin`, and looks like `error_class` in tracebacks."""

    def reduce(error: KvError) -> tuple[object, ...]:  # pickle would find `error_class` by the name
        return for_caller, (_copy_as(error_class, error),)

    body = {"__module__": errors.__name__, "__doc__": error_class.__doc__, "__reduce__": reduce}
    return type(error_class.__name__, (error_class, builtin), body)


_RETRYABLE_CLASSES: Final[dict[type[KvError], type[KvError]]] = {
    error_class: _retryable_subclass(error_class, builtin)
    for error_class, builtin in (
        (errors.DeadlineExceededError, TimeoutError),
        (errors.NodeBusyError, TimeoutError),
        (errors.NoQuorumError, TimeoutError),
        (errors.StaleNodeError, TimeoutError),
        (errors.UnavailableError, TimeoutError),
        (errors.NodeUnreachableError, ConnectionError),
        (errors.StoreClosedError, ConnectionError),
        (errors.TlsHandshakeError, ConnectionError),
    )
}


def for_caller(error: KvError) -> KvError:
    """Return the error, as a `TimeoutError` or `ConnectionError` if generic code may retry it.

    Call this when the operation has ended, because until then `may_have_executed` can become true.
    """
    retryable_class = None if error.may_have_executed else _RETRYABLE_CLASSES.get(type(error))
    return error if retryable_class is None else _copy_as(retryable_class, error)


def check_reply(reply: Any) -> Any:
    """Return the reply if the call succeeded. Raises the matching `KvError` if it failed."""
    result = reply.result
    details = getattr(result, "error", None)
    if not isinstance(details, kv.kv_error):
        return reply
    error = _ERROR_CLASSES.get(result.code, errors.KvError)(
        details.message,
        may_have_executed=details.executed != kv.KV_EXECUTED_NO,
        code=result.code,
        retry_after=details.retry_after_ms / 1000,
        leader_address=details.leader_address,
        unreachable=tuple(node.address or f"node {node.id}" for node in details.unreachable),
    )
    error.reason, error.lease = details.reason, details.lease
    if details.executed == kv.KV_EXECUTED_YES:
        error.set_progress("the change was made")
    if details.reason == kv.KV_REASON_NO_MAJORITY:
        error.details = ("for details, see kvctl health",)
    elif details.reason == kv.KV_REASON_PRIVATE:
        step = "pass user= and password= to connect, or eval that output and pass no address"
        error.details = (f"to log in, {step}",)
    if isinstance(error, errors.CompactedError):
        error.compacted_revision = reply.header.compacted_revision
    raise error


def map_rpc_error(failure: RpcError | XdrError, address: str, *, is_write: bool) -> KvError:
    """Return the `KvError` for a failed call. `is_write` is true if the call can change data."""
    if isinstance(failure, ProcedureUnavailableError):  # only a node has our program's number
        text = f"{address}: this node is too old for the call; upgrade all members first"
        error: KvError = errors.UnsupportedError(text, code=kv.KV_UNSUPPORTED)
    else:
        error = _convert(failure, address)
    error.may_have_executed = is_write and getattr(failure, "executed", "unknown") != "no"
    error.server = address
    return error


def _convert(failure: RpcError | XdrError, address: str) -> KvError:
    """Return an error of the right class, whose message names `address` once."""
    text = str(failure) if getattr(failure, "server", "") else f"{address}: {failure}"
    if isinstance(failure, TlsError):
        return errors.TlsHandshakeError(text)
    if isinstance(failure, AuthError | CredentialsError):
        reason = failure.reason
        if isinstance(failure, AuthError) and failure.stat == AuthStat.AUTH_TOOWEAK:
            reason = "the node accepts only encrypted calls; use TLS (tls=True, kvctl --tls)"
        return errors.PermissionDeniedError(f"{address}: {reason}")
    if isinstance(failure, UnknownHostError):
        return errors.NodeUnreachableError(str(failure), unreachable=(address,))
    is_http = any(isinstance(error, HttpReplyError) for error in (failure, failure.__cause__))
    # etcd, and an HTTP port with TLS, do not reply, so only the usual numbers reveal the mistake.
    hint = f"; {port_advice(address)}" if is_http or re.search(r":(2379|910\d)$", address) else ""
    if isinstance(failure, ConnectError):
        # The runtime has advice if another host refuses, but it is not specific to kvd.
        where = ", and not only on loopback (kvd --listen)" if failure.advice else ""
        advice = f"check that kvd runs there{where}{hint}"
        if address.startswith("unix:") and isinstance(failure.__cause__, PermissionError):
            advice = "check kvd's --socket-mode, and the permissions of the socket's directory"
        text = f"cannot reach {failure.server or address}: {failure.reason}; {advice}"
    if isinstance(failure, NotSentError):
        return errors.NodeUnreachableError(text, unreachable=(address,))
    # The call was sent, but its reply did not arrive, for example because the connection was lost.
    if isinstance(failure, ReplyError) and not isinstance(failure, BadReplyError):
        is_late = isinstance(failure, ReplyTimeout)
        error_class = errors.DeadlineExceededError if is_late else errors.UnknownResultError
        return error_class(f"{failure}{hint}")
    is_invalid = isinstance(failure, GarbageArgumentsError)
    return (errors.InvalidRequestError if is_invalid else errors.ProtocolError)(text + hint)


def port_advice(address: str) -> str:
    """Return the advice for an address that is meant for HTTP clients."""
    host = re.sub(r"^\w+://|(:\d+)?(/.*)?$", "", address)
    return (
        "a node has two ports, and its HTTP port is only for etcd's clients and browsers; name its "
        f"RPC port (kvd --port), by default {host}:9001"
    )


def store_closed_error(*, may_have_executed: bool) -> errors.StoreClosedError:
    """Return the error for a call that was in flight when the store was closed."""
    return errors.StoreClosedError(
        "the store was closed during this call", may_have_executed=may_have_executed
    )
