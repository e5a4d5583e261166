"""Conformance of every server to docs/rpc/wire.md, however the byte stream is split."""

import contextlib
import select
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from rpcgen_py.runtime.programs.context import Peer
from rpcgen_py.runtime.protocol.server_core import Call, ServerConnection, ServerCore
from rpcgen_py.runtime.wire.address import Address
from rpcgen_py.runtime.wire.record_marking import RecordError, RecordParser
from tests.rpcgen_py.runtime.transport.harness import (
    SERVERS,
    TRANSPORTS,
    listen_address,
    new_server,
)
from tests.rpcgen_py.runtime.wire.messages import (
    SUCCESS,
    accepted,
    call,
    record,
)
from tests.rpcgen_py.runtime.wire.server_cases import (
    CASES,
    MAX_FRAGMENTS,
    MAX_RECORD,
    Case,
)
from tests.rpcgen_py.runtime.wire.service import (
    PROGRAM,
    Async1,
    Async2,
    Sync1,
    Sync2,
    policy,
)
from tests.support.plugins.machine import has

pytestmark = pytest.mark.logs_traceback("this sum fails on purpose")

NEXT_CALL = record(call(PROGRAM, 2, 0, xid=0x55667788))

NEXT_REPLY = record(accepted(SUCCESS, xid=0x55667788))
"""The reply to a call that follows each case.

It proves that the server sent no extra reply, and that the connection is still open.
"""

TIMEOUT = 60.0
"""Seconds after which a missing reply is an error."""

every_case = pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.rule}-{case.title}")


def expected_stream(case: Case) -> bytes:
    """Return the data that must come back over a stream, including the reply to the next call."""
    replies = b"".join(map(record, case.replies))
    return replies if case.closes else replies + NEXT_REPLY


