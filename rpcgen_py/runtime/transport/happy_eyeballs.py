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
from contextlib import ExitStack, closing, nullcontext, suppress
from itertools import zip_longest
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, cast

from rpcgen_py.runtime.errors import ConnectError
from rpcgen_py.runtime.transport.client_options import closing_on_error
from rpcgen_py.runtime.transport.sockets import (
    AF_UNIX,
    reason_of,
    reject_self_connection,
    reraise_signal_error,
    resolve_with,
    set_up_stream,
)
from rpcgen_py.runtime.transport.waiting import Waiter, run_blocking

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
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


def connect_stream(
    address: Address, deadline: float, sockets: ClientSockets, waiter: Waiter | None = None
) -> socket.socket:
    """Return a connected socket in blocking mode, with Nagle's algorithm disabled.

    `deadline` is on `time.monotonic`'s clock. If the host has several addresses, use the first that
    responds. Raises `ConnectError` with the last error.
    """
    if (sock := sockets.take_user_socket()) is None:
        waiter = waiter or Waiter()
        addrinfos = run_blocking(resolve_with(waiter, address, deadline))
        try:
            sock = _connect_first(addrinfos, waiter.time_slices(deadline), sockets)
        except OSError as error:
            reraise_signal_error(error)  # and our own errors, which have no `errno` either
            raise ConnectError(reason_of(error), server=address) from error
    sock.setblocking(True)
    set_up_stream(sock)
    return sock


def _connect_first(
    addrinfos: list[AddrInfo], time_slices: Iterator[float], sockets: ClientSockets
) -> socket.socket:
    """Return a connection to the first address that accepts one, or raise the last OSError."""
    from selectors import EVENT_WRITE, DefaultSelector

    untried = interleave_families(addrinfos)
    next_attempt_at = monotonic()
    with DefaultSelector() as selector:
        try:
            for seconds in time_slices:
                now = monotonic()
                try:
                    if untried and now >= next_attempt_at:
                        addrinfo = untried.pop(0)
                        selector.register(_start_connecting(*addrinfo, sockets), EVENT_WRITE)
                        next_attempt_at = now + ATTEMPT_DELAY
                    until_next = next_attempt_at - now if untried else seconds
                    for key, _ in selector.select(min(seconds, until_next)):
                        selector.unregister(key.fileobj)
                        return _finish_connecting(cast("socket.socket", key.fileobj))
                except BlockingIOError:  # a Unix socket's backlog is full
                    untried.append(addrinfo)
                    next_attempt_at = now + _BACKLOG_RETRY_DELAY
                except OSError as error:
                    if not (untried or selector.get_map()):
                        raise
                    if not isinstance(error, ConnectError):
                        reraise_signal_error(error)
                    next_attempt_at = now  # try the next address at once
            raise TimeoutError(errno.ETIMEDOUT, "timed out")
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
            with nullcontext() if family == AF_UNIX else suppress(BlockingIOError):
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
    waiter: Waiter,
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
                time_slices = waiter.time_slices(min(monotonic() + pause, deadline))
                if (addrinfo := _await_reply(selector, call[:4], time_slices)) is not None:
                    return addrinfo
            pause *= 2
    return None


def _await_reply(
    selector: BaseSelector, xid: bytes, time_slices: Iterator[float]
) -> AddrInfo | None:
    """Return the address that replies first, or None after an error or a timeout."""
    for seconds in time_slices:
        for key, _ in selector.select(seconds):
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
