"""Every client over streams: large messages, and connections that hang, end or fail."""

import asyncio
import itertools
import logging
import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from rpcgen_py import connect, connect_async
from rpcgen_py.errors import RemoteSystemError, XdrError
from rpcgen_py.runtime.errors import (
    ConnectError,
    ConnectionLostError,
    NotSentError,
    ReplyError,
    ReplyTimeout,
    ReplyTooLargeError,
    RpcError,
)
from rpcgen_py.runtime.transport.client.blocking import link
from rpcgen_py.runtime.wire.address import parse_address
from tests.rpcgen_py.conftest import CompileText
from tests.rpcgen_py.runtime.transport import closing_server
from tests.rpcgen_py.runtime.transport.closing_server import reply_to_call
from tests.rpcgen_py.runtime.transport.harness import (
    LOOPS,
    STEP_TIMEOUT,
    Connecting,
    Serving,
    fake_server,
    hosting,
    in_thread,
    invoke,
    listen_address,
    over_streams,
    raw_socket,
    receive_call,
    reset_at_close,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import BIG, ECHO, HOLD, SILENT, echo_of, request
from tests.rpcgen_py.runtime.wire.messages import SUCCESS, accepted, fragment, record, words

MIB = 1 << 20


@over_streams
@pytest.mark.parametrize("size", [0, 1, 1000, 65500, 65536, 3 * MIB])
def test_calls(connect: Connecting, transport: str, size: int, tmp_path: Path) -> None:
    data = bytes(range(256)) * (size // 256) + bytes(size % 256)
    with (
        serving(listen_address(transport, tmp_path)) as (_, _, address),
        connect(address) as client,
    ):
        for _ in range(3):
            assert invoke(client, ECHO, data) == data


def test_large_calls_and_replies_cause_no_deadlock(connect: Connecting) -> None:
    """Send many large calls at once. Both sides must read while they are still sending."""
    with serving() as (_, _, address), connect(address) as client:
        calls = [client.submit(ECHO, bytes([n]) * 100_000) for n in range(200)]
        for n, call in enumerate(calls):
            assert call.result() == bytes([n]) * 100_000


def test_replies_to_one_way_calls_are_read(connect: Connecting) -> None:
    with serving() as (_, service, address), connect(address) as client:
        for _ in range(300):
            client.send(BIG, b"100000")
        assert invoke(client, ECHO, b"x") == b"x"
        assert len(service.seen) == 301


def test_rest_of_a_record_is_not_taken_for_a_reply() -> None:
    """The client reads the beginning of a record after 64 one-way calls."""
    has_begun = threading.Event()

    def echo(xid: int, data: bytes) -> bytes:
        return record(accepted(SUCCESS, words(len(data)) + data, xid=xid))

    def serve(peer: socket.socket) -> None:
        rest = echo(0, b"fake")
        peer.sendall(record(accepted(SUCCESS, rest, xid=0)).removesuffix(rest))
        has_begun.set()
        *_, last_call = (receive_call(peer) for _ in range(65))
        xid = int.from_bytes(last_call[:4])
        peer.sendall(echo(xid, b"fake"))
        time.sleep(0.05)  # so that the client receives them separately
        peer.sendall(echo(xid, b"real"))

    with fake_server(serve) as address, connect(address) as client:
        assert has_begun.wait(30)
        for _ in range(64):
            client.send(SILENT, b"")
        assert invoke(client, ECHO, b"real") == b"real"


@pytest.mark.parametrize("size", [0, MIB // 10])
def test_close_sends_one_way_calls(connect: Connecting, size: int) -> None:
    with serving() as (_, service, address):
        with connect(address) as client:
            for n in range(100):
                client.send(SILENT, bytes(size) + b"%d" % n)
        wait_until(lambda: len(service.seen) == 100)


def test_too_large_reply_ends_all_calls(connect: Connecting) -> None:
    with serving() as (_, service, address), connect(address, max_record=10_000) as client:
        service.defer_replies()
        held_call = client.submit(HOLD, b"")
        wait_until(lambda: service.held == 1)
        with pytest.raises(ReplyTooLargeError):
            invoke(client, BIG, b"20000")
        with pytest.raises(ReplyError):
            held_call.result()
        assert invoke(client, ECHO, b"anew") == b"anew"


# Connections that fail to open
@pytest.mark.parametrize(
    ("address", "reason", "server"),
    [
        ("tcp://127.0.0.1:1", "refused", "tcp://127.0.0.1:1"),
        ("unix:///nonexistent/socket", "No such file", "unix:///nonexistent/socket"),
        ("tcp://no-such-host.invalid:1", "could not be resolved", "no-such-host.invalid"),
    ],
)
def test_unreachable_server_is_named(
    connect: Connecting, address: str, reason: str, server: str
) -> None:
    with pytest.raises(ConnectError, match=reason) as excinfo, connect(address, timeout=5):
        pass
    assert excinfo.value.executed == "no"
    assert server in str(excinfo.value)


@pytest.mark.parametrize(
    ("data", "protocol", "sends_first"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n", "'HTTP'", False),
        (b"SSH-2.0-OpenSSH_9.2\r\n", "'SSH-'", True),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "HTTP/2", True),
        (bytes.fromhex("15030100020246"), "TLS", False),
    ],
)
def test_other_protocol_is_named(
    connect: Connecting, data: bytes, protocol: str, sends_first: bool
) -> None:
    def serve(sock: socket.socket) -> None:
        if not sends_first:
            receive_call(sock)
        sock.sendall(data)

    message = f"the server sent {protocol} instead of RPC messages"
    with (
        fake_server(serve) as address,
        pytest.raises(RpcError, match=message),
        connect(address) as client,
    ):
        invoke(client, ECHO)


@pytest.mark.parametrize("text", ["tcp://host", "http://host:1", "unix://relative", ""])
def test_invalid_address_is_a_value_error(connect: Connecting, text: str) -> None:
    with pytest.raises(ValueError, match=re.escape(repr(text))), connect(text):
        pass


def test_failed_connect_leaves_no_socket(connect: Connecting) -> None:
    def count_descriptors() -> int:
        return len(list(Path("/proc/self/fd").iterdir()))

    before = count_descriptors()
    for address in ("tcp://localhost:1", "udp://no-such-host.invalid:1", "unix:///nonexistent"):
        with pytest.raises(ConnectError), connect(address):
            pass
    assert count_descriptors() == before


# Slow servers
@pytest.mark.parametrize("offset", [0, 10, 30], ids=["the mark", "the header", "the result"])
def test_slow_reply_does_not_extend_timeout(connect: Connecting, offset: int) -> None:
    def send_slowly(sock: socket.socket) -> None:
        reply = echo_of(receive_call(sock))
        sock.sendall(reply[:offset])
        for byte in reply[offset : offset + 20]:
            time.sleep(0.15)
            sock.sendall(bytes([byte]))

    with fake_server(send_slowly) as address, connect(address) as client:
        start_time = time.monotonic()
        with pytest.raises(ReplyTimeout):
            invoke(client, ECHO, bytes(100), timeout=0.2)
        assert time.monotonic() - start_time < 2  # sending all bytes would take 3 s


def test_calls_have_separate_timeouts(connect: Connecting) -> None:
    with serving() as (_, service, address), connect(address, timeout=0.05) as client:
        service.defer_replies()
        with pytest.raises(ReplyTimeout):
            invoke(client, HOLD)
        future = in_thread(lambda: invoke(client, HOLD, timeout=20))
        wait_until(lambda: len(service.futures) == 2)
        time.sleep(0.1)
        service.futures[1].set_result(b"x")
        assert future.result() == b"x"


# Lost connections
def test_lost_connection_ends_all_calls(connect: Connecting) -> None:
    connections = []

    def hang_up_once(sock: socket.socket) -> None:
        connections.append(sock)
        calls = [receive_call(sock) for _ in range(3)]
        if len(connections) > 1:
            for call in calls:
                sock.sendall(echo_of(call))
        else:
            sock.close()

    with fake_server(hang_up_once) as address, connect(address) as client:
        for call in [client.submit(ECHO, b"%d" % n) for n in range(3)]:
            for _ in range(2):
                with pytest.raises(ConnectionLostError) as excinfo:
                    call.result()
                assert excinfo.value.executed == "unknown"
        next_calls = [client.submit(ECHO, b"again") for _ in range(3)]
        assert [call.result() for call in next_calls] == [b"again"] * 3
    assert len(connections) == 2


@pytest.mark.parametrize("wait", [0.0, 0.1])
def test_closed_idle_connection_is_replaced(connect: Connecting, wait: float) -> None:
    """Close an idle connection. The client must notice before it sends the next call."""
    calls = []

    def serve_one(sock: socket.socket) -> None:
        calls.append(call := receive_call(sock))
        sock.sendall(echo_of(call))
        sock.close()

    with fake_server(serve_one) as address, connect(address) as client:
        for n in range(3):
            assert invoke(client, ECHO, b"%d" % n) == b"%d" % n
            time.sleep(0.05 + wait)
    assert len(calls) == 3


def test_broken_connection_is_replaced(connect: Connecting) -> None:
    def reply_and_break(sock: socket.socket) -> None:
        too_large_mark = words(0xFFFFFFFF)
        sock.sendall(echo_of(receive_call(sock)) + too_large_mark)

    with fake_server(reply_and_break) as address, connect(address) as client:
        assert invoke(client, ECHO, b"fine") == b"fine"
        assert invoke(client, ECHO, bytes(MIB)) == bytes(MIB)  # sent in one write


def test_partly_read_call_is_not_executed(connect: Connecting) -> None:
    def read_a_part(sock: socket.socket) -> None:
        sock.recv(65536)
        sock.shutdown(socket.SHUT_RDWR)
        sock.close()

    with fake_server(read_a_part) as address, connect(address) as client:
        for _ in range(3):
            with pytest.raises(NotSentError):
                invoke(client, ECHO, bytes(24 * MIB), timeout=5)


def test_number_of_reconnects_is_limited(connect: Connecting) -> None:
    descriptors = []

    def close_all(listener: socket.socket) -> None:
        with suppress(OSError):  # at the end of the test
            while True:
                with listener.accept()[0] as sock:
                    descriptors.append(sock.fileno())

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server_future = in_thread(lambda: close_all(listener))
        for _ in range(20):
            with (
                pytest.raises((NotSentError, ConnectionLostError)),
                connect(f"tcp://127.0.0.1:{listener.getsockname()[1]}") as client,
            ):
                invoke(client, ECHO, b"x")
        listener.shutdown(socket.SHUT_RDWR)
        server_future.result(20)
    # Each client makes at most 3 attempts each to connect, to send the call, and to retry it.
    assert len(descriptors) <= 20 * 9


# `head` is as long as the file attributes before the data in a READ reply of NFS 3.
SOURCE = """
typedef opaque bytes<>;
struct last   { unsigned int head[21]; opaque data<>; };
struct middle { unsigned int head[21]; opaque data<>; string name<>; int trailer; };
struct numbers { unsigned int head[21]; unsigned int list<>; };
program LARGE { version LARGE_1 {
    last LAST(void) = 1; middle MIDDLE(void) = 2; numbers NUMBERS(void) = 3;
    bytes ECHO(bytes) = 4; bytes ZEROS(int) = 5;
} = 1; } = 0x20000022;
"""


@pytest.fixture(scope="module")
def large(compile_text: CompileText) -> Any:
    return compile_text(SOURCE)


def expected_results(module: Any) -> dict[str, Any]:
    """Return a result for each kind of reply."""
    head, data = tuple(range(21)), bytes(range(256)) * 1200
    return {
        "last": module.last(head, data),
        "middle": module.middle(head, data + b"odd", "name", 7),
        "numbers": module.numbers(head, tuple(range(90_000))),
        "small": module.last(head, b"small"),
    }


PROCEDURES = {"last": "LAST", "middle": "MIDDLE", "numbers": "NUMBERS", "small": "LAST"}
"""The procedure that returns each kind of reply."""


@pytest.mark.parametrize("size", [1 << 30, 100_000, 5000], ids=["whole", "large", "small"])
@pytest.mark.parametrize("blocking", [True, False], ids=["blocking", "asyncio"])
def test_large_replies(large: Any, size: int, blocking: bool) -> None:
    """Receive replies in fragments of `size` bytes, alternating between the kinds of reply."""
    expected = expected_results(large)
    order = [
        "last", "last", "middle", "middle", "numbers", "numbers", "last",
        "small", "last", "small", "small", "numbers", "last",
    ]  # fmt: skip

    def serve(sock: Any) -> None:
        for kind in order:
            xid = int.from_bytes(receive_call(sock)[:4])
            reply = accepted(SUCCESS, expected[kind].to_xdr(), xid=xid)
            offsets = [*range(0, len(reply), size), len(reply)]
            for start, end in itertools.pairwise(offsets):
                sock.sendall(fragment(reply[start:end], last=end == len(reply)))

    async def call_all(address: str) -> list[Any]:
        async with large.LARGE_1AsyncClient(await connect_async(address)) as client:
            return [await getattr(client, PROCEDURES[kind])() for kind in order]

    with fake_server(serve) as address:
        if blocking:
            with large.LARGE_1Client(connect(address)) as client:
                results = [getattr(client, PROCEDURES[kind])() for kind in order]
        else:
            results = asyncio.run(call_all(address))
    assert results == [expected[kind] for kind in order]


LARGE_LENGTH = 17 << 20
"""A length in bytes that exceeds the default limit of 16 MiB."""


def new_handler(module: Any, kind: str) -> Any:
    """Return a handler with synchronous methods, which both kinds of server accept."""
    base = module.LARGE_1Server if kind == "threads" else module.LARGE_1AsyncServer
    methods = {"ECHO": lambda _, arg, __: arg, "ZEROS": lambda _, arg, __: bytes(arg)}
    return type("Handler", (base,), methods)()


@pytest.mark.parametrize("kind", ["threads", "asyncio"])
def test_max_length_allows_larger_messages(large: Any, kind: str) -> None:
    data = bytes(LARGE_LENGTH)

    async def echo_async(address: Any) -> bytes:
        connection = await connect_async(address, max_length=LARGE_LENGTH)
        async with large.LARGE_1AsyncClient(connection) as client:
            return await client.ECHO(data)

    with hosting(new_handler(large, kind), kind=kind, max_length=LARGE_LENGTH) as address:
        with large.LARGE_1Client(connect(address, max_length=LARGE_LENGTH)) as client:
            assert client.ECHO(data) == data
        assert asyncio.run(echo_async(address)) == data


@pytest.mark.logs_traceback("XdrError")
def test_errors_mention_max_length(large: Any, caplog: pytest.LogCaptureFixture) -> None:
    for server_limit in (LARGE_LENGTH, 1 << 24):
        with (
            hosting(new_handler(large, "threads"), max_length=server_limit) as address,
            large.LARGE_1Client(connect(address)) as client,
        ):
            with pytest.raises(XdrError, match="raise max_length"):
                client.ECHO(bytes(LARGE_LENGTH))
            if server_limit == LARGE_LENGTH:  # the server sends it, but the client rejects it
                with pytest.raises(ReplyTooLargeError, match="raise max_length"):
                    client.ZEROS(LARGE_LENGTH)
            else:
                with pytest.raises(RemoteSystemError):
                    client.ZEROS(LARGE_LENGTH)
                assert "raise max_length" in caplog.text


class CountingSocket(socket.socket):
    reads = 0

    def recv(self, *arguments: int) -> bytes:
        self.reads += 1
        return super().recv(*arguments)


def test_64_kib_reply_takes_few_reads() -> None:
    """Count the reads. The client reads the start of a reply, then the rest in one go."""
    message = bytes(1 << 16)
    with serving() as (_, _, address), CountingSocket() as sock:
        server_address = parse_address(address)
        sock.connect((server_address.host, server_address.port))
        with connect(sock=sock) as client:
            for _ in range(10):
                assert invoke(client, ECHO, message) == message
        assert sock.reads < 100


CALL_COUNT = 2000


@contextmanager
def run_closing_server(transport: str, directory: Path) -> Iterator[str]:
    """Run `closing_server`, and check at the end that it has replied to each call once."""
    arguments = [str(directory / "socket")] if transport == "unix" else []
    command = [sys.executable, closing_server.__file__, *arguments]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as server:
        assert server.stdout is not None
        try:
            yield server.stdout.readline().strip()
            reply_count, _ = server.communicate(timeout=20)
            assert int(reply_count) == CALL_COUNT
        finally:
            server.kill()


@pytest.mark.deep
@pytest.mark.parametrize("transport", ["tcp", "unix"])
def test_blocking_client_reconnects(transport: str, tmp_path: Path) -> None:
    with run_closing_server(transport, tmp_path) as address, connect(address) as client:
        for n in range(CALL_COUNT):
            assert invoke(client, ECHO, b"%d" % n) == b"%d" % n


@pytest.mark.deep
@pytest.mark.parametrize("transport", ["tcp", "unix"])
@pytest.mark.parametrize("loop", LOOPS)
async def test_asyncio_client_reconnects(loop: str, transport: str, tmp_path: Path) -> None:
    with run_closing_server(transport, tmp_path) as address:
        async with await connect_async(address) as client:
            for n in range(CALL_COUNT):
                assert await client.submit(ECHO, b"%d" % n) == b"%d" % n


ACK_DELAY = 0.1  # seconds to wait for a delayed TCP ACK


@contextmanager
def resetting_server(reply_count: int) -> Iterator[tuple[str, list[bytes]]]:
    """Run a server that resets each connection after `reply_count` replies.

    Yield its address, and the calls that it received but did not answer.
    """
    executed: list[bytes] = []

    def serve(listener: socket.socket) -> None:
        with suppress(OSError):  # at the end of the test
            while True:
                with listener.accept()[0] as sock:
                    if all(reply_to_call(sock) for _ in range(reply_count)):
                        executed.append(sock.recv(65536))
                        # After a reply, the kernel delays the ACK for the next call.
                        time.sleep(ACK_DELAY if reply_count else 0)
                        reset_at_close(sock)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, args=(listener,))
        thread.start()
        try:
            yield f"tcp://127.0.0.1:{listener.getsockname()[1]}", executed
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


@pytest.mark.parametrize("reply_count", [0, 3])
def test_lost_call_is_not_retried(connect: Connecting, reply_count: int) -> None:
    with resetting_server(reply_count) as (address, executed), connect(address) as client:
        for _ in range(reply_count):
            invoke(client, ECHO, b"x")
        with pytest.raises(ConnectionLostError):
            invoke(client, ECHO, b"once")
    assert len(executed) == 1


def test_lost_blocking_call_has_the_reset_as_its_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link, "CHECK_AFTER", STEP_TIMEOUT)  # the fast path, on any machine
    with (
        resetting_server(0) as (address, _),
        connect(address) as client,
        pytest.raises(ConnectionLostError) as caught,
    ):
        invoke(client, ECHO, b"once")
    assert isinstance(caught.value.__cause__, ConnectionResetError)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        request(ECHO, b"x")[:20],
        request(HOLD, b"x"),
        request(BIG, b"10000000"),
        request(ECHO, b"x") * 5000,
    ],
    ids=["nothing", "half a call", "a long call", "a large reply", "many calls"],
)
def test_disconnect_is_logged_once(
    serving: Serving, data: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    with serving() as (_, _, address):
        with raw_socket(address) as sock:
            sock.sendall(data)
            time.sleep(0.05)
            reset_at_close(sock)
        wait_until(lambda: caplog.records)
    lines = [record for record in caplog.records if record.name.startswith("rpcgen_py")]
    assert [(line.levelname, line.exc_info) for line in lines] == [("INFO", None)]
    assert lines[0].getMessage().startswith("tcp 127.0.0.1:")
    assert "has disconnected: " in lines[0].getMessage()
