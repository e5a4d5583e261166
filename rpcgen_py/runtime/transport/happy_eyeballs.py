"""Connecting to whichever address of a host responds first ("Happy Eyeballs", RFC 8305).

Packets to an address can be dropped silently, for example those to an IPv6 address if a
tunnel is broken. So if an address has not responded after `ATTEMPT_DELAY`, the client tries the
next one in parallel, and uses the first that responds.

Over TCP, the client connects to several addresses, but calls only one. Over UDP, it calls only
procedure 0 at several addresses, because the server could execute any other call once for each.
"""

from __future__ import annotations

import errno
import os
import socket
import time
from contextlib import ExitStack, closing, suppress
from itertools import zip_longest
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, cast

from rpcgen_py.runtime.errors import ConnectError
from rpcgen_py.runtime.transport.client_options import closing_on_error
from rpcgen_py.runtime.transport.connection import clamp_delay
from rpcgen_py.runtime.transport.sockets import (
    reason_of,
    reject_self_connection,
    reraise_signal_error,
    resolve,
    set_operation_timeout,
    set_up_stream,
)

if TYPE_CHECKING:
    from collections.abc import Callable
    from selectors import BaseSelector

    from rpcgen_py.runtime.address import Address
    from rpcgen_py.runtime.transport.client_options import AddrInfo, ClientSockets, SocketAddress

ATTEMPT_DELAY: Final = 0.25
"""Seconds until the next address is tried, as RFC 8305 §8 recommends."""

_BACKLOG_RETRY_DELAY: Final = 0.005
"""Seconds between attempts to connect to a Unix socket whose server is slow to accept."""

_RECEIVE_SIZE: Final = 65536
"""Size of one `recv`, larger than any datagram."""


def interleave_families(addrinfos: list[AddrInfo]) -> list[AddrInfo]:
    """Return a host's addresses alternating between IPv6 and IPv4, keeping the first one first."""
    families: dict[int, list[AddrInfo]] = {}
    for addrinfo in dict.fromkeys(addrinfos):
        family, _ = addrinfo
        families.setdefault(family, []).append(addrinfo)
    groups = zip_longest(*families.values())
    return [addrinfo for group in groups for addrinfo in group if addrinfo]


def connect_stream(address: Address, deadline: float, sockets: ClientSockets) -> socket.socket:
    """Return a connected socket in blocking mode, with Nagle's algorithm disabled.

    `deadline` is on `time.monotonic`'s clock. If the host has several addresses, use the first that
    responds (see `connect_first`). Raises `ConnectError` with the last error.
    """
    if (user_socket := sockets.take_user_socket()) is not None:
        user_socket.setblocking(True)
        set_up_stream(user_socket)
        return user_socket
    addrinfos = resolve(address, seconds=deadline - monotonic())
    try:
        if len(addrinfos) == 1:
            sock = _connect(*addrinfos[0], deadline, sockets)
        else:
            sock = connect_first(addrinfos, deadline, sockets)
    except OSError as error:
        reraise_signal_error(error)
        raise ConnectError(reason_of(error), server=address) from error
    sock.settimeout(None)
    set_up_stream(sock)
    return sock


def _connect(
    family: int, sockaddr: SocketAddress, deadline: float, sockets: ClientSockets
) -> socket.socket:
    for sock in sockets.candidates(family, socket.SOCK_STREAM):
        with closing_on_error(sock):
            while True:
                set_operation_timeout(sock, deadline - monotonic())
                try:
                    sock.connect(sockaddr)
                except (BlockingIOError, TimeoutError) as error:
                    if monotonic() >= deadline:
                        raise TimeoutError(errno.ETIMEDOUT, "timed out") from None
                    reraise_signal_error(error)
                    time.sleep(_BACKLOG_RETRY_DELAY)  # a Unix socket's backlog is full
                else:
                    reject_self_connection(sock)
                    return sock
    raise AssertionError("`candidates` never ends")


