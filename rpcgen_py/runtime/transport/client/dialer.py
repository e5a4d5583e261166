"""The steps by which every client reaches its server, over any transport, blocking or in asyncio.

    ┌─► probe ─► resolve, connect, TLS ─► on_connect
    │     └────────────┴─ failed: ask rpcbind, and try the address that it names
    ├── failed again, and there is a list of servers: take the next
    └── all have failed, and `wait_for_ready`: pause

One deadline bounds all steps, and closing the client ends them (see `sockets.waiting`).
"""

from __future__ import annotations

import os
from contextlib import contextmanager, suppress
from copy import copy
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from rpcgen_py.runtime.errors import (
    BadReplyError,
    ConnectError,
    OnConnectError,
    ProgramMismatchError,
    ProgramNotRegisteredError,
    ProgramUnavailableError,
    RpcError,
    TlsError,
)
from rpcgen_py.runtime.transport.client.on_connect import NO_REPLY_ERRORS, OnConnect
from rpcgen_py.runtime.transport.client.server_address import ServerAddress, halfway_to
from rpcgen_py.runtime.transport.sockets.happy_eyeballs import connect_with
from rpcgen_py.runtime.transport.sockets.system import reason_of
from rpcgen_py.runtime.transport.sockets.tls import start_tls
from rpcgen_py.runtime.transport.sockets.waiting import Waiter, result_of

if TYPE_CHECKING:
    import socket
    from collections.abc import Awaitable, Callable, Coroutine, Iterator

    from rpcgen_py.runtime.tls.session import TlsSession
    from rpcgen_py.runtime.transport.client.options import ClientSettings
    from rpcgen_py.runtime.wire.address import Address


type Step = Callable[[float], Coroutine[Any, Any, None]]
"""A step that a connection takes itself. It gets its deadline."""

_MIN_PAUSE: Final = 0.1
_MAX_PAUSE: Final = 30.0
"""Seconds between attempts to connect (see `Backoff`)."""

_MAX_READY_PAUSE: Final = 1.0
"""Longest pause with `wait_for_ready`, so that a call notices soon that the server has started."""

_PROBE_TIMEOUT: Final = 3.0
"""Longest wait for the reply to a probe of the only server. A proxy may stay silent for ever."""

_TURN_SECONDS: Final = (2.0, 4.0, 8.0, 16.0)
"""Time for a server of a list to answer, by how often it has run out of time. The last repeats."""

_WRONG_SERVER_ERRORS: Final = (BadReplyError, ProgramUnavailableError, ProgramMismatchError)
"""Replies to a probe of the client's own program after which it skips a server of a list."""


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


async def keep_trying[R](attempt: Callable[[], Awaitable[R]], deadline: float, waiter: Waiter) -> R:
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
def expecting_reply(server: object, *useless: type[RpcError]) -> Iterator[None]:
    """Raise `ConnectError` if the probe in the block gets no reply, or one that is `useless`.

    Any other RPC error is a reply. Only a list has `useless` ones. Its user has not asked for a
    probe, so the error says which call has failed.
    """
    try:
        yield
    except ConnectError:
        raise
    except NO_REPLY_ERRORS as error:
        problem = "no reply to procedure 0" if useless else "not ready"
        raise ConnectError(f"{problem}: {error.reason}", server=server) from error
    except RpcError as error:
        if isinstance(error, useless):
            raise ConnectError(error.reason, server=server) from error


class ClosedOnError:
    """A block that closes a new socket if it fails, and turns an OSError into `ConnectError`.

    It is no `contextmanager`: after Ctrl-C, the generator could close the socket much later.
    """

    def __init__(self, sock: socket.socket, server: Address) -> None:
        self._socket = sock
        self._server = server

    def __enter__(self) -> None:
        pass

    def __exit__(self, _class: object, error: BaseException | None, _traceback: object) -> None:
        if error is not None:
            self._socket.close()
        if isinstance(error, OSError) and error.errno:
            raise ConnectError(reason_of(error), server=self._server) from error


