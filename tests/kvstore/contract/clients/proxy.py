"""A proxy in front of a node, which records one client's calls and makes the node fail for it.

Because the faults affect only that client, all clients can share a real cluster. The proxy never
invents a reply.
"""

import math
import socket
import struct
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from msgspec.structs import replace

from kvstore._generated import admin, kv
from rpcgen_py.runtime.wire.goaway import read_goaway

LAST_FRAGMENT = 1 << 31
CHUNK_SIZE = 1 << 16

PROCEDURES = {
    (version.program, procedure.number): procedure
    for version in (kv.KV_V1, admin.ADMIN_V1)
    for procedure in version.procedures
    if procedure.number
}

Loss = Literal["nothing", "call", "reply"]


@dataclass
class Call:
    """A call that has reached a proxy. Pings and probes for TLS have the name NULL."""

    name: str
    arguments: Any
    arrival_time: float = field(default_factory=time.monotonic)
    is_answered: bool = False

    @property
    def header(self) -> kv.kv_request_header:
        header: kv.kv_request_header = self.arguments.header
        return header

    @property
    def is_long_poll(self) -> bool:
        return self.name == "KV_WATCH" and not self.arguments.flags & kv.KV_WATCH_NO_WAIT


class Interception(NamedTuple):
    matches: Callable[[Call], bool]
    action: Callable[[], object]
    loss: Loss
    done: threading.Event


