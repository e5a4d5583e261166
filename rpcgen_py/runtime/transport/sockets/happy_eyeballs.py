"""Connecting to whichever address of a host responds first ("Happy Eyeballs", RFC 8305).

Packets to an address can be dropped silently, for example those to an IPv6 address if a
tunnel is broken. So if an address has not responded after `ATTEMPT_DELAY`, the client tries the
next one in parallel, and uses the first that responds.

Over TCP, the client connects to several addresses, but calls only one. Over UDP, it calls only
procedure 0 at several addresses, because the server could execute any other call once for each.

`localhost` is an exception: the client tries ::1 only after 127.0.0.1 has refused. Otherwise
another user could listen at ::1, and attract clients by keeping the real server busy.
"""

import errno
import os
import socket
from contextlib import ExitStack, nullcontext, suppress
from itertools import zip_longest
from math import inf
from selectors import EVENT_READ, EVENT_WRITE
from time import monotonic
from typing import Final

from rpcgen_py.runtime.errors import ConnectError
from rpcgen_py.runtime.transport.sockets.resolver import resolve_with
from rpcgen_py.runtime.transport.sockets.source import ClientSockets
from rpcgen_py.runtime.transport.sockets.system import (
    AF_UNIX,
    AddrInfo,
    SocketAddress,
    reason_of,
    reject_self_connection,
    reraise_signal_error,
    set_up_stream,
)
from rpcgen_py.runtime.transport.sockets.waiting import Waiter
from rpcgen_py.runtime.wire.address import Address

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


def _is_localhost(addrinfos: list[AddrInfo]) -> bool:
    return [sockaddr[0] for _, sockaddr in addrinfos] == ["127.0.0.1", "::1"]


async def connect_with(
    waiter: Waiter, address: Address, deadline: float, sockets: ClientSockets
) -> socket.socket:
    """Return a connected socket in non-blocking mode, with Nagle's algorithm disabled.

    If the host has several addresses, use the first that responds. Raises `ConnectError` with the
    last error.
    """
    if (sock := sockets.take_user_socket()) is None:
        addrinfos = interleave_families(await resolve_with(waiter, address, deadline))
        if sockets.rotation is not None and not _is_localhost(addrinfos):
            addrinfos = interleave_families(sockets.rotation.sort(addrinfos))
        try:
            sock = await _connect_first(waiter, addrinfos, deadline, sockets)
        except OSError as error:
            reraise_signal_error(error)  # and our own errors, which have no `errno` either
            raise ConnectError(reason_of(error), server=address) from error
    sock.setblocking(False)
    set_up_stream(sock)
    return sock


async def _connect_first(
    waiter: Waiter, untried: list[AddrInfo], deadline: float, sockets: ClientSockets
) -> socket.socket:
    """Return a connection to the first address that accepts one, or raise the last OSError."""
    attempts: list[socket.socket] = []
    needs_refusal = _is_localhost(untried)
    next_attempt_at = monotonic()
    try:
        for seconds in waiter.time_slices(deadline):
            now = monotonic()
            try:
                if untried and now >= next_attempt_at:
                    addrinfo = untried.pop(0)
                    attempts.append(_start_connecting(*addrinfo, sockets))
                    next_attempt_at = inf if needs_refusal else now + ATTEMPT_DELAY
                until_next = next_attempt_at - now if untried else seconds
                for sock in await waiter.select(attempts, EVENT_WRITE, min(seconds, until_next)):
                    attempts.remove(sock)
                    return _finish_connecting(sock)
            except BlockingIOError:  # a Unix socket's backlog is full
                untried.append(addrinfo)
                next_attempt_at = now + _BACKLOG_RETRY_DELAY
            except OSError as error:
                is_final = needs_refusal and not isinstance(error, ConnectionRefusedError)
                if is_final or not (untried or attempts):
                    raise
                if not isinstance(error, ConnectError):
                    reraise_signal_error(error)
                next_attempt_at = now  # try the next address at once
        raise TimeoutError(errno.ETIMEDOUT, "timed out")
    finally:
        for sock in attempts:
            sock.close()


def _start_connecting(
    family: int, sockaddr: SocketAddress, sockets: ClientSockets
) -> socket.socket:
    """Start to connect a socket. Raises OSError, and `ConnectError` if there is no source port."""
    for sock in sockets.candidates(family, socket.SOCK_STREAM):
        try:
            sock.setblocking(False)
            with nullcontext() if family == AF_UNIX else suppress(BlockingIOError):
                sock.connect(sockaddr)
        except BaseException as error:  # an interrupt must not leave the socket open
            sock.close()
            if not (isinstance(error, OSError) and error.errno == errno.EADDRNOTAVAIL):
                raise
        else:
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


async def find_responding_address(
    waiter: Waiter, addrinfos: list[AddrInfo], call: bytes, deadline: float
) -> AddrInfo | None:
    """Return the first address where a UDP server replies to `call`, a call of procedure 0.

    Return None if there is no reply before `deadline`. The call is retransmitted with backoff.
    """
    from rpcgen_py.runtime.transport.sockets.datagram import DatagramSocket

    candidates: dict[socket.socket, tuple[DatagramSocket, AddrInfo]] = {}
    with ExitStack() as stack:
        for family, sockaddr in interleave_families(addrinfos):
            with suppress(OSError):  # there is no route to this address
                sock = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM))
                sock.setblocking(False)
                candidates[sock] = DatagramSocket(sock, sockaddr), (family, sockaddr)
        max_parallel = 1 if _is_localhost(addrinfos) else None
        untried, pause, next_attempt_at = [*candidates][:max_parallel], ATTEMPT_DELAY, monotonic()
        for seconds in waiter.time_slices(deadline):
            if not candidates:
                break
            now = monotonic()
            try:
                if now >= next_attempt_at:
                    untried = [other for other in untried if other in candidates]
                    if not untried:
                        untried, pause = [*candidates][:max_parallel], 2 * pause
                    sock, next_attempt_at = untried.pop(0), now + pause
                    candidates[sock][0].send(call)
                until_next = next_attempt_at - now
                for sock in await waiter.select(candidates, EVENT_READ, min(seconds, until_next)):
                    wrapped, addrinfo = candidates[sock]
                    if wrapped.recv(_RECEIVE_SIZE).startswith(call[:4]):  # the xid
                        return addrinfo
            except BlockingIOError:
                pass
            except OSError as error:
                reraise_signal_error(error)
                del candidates[sock]
                next_attempt_at = now
    return None