class Dialer:
    """The steps from no link to a link that is ready for calls. It keeps no socket.

    `connection_class` is the class of its owner, of which it makes another one for each probe.
    """

    probe: Any = None
    """The connection that calls procedure 0 at the moment. A blocking `close` must end it."""

    failure: ConnectError | None = None
    """The error of the latest attempt, for callers whose time ends during the next one.

    It is a copy without the traceback, which would keep the client alive.
    """

    def __init__(
        self, settings: ClientSettings, waiter_class: type[Waiter], connection_class: type[Any]
    ) -> None:
        self.settings = settings
        self._waiter = waiter_class(settings.core)
        self.server = ServerAddress(settings, self._waiter)
        self._connection_class = connection_class
        # The search through a list outlives a call, whose timeout may be too short for all of it.
        self._timeouts: dict[int, int] = {}  # for each server that was tried, by its index
        self._answered: set[Address] = set()  # those that need no further probe

    async def connect(
        self,
        open_link: Step,
        deadline: float,
        seconds: float,
        run_on_connect: Callable[[OnConnect, float], Awaitable[None]] | None = None,
    ) -> None:
        """Take all steps. Raises `ConnectError`, and `ConnectionClosedError`.

        `open_link` prepares a link to `server`, and has at most `seconds` in each attempt.
        `run_on_connect` is called only if the user has set that option.
        """

        async def finish(end: float) -> None:
            if run_on_connect is not None and self.settings.on_connect is not None:
                await run_on_connect(self.settings.on_connect, end)
                self.settings.on_connect.has_succeeded = True

        async def attempt() -> None:
            end = min(deadline, monotonic() + seconds)
            try:
                if self.server.has_others:
                    await self._open_any(open_link, finish, end)
                else:
                    await self._find_and_open(open_link, halfway_to(end), end)
                    await finish(deadline)
            except ConnectError as error:
                self.settings.core.check_open()  # `close` may be the reason
                self.server.add_advice(error)
                self.failure = copy(error)
                raise
            self.failure, self._timeouts, self._answered = None, {}, set()

        if self.settings.wait_for_ready:
            await keep_trying(attempt, deadline, self._waiter)
        else:
            await attempt()

    async def _open_any(self, open_link: Step, finish: Step, deadline: float) -> None:
        """Open a link to the first server of the list that answers, and `finish` it there.

        One that runs out of time may only be slow, so it gets a longer turn after all the others.
        No turn begins after `deadline`, so the next search begins with the server that is due.
        """
        server, targets = self.server, self.settings.targets
        errors: dict[int, RpcError] = {}  # without tracebacks, as in `failure`
        queue = server.rotation.order(range(len(targets)))
        while queue and (not errors or monotonic() < deadline):
            index = queue.pop(0)
            errors.setdefault(index, ConnectError("timed out", server=targets[index].address))
            self.failure = self._summarize(errors)
            timeouts, is_open = self._timeouts.setdefault(index, 0), False
            share = halfway_to(deadline) if len(self._timeouts) < len(targets) else deadline
            end = min(share, monotonic() + _TURN_SECONDS[: timeouts + 1][-1])
            try:
                await server.select(index, end)
                # A silent port may be slow or outdated, so every other turn saves time for rpcbind.
                await self._find_and_open(open_link, end if timeouts % 2 else halfway_to(end), end)
                is_open = True
                return await finish(share)
            except RpcError as error:
                server.move_on()
                if is_open and not is_temporary(error):
                    raise  # the server replies, and the error is that of `on_connect` itself
                self.settings.core.check_open()
                server.add_advice(error)
                errors[index] = copy(error)
            if monotonic() >= end:
                self._timeouts[index] = timeouts + 1
                queue = server.rotation.order(range(len(targets)))
        raise self._summarize(errors)

    def _summarize(self, errors: dict[int, RpcError]) -> ConnectError:
        """Return the error that names each server's. A `TlsError` would end `wait_for_ready`."""
        is_tls = [isinstance(error, TlsError) for error in errors.values()]
        kind = TlsError if (all if self.settings.wait_for_ready else any)(is_tls) else ConnectError
        return kind("no server is available" + "".join(f" ({e})" for e in errors.values()))

    async def _find_and_open(self, open_link: Step, lookup_time: float, deadline: float) -> None:
        """Open a link. If rpcbind has named the port, ask it again by `lookup_time`."""
        if self.server.locate_again is not None:
            with suppress(ConnectError):
                return await self._probe_and_open(open_link, lookup_time)
            await self.server.ask_rpcbind(deadline)
        return await self._probe_and_open(open_link, deadline)

    async def _probe_and_open(self, open_link: Step, deadline: float) -> None:
        settings, address, has_others = self.settings, self.server.current, self.server.has_others
        needs_probe = address not in self._answered if has_others else settings.wait_for_ready
        if needs_probe and not settings.sockets.has_user_socket:
            probe_settings = settings.for_probe(address, self.server.tls_host, deadline)
            probe = self.probe = self._connection_class(probe_settings)
            useless = _WRONG_SERVER_ERRORS if settings.program else (BadReplyError,)
            try:
                settings.core.check_open()  # `close` may have missed this probe
                with expecting_reply(address, *(useless if has_others else ())):
                    await result_of(probe.open(deadline))
                    end = deadline if has_others else min(deadline, monotonic() + _PROBE_TIMEOUT)
                    await result_of(probe.call(settings.probe, b"", end - monotonic()))
            finally:
                self.probe = None
                await result_of(probe.close())
            self._answered.add(address)
        await open_link(deadline)

    async def open_stream(self, deadline: float) -> tuple[socket.socket, TlsSession | None]:
        """Return a connected, non-blocking socket, and its TLS session. Raises `ConnectError`."""
        settings, address, waiter = self.settings, self.server.current, self._waiter
        move_time = 0.0 if (rotation := settings.sockets.rotation) is None else rotation.move_time
        sock = await connect_with(waiter, address, deadline, settings.sockets)
        with ClosedOnError(sock, address):
            if rotation is not None:
                rotation.record_connection(sock, settings.core, move_time)
                deadline = rotation.handshake_deadline(deadline)
            session = None
            if (tls := settings.tls) is not None and address.transport != "unix":
                named = address.with_endpoint(self.server.tls_host, address.port)
                session = await start_tls(waiter, sock, named, tls, settings.program, deadline)
            # No verifier covers GOAWAY, so a forged one could make a protected call run twice.
            settings.core.trusts_goaway = settings.protecting_auth is None or session is not None
            settings.core.request_goaway()
            return sock, session
