"""Calls and replies as bytes (RFC 5531 §9).

Each message is built with its record mark (see `record_marking`), so that a stream can send it
without a copy. Datagrams have no marks, so the transport removes the first `MARK_SIZE` bytes. The
functions that read a message start after its mark.

Nearly all calls, and replies to executed calls, look like this:

    mark xid CALL=0 2 program version procedure  credential  verifier  arguments
    mark xid REPLY=1 MSG_ACCEPTED=0  verifier  SUCCESS=0  result

The credential and the verifier are each `flavor length body`. The body is at most 400 bytes, padded
to a multiple of four. For AUTH_NONE, each is eight zero bytes. The client and server cores build
and recognize these common messages themselves. This module handles all others, with the codecs
generated from rpc_msg.x.
"""

from typing import Final

from rpcgen_py.runtime._generated.rpc_msg import (
    RPC_MSG_VERSION,
    accept_stat,
    accepted_data,
    accepted_data_default,
    accepted_data_PROG_MISMATCH,
    accepted_reply,
    mismatch_info,
    msg_body_REPLY,
    opaque_auth,
    pack_msg_body,
    rejected_reply,
    rejected_reply_AUTH_ERROR,
    rejected_reply_RPC_MISMATCH,
    reply_body,
    reply_body_MSG_ACCEPTED,
    reply_body_MSG_DENIED,
    unpack_msg_body,
    unpack_opaque_auth,
)
from rpcgen_py.runtime.errors import (
    AuthError,
    AuthStat,
    BadReplyError,
    GarbageArgumentsError,
    ProcedureUnavailableError,
    ProgramMismatchError,
    ProgramUnavailableError,
    RemoteSystemError,
    RpcError,
    RpcMismatchError,
    XdrError,
)
from rpcgen_py.runtime.wire.precomputed_headers import MARK_SIZE
from rpcgen_py.runtime.wire.record_marking import LAST

_XID_SIZE: Final = 4
_NO_VERIFIER: Final = opaque_auth(0, b"")

# The client's exception class and message for each accept_stat that has no body, which is all of
# them except SUCCESS and PROG_MISMATCH.
_ERRORS: Final = {
    accept_stat.PROG_UNAVAIL: (ProgramUnavailableError, "the server does not have this program"),
    accept_stat.PROC_UNAVAIL: (
        ProcedureUnavailableError,
        "the server does not have this procedure",
    ),
    accept_stat.GARBAGE_ARGS: (GarbageArgumentsError, "the server cannot decode the arguments"),
    accept_stat.SYSTEM_ERR: (RemoteSystemError, "the server failed during the call; see its log"),
}
_ACCEPT_STATS: Final = {error: stat for stat, (error, _) in _ERRORS.items()}


def _pack_reply(xid: bytes, body: reply_body) -> bytes:
    packed = xid + pack_msg_body(msg_body_REPLY(body))
    return (LAST | len(packed)).to_bytes(MARK_SIZE) + packed


def _pack_accepted(xid: bytes, data: accepted_data) -> bytes:
    return _pack_reply(xid, reply_body_MSG_ACCEPTED(accepted_reply(_NO_VERIFIER, data)))


def accepted_error_reply(xid: bytes, error: type[RpcError]) -> bytes:
    """Return the reply for an error without a body (PROG_UNAVAIL, GARBAGE_ARGS, SYSTEM_ERR, …)."""
    return _pack_accepted(xid, accepted_data_default(_ACCEPT_STATS[error]))


def program_mismatch_reply(xid: bytes, low: int, high: int) -> bytes:
    """Return the reply for an unsupported version, with the lowest and highest supported ones."""
    return _pack_accepted(xid, accepted_data_PROG_MISMATCH(mismatch_info(low, high)))


def rpc_mismatch_reply(xid: bytes) -> bytes:
    """Return the reply for an RPC version other than 2."""
    versions = mismatch_info(RPC_MSG_VERSION, RPC_MSG_VERSION)
    return _pack_reply(xid, reply_body_MSG_DENIED(rejected_reply_RPC_MISMATCH(versions)))


def auth_error_reply(xid: bytes, stat: int) -> bytes:
    """Return the reply that rejects a caller for the reason `stat` (an `AuthStat`)."""
    return _pack_reply(xid, reply_body_MSG_DENIED(rejected_reply_AUTH_ERROR(stat)))


def read_auth(data: bytes, start: int, end: int) -> tuple[opaque_auth, int, opaque_auth, int]:
    """Return the credential, the offset after it, the verifier, and the offset after the verifier.

    `start` is where the credential begins. Raises `AuthError`.
    """
    try:
        credential, credential_end = unpack_opaque_auth(data, start, end)
    except XdrError:
        raise AuthError(AuthStat.AUTH_BADCRED) from None
    try:
        verifier, verifier_end = unpack_opaque_auth(data, credential_end, end)
    except XdrError:
        raise AuthError(AuthStat.AUTH_BADVERF) from None
    return credential, credential_end, verifier, verifier_end


def read_reply(data: bytes, offset: int, end: int) -> int:
    """Return the offset of the result in the reply `data[offset:end]`.

    Any well-formed verifier is accepted, since some servers return the verifier of the call.

    Raises the `RpcError` that the reply contains, or `BadReplyError` for an invalid reply.
    """
    try:
        body, result_start = unpack_msg_body(data, offset + _XID_SIZE, end)
    except XdrError as error:
        raise BadReplyError(f"the reply cannot be read: {error}") from None
    match body:
        case msg_body_REPLY(rbody=reply_body_MSG_ACCEPTED(areply=accepted)):
            _check_accepted(accepted.data)
            return result_start
        case msg_body_REPLY(rbody=reply_body_MSG_DENIED(rreply=denied)):
            raise _rejection_error(denied)
        case _:
            raise BadReplyError("expected a reply, not a call")


def _check_accepted(data: accepted_data) -> None:
    if isinstance(data, accepted_data_PROG_MISMATCH):
        raise ProgramMismatchError(data.mismatch.low, data.mismatch.high)
    if data.stat is not accept_stat.SUCCESS:
        error, text = _ERRORS[data.stat]
        raise error(text)


def _rejection_error(denied: rejected_reply) -> RpcError:
    if isinstance(denied, rejected_reply_RPC_MISMATCH):
        return RpcMismatchError(denied.mismatch.low, denied.mismatch.high)
    return AuthError(denied.reason)
