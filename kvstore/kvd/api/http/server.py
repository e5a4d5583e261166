"""An HTTP server, which detects each connection's HTTP version from its first bytes."""

import asyncio
from functools import partial
from time import monotonic
from typing import Final

from kvstore.kvd.api.http.connection import HttpConnection
from kvstore.kvd.api.http.http1 import Http1
from kvstore.kvd.api.http.quotas import ServerQuotas
from rpcgen_py import rate_limited_logger
from rpcgen_py.lowlevel import (
    AsyncPendingHandshake,
    ConnectionAcceptor,
    HandshakeQueue,
    accept_tls,
    bind,
)

try:
    from kvstore.kvd.api.http.http2 import Http2
except ModuleNotFoundError:  # `ngh2` has no wheel for this platform
    HAS_HTTP2 = False
else:
    HAS_HTTP2 = True

from collections.abc import Callable

from kvstore.kvd.api.http.requests import Framing, Handler, OpenRequests
from rpcgen_py import Address
from rpcgen_py.lowlevel import LimitName, Limits, TlsContexts

log = rate_limited_logger(__name__)

_PREFACE: Final = b"PRI "
"""The first bytes that an HTTP/2 client sends."""

_TICKS_PER_TIMEOUT: Final = 4

_CANCEL_TIMEOUT: Final = 2.0
"""Seconds that cancelled handlers get to clean up, for example to leave a lock's queue."""

_CHECK_INTERVAL: Final = 0.002
"""Seconds between checks for open connections and handlers during shutdown."""


class HttpServer:
    """An HTTP server that passes requests to `handler`. Create it in the running event loop.

    `limits`, `max_calls` and `on_limit` mean the same as for `TunableServer`. Until you call
    `set_ready`, gRPC clients prefer other servers.
    """

    def __init__(
        self,
        handler: Handler,
        limits: Limits,
        max_calls: int,
        on_limit: Callable[[LimitName], object],
    ) -> None:
        self.quotas = ServerQuotas(limits, max_calls, on_limit)
        self._handler = handler
        self._is_ready = False
        self._acceptors: list[ConnectionAcceptor] = []
        self.addresses: list[Address] = []
        self._connections: set[HttpConnection] = set()
        self._handshakes = HandshakeQueue(limits.handshake_timeout)
        self._tick()

    def set_ready(self) -> None:
        """Let gRPC clients send their calls."""
        self._is_ready = True
        for connection in self._connections:
            connection.wake()

    async def listen(self, address: Address, tls: TlsContexts | None = None) -> Address:
        """Listen on all addresses of a host, and return the address with the bound port.

        With `tls`, clients use HTTPS. Raises `OSError`, or `ConnectError` for an unknown host.
        """
        loop = self.quotas.turns.loop
        new_connection = partial(
            HttpConnection, self._handler, self.quotas, self._connections, self._choose_framing
        )
        new_protocol: Callable[[], asyncio.BaseProtocol] = new_connection
        if tls is not None:
            new_protocol = partial(
                AsyncPendingHandshake,
                lambda _: accept_tls(tls, b"", is_rpc=False),
                self._handshakes,
                new_connection,
                self.quotas.wait_for_untrusted_turn,
            )
        listeners = await asyncio.to_thread(bind, address)
        for listener in listeners:
            acceptor = ConnectionAcceptor(listener, loop, new_protocol, _log_accept_error)
            self._acceptors.append(acceptor)
            self.addresses.append(listener.address)
        return address.with_endpoint(address.host, listeners[0].address.port)

    def _choose_framing(self, data: bytearray, requests: OpenRequests) -> Framing | None:
        if HAS_HTTP2 and data.startswith(_PREFACE):
            return Http2(requests, lambda: self._is_ready)
        return None if _PREFACE.startswith(data) else Http1(requests)

    def _tick(self) -> None:
        """Enforce the timeouts of handshakes and connections, and schedule the next check."""
        now, limits = monotonic(), self.quotas.limits
        self._handshakes.drop_expired(now)
        for connection in tuple(self._connections):
            connection.tick(now)
        timeout = min(limits.idle_timeout, limits.send_timeout, limits.handshake_timeout)
        loop = self.quotas.turns.loop
        self._tick_timer = loop.call_later(timeout / _TICKS_PER_TIMEOUT, self._tick)

    async def stop(self, grace: float = 0.0, refused_paths: frozenset[str] = frozenset()) -> None:
        """Stop accepting connections, and give current requests `grace` seconds to finish.

        New HTTP/2 requests for `refused_paths` are rejected immediately, and other new ones when
        their connection closes.
        """
        self._tick_timer.cancel()
        for connection in tuple(self._connections):
            connection.stop(refused_paths)
        while self._acceptors:
            await self._acceptors.pop().close()
        self._handshakes.drop_all()
        for connection in tuple(self._connections):  # more may have been accepted meanwhile
            connection.stop(refused_paths)
        await self._wait_until_done(grace)
        for connection in tuple(self._connections):
            connection.drop()
        await self._wait_until_done(_CANCEL_TIMEOUT)

    async def _wait_until_done(self, seconds: float) -> None:
        deadline = monotonic() + seconds
        while (self._connections or self.quotas.job_count) and monotonic() < deadline:  # noqa: ASYNC110 (only during shutdown)
            await asyncio.sleep(_CHECK_INTERVAL)


def _log_accept_error(address: Address, error: OSError) -> bool:
    """Log a failed `accept`, and return False so that the acceptor backs off before retrying."""
    log.warning("cannot accept at %s: %s", address, error)
    return False
