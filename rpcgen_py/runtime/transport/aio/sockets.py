"""Sockets for asyncio: resolving, connecting, and receiving into shared buffers."""

from __future__ import annotations

import asyncio
import socket
from asyncio import FIRST_COMPLETED
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakKeyDictionary

from rpcgen_py.runtime.errors import ConnectError
from rpcgen_py.runtime.rate_limited_log import rate_limited_logger
from rpcgen_py.runtime.transport.client_options import ClientSockets, closing_on_error
from rpcgen_py.runtime.transport.connection import clamp_delay
from rpcgen_py.runtime.transport.happy_eyeballs import ATTEMPT_DELAY, interleave_families
from rpcgen_py.runtime.transport.sockets import (
    AF_UNIX,
    peer_of,
    reason_of,
    reject_self_connection,
    resolve_with,
    set_up_stream,
)
from rpcgen_py.runtime.transport.waiting import AsyncWaiter

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable

    from rpcgen_py.runtime.address import Address, Transport
    from rpcgen_py.runtime.context import Peer
    from rpcgen_py.runtime.transport.client_options import AddrInfo, SocketAddress

T = TypeVar("T")
log = rate_limited_logger(__name__)

_BACKLOG_RETRY_DELAY: Final = 0.01
"""Seconds between attempts to connect to a Unix socket whose server is slow to accept."""

LARGE_BUFFER_SIZE: Final = 1 << 20
"""Size of the buffer for the rest of a large record; see `receive_buffer`."""

_buffers: WeakKeyDictionary[asyncio.AbstractEventLoop, dict[int, memoryview]] = WeakKeyDictionary()


class Receiver(asyncio.BufferedProtocol):
    """A protocol whose `buffer_updated` finds the data at the beginning of `received`.

    `received` is the buffer from `get_buffer`. `TlsStream` sets it to `bytes`, to save a copy.
    """

    __slots__ = ("received",)

    received: memoryview | Any


def receive_buffer(loop: asyncio.AbstractEventLoop, size: int = 1 << 16) -> memoryview:
    """Return the receive buffer that all connections of an event loop share.

    They can share it because the loop calls `buffer_updated` right after it has filled the buffer.
    More than 64 KiB would make each `recv` slower, and less would require more calls. The larger
    `LARGE_BUFFER_SIZE` pays off only for the rest of a large record.
    """
    buffers = _buffers.setdefault(loop, {})
    if size not in buffers:
        buffers[size] = memoryview(bytearray(size))
    return buffers[size]


async def resolve_async(address: Address, seconds: float) -> list[AddrInfo]:
    """Resolve an address as `sockets.resolve` does. Raises `ConnectError`."""
    return await resolve_with(AsyncWaiter(), address, monotonic() + seconds)


async def connect_stream(
    address: Address, deadline: float, sockets: ClientSockets | None = None
) -> socket.socket:
    """Return a connected socket in non-blocking mode.

    `deadline` is on `time.monotonic`'s clock. If the host has several addresses, the first that
    accepts is used (see `happy_eyeballs`). Raises `ConnectError` with the last error.
    """
    sockets = sockets or ClientSockets()
    if (sock := sockets.take_user_socket()) is not None:
        sock.setblocking(False)
        set_up_stream(sock)
        return sock
    addrinfos = await resolve_async(address, deadline - monotonic())
    try:
        async with asyncio.timeout(clamp_delay(deadline - monotonic())):
            if len(addrinfos) == 1:
                sock = await _connect(*addrinfos[0], sockets)
            else:
                attempts = [
                    partial(_connect, *addrinfo, sockets)
                    for addrinfo in interleave_families(addrinfos)
                ]
                sock = await first_result(attempts, socket.socket.close)
    except ConnectError:  # its message names the source port
        raise
    except OSError as error:
        raise ConnectError(reason_of(error), server=address) from error
    set_up_stream(sock)
    return sock


async def first_result(
    attempts: Iterable[Callable[[], Coroutine[Any, Any, T]]], discard: Callable[[T], object]
) -> T:
    """Return the result of the first attempt to succeed, and pass any others to `discard`.

    Each attempt starts when the previous one has failed, or `ATTEMPT_DELAY` seconds after it. If
    all fail, this raises the last error.
    """
    # `asyncio.staggered`, which event loops use, fails with eager tasks up to Python 3.13.0.
    remaining = list(attempts)
    running = set[asyncio.Task[T]]()

    def discard_result(task: asyncio.Task[T]) -> None:
        if not task.cancelled() and task.exception() is None:
            discard(task.result())

    try:
        while True:
            if remaining:
                running.add(asyncio.create_task(remaining.pop(0)()))
            timeout = ATTEMPT_DELAY if remaining else None
            finished, _ = await asyncio.wait(running, timeout=timeout, return_when=FIRST_COMPLETED)
            for task in finished:
                running.remove(task)
                if task.exception() is None or not (running or remaining):
                    return task.result()
    finally:
        # Do not wait for them: a cancellation during that wait would lose their results.
        for task in running:
            task.cancel()
            task.add_done_callback(discard_result)


async def _connect(family: int, sockaddr: SocketAddress, sockets: ClientSockets) -> socket.socket:
    loop = asyncio.get_running_loop()
    for sock in sockets.candidates(family, socket.SOCK_STREAM):
        with closing_on_error(sock):
            sock.setblocking(False)
            # For a Unix socket, EAGAIN means that the server's queue is full. Asyncio would wait
            # until the socket is writable, as for EINPROGRESS.
            while family == AF_UNIX:
                try:
                    sock.connect(sockaddr)
                except BlockingIOError:
                    await asyncio.sleep(_BACKLOG_RETRY_DELAY)
                else:
                    return sock
            await loop.sock_connect(sock, sockaddr)
            reject_self_connection(sock)
            return sock
    raise AssertionError("`candidates` never ends")


def transport_peer(transport: asyncio.BaseTransport, name: Transport) -> Peer | None:
    """Return the other end of a connection, or None if it has already disconnected."""
    source = transport.get_extra_info("peername")
    if source is None and name == "tcp":
        return None
    try:
        return peer_of(transport.get_extra_info("socket"), name, source)
    except OSError:
        return None
