"""Pending calls, their xids and their results, checked against a simple model."""

import logging
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from msgspec.structs import replace

from rpcgen_py import connect, multiple_results
from rpcgen_py.errors import BadResultError, RemoteSystemError, XdrError
from rpcgen_py.runtime.auth.flavor import AuthNone
from rpcgen_py.runtime.errors import (
    ConnectionLostError,
    NotSentError,
    ReplyError,
    ReplyTimeout,
    RpcError,
)
from rpcgen_py.runtime.programs.program import null_procedure
from rpcgen_py.runtime.protocol.client_core import ClientCore, PendingCall
from rpcgen_py.runtime.wire.record_marking import SplitPoint, SplitRecord
from sunrpc_calc._generated.calc import (
    CALC_V1,
    CALC_V1Client,
    CALC_V1Server,
    operands,
)
from tests.rpcgen_py.runtime.transport.harness import hosting
from tests.rpcgen_py.runtime.wire.messages import (
    SUCCESS,
    accepted,
    call,
    record,
    words,
)

ADD = CALC_V1.procedures[0]
MAX_PENDING = 5


def receive_reply(core: ClientCore, xid: int, value: int) -> PendingCall[int] | None:
    data = accepted(SUCCESS, words(value), xid=xid)
    return core.receive(b"??" + data + b"??", 2, 2 + len(data))


class Calls(RuleBasedStateMachine):
    """Random steps that start, finish, time out, abandon and lose calls, as xids wrap around."""

    def __init__(self) -> None:
        super().__init__()
        self.core = ClientCore(AuthNone(), first_xid=0xFFFFFFFE, max_pending=MAX_PENDING)
        self.pending: dict[int, PendingCall[int]] = {}
        self.now = 0.0
        self.notified: list[PendingCall[int]] = []

    @rule(sent=st.booleans(), seconds=st.none() | st.integers(1, 5))
    def begin(self, sent: bool, seconds: int | None) -> None:
        deadline = None if seconds is None else self.now + seconds
        if len(self.pending) == MAX_PENDING:
            with pytest.raises(NotSentError):
                self.core.start_call(ADD, words(1, 2), deadline)
            return
        pending = self.core.start_call(ADD, words(1, 2), deadline)
        pending.sent = sent
        pending.notify = self.notified.append
        assert pending.xid not in self.pending
        assert pending.message == record(
            call(ADD.program, ADD.version, ADD.number, words(1, 2), xid=pending.xid)
        )
        self.pending[pending.xid] = pending

    @precondition(lambda self: self.pending)
    @rule(data=st.data(), value=st.integers(0, 9))
    def reply(self, data: st.DataObject, value: int) -> None:
        xid = data.draw(st.sampled_from(sorted(self.pending)))
        finished = receive_reply(self.core, xid, value)
        assert finished is self.pending.pop(xid)
        assert finished.get_result() == value
        assert self.notified.pop() is finished

    @rule(xid=st.integers(0, 0xFFFFFFFF))
    def reply_to_unknown_xid(self, xid: int) -> None:
        if xid not in self.pending:
            assert receive_reply(self.core, xid, 1) is None

    @rule(seconds=st.integers(0, 3))
    def time_passes(self, seconds: int) -> None:
        self.now += seconds
        late_xids = {
            xid
            for xid, pending in self.pending.items()
            if pending.deadline is not None and pending.deadline <= self.now
        }
        assert {expired.xid for expired in self.core.expire(self.now)} == late_xids
        for xid in late_xids:
            self.check_failed(self.pending.pop(xid), ReplyTimeout)

    @precondition(lambda self: self.pending)
    @rule(data=st.data())
    def forget(self, data: st.DataObject) -> None:
        forgotten = self.pending.pop(data.draw(st.sampled_from(sorted(self.pending))))
        self.core.forget(forgotten)
        assert not forgotten.done

    @rule()
    def disconnect(self) -> None:
        assert set(self.core.disconnect("gone")) == set(self.pending.values())
        while self.pending:
            _, lost_call = self.pending.popitem()
            self.check_failed(lost_call, ConnectionLostError)

    def check_failed(self, failed: PendingCall[int], error: type[ReplyError]) -> None:
        self.notified.remove(failed)
        with pytest.raises(error if failed.sent else NotSentError):
            failed.get_result()

    @invariant()
    def matches_model(self) -> None:
        assert self.core.pending == self.pending
        assert not self.notified
        deadlines = [call.deadline for call in self.pending.values() if call.deadline is not None]
        assert self.core.next_deadline() == min(deadlines, default=None)


