"""Sockets for asyncio: resolving, connecting, and receiving into shared buffers."""

import asyncio
import socket
from collections.abc import Callable
from time import monotonic
from typing import Any, Final
from weakref import WeakKeyDictionary

from rpcgen_py.runtime.programs.context import Peer
from rpcgen_py.runtime.transport.sockets.happy_eyeballs import connect_with
from rpcgen_py.runtime.transport.sockets.resolver import resolve_with
from rpcgen_py.runtime.transport.sockets.source import ClientSockets
from rpcgen_py.runtime.transport.sockets.system import AddrInfo, peer_of
from rpcgen_py.runtime.transport.sockets.waiting import AsyncWaiter
from rpcgen_py.runtime.wire.address import Address, Transport

LARGE_BUFFER_SIZE: Final = 1 << 20
"""Size of the buffer for the rest of a large record; see `receive_buffer`."""

_buffers: WeakKeyDictionary[asyncio.AbstractEventLoop, dict[int, memoryview]] = WeakKeyDictionary()


class Receiver(asyncio.BufferedProtocol):
    """A protocol whose `buffer_updated` finds the data at the beginning of `received`.

    `received` is the buffer from `get_buffer`. `TlsStream` sets it to `bytes`, to save a copy.
    """

    __slots__ = ("received",)

    received: memoryview | Any

    def defer_decryption(self, nbytes: int, callback: Callable[[], None]) -> bool:
        """Return True if `TlsStream` must leave the received bytes until `callback` is called.

        Servers do so when they are out of time, because tiny TLS records are slow to decrypt.
        """
        return False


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
    """Resolve an address as `resolver.resolve` does. Raises `ConnectError`."""
    return await resolve_with(AsyncWaiter(), address, monotonic() + seconds)


async def connect_stream(
    address: Address, deadline: float, sockets: ClientSockets | None = None
) -> socket.socket:
    """Return a connected socket in non-blocking mode. Raises `ConnectError`.

    `deadline` is on `time.monotonic`'s clock. The first of the host's addresses to accept is used.
    """
    return await connect_with(AsyncWaiter(), address, deadline, sockets or ClientSockets())


def transport_peer(transport: asyncio.BaseTransport, name: Transport) -> Peer | None:
    """Return the other end of a connection, or None if it has already disconnected."""
    source = transport.get_extra_info("peername")
    if source is None and name == "tcp":
        return None
    try:
        return peer_of(transport.get_extra_info("socket"), name, source)
    except OSError:
        return None
