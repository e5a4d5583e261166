"""Conformance of every client to docs/rpc/wire.md, however the byte stream is split."""

from __future__ import annotations

import itertools
import socket
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

import pytest

from rpcgen_py.runtime.auth.flavor import AuthNone
from rpcgen_py.runtime.client_core import ClientCore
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
from rpcgen_py.runtime.precomputed_headers import is_reply
from rpcgen_py.runtime.record_marking import RecordError, RecordParser
from sunrpc_calc._generated.calc import CALC_V1
from tests.rpcgen_py.runtime.transport.harness import Connecting, fake_server, receive_call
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

pytestmark = pytest.mark.core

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

ADD_PROCEDURE = CALC_V1.ADD

ARGUMENTS = words(5, 3)

every_case = pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.rule}-{case.title}")

TRAILING_DATA = (b"", record(STRAY_REPLY), record(STRAY_REPLY)[:17])
"""Data that may follow a case: nothing, an unexpected reply, or a part of one."""


def check_result(case: Case, make_call: Callable[[], int]) -> None:
    """Make a call, and compare its result or error with the expected one."""
    if isinstance(case.expected, int):
        assert make_call() == case.expected
        return
    with pytest.raises(case.expected) as excinfo:
        make_call()
    assert type(excinfo.value) is case.expected
    assert {name: getattr(excinfo.value, name) for name in case.details} == dict(case.details)


def call_core(case: Case, pieces: list[bytes]) -> int:
    """Run a case directly against `ClientCore`, without a transport."""
    core = ClientCore(AuthNone(), first_xid=XID, strict=case.strict)
    pending = core.start_call(ADD_PROCEDURE, ARGUMENTS)
    pending.sent = True
    parser = RecordParser(MAX_RECORD)
    for piece in pieces:
        parser.feed(piece)
        try:
            while (message := parser.next_record()) is not None:
                core.receive(*message)
        except RecordError as error:
            core.disconnect(str(error), ReplyTooLargeError)
            break
    if case.closes:
        core.disconnect("the end", ConnectionLostError)
    assert pending.done
    assert not core.pending
    return pending.get_result()


@every_case
@pytest.mark.slow_repetitions
def test_core_with_data_split_at_every_byte(case: Case) -> None:
    for trailing_data in TRAILING_DATA:
        data = case.stream + trailing_data
        for position in range(max(1, len(data))):
            pieces = [data[:position], data[position:]]
            check_result(case, lambda: call_core(case, pieces))  # noqa: B023 (called immediately)


class Script:
    """A server that replies to each call with the next scripted data."""

    def __init__(self) -> None:
        self._replies: list[tuple[bytes, list[int]]] = []

    def reply(self, data: bytes, *cuts: int) -> None:
        """Reply to the next call with `data`, split at `cuts`. Empty data closes the connection."""
        self._replies.append((data, [0, *cuts, len(data)]))

    def serve(self, sock: socket.socket) -> None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while True:
            message = receive_call(sock)
            if is_reply(message, 0, len(message)):  # a case may send a call to the client
                continue
            data, cuts = self._replies.pop(0)
            if not data:
                sock.close()
                return
            data = data.replace(words(XID), message[:4])
            for start, end in itertools.pairwise(cuts):
                sock.sendall(data[start:end])
                if len(cuts) > 2:
                    time.sleep(0.0005)  # so that the client receives the pieces one by one


@pytest.mark.slow
@every_case
def test_streams_in_pieces(connect: Connecting, case: Case) -> None:
    """Send each case whole, split, and followed by other data. The next call must work, too."""
    stream = case.stream
    extended = stream + record(STRAY_REPLY)
    deliveries = [(stream,), (extended,), (extended, len(stream) + 17)]
    deliveries += [(stream, cut) for cut in range(1, len(stream), max(1, len(stream) // 50))]
    options = {"max_record": MAX_RECORD, "strict": case.strict, "timeout": 10}
    script = Script()
    with fake_server(script.serve) as address, connect(address, **options) as client:

        def add() -> int:
            return client.call(ADD_PROCEDURE, ARGUMENTS)

        for data, *cuts in deliveries if stream else [(b"",)]:
            script.reply(data, *cuts)
            check_result(case, add)
            script.reply(record(REPLY_8))
            assert add() == 8
