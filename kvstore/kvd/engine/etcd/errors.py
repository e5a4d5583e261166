"""What etcd's errors mean: whether the call may have been executed, and what can help.

etcd lists them in api/v3rpc/rpctypes/error.go, and passes on others with the status UNKNOWN. The
message decides before the status, because versions differ in the status of the same error. An error
counts as not executed only if etcd returns it before it proposes the call, or instead of applying
it. tests/kvstore/kvd/engine/etcd/test_errors.py lists those that our calls can get.
"""

import logging
from typing import Final

from kvstore._generated import kv
from kvstore.kvd.engine.errors import NodeError

log = logging.getLogger(__name__)


class MemberUnavailableError(NodeError):
    """The error of a member that cannot answer at the moment. Another member may."""

    def __init__(self, reason: str, *, may_have_executed: bool = True) -> None:
        executed = kv.KV_EXECUTED_UNKNOWN if may_have_executed else kv.KV_EXECUTED_NO
        super().__init__(kv.KV_NO_QUORUM, reason, retry_after_ms=500, executed=executed)


class TryAgainError(MemberUnavailableError):
    """The error of a call that was not executed, and that the same member should get again."""


class OldTokenError(TryAgainError):
    """The error of a call whose token has expired, or is older than a change of users or roles."""


class NoUserError(NodeError):
    """The error of a call that names no user whom etcd knows."""


class PermissionDeniedError(NodeError):
    """The error of a call for which kvd's user has no rights in etcd."""


class AuthDisabledError(NodeError):
    """The error of a login while etcd's authentication is off."""


FULL: Final = (
    "etcd: database space exceeded; compact and defragment etcd, then run: etcdctl alarm disarm"
)

_SET_LOGIN: Final = "; check the user and password in kvd's --etcd-login, and restart kvd"
_SET_RIGHTS: Final = (
    "; an operator's command, or a lease of another program, needs the role root, so use etcdctl; "
    "otherwise check the rights of kvd's user on its keys"
)
_SET_LIMITS: Final = "; start etcd with a higher --max-request-bytes or --max-txn-ops"

_REJECTIONS: Final = {
    "required revision has been compacted": (NodeError, kv.KV_COMPACTED, ""),
    "required revision is a future revision": (NodeError, kv.KV_FUTURE_REVISION, ""),
    "requested lease not found": (NodeError, kv.KV_LEASE_UNKNOWN, ""),
    "lease already exists": (NodeError, kv.KV_LEASE_EXISTS, ""),
    "key not found": (NodeError, kv.KV_NOT_FOUND, ""),
    "too many requests": (NodeError, kv.KV_BUSY, ""),
    "too many operations": (NodeError, kv.KV_TOO_LARGE, _SET_LIMITS),
    "request is too large": (NodeError, kv.KV_TOO_LARGE, _SET_LIMITS),
    "received message larger than max": (NodeError, kv.KV_TOO_LARGE, _SET_LIMITS),
    "authentication failed": (NodeError, kv.KV_FAILED, _SET_LOGIN),
    "authentication is not enabled": (AuthDisabledError, kv.KV_FAILED, ""),
    "user name is empty": (NoUserError, kv.KV_FAILED, _SET_LOGIN),
    "user name not found": (NoUserError, kv.KV_FAILED, _SET_LOGIN),
    "user not found": (NoUserError, kv.KV_FAILED, _SET_LOGIN),
    "permission denied": (PermissionDeniedError, kv.KV_FAILED, _SET_RIGHTS),
}
"""Parts of the messages with which etcd rejects a call, each with our class, code and advice."""

_NOT_SERVED: Final = {
    "no leader": MemberUnavailableError,
    "not capable": MemberUnavailableError,
    "rpc not supported for learner": MemberUnavailableError,
    # The leader is handing over. A follower would forward the call, and never learn of its loss.
    "raft proposal dropped": TryAgainError,
    "invalid auth token": OldTokenError,
    "revision of auth store is old": OldTokenError,
    "revision in header is old": OldTokenError,  # before 3.4.19 and 3.5.2
}
"""Whole messages for calls that were not executed, but that a retry can get through."""

_INTERRUPTED: Final = ("request cancel", "request timed out", "context ", "raft: stopped")
"""How the messages begin for calls that a member gave up, perhaps after it had proposed them."""

_UNAVAILABLE_STATUSES: Final = frozenset({"1", "4", "14"})
"""CANCELLED, DEADLINE_EXCEEDED and UNAVAILABLE (github.com/grpc/grpc, doc/statuscodes.md)."""

_REJECTED_STATUSES: Final = frozenset({"3", "5", "7", "9", "11", "12", "16"})
"""The gRPC statuses of calls that etcd rejects before it changes anything."""


def rejection(message: str, status: str = "") -> NodeError:
    """Return the error for a message of etcd, and the gRPC status of the call."""
    text = message.removeprefix("etcdserver: ").removeprefix("auth: ")  # if etcd passes it on
    for part, (error_class, code, advice) in _REJECTIONS.items():
        if part in text:
            return error_class(code, f"etcd: {text}{advice}")
    if text in _NOT_SERVED:
        return _NOT_SERVED[text](text, may_have_executed=False)
    if "space exceeded" in text:
        # A member that finds the database full while it applies a change still makes that change.
        return NodeError(kv.KV_NO_SPACE, FULL, executed=kv.KV_EXECUTED_UNKNOWN)
    if status in _UNAVAILABLE_STATUSES or text.startswith(_INTERRUPTED):
        return MemberUnavailableError(text)
    code = kv.KV_TOO_LARGE if "larger than max" in text else kv.KV_FAILED  # gRPC, about a reply
    executed = kv.KV_EXECUTED_NO if status in _REJECTED_STATUSES else kv.KV_EXECUTED_UNKNOWN
    return NodeError(code, f"etcd: {text}", executed=executed)


def unexpected_error(error: Exception) -> NodeError:
    """Log a bug or a malformed reply, and return the error for the callers who wait."""
    log.error("a call to etcd failed", exc_info=error)
    text = f"internal error: {error!r}; see the node's log"
    return NodeError(kv.KV_FAILED, text, executed=kv.KV_EXECUTED_UNKNOWN)