class Proxy:
    """A proxy at `address` for the node at `target`. Both are HOST:PORT, or the first unix://PATH.

    `aliases` maps the addresses that nodes name in their replies to others of the same length.
    """

    def __init__(self, address: str, target: str, aliases: dict[str, str]) -> None:
        self.address, self.target = address, target
        self.calls: list[Call] = []
        self.page_size = 0
        """If set, the most items or events that the node puts into a reply."""
        self.delays: dict[str, float] = {}
        """The seconds by which calls of a procedure are late."""
        self.bytes_per_second = math.inf
        """The rate at which the proxy takes calls from the client."""
        self._aliases = aliases
        self._interceptions: list[Interception] = []
        self._is_hung = False
        self._listener: socket.socket | None = None
        self._clients: set[socket.socket] = set()
        self.start()

    def received(self, name: str) -> list[Call]:
        return [call for call in self.calls if call.name == name]

    def start(self) -> None:
        """Accept connections, after `stop` or `hang`."""
        self.stop()
        self._is_hung = False
        if self.address.startswith("unix://"):
            path = self.address.removeprefix("unix://")
            self._listener = socket.create_server(path, family=socket.AF_UNIX)
        else:
            self._listener = socket.create_server(_split(self.address))
            # What the proxy has not read must stay with the client, as it does on a slow link.
            self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, CHUNK_SIZE)
        threading.Thread(target=self._accept, args=(self._listener,), daemon=True).start()

    def stop(self) -> None:
        """Close the connections and refuse new ones, like a node that was killed."""
        listener, self._listener = self._listener, None
        if listener is not None:
            _shut_down(listener)
            listener.close()
        self.disconnect()

    def hang(self) -> None:
        """Accept connections, but pass nothing on, like a node that was paused."""
        self._is_hung = True

    def disconnect(self) -> None:
        for client in [*self._clients]:
            _shut_down(client)

    def lead_to(self, target: str) -> None:
        """Let another node take over this address."""
        self.target = target
        self.disconnect()

    def intercept(
        self,
        procedure: str | Callable[[Call], bool],
        action: Callable[[], object] = lambda: None,
        *,
        lose: Loss = "nothing",
    ) -> threading.Event:
        """Run `action` at the next call of a procedure. Return an event that is set afterwards.

        The action precedes the call's execution, or follows it if the reply is to be lost. A loss
        closes the connection, unless the action has made the proxy hang.
        """
        matches = procedure if callable(procedure) else lambda call: call.name == procedure
        interception = Interception(matches, action, lose, threading.Event())
        self._interceptions.append(interception)
        return interception.done

    def _accept(self, listener: socket.socket) -> None:
        with suppress(OSError):  # the listener was closed
            while True:
                client = listener.accept()[0]
                self._clients.add(client)
                if listener is not self._listener:  # `stop` has missed it
                    _shut_down(client)
                threading.Thread(target=self._forward_calls, args=(client,), daemon=True).start()

    def _forward_calls(self, client: socket.socket) -> None:
        pending: dict[bytes, tuple[Call, Interception | None]] = {}
        with client, suppress(OSError), socket.create_connection(_split(self.target)) as node:
            replies = threading.Thread(
                target=self._forward_replies, args=(node, client, pending), daemon=True
            )
            replies.start()
            with suppress(OSError):
                while message := _receive(client, self.bytes_per_second):
                    call, shortened = self._record(message)
                    interception = self._take_interception(call)
                    pending[message[:4]] = call, interception
                    if interception and interception.loss != "reply" and self._loses(interception):
                        break
                    if delay := self.delays.get(call.name):  # pings overtake it, as on a slow disk
                        threading.Timer(delay, _send_if_open, (node, shortened)).start()
                    elif not self._is_hung:
                        _send(node, shortened)
            _shut_down(node)
            replies.join()
        self._clients.discard(client)

    def _forward_replies(
        self,
        node: socket.socket,
        client: socket.socket,
        pending: dict[bytes, tuple[Call, Interception | None]],
    ) -> None:
        with suppress(OSError):
            while message := _receive(node):
                if read_goaway(message, 0, len(message)):  # it may be wrong if calls were delayed
                    continue
                call, interception = pending[message[:4]]  # all pings may have the same xid
                if interception and interception.loss == "reply" and self._loses(interception):
                    break
                for address, alias in [*self._aliases.items()]:
                    assert len(address) == len(alias)
                    message = message.replace(address.encode(), alias.encode())
                if not self._is_hung:
                    _send(client, message)
                    call.is_answered = True
        _shut_down(client)

    def _record(self, message: bytes) -> tuple[Call, bytes]:
        """Record a call. Return it with its message, which asks for at most `page_size` items."""
        program, _, number = struct.unpack_from(">3I", message, 12)
        call = Call("NULL", None)
        if procedure := PROCEDURES.get((program, number)):
            start = 24
            for _ in ("credential", "verifier"):
                start += 8 + (int.from_bytes(message[start + 4 : start + 8]) + 3) // 4 * 4
            (arguments,), _ = procedure.unpack_args(message, start, len(message), 0)
            call = Call(procedure.name, arguments)
            if self.page_size and call.name == "KV_WATCH":
                arguments = replace(arguments, limit=self.page_size)
            elif self.page_size and call.name == "KV_RANGE":
                arguments = replace(arguments, range=replace(arguments.range, limit=self.page_size))
            message = message[:start] + procedure.pack_args(arguments)
        self.calls.append(call)
        return call, message

    def _take_interception(self, call: Call) -> Interception | None:
        for interception in self._interceptions:
            if interception.matches(call):
                self._interceptions.remove(interception)
                return interception
        return None

    def _loses(self, interception: Interception) -> bool:
        """Run an interception's action, and return whether to close the connection."""
        interception.action()
        interception.done.set()
        return interception.loss != "nothing" and not self._is_hung


def _split(address: str) -> tuple[str, int]:
    host, _, port = address.replace("localhost", "127.0.0.1").rpartition(":")
    return host, int(port)


def _shut_down(sock: socket.socket) -> None:
    with suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)


def _send(sock: socket.socket, message: bytes) -> None:
    sock.sendall((LAST_FRAGMENT + len(message)).to_bytes(4) + message)


def _send_if_open(sock: socket.socket, message: bytes) -> None:
    with suppress(OSError):
        _send(sock, message)


def _receive(sock: socket.socket, bytes_per_second: float = math.inf) -> bytes:
    """Return the next message, or b"" if the connection ends before it does."""
    message = bytearray()
    while len(mark := sock.recv(4, socket.MSG_WAITALL)) == 4:
        is_last, size = divmod(int.from_bytes(mark), LAST_FRAGMENT)
        while size:
            if not (chunk := sock.recv(min(size, CHUNK_SIZE))):
                return b""
            message += chunk
            size -= len(chunk)
            time.sleep(len(chunk) / bytes_per_second)
        if is_last:
            return bytes(message)
    return b""
