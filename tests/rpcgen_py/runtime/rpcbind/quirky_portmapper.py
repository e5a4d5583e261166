"""A portmapper that deviates from RFC 1833 in one chosen way."""

import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Literal

Quirk = Literal[
    "reports its version",
    "ignores the version",
    "returns a port for everything",
    "treats all calls as GETPORT",
    "closes after a reply",
    "closes without a reply",
    "sends no reply",
    "sends invalid replies",
]

REPLY, GETPORT, PROTOCOLS = 1, 3, {6: "tcp", 17: "udp"}

HEADER_SIZE = 40  # bytes before the arguments: six words, an empty credential and verifier

SUCCESS, PROG_MISMATCH, PROC_UNAVAIL = 0, 2, 3


def reply_to(call: bytes, quirk: Quirk, ports: dict[str, int]) -> bytes | None:
    """Return the reply to a call, or None if there is none."""
    xid, _, _, _, version, procedure = struct.unpack_from(">6I", call)
    if version != 2:
        match quirk:
            case "reports its version" | "closes after a reply":
                return struct.pack(">8I", xid, REPLY, 0, 0, 0, PROG_MISMATCH, 2, 2)
            case "returns a port for everything":
                return struct.pack(">7I", xid, REPLY, 0, 0, 0, SUCCESS, 2049)
            case "sends invalid replies":
                return struct.pack(">3I", xid, REPLY, 77)
            case "sends no reply" | "closes without a reply":
                return None
            case "ignores the version" | "treats all calls as GETPORT":
                pass
    has_mapping = len(call) >= HEADER_SIZE + 12  # the arguments of GETPORT
    if procedure == GETPORT or (quirk == "treats all calls as GETPORT" and has_mapping):
        (protocol,) = struct.unpack_from(">I", call, HEADER_SIZE + 8)
        port = ports.get(PROTOCOLS.get(protocol, ""), 0)
        return struct.pack(">7I", xid, REPLY, 0, 0, 0, SUCCESS, port)
    return struct.pack(">6I", xid, REPLY, 0, 0, 0, PROC_UNAVAIL)


@contextmanager
def quirky_portmapper(
    quirk: Quirk, over: str, ports: dict[str, int], host: str = "127.0.0.1"
) -> Iterator[None]:
    """Serve on port 111 over "tcp", "udp" or "both".

    If `host` is 0.0.0.0, a UDP reply may come from a different address than the call was sent to.
    """
    with ExitStack() as stack:
        if over != "udp":
            listener = stack.enter_context(socket.create_server((host, 111)))
            stack.enter_context(_run_thread(listener, lambda: _serve_tcp(listener, quirk, ports)))
        if over != "tcp":
            udp_socket = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
            udp_socket.bind((host, 111))
            stack.enter_context(
                _run_thread(udp_socket, lambda: _serve_udp(udp_socket, quirk, ports))
            )
        yield


@contextmanager
def _run_thread(sock: socket.socket, serve: Callable[[], None]) -> Iterator[None]:
    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield
    finally:
        with suppress(OSError):  # raises ENOTCONN for UDP, but still unblocks `recvfrom`
            sock.shutdown(socket.SHUT_RDWR)
        thread.join()


def _serve_udp(udp_socket: socket.socket, quirk: Quirk, ports: dict[str, int]) -> None:
    while True:
        call, caller = udp_socket.recvfrom(4096)
        if not caller or not call:
            return
        reply = reply_to(call, quirk, ports)
        if reply is not None:
            udp_socket.sendto(reply, caller)


def _serve_tcp(listener: socket.socket, quirk: Quirk, ports: dict[str, int]) -> None:
    peers = []  # kept open while the portmapper is silent
    while True:
        try:
            peer = listener.accept()[0]
        except OSError:
            break
        peers.append(peer)
        while mark := peer.recv(4, socket.MSG_WAITALL):
            size = int.from_bytes(mark) & 0x7FFFFFFF
            reply = reply_to(peer.recv(size, socket.MSG_WAITALL), quirk, ports)
            if reply is not None:
                peer.sendall((0x80000000 | len(reply)).to_bytes(4) + reply)
            if reply is None or quirk.startswith("closes"):
                break
        if quirk != "sends no reply":
            peer.close()
    for peer in peers:
        peer.close()
