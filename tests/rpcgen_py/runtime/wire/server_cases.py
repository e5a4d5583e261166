"""Calls that test a server against the rules of docs/rpc/wire.md."""

from dataclasses import dataclass

from tests.rpcgen_py.runtime.wire.messages import (
    AUTH_ERROR,
    BADCRED,
    BADVERF,
    GARBAGE_ARGS,
    PROC_UNAVAIL,
    PROG_MISMATCH,
    PROG_UNAVAIL,
    REJECTEDCRED,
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
from tests.rpcgen_py.runtime.wire.service import (
    ADD,
    FAILING_SUM,
    MULTIPLY,
    PROGRAM,
    SUBTRACT,
    UNWANTED,
)

MAX_RECORD = 4096
"""The maximum record size of the servers under test, in bytes."""

MAX_FRAGMENTS = 65536
"""The maximum number of fragments in a record that our servers accept."""


@dataclass(frozen=True)
class Case:
    """Data to send, and the expected replies, if any.

    If `framed` is set, `data` already contains record marks and is not sent as a datagram. If
    `closes` is set, the server must close the connection. `strict` selects a server that rejects
    extra bytes after the arguments.
    """

    rule: int
    title: str
    data: bytes
    replies: tuple[bytes, ...]
    framed: bool = False
    closes: bool = False
    strict: bool = False

    @property
    def stream(self) -> bytes:
        """Return the data as it is sent over a stream."""
        return self.data if self.framed else record(self.data)


def case(rule: int, title: str, data: bytes, *replies: bytes, **flags: bool) -> Case:
    return Case(rule, title, data, replies, **flags)


SUM = words(5, 3)

EIGHT = accepted(SUCCESS, words(8))

VOID = accepted(SUCCESS)


def add(args: bytes = SUM, **fields: object) -> bytes:
    return call(PROGRAM, 1, ADD, args, **fields)


def sys(**fields: object) -> bytes:
    return auth(1, sys_body(**fields))


REJECTED_USER = sys(uid=UNWANTED)

TRUNCATED_SYS = auth(1, sys_body(gids=(1, 2, 3))[:-4])

MISMATCH = denied(RPC_MISMATCH, 2, 2)


def auth_error(stat: int) -> bytes:
    return denied(AUTH_ERROR, stat)


def fragments(message: bytes, *sizes: int) -> bytes:
    """Split a message into fragments of the given sizes, plus a last one with the remainder."""
    framed = b""
    for size in sizes:
        framed += fragment(message[:size])
        message = message[size:]
    return framed + fragment(message, last=True)


CASES = (
    case(4, "arguments cut short", add(words(5)), accepted(GARBAGE_ARGS)),
    case(4, "no arguments", add(b""), accepted(GARBAGE_ARGS)),
    case(10, "extra bytes after the arguments", add(SUM + b"more"), EIGHT),
    case(10, "extra bytes, strict", add(SUM + b"more"), accepted(GARBAGE_ARGS), strict=True),
    case(10, "no extra bytes, strict", add(), EIGHT, strict=True),
    case(11, "RPC version 3", add(rpc=3), MISMATCH),
    case(11, "RPC version 0", add(rpc=0), MISMATCH),
    case(11, "RPC version 3 and nothing after it", words(XID, 0, 3), MISMATCH),
    case(12, "RPC version before credential", add(rpc=1, credential=TRUNCATED_SYS), MISMATCH),
    case(12, "credential before program", call(1, 1, 1, credential=TRUNCATED_SYS),
         auth_error(BADCRED)),
    case(12, "program before version", call(1, 99, 1), accepted(PROG_UNAVAIL)),
    case(12, "version before procedure", call(PROGRAM, 99, 99),
         accepted(PROG_MISMATCH, words(1, 2))),
    case(12, "procedure before policy", call(PROGRAM, 1, 99, credential=REJECTED_USER),
         accepted(PROC_UNAVAIL)),
    case(12, "policy before arguments", add(b"", credential=REJECTED_USER), auth_error(TOOWEAK)),
    case(12, "policy", add(credential=REJECTED_USER), auth_error(TOOWEAK)),
    case(13, "unknown program", call(PROGRAM + 1, 1, ADD, SUM), accepted(PROG_UNAVAIL)),
    case(13, "version above", call(PROGRAM, 3, ADD, SUM), accepted(PROG_MISMATCH, words(1, 2))),
    case(13, "version below", call(PROGRAM, 0, ADD, SUM), accepted(PROG_MISMATCH, words(1, 2))),
    case(13, "unknown procedure", call(PROGRAM, 1, 99, SUM), accepted(PROC_UNAVAIL)),
    case(13, "declared, not implemented", call(PROGRAM, 1, SUBTRACT, SUM), accepted(PROC_UNAVAIL)),
    case(14, "procedure 0", call(PROGRAM, 1, 0), VOID),
    case(14, "procedure 0 of another version", call(PROGRAM, 2, 0), VOID),
    case(14, "procedure 0, rejected user", call(PROGRAM, 1, 0, credential=REJECTED_USER), VOID),
    case(14, "procedure 0, unknown flavor", call(PROGRAM, 1, 0, credential=auth(42)),
         auth_error(REJECTEDCRED)),
    case(14, "procedure 0, credential cut short", call(PROGRAM, 1, 0, credential=TRUNCATED_SYS),
         auth_error(BADCRED)),
    case(15, "unknown flavor", add(credential=auth(42, b"what?")), auth_error(REJECTEDCRED)),
    case(15, "unknown AUTH_SHORT", add(credential=auth(2, b"abcd")), auth_error(REJECTEDCRED)),
    case(15, "AUTH_SYS", add(credential=sys(gids=(4, 5))), EIGHT),
    case(15, "name of 255 bytes, 16 groups",
         add(credential=sys(name=b"n" * 255, gids=tuple(range(16)))), EIGHT),
    case(15, "name of 256 bytes", add(credential=sys(name=b"n" * 256)), auth_error(BADCRED)),
    case(15, "17 groups", add(credential=sys(gids=tuple(range(17)))), auth_error(BADCRED)),
    case(15, "AUTH_SYS body cut short", add(credential=TRUNCATED_SYS), auth_error(BADCRED)),
    case(15, "AUTH_SYS body empty", add(credential=auth(1)), auth_error(BADCRED)),
    case(15, "name longer than the body", add(credential=auth(1, words(7, 200, 0, 0, 0))),
         auth_error(BADCRED)),
    case(16, "credential of 400 bytes", add(credential=auth(0, bytes(400))), EIGHT),
    case(16, "credential of 401 bytes", add(credential=auth(0, bytes(401))), auth_error(BADCRED)),
    case(16, "credential of 4 GiB", add(credential=words(0, 0xFFFFFFFF)), auth_error(BADCRED)),
    case(16, "credential past the end", call(PROGRAM, 1, ADD, credential=words(0, 40)),
         auth_error(BADCRED)),
    case(16, "no credential", words(XID, 0, 2, PROGRAM, 1, ADD), auth_error(BADCRED)),
    case(16, "verifier of 400 bytes", add(verifier=auth(0, bytes(400))), EIGHT),
    case(16, "verifier of 401 bytes", add(verifier=auth(0, bytes(401))), auth_error(BADVERF)),
    case(16, "no verifier", words(XID, 0, 2, PROGRAM, 1, ADD) + auth(), auth_error(BADVERF)),
    case(18, "GARBAGE_ARGS has no body", add(b"\0"), accepted(GARBAGE_ARGS)),
    case(18, "SYSTEM_ERR has no body", add(words(FAILING_SUM, 0)), accepted(SYSTEM_ERR)),
    case(19, "no reply", call(PROGRAM, 1, MULTIPLY, SUM)),
    case(19, "void reply", call(PROGRAM, 1, 0), VOID),
    case(21, "a reply at a server", EIGHT),
    case(21, "neither call nor reply", add(kind=2)),
    case(21, "nothing", b""),
    case(21, "half an xid", b"\x11\x22"),
    case(21, "only an xid", words(XID)),
    case(21, "a call without RPC version", words(XID, 0)),
    case(21, "a call without procedure", words(XID, 0, 2, PROGRAM, 1)),
    case(22, "a handler's exception", add(words(0, FAILING_SUM)), accepted(SYSTEM_ERR)),
    case(23, "two fragments", fragments(add(), 20), EIGHT, framed=True),
    case(23, "fragments of one byte", fragments(add(), *[1] * 47), EIGHT, framed=True),
    case(23, "empty fragments", fragments(add(), 0, 24, 0, 0, 24), EIGHT, framed=True),
    case(23, "an empty last fragment", fragments(add(), 48), EIGHT, framed=True),
    case(23, "a record as large as allowed", record(add().ljust(MAX_RECORD, b"\0")), EIGHT,
         framed=True),
    case(23, "a fragment too large", words(MAX_RECORD + 1), framed=True, closes=True),
    case(23, "a record too large", words(0x80000000 | MAX_RECORD + 1), framed=True, closes=True),
    case(23, "a record too large in small fragments",
         fragment(bytes(1024)) * (MAX_RECORD // 1024) + words(1), framed=True, closes=True),
    case(23, "too many empty fragments", words(0) * (MAX_FRAGMENTS + 1), framed=True, closes=True),
    case(25, "the same call twice", record(add()) * 2, EIGHT, EIGHT, framed=True),
)  # fmt: skip