def splits(size: int) -> list[int]:
    """Return the positions at which to split data: at every byte, or at about a hundred positions.

    Ten positions are enough for data that consists of thousands of identical fragments.
    """
    step = max(1, size // (100 if size < MAX_FRAGMENTS else 10))
    return list(range(1, size, step))


class CoreStream:
    """A server without any transport, used like a stream."""

    def __init__(self, *, strict: bool) -> None:
        self.core = ServerCore(policy=policy, strict=strict)
        self.core.add(Sync1())
        self.core.add(Sync2())
        self.connection = ServerConnection(Peer("tcp", "192.0.2.1", 1000))
        self.parser = RecordParser(MAX_RECORD)
        self.closed = False

    def feed(self, data: bytes) -> bytes:
        replies = b""
        self.parser.feed(data)
        try:
            while not self.closed and (message := self.parser.next_record()) is not None:
                replies += self.reply(*message) or b""
        except RecordError:
            self.closed = True
        return replies

    def reply(self, data: bytes, offset: int, end: int) -> bytes | None:
        call = self.core.accept(data, offset, end, self.connection)
        if not isinstance(call, Call):
            return call
        try:
            return call.reply(call.method(*call.args, call))
        except Exception as error:  # noqa: BLE001 (as a real server does)
            return call.fail(error)


@every_case
def test_core_with_data_split_at_every_byte(case: Case) -> None:
    data = case.stream + NEXT_CALL
    for position in [0, *splits(len(data))]:
        stream = CoreStream(strict=case.strict)
        received = stream.feed(data[:position]) + stream.feed(data[position:])
        assert (received, stream.closed) == (expected_stream(case), case.closes), (
            f"split at {position}"
        )


@every_case
def test_core_with_single_bytes(case: Case) -> None:
    stream = CoreStream(strict=case.strict)
    data = case.stream + NEXT_CALL
    received = b"".join(stream.feed(data[index : index + 1]) for index in range(len(data)))
    assert (received, stream.closed) == (expected_stream(case), case.closes)


Servers = dict[bool, dict[str, Address]]
"""The servers' addresses, by strictness and transport."""


@contextlib.contextmanager
def run_server(kind: str, directory: Path, *, strict: bool) -> Iterator[dict[str, Address]]:
    """Run one kind of server; yield its addresses by transport."""
    options = {"policy": policy, "max_connections": 2000, "max_record": MAX_RECORD}
    with new_server(kind, strict=strict, **options) as server:
        for handler in (Sync1, Sync2) if kind == "threads" else (Async1, Async2):
            server.add(handler())
        addresses = {
            transport: server.listen(listen_address(transport, directory))
            for transport in TRANSPORTS
            if has("::1") or not transport.endswith("6")
        }
        server.start()
        yield addresses


@pytest.fixture(scope="module", params=SERVERS)
def servers(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Servers]:
    """Run a strict and a lenient server of one kind."""
    new_directory = tmp_path_factory.mktemp
    with (
        run_server(request.param, new_directory("lenient"), strict=False) as lenient,
        run_server(request.param, new_directory("strict"), strict=True) as strict,
    ):
        yield {False: lenient, True: strict}


def connect(address: Address) -> socket.socket:
    if address.transport == "unix":
        sock = socket.socket(socket.AF_UNIX)
        sock.connect(address.path)
    else:
        sock = socket.create_connection((address.host, address.port))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.settimeout(TIMEOUT)
    return sock


def receive(sock: socket.socket, size: int) -> bytes:
    """Return `size` bytes, or fewer if the connection closes first."""
    received = b""
    with contextlib.suppress(ConnectionResetError):  # the server may close with unread data
        while len(received) < size and (data := sock.recv(size - len(received))):
            received += data
    return received


def is_closed(sock: socket.socket) -> bool:
    return receive(sock, 1) == b""


def send(sock: socket.socket, data: bytes) -> None:
    # A server that closes the connection need not read everything.
    with contextlib.suppress(BrokenPipeError, ConnectionResetError):
        sock.sendall(data)


@every_case
@pytest.mark.parametrize(
    "transport", ["tcp", pytest.param("tcp6", marks=pytest.mark.needs("::1")), "unix"]
)
def test_streams_with_whole_data(servers: Servers, transport: str, case: Case) -> None:
    with connect(servers[case.strict][transport]) as sock:
        send(sock, case.stream + NEXT_CALL)
        assert receive(sock, len(expected_stream(case))) == expected_stream(case)
        if case.closes:
            assert is_closed(sock)


@every_case
def test_streams_split_at_every_byte(servers: Servers, case: Case) -> None:
    """Test all splits at once: send all first parts, wait a moment, and then send the rest."""
    data = case.stream + NEXT_CALL
    with ExitStack() as stack:
        connections = [
            (stack.enter_context(connect(servers[case.strict]["unix"])), position)
            for position in splits(len(data))
        ]
        for sock, position in connections:
            send(sock, data[:position])
        time.sleep(0.01)
        for sock, position in connections:
            send(sock, data[position:])
        for sock, position in connections:
            assert receive(sock, len(expected_stream(case))) == expected_stream(case), (
                f"split at {position}"
            )
            if case.closes:
                assert is_closed(sock)


@pytest.mark.parametrize("transport", ["udp", pytest.param("udp6", marks=pytest.mark.needs("::1"))])
@pytest.mark.parametrize(
    "case",
    [case for case in CASES if not case.framed],
    ids=lambda case: f"{case.rule}-{case.title}",
)
def test_datagrams(servers: Servers, transport: str, case: Case) -> None:
    address = servers[case.strict][transport]
    family = socket.AF_INET6 if transport == "udp6" else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.connect((address.host, address.port))
        sock.settimeout(TIMEOUT)
        sock.send(case.data)
        replies = [sock.recv(65536) for _ in case.replies]
        sock.send(NEXT_CALL[4:])
        replies.append(sock.recv(65536))
        assert replies == [*case.replies, NEXT_REPLY[4:]]
        assert not select.select([sock], [], [], 0)[0]
