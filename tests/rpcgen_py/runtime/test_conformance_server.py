"""Conformance of every server to docs/rpc/wire.md, however the byte stream is split."""

from __future__ import annotations

import contextlib
import select
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from rpcgen_py.runtime.address import Address
from rpcgen_py.runtime.context import Peer
from rpcgen_py.runtime.record_marking import RecordError, RecordParser
from rpcgen_py.runtime.server_core import Call, ServerConnection, ServerCore
from tests.machine import has
from tests.rpcgen_py.runtime.transport.harness import (
    SERVERS,
    TRANSPORTS,
    listen_address,
    new_server,
)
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
    Async1,
    Async2,
    Sync1,
    Sync2,
    policy,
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
    return call(PROGRAM, 1, ADD, args, **fields)  # type: ignore[arg-type]  # fields of `call`


def sys(**fields: object) -> bytes:
    return auth(1, sys_body(**fields))  # type: ignore[arg-type]  # fields of `sys_body`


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


@pytest.mark.slow
@every_case
def test_core_with_data_split_at_every_byte(case: Case) -> None:
    data = case.stream + NEXT_CALL
    for position in [0, *splits(len(data))]:
        stream = CoreStream(strict=case.strict)
        received = stream.feed(data[:position]) + stream.feed(data[position:])
        assert (received, stream.closed) == (expected_stream(case), case.closes), (
            f"split at {position}"
        )


@pytest.mark.slow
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


@pytest.mark.slow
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
