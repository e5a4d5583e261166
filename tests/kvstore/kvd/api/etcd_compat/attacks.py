"""Attacks on the HTTP port: input that is cheap to send, and would be expensive to serve.

An attack gets an `Attacker`, and leaves its connections open. The node may close them at any time.
"""

import select
import socket
import struct
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from enum import IntEnum
from typing import Any

import hpack

from kvstore.kvd._generated import etcd_pb2 as pb
from tests.kvstore.kvd.api.etcd_compat.grpc_calls import frame as grpc_frame
from tests.kvstore.kvd.api.etcd_compat.nodes import encode
from tests.support.environment.other_users import stranger_if_possible

LARGE_KEY = b"other/large"
"""A key with a value of 1 MB, in the attacker's prefix."""

SMALL_KEYS = 20_000
"""The number of keys under `other/small/`."""

END_STREAM, END_HEADERS = 1, 4
MAX_WINDOW = (1 << 31) - 1
FRAME_SIZE = 16384


class Kind(IntEnum):
    """The types of HTTP/2's frames."""

    DATA, HEADERS, PRIORITY, RESET, SETTINGS = range(5)
    PING, WINDOW_UPDATE, CONTINUATION = 6, 8, 9


def frame(kind: Kind, stream_id: int = 0, payload: bytes = b"", flags: int = 0) -> bytes:
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream_id.to_bytes(4) + payload


class Connection:
    """A connection that sends any bytes. It reads only while it sends, and throws that away."""

    def __init__(self, sock: socket.socket, token: str) -> None:
        self._socket = sock
        self._token = token
        self._encoder = hpack.Encoder()
        self.stream_id = -1

    def send(self, data: bytes) -> None:
        """Send until the node closes the connection, or has taken nothing for a while."""
        sock, unsent = self._socket, memoryview(data)
        poll = select.poll()
        poll.register(sock, select.POLLOUT | select.POLLIN)
        with suppress(ConnectionError):
            while unsent and (events := poll.poll(2000)):
                if events[0][1] & select.POLLIN and not sock.recv(1 << 20):
                    return
                if events[0][1] != select.POLLIN:
                    unsent = unsent[sock.send(unsent[: 1 << 16]) :]

    def post(self, path: str, body: bytes, length: str = "") -> None:
        """Send a request over HTTP/1.1."""
        length = length or f"Content-Length: {len(body)}"
        head = f"POST /v3/{path} HTTP/1.1\r\nHost: x\r\nAuthorization: {self._token}\r\n{length}"
        self.send(f"{head}\r\n\r\n".encode() + body)

    def head(self, path: str, *fields: tuple[str, str], method: str = "POST") -> bytes:
        """Return the headers of a new stream. A path without a slash is a call over gRPC."""
        self.stream_id += 2
        if not path.startswith("/"):
            path = f"/etcdserverpb.{path}"
            fields += ("content-type", "application/grpc"), ("token", self._token)
        start = (":method", method), (":scheme", "http"), (":authority", "x"), (":path", path)
        block = self._encoder.encode([*start, *fields], huffman=False)
        flags = END_HEADERS | (0 if method == "POST" else END_STREAM)
        return frame(Kind.HEADERS, self.stream_id, block, flags)

    def data(self, body: bytes, *, is_last: bool = True) -> bytes:
        """Return the frames with a part of the latest stream's body."""
        parts = [body[start : start + FRAME_SIZE] for start in range(0, len(body), FRAME_SIZE)]
        end = frame(Kind.DATA, self.stream_id, flags=END_STREAM) if is_last else b""
        return b"".join(frame(Kind.DATA, self.stream_id, part) for part in parts) + end

    def call(self, name: str, message: Any) -> bytes:
        return self.head(name) + self.data(grpc_frame(message))

    def upload(self, name: str, body: bytes, *, is_last: bool = True) -> None:
        """Send a long body, once the node has had time to open the window."""
        start, rest = body[: 3 * FRAME_SIZE], body[3 * FRAME_SIZE :]
        self.send(self.head(name) + self.data(start, is_last=False))
        # The ends of the headers of the frames that open the window, and that end the request.
        answers = [frame(kind, self.stream_id)[3:] for kind in (Kind.WINDOW_UPDATE, Kind.RESET)]
        self._socket.settimeout(0.3)  # `send` may have thrown the answer away
        with suppress(OSError):
            while (data := self._socket.recv(1 << 16)) and not any(map(data.count, answers)):
                pass
        self._socket.setblocking(False)
        self.send(self.data(rest, is_last=is_last))


class Attacker(ExitStack):
    """The connections of an attack. `token` is "", or gives all rights for the prefix `other/`."""

    def __init__(self, port: int, token: str) -> None:
        super().__init__()
        self._port = port
        self._token = token

    def connect(self) -> Connection:
        with stranger_if_possible():
            sock = self.enter_context(socket.socket())
        sock.connect(("127.0.0.1", self._port))
        sock.setblocking(False)
        return Connection(sock, self._token)

    def connect_http2(self, window: int = MAX_WINDOW) -> Connection:
        """Return a connection on which the node may send `window` bytes in each stream."""
        connection = self.connect()
        connection.send(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + frame(Kind.SETTINGS, payload=struct.pack(">HI", 4, window))
            + frame(Kind.WINDOW_UPDATE, payload=(1 << 30).to_bytes(4))
        )
        return connection

    def flood(
        self, count: int, frames: Callable[[Connection], Iterable[bytes]], window: int = MAX_WINDOW
    ) -> None:
        """Send frames on `count` connections."""
        for connection in [self.connect_http2(window) for _ in range(count)]:
            connection.send(b"".join(frames(connection)))


