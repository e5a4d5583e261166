"""The steps by which every client reaches its server, over any transport, blocking or in asyncio.

    ┌─► probe ─► resolve, connect, TLS ─► on_connect
    │     └────────────┴─ failed: ask rpcbind, and try the address that it names
    └── failed again, and `wait_for_ready`: pause

One deadline bounds all steps, and closing the client ends them (see `waiting`).
"""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager, suppress
from copy import copy
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from rpcgen_py.runtime.errors import (
    ConnectError,
    ConnectionLostError,
    NotSentError,
    OnConnectError,
    ProgramNotRegisteredError,
    ReplyTimeout,
    RpcError,
    TlsError,
)
from rpcgen_py.runtime.transport.connection import DEFAULT_TIMEOUT
from rpcgen_py.runtime.transport.sockets.happy_eyeballs import connect_with
from rpcgen_py.runtime.transport.sockets.system import reason_of
from rpcgen_py.runtime.transport.sockets.tls import start_tls
from rpcgen_py.runtime.transport.sockets.waiting import Waiter, result_of
from rpcgen_py.runtime.wire.address import is_this_host, parse_address

if TYPE_CHECKING:
    import socket
    from collections.abc import Awaitable, Callable, Coroutine, Iterator

    from rpcgen_py.runtime.tls.session import TlsSession
    from rpcgen_py.runtime.transport.client.aio.sharing import LoopBinding
    from rpcgen_py.runtime.transport.client.options import ClientSettings
    from rpcgen_py.runtime.wire.address import Address

R = TypeVar("R")

Step: TypeAlias = "Callable[[float], Coroutine[Any, Any, None]]"
"""A step that a connection takes itself. It gets its deadline."""

NO_REPLY_ERRORS: Final = (NotSentError, ConnectionLostError, ReplyTimeout)

LISTEN_ADVICE: Final = 'start it with host="" or --listen=0.0.0.0'
"""How to let other hosts reach a server, with `serve` and with our commands."""

_MIN_PAUSE: Final = 0.1
_MAX_PAUSE: Final = 30.0
"""Seconds between attempts to connect (see `Backoff`)."""

_MAX_READY_PAUSE: Final = 1.0
"""Longest pause with `wait_for_ready`, so that a call notices soon that the server has started."""

_MAX_PROBE_SECONDS: Final = 3.0
"""Longest wait for the reply to a probe. A proxy may stay silent for ever."""


class Backoff:
    """Exponential backoff between reconnect attempts, from 0.1 to 30 seconds."""

    def __init__(self) -> None:
        self._max_pause = _MIN_PAUSE

    def next(self) -> float:
        """Return the next pause in seconds.

        Jitter (50% to 100% of the current maximum) keeps clients from reconnecting in lockstep.
        """
        pause = self._max_pause * (1 + os.urandom(1)[0] / 255) / 2
        self._max_pause = min(2 * self._max_pause, _MAX_PAUSE)
        return pause


def is_temporary(error: BaseException) -> bool:
    """Return whether an error means that the server is not ready, so that waiting may help."""
    is_final = isinstance(error, TlsError | OnConnectError)
    return isinstance(error, ConnectError | ProgramNotRegisteredError) and not is_final


def refusal_advice(error: BaseException | None, address: Address) -> str:
    """Return advice if a socket's error means that another host's port is closed, or else ""."""
    if (
        isinstance(error, ConnectionRefusedError)
        and address.host
        and not sys.is_finalizing()  # the check needs an import, which would fail
        and not is_this_host(address.host)
    ):
        return (
            f"the server is down or behind a firewall; if it listens on loopback, {LISTEN_ADVICE}"
        )
    return ""


async def keep_trying(attempt: Callable[[], Awaitable[R]], deadline: float, waiter: Waiter) -> R:
    """Return the result of `attempt`. Repeat it until `deadline` while the server is not ready."""
    backoff, problems = Backoff(), list[RpcError]()
    try:
        while not problems or monotonic() < deadline:
            try:
                return await attempt()
            except RpcError as error:
                if not is_temporary(error):
                    raise
                # Past the deadline, keep the previous error, as this one may be a mere timeout.
                if not problems or monotonic() < deadline:
                    problems[:] = [error]
            now = monotonic()
            pause = min(backoff.next(), _MAX_READY_PAUSE, max((deadline - now) / 2, _MIN_PAUSE))
            await waiter.wait(min(now + pause, deadline))
        raise problems[0]
    finally:
        problems.clear()  # a cycle through this frame would keep the connection alive


@contextmanager
def expecting_reply(server: object) -> Iterator[None]:
    """Raise `ConnectError` if the probe in the block gets no reply. An RPC error is a reply."""
    try:
        yield
    except ConnectError:
        raise
    except NO_REPLY_ERRORS as error:
        raise ConnectError(f"not ready: {error.reason}", server=server) from error
    except RpcError:
        pass


def halfway_to(deadline: float) -> float:
    """Return the deadline of a step that may fail: it leaves half of the time to those after it."""
    now = monotonic()
    return now + min((deadline - now) / 2, DEFAULT_TIMEOUT)


