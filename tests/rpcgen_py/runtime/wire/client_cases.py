"""Replies that test a client against the rules of docs/rpc/wire.md."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from rpcgen_py.runtime.errors import (
    AuthError,
    BadReplyError,
    BadResultError,
    ConnectionLostError,
    GarbageArgumentsError,
    ProcedureUnavailableError,
    ProgramMismatchError,
    ProgramUnavailableError,
    RemoteSystemError,
    ReplyTooLargeError,
    RpcError,
    RpcMismatchError,
)
from tests.rpcgen_py.runtime.wire.messages import (
    AUTH_ERROR,
    GARBAGE_ARGS,
    PROC_UNAVAIL,
    PROG_MISMATCH,
    PROG_UNAVAIL,
    RPC_MISMATCH,
    SUCCESS,
    SYSTEM_ERR,
    TOOWEAK,
    XID,
    accepted,
    auth,
    call,
    denied,
    fragment,
    record,
    sys_body,
    words,
)
from tests.rpcgen_py.runtime.wire.service import ADD, PROGRAM

MAX_RECORD = 4096
"""The maximum record size of the clients under test, in bytes."""


@dataclass(frozen=True)
class Case:
    """The records that follow a call with the xid `XID`, and the expected result of the call.

    `expected` is the result, or the class of the error, whose attributes are listed in `details`.
    If `framed` is set, `records` already contain record marks. The connection stays open unless
    `closes` is set.
    """

    rule: int
    title: str
    records: tuple[bytes, ...]
    expected: int | type[RpcError]
    details: Mapping[str, int] = field(default_factory=dict)
    framed: bool = False
    closes: bool = False
    strict: bool = False

    @property
    def stream(self) -> bytes:
        """Return the bytes as they arrive over a stream."""
        return b"".join(self.records if self.framed else map(record, self.records))


def case(
    rule: int,
    title: str,
    *records: bytes,
    result: int | type[RpcError],
    framed: bool = False,
    closes: bool = False,
    strict: bool = False,
    **details: int,
) -> Case:
    return Case(rule, title, records, result, details, framed, closes, strict)


UNKNOWN_XID = 0x0BADCAFE
"""An xid that no call uses."""

REPLY_8 = accepted(SUCCESS, words(8))

STRAY_REPLY = accepted(SUCCESS, words(9), xid=UNKNOWN_XID)

CASES = (
    case(4, "a result cut short", accepted(SUCCESS, b"\0\0"), result=BadResultError),
    case(10, "extra bytes after the result", REPLY_8 + b"more", result=8),
    case(10, "extra bytes, strict", REPLY_8 + b"more", result=BadResultError, strict=True),
    case(11, "RPC_MISMATCH", denied(RPC_MISMATCH, 2, 2), result=RpcMismatchError, low=2, high=2),
    case(11, "connection closed instead", result=ConnectionLostError, closes=True),
    case(13, "PROG_UNAVAIL", accepted(PROG_UNAVAIL), result=ProgramUnavailableError),
    case(13, "PROG_MISMATCH", accepted(PROG_MISMATCH, words(2, 5)), result=ProgramMismatchError,
         low=2, high=5),
    case(13, "PROC_UNAVAIL", accepted(PROC_UNAVAIL), result=ProcedureUnavailableError),
    case(15, "AUTH_ERROR", denied(AUTH_ERROR, TOOWEAK), result=AuthError, stat=TOOWEAK),
    case(15, "a new auth_stat", denied(AUTH_ERROR, 99), result=AuthError, stat=99),
    case(17, "plain success", REPLY_8, result=8),
    case(17, "the caller's own AUTH_SYS as verifier",
         accepted(SUCCESS, words(8), verifier=auth(1, sys_body())), result=8),
    case(17, "AUTH_SHORT as verifier", accepted(SUCCESS, words(8), verifier=auth(2, b"abc")),
         result=8),
    case(17, "a verifier of 400 bytes", accepted(SUCCESS, words(8), verifier=auth(9, bytes(400))),
         result=8),
    case(17, "a verifier of 401 bytes", accepted(SUCCESS, words(8), verifier=auth(0, bytes(401))),
         result=BadReplyError),
    case(17, "an error with a verifier", accepted(PROC_UNAVAIL, verifier=auth(1, sys_body())),
         result=ProcedureUnavailableError),
    case(18, "GARBAGE_ARGS", accepted(GARBAGE_ARGS), result=GarbageArgumentsError),
    case(18, "SYSTEM_ERR", accepted(SYSTEM_ERR), result=RemoteSystemError),
    case(18, "a body after GARBAGE_ARGS", accepted(GARBAGE_ARGS, words(8)),
         result=GarbageArgumentsError),
    case(18, "an invalid accept_stat", accepted(6, words(8)), result=BadReplyError),
    case(18, "an invalid reply_stat", words(XID, 1, 2, 0, 0, 0, 8), result=BadReplyError),
    case(18, "an invalid reject_stat", denied(2, 0), result=BadReplyError),
    case(18, "nothing after the message type", words(XID, 1), result=BadReplyError),
    case(18, "no accept_stat", words(XID, 1, 0, 0, 0), result=BadReplyError),
    case(18, "PROG_MISMATCH cut short", accepted(PROG_MISMATCH, words(2)), result=BadReplyError),
    case(20, "a reply with an unknown xid before", STRAY_REPLY, REPLY_8, result=8),
    case(20, "an error with an unknown xid before", accepted(PROC_UNAVAIL, xid=UNKNOWN_XID),
         REPLY_8, result=8),
    case(20, "the reply twice", REPLY_8, REPLY_8, result=8),
    case(21, "a call before", call(PROGRAM, 1, ADD, words(5, 3)), REPLY_8, result=8),
    case(21, "neither call nor reply", words(XID, 2, 0, 0, 0, 0, 9), REPLY_8, result=8),
    case(21, "records too short to be messages", b"", b"\1", words(XID), REPLY_8, result=8),
    case(23, "two fragments", fragment(REPLY_8[:5]) + fragment(REPLY_8[5:], last=True), result=8,
         framed=True),
    case(
        23,
        "fragments of one byte",
        fragment(REPLY_8[:4]),  # the four bytes of the xid must arrive in one fragment
        *(fragment(REPLY_8[offset : offset + 1], last=offset == 27) for offset in range(4, 28)),
        result=8,
        framed=True,
    ),
    case(23, "empty fragments",
         words(0, 0) + fragment(REPLY_8) + words(0) + fragment(b"", last=True), result=8,
         framed=True),
    case(23, "a record too large", words(0x80000000 | MAX_RECORD + 1), result=ReplyTooLargeError,
         framed=True, closes=True),
    case(
        23,
        "fragments too large in total",
        words(MAX_RECORD - 4) + bytes(MAX_RECORD - 4) + words(0x80000005),
        result=ReplyTooLargeError,
        framed=True,
        closes=True,
    ),
    case(25, "two records in one", STRAY_REPLY, REPLY_8, STRAY_REPLY, result=8),
)  # fmt: skip