TestCalls = Calls.TestCase


def test_xids_wrap_and_skip_pending_calls() -> None:
    core = ClientCore(AuthNone(), first_xid=0xFFFFFFFF)
    core.pending[0] = PendingCall(xid=0, procedure=ADD, message=b"", deadline=None)
    assert [core.start_call(ADD, words(1, 2)).xid for _ in range(3)] == [0xFFFFFFFF, 1, 2]


@pytest.mark.parametrize(
    ("sent_count", "is_last_unread", "executed"),
    [
        (4, False, ["unknown", "unknown", "unknown", "unknown"]),
        (4, True, ["unknown", "unknown", "unknown", "no"]),
        (3, True, ["unknown", "unknown", "no", "no"]),
    ],
)
def test_unread_call_was_not_executed(
    sent_count: int, is_last_unread: bool, executed: list[str]
) -> None:
    core = ClientCore(AuthNone(), first_xid=0xFFFFFFFE)
    calls = [core.start_call(ADD, words(1, 2)) for _ in range(4)]
    for pending in calls[:sent_count]:
        pending.sent = True
    core.disconnect("gone", is_last_unread=is_last_unread)
    errors = [pending.error for pending in calls if isinstance(pending.error, RpcError)]
    assert [error.executed for error in errors] == executed


@given(st.binary(max_size=80), st.integers(0, 8), st.integers(0, 80))
def test_random_records_raise_no_error(data: bytes, offset: int, size: int) -> None:
    core = ClientCore(AuthNone(), first_xid=0)
    calls = [core.start_call(ADD, words(1, 2)) for _ in range(3)]
    end = min(len(data), offset + size)
    finished = core.receive(data, min(offset, end), end)
    assert finished is None or (finished in calls and finished.done)
    core.is_sole_reply(data, 0)


ADD_MULTIPLE = CALC_V1.ADD.with_multiple_results()


class MultipleResults(CALC_V1Server):
    def ADD(self, arg: operands, context: Any) -> int:
        return multiple_results(range(arg.a, arg.b))  # type: ignore[no-any-return]  # stands in for the int

    def SUBTRACT(self, arg: operands, context: Any) -> int:
        return multiple_results(["no number"])  # type: ignore[no-any-return]  # as above


@pytest.mark.logs_traceback("XdrError")
def test_multiple_results_over_a_connection(caplog: pytest.LogCaptureFixture) -> None:
    with hosting(MultipleResults()) as address:
        with connect(address) as connection:
            assert connection.submit(ADD_MULTIPLE, operands(3, 7)).result() == (3, 4, 5, 6)
            assert connection.submit(ADD_MULTIPLE, operands(3, 3)).result() == ()
            with pytest.raises(RemoteSystemError):
                connection.submit(CALC_V1.SUBTRACT, operands(1, 1)).result()
            with caplog.at_level(logging.WARNING):
                assert CALC_V1Client(connection).ADD(operands(3, 7)) == 3
        with connect(address, strict=True) as connection:
            assert connection.submit(ADD_MULTIPLE, operands(3, 7)).result() == (3, 4, 5, 6)
            with pytest.raises(BadResultError):
                CALC_V1Client(connection).ADD(operands(3, 7))
    assert "ADD: ignored 12 bytes after the result" in caplog.text


def test_error_has_index_of_invalid_result() -> None:
    max_length = 99
    with pytest.raises(XdrError, match=r"^\[1\]: "):
        ADD_MULTIPLE.unpack_result(bytes(6), 0, 6, max_length)
    with pytest.raises(XdrError, match="size is zero"):
        null_procedure(1, 1).with_multiple_results().unpack_result(bytes(4), 0, 4, max_length)


def test_result_that_needs_whole_record_is_decoded_twice_only_once() -> None:
    records: list[type] = []

    def unpack(data: bytes, *where: int) -> Any:
        records.append(type(data))
        return ADD.unpack_result(data, *where)

    core, procedure = ClientCore(), replace(ADD, unpack_result=unpack, generated_decoder=unpack)
    for _ in range(2):
        assert core.unpack(procedure, SplitRecord(b"\0\0", b"\0\7", SplitPoint()), 0, 4) == 7
    assert records == [SplitRecord, bytes, bytes]


def test_handwritten_decoder_gets_whole_record() -> None:
    procedure = replace(ADD, unpack_result=lambda data, _start, end, _limit: (data, end))
    result = ClientCore().unpack(procedure, SplitRecord(b"0123", b"4567", SplitPoint()), 0, 8)
    assert (type(result), result) == (bytes, b"01234567")