ATTACKS: list[Callable[[Attacker], None]] = []


def attack(function: Callable[[Attacker], None]) -> Callable[[Attacker], None]:
    ATTACKS.append(function)
    return function


# ---------------------------------------------------------------------- stalls


@attack
def long_json(attacker: Attacker) -> None:
    for body in (
        b'{"success":[%b{}]}' % (b"{}," * 1_900_000),
        b" " * 6_000_000 + b"{}",
        b'{"success":[{"request_txn":' * 5000,
    ):
        attacker.connect().post("kv/txn", body)
    login = encode({"name": "app", "password": "p" * 6_000_000})
    attacker.connect().post("auth/authenticate", login.encode())


@attack
def long_transactions(attacker: Attacker) -> None:
    nested = b"\x12\x02\x22\x00" * 1_000_000  # success { request_txn {} }
    for packed in nested, b"\x0a\x00" * 2_500_000:  # compare {}
        attacker.connect_http2().upload("KV/Txn", len(packed).to_bytes(5) + packed)


@attack
def pipelined_pages(attacker: Attacker) -> None:
    attacker.connect().send(b"HEAD /metrics HTTP/1.1\r\nHost: x\r\n\r\n" * 1700)
    attacker.flood(10, lambda c: (c.head("/metrics", method="HEAD") for _ in range(99)))


@attack
def tiny_chunks(attacker: Attacker) -> None:
    attacker.connect().post("kv/range", b"1\r\n \r\n" * 100_000, "Transfer-Encoding: chunked")


@attack
def repeated_headers(attacker: Attacker) -> None:
    fields = [("x", "v" * 3700)] * 17  # each is one byte after the first
    attacker.flood(25, lambda c: (c.head("/livez", *fields, method="GET") for _ in range(100)), 0)


@attack
def useless_frames(attacker: Attacker) -> None:
    table_sizes = b"\x20" * FRAME_SIZE
    for frames in (
        frame(Kind.HEADERS, 1, table_sizes) + frame(Kind.CONTINUATION, 1, table_sizes) * 62,
        frame(Kind.PING, payload=bytes(8)) * 30_000,
        b"".join(frame(Kind.PRIORITY, 2 * i + 1, bytes(5)) for i in range(30_000)),
    ):
        attacker.connect_http2().send(frames)
    attacker.flood(1, lambda c: [c.head("KV/Range"), frame(Kind.DATA, 1) * 30_000])
    attacker.flood(200, lambda _: [frame(Kind.SETTINGS) * 450])


@attack
def cancelled_puts(attacker: Attacker) -> None:
    def frames(c: Connection) -> Iterable[bytes]:
        for _ in range(2000):
            yield c.call("KV/Put", pb.PutRequest(key=b"other/k"))
            yield frame(Kind.RESET, c.stream_id, (8).to_bytes(4))

    attacker.flood(2, frames)


# ---------------------------------------------------------------------- memory


@attack
def unfinished_bodies(attacker: Attacker) -> None:
    for _ in range(36):
        attacker.connect_http2().upload("KV/Put", bytes(5 << 20), is_last=False)


@attack
def unread_transactions(attacker: Attacker) -> None:
    txn = pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=LARGE_KEY))] * 4)
    attacker.flood(20, lambda c: (c.call("KV/Txn", txn) for _ in range(30)), window=0)


@attack
def unread_watches(attacker: Attacker) -> None:
    request = pb.WatchCreateRequest(key=LARGE_KEY, start_revision=1)
    creations = grpc_frame(pb.WatchRequest(create_request=request)) * 200
    attacker.flood(4, lambda c: [c.head("Watch/Watch"), c.data(creations)], window=65535)


@attack
def sorted_ranges(attacker: Attacker) -> None:
    request = pb.RangeRequest(
        key=b"other/small/", range_end=b"other/small0", limit=1, sort_target="CREATE"
    )
    attacker.flood(1, lambda c: (c.call("KV/Range", request) for _ in range(40)))


@attack
def unread_ranges(attacker: Attacker) -> None:
    request = pb.RangeRequest(key=b"other/", range_end=b"other0")
    attacker.flood(4, lambda c: (c.call("KV/Range", request) for _ in range(64)), window=0)


# ---------------------------------------------------------------------- lockout


@attack
def many_connections(attacker: Attacker) -> None:
    attacker.flood(550, lambda c: [c.head("Watch/Watch")])
    attacker.flood(550, lambda c: [c.head("/livez", method="GET")], window=0)


@attack
def wrong_passwords(attacker: Attacker) -> None:
    for number in range(120):
        login = encode({"name": "app", "password": f"guess {number}"})
        attacker.connect().post("auth/authenticate", login.encode())