def connect_first(
    addrinfos: list[AddrInfo], deadline: float, sockets: ClientSockets
) -> socket.socket:
    """Return a TCP connection to the first address that accepts one, in non-blocking mode.

    If none does before `deadline`, raise the last error: an OSError, such as `ConnectError`.
    """
    from selectors import EVENT_WRITE, DefaultSelector

    untried = interleave_families(addrinfos)
    problem: Exception = OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
    next_attempt_at = monotonic()
    with DefaultSelector() as selector:
        try:
            while untried or selector.get_map():
                now = monotonic()
                if now >= deadline:
                    raise TimeoutError(errno.ETIMEDOUT, "timed out")
                try:
                    if untried and now >= next_attempt_at:
                        selector.register(_start_connecting(*untried.pop(0), sockets), EVENT_WRITE)
                        next_attempt_at = now + ATTEMPT_DELAY
                    wake_at = min(next_attempt_at, deadline) if untried else deadline
                    for key, _ in selector.select(clamp_delay(wake_at - now)):
                        selector.unregister(key.fileobj)
                        return _finish_connecting(cast("socket.socket", key.fileobj))
                except OSError as error:
                    if not isinstance(error, ConnectError):
                        reraise_signal_error(error)
                    problem = error
                    next_attempt_at = now  # try the next address at once
            raise problem
        finally:
            for key in list(selector.get_map().values()):
                cast("socket.socket", key.fileobj).close()


def _start_connecting(
    family: int, sockaddr: SocketAddress, sockets: ClientSockets
) -> socket.socket:
    """Start to connect a socket. Raises OSError, and `ConnectError` if there is no source port."""
    for sock in sockets.candidates(family, socket.SOCK_STREAM):
        with closing_on_error(sock):
            sock.setblocking(False)
            with suppress(BlockingIOError):
                sock.connect(sockaddr)
            return sock
    raise AssertionError("`candidates` never ends")


def _finish_connecting(sock: socket.socket) -> socket.socket:
    """Return a socket that has finished connecting. Raises OSError if it failed."""
    with ExitStack() as on_error:
        on_error.callback(sock.close)
        if number := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            messages: dict[int, str] = getattr(socket, "errorTab", {})  # only Windows has this
            raise OSError(number, messages.get(number, os.strerror(number)).rstrip("."))
        reject_self_connection(sock)
        on_error.pop_all()
    return sock


def find_responding_address(
    addrinfos: list[AddrInfo],
    call: bytes,
    deadline: float,
    wrap_socket: Callable[[socket.socket, SocketAddress], Any],
) -> AddrInfo | None:
    """Return the first address where a UDP server replies to `call`, a call of procedure 0.

    Return None if there is no reply before `deadline`. The call is retransmitted with backoff.
    `wrap_socket` creates the `DatagramSocket` for a socket and the address to call.
    """
    from selectors import EVENT_READ, DefaultSelector

    with ExitStack() as stack, DefaultSelector() as selector:
        for family, sockaddr in interleave_families(addrinfos):
            with suppress(OSError):  # there is no route to this address
                sock = wrap_socket(socket.socket(family, socket.SOCK_DGRAM), sockaddr)
                stack.enter_context(closing(sock))
                sock.socket.setblocking(False)
                selector.register(sock.socket, EVENT_READ, (sock, (family, sockaddr)))
        pause = ATTEMPT_DELAY
        while selector.get_map() and monotonic() < deadline:
            for key in list(selector.get_map().values()):
                if key.fileobj not in selector.get_map():  # `_await_reply` removes failed sockets
                    continue
                sock, _ = key.data
                try:
                    sock.send(call)
                except OSError as error:
                    reraise_signal_error(error)
                    selector.unregister(key.fileobj)
                    continue
                xid = call[:4]
                addrinfo = _await_reply(selector, xid, min(monotonic() + pause, deadline))
                if addrinfo is not None:
                    return addrinfo
            pause *= 2
    return None


def _await_reply(selector: BaseSelector, xid: bytes, deadline: float) -> AddrInfo | None:
    """Return the address that replies first, or None after an error or at `deadline`."""
    while (remaining := deadline - monotonic()) > 0:
        for key, _ in selector.select(remaining):
            sock, addrinfo = key.data
            try:
                if sock.recv(_RECEIVE_SIZE).startswith(xid):
                    return cast("AddrInfo", addrinfo)
            except BlockingIOError:
                continue
            except OSError as error:
                reraise_signal_error(error)
                selector.unregister(key.fileobj)
                return None
    return None
