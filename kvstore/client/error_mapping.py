"""Conversion of RPC errors and error replies to `kvstore.errors`."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final

from kvstore import errors
from kvstore._generated import kv
from rpcgen_py.errors import (
    AuthError,
    AuthStat,
    BadReplyError,
    ConnectError,
    CredentialsError,
    GarbageArgumentsError,
    NotSentError,
    ReplyError,
    ReplyTimeout,
    RpcError,
    TlsError,
    UnknownHostError,
    XdrError,
)

if TYPE_CHECKING:
    from kvstore.errors import KvError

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

_MAY_HAVE_HAPPENED: Final = "; the change may have happened: read the keys to check"


def check_reply(reply: Any) -> Any:
    """Return the reply if the call succeeded. Raises the matching `KvError` if it failed."""
    result = reply.result
    details = getattr(result, "error", None)
    if not isinstance(details, kv.kv_error):
        return reply
    error_class = _ERROR_CLASSES.get(result.code, errors.KvError)
    unreachable = tuple(node.address or f"node {node.id}" for node in details.unreachable)
    unnamed = [name for name in unreachable if name not in details.message]
    error = error_class(
        f"{details.message}; not reached: {', '.join(unnamed)}" if unnamed else details.message,
        may_have_executed=details.executed != kv.KV_EXECUTED_NO,
        code=result.code,
        retry_after=details.retry_after_ms / 1000,
        leader_address=details.leader_address,
        unreachable=unreachable,
    )
    if isinstance(error, errors.CompactedError):
        error.compacted_revision = reply.header.compacted_revision
    raise error


def map_rpc_error(failure: RpcError | XdrError, address: str, *, is_write: bool) -> KvError:
    """Return the `KvError` for a failed call. `is_write` is true if the call can change data."""
    may_have_executed = is_write and getattr(failure, "executed", "unknown") != "no"
    warning = _MAY_HAVE_HAPPENED if may_have_executed else ""
    if isinstance(failure, AuthError | CredentialsError | TlsError):
        rejection_class = (
            errors.TlsHandshakeError
            if isinstance(failure, TlsError)
            else errors.PermissionDeniedError
        )
        return rejection_class(_describe_rejection(failure, address))
    if isinstance(failure, UnknownHostError):
        return errors.NodeUnreachableError(str(failure), unreachable=(address,))
    text = str(failure)
    # etcd, and an HTTP port with TLS, do not reply, so only the usual numbers reveal the mistake.
    is_http = re.search(r":(2379|910\d)$", address) or "'HTTP' instead of RPC" in text
    hint = f"; {port_advice(address)}" if is_http else ""
    if isinstance(failure, NotSentError):
        # The runtime has advice if another host refuses, but it is not specific to kvd.
        text = text.removesuffix(f"; {failure.advice}")
        where = ", and not only on loopback (kvd --listen)" if failure.advice else ""
        hint = (
            f"; check that kvd runs there{where}{hint}" if isinstance(failure, ConnectError) else ""
        )
        if address.startswith("unix:") and "Permission denied" in text:
            hint = "; check kvd's --socket-mode, and the permissions of the socket's directory"
        subject = "cannot reach " if address in text else f"{address}: "
        return errors.NodeUnreachableError(f"{subject}{text}{hint}", unreachable=(address,))
    if isinstance(failure, ReplyTimeout):
        advice = (
            "; the change may still happen: read the keys to check" if may_have_executed else ""
        )
        return errors.DeadlineExceededError(
            f"{failure}{hint}{advice}", may_have_executed=may_have_executed
        )
    # The call was sent, but its reply did not arrive, for example because the connection was lost.
    if isinstance(failure, ReplyError) and not isinstance(failure, BadReplyError):
        text = f"{failure}{hint}{warning}"
        return errors.UnknownResultError(text, may_have_executed=may_have_executed)
    is_invalid = isinstance(failure, GarbageArgumentsError)
    error_class = errors.InvalidRequestError if is_invalid else errors.ProtocolError
    prefix = "" if address in text else f"{address}: "
    return error_class(f"{prefix}{text}{hint}{warning}", may_have_executed=may_have_executed)


def port_advice(address: str) -> str:
    """Return the advice for an address that is meant for HTTP clients."""
    host = re.sub(r"^\w+://|(:\d+)?(/.*)?$", "", address)
    return (
        "a node has two ports, and its HTTP port is only for etcd's clients and browsers; name its "
        f"RPC port (kvd --port), by default {host}:9001"
    )


def store_closed_error(*, may_have_executed: bool) -> errors.StoreClosedError:
    """Return the error for a call that was in flight when the store was closed."""
    warning = _MAY_HAVE_HAPPENED if may_have_executed else ""
    return errors.StoreClosedError(
        f"the store was closed during this call{warning}", may_have_executed=may_have_executed
    )


def _describe_rejection(failure: AuthError | CredentialsError | TlsError, address: str) -> str:
    if isinstance(failure, TlsError):
        return str(failure)
    if isinstance(failure, AuthError) and failure.stat == AuthStat.AUTH_TOOWEAK:
        return f"{address}: the node accepts only encrypted calls; use TLS (tls=True, kvctl --tls)"
    return f"{address}: {failure.reason}"