@contextmanager
def closed_on_error(sock: socket.socket, server: Address) -> Iterator[None]:
    """Close a new socket if the block fails. Turn the socket's own errors into `ConnectError`."""
    try:
        yield
    except BaseException as error:
        sock.close()
        if isinstance(error, OSError) and error.errno:
            raise ConnectError(reason_of(error), server=server) from error
        raise


class Dialer:
    """The way to one client's server: its latest address, and why it could not be reached.

    It keeps no socket, and never refers to the connection that owns it. `connection_class` is that
    connection's class, of which it makes another one for each probe.
    """

    def __init__(
        self, settings: ClientSettings, waiter_class: type[Waiter], connection_class: type[Any]
    ) -> None:
        self.settings = settings  # with the server's latest address
        self.waiter = waiter_class(settings.core)
        self.probe: Any = None
        """The connection that calls procedure 0 at the moment. A blocking `close` must end it."""
        self._connection_class = connection_class
        # The error of the latest attempt, for callers whose time ends during the next one. It is a
        # copy without the traceback, which would keep the client alive.
        self._failure: ConnectError | None = None
        self._lookup_advice = ""  # why the port is closed, if rpcbind's latest reply has shown that

    @property
    def address(self) -> Address:
        """The server's latest address."""
        return self.settings.address

    async def connect(
        self, open_link: Step, deadline: float, seconds: float, on_connect: Step | None = None
    ) -> None:
        """Take all steps. Raises `ConnectError`, and `ConnectionClosedError`.

        `open_link` prepares a socket for calls to `address`, and has at most `seconds` in each
        attempt. `on_connect` is called only if the user has set that option.
        """

        async def attempt() -> None:
            try:
                await self._find_and_open(open_link, min(deadline, monotonic() + seconds))
                if on_connect is not None and self.settings.on_connect is not None:
                    await on_connect(deadline)
            except ConnectError as error:
                self.settings.core.check_open()  # `close` may be the reason
                self.add_advice(error)
                self._failure = copy(error)
                raise
            self._failure = None

        if self.settings.wait_for_ready:
            await keep_trying(attempt, deadline, self.waiter)
        else:
            await attempt()

    async def connect_in_task(self, binding: LoopBinding, connect: Step, deadline: float) -> None:
        """Wait for `connect` in the task that all calls share. Raises `NotSentError`."""
        self.settings.core.check_open()
        while True:
            task = await binding.join(partial(connect, deadline), deadline)
            self.settings.core.check_open()
            if task.done():
                if task.cancelled() or (error := task.exception()) is None:
                    return
                if not isinstance(error, ConnectError):
                    raise error
                if not (self.settings.wait_for_ready and is_temporary(error)):
                    raise copy(error) from error  # each call raises its own copy
            if not task.done() or monotonic() >= deadline:
                raise copy(self._failure or ConnectError("timed out", server=self.address))

    async def _find_and_open(self, open_link: Step, deadline: float) -> None:
        if self.settings.sockets.locate_again is not None:
            with suppress(ConnectError):
                return await self._probe_and_open(open_link, halfway_to(deadline))
            await self.ask_rpcbind(deadline)
        return await self._probe_and_open(open_link, deadline)

    async def _probe_and_open(self, open_link: Step, deadline: float) -> None:
        settings = self.settings
        if settings.wait_for_ready and not settings.sockets.has_user_socket:
            probe = self.probe = self._connection_class(settings.for_probe(deadline))
            try:
                settings.core.check_open()  # `close` may have missed this probe
                with expecting_reply(settings.address):
                    await result_of(probe.open(deadline))
                    seconds = min(deadline - monotonic(), _MAX_PROBE_SECONDS)
                    await result_of(probe.call(settings.probe, b"", seconds))
            finally:
                self.probe = None
                await result_of(probe.close())
        await open_link(deadline)

    async def open_stream(self, deadline: float) -> tuple[socket.socket, TlsSession | None]:
        """Return a connected, non-blocking socket, and its TLS session. Raises `ConnectError`."""
        settings, address = self.settings, self.address
        sock = await connect_with(self.waiter, address, deadline, settings.sockets)
        if (tls := settings.tls) is None:
            return sock, None
        with closed_on_error(sock, address):
            server = address.with_endpoint(settings.tls_host, address.port)
            return sock, await start_tls(self.waiter, sock, server, tls, settings.program, deadline)

    async def ask_rpcbind(self, deadline: float) -> bool:
        """Update the address, if it came from rpcbind. Return whether it has changed."""
        locate, deadline = self.settings.sockets.locate_again, halfway_to(deadline)
        if locate is None or (seconds := deadline - monotonic()) <= 0:
            return False
        self._lookup_advice, address = "", None
        try:
            text = await self.waiter.run_in_thread(partial(locate, timeout=seconds), deadline)
        except (RpcError, TimeoutError) as error:
            if isinstance(error, RpcError) and isinstance(error.__cause__, ConnectionRefusedError):
                self._lookup_advice = error.advice
        else:
            address = parse_address(text)
        self.settings.core.check_open()
        if address is None or address == self.address:
            return False
        self.settings = self.settings._replace(address=address)
        return True

    def add_advice(self, error: RpcError) -> None:
        """Explain the error if the server's host has refused the connection or the datagram."""
        if advice := refusal_advice(error.__cause__, self.address):
            error.advice = self._lookup_advice or advice
