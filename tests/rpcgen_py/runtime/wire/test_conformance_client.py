"""Conformance of every client to docs/rpc/wire.md, however the byte stream is split."""

import itertools
import socket
import time
from collections.abc import Callable

import pytest

from rpcgen_py.runtime.auth.flavor import AuthNone
from rpcgen_py.runtime.errors import (
    ConnectionLostError,
    ReplyTooLargeError,
)
from rpcgen_py.runtime.protocol.client_core import ClientCore
from rpcgen_py.runtime.wire.precomputed_headers import is_reply
from rpcgen_py.runtime.wire.record_marking import RecordError, RecordParser
from sunrpc_calc._generated.calc import CALC_V1
from tests.rpcgen_py.runtime.transport.harness import Connecting, fake_server, receive_call
from tests.rpcgen_py.runtime.wire.client_cases import (
    CASES,
    MAX_RECORD,
    REPLY_8,
    STRAY_REPLY,
    Case,
)
from tests.rpcgen_py.runtime.wire.messages import (
    XID,
    record,
    words,
)

pytestmark = pytest.mark.core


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


@pytest.mark.core(False)
@every_case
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


@pytest.mark.core(False)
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
