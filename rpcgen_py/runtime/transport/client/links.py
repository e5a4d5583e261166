"""The parts of a client's connection over TCP or a Unix socket that do no I/O.

A connection sends its calls over a *link*: one socket, which never reconnects. `Links` knows which
one takes new calls, `Keepalive` when to give up on a silent server, and `Subscription` when to
reconnect without waiting for a call. The connections in `blocking` and `aio` own these parts.

    no link ── a call, or `must_reconnect` ─► current link ── lost, or interrupted ─► closed
                                                   │ the server is silent, or has moved  ▲
                                                   └─► retired link ── its calls end ────┘
"""

from __future__ import annotations

import math
from contextlib import contextmanager
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Final, Generic, Protocol, TypeVar

from _sunrpc_stdlib.forks import run_in_child
from rpcgen_py.runtime.errors import ConnectError, OnConnectError
from rpcgen_py.runtime.transport.client.dialer import NO_REPLY_ERRORS, Backoff

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from rpcgen_py.runtime.protocol.server_core import Handler, ServerCore
    from rpcgen_py.runtime.transport.client.dialer import Dialer

LARGE_TRANSFER: Final = 4096
"""Number of undelivered bytes above which a partial delivery counts as progress.

Fewer bytes arrive quickly even on a slow link.
"""

_MAX_INTERVAL_FACTOR: Final = 4
"""Longest time between keepalive calls, as a multiple of `keepalive`."""

_STABLE_AFTER: Final = 5.0
"""Seconds that a link must have lasted for a subscriber to reconnect at once."""


class Keepalive:
    """The schedule for calling procedure 0 of a silent server, and for giving up on it.

    The first keepalive call is due after `seconds` of silence. During long calls, such as long
    polls, the intervals grow. All times are on the same clock. `last_received` is when data last
    arrived, or when the client started waiting for it.

    On a slow link, a keepalive call queues behind earlier calls. The server is not considered dead
    while it is still receiving those.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self._max_silence = seconds  # until the next keepalive call
        self._probed_at = -math.inf  # the time of the last keepalive call
        self._sent = 0  # bytes sent before the last keepalive call
        self._delivered = 0  # bytes that had reached the server's host at the last check

    def reset(self) -> None:
        """Return to the shortest interval, because a new call was sent."""
        self._max_silence = self.seconds

    def next_check(self, last_received: float) -> float:
        """Return when to call `check`, if nothing arrives in the meantime."""
        if self._probed_at > last_received:
            return self._probed_at + self.seconds
        return last_received + self._max_silence

    def check(self, last_received: float, now: float, sent: int = 0, undelivered: int = 0) -> bool:
        """Return True to make a keepalive call now, or False if the server is presumed dead.

        `sent` counts the bytes of all calls. The last `undelivered` ones have not reached the
        server's host yet.
        """
        delivered = sent - undelivered
        # The last keepalive call got no reply. But if this check is late, this program was busy,
        # and may not have read the reply yet. In that case, probe again.
        if (
            self._probed_at > last_received
            and now < self.next_check(last_received) + self.seconds / 2
        ):
            # The server is dead unless it has received more of the bytes sent before that call.
            if min(delivered, self._sent) <= self._delivered:
                return False
        else:
            self._sent = sent
        self._delivered = delivered
        self._probed_at = now
        self._max_silence = min(2 * self._max_silence, _MAX_INTERVAL_FACTOR * self.seconds)
        return True

    def failure(self) -> str:
        """Return the reason for closing a link after `check` has given up."""
        return f"no reply to a keepalive call for {self.seconds:g} s"


class AnyLink(Protocol):
    """What `Links` needs of a blocking or an asyncio link."""

    is_closed: bool
    keepalive: Keepalive

    def is_silent_since(self, start_time: float) -> bool:
        """Return whether nothing has arrived since then."""

    def is_idle(self) -> bool:
        """Return whether closing the link would lose no call."""

    def retire(self) -> None:
        """Keep the calls in flight, and leave the connection's core to the next link."""

    def abort(self, reason: str) -> object:
        """Close the link at once. Calls in flight fail with `reason`."""

    def abandon(self) -> None:
        """Close only this process's copy of the socket, and leave any event loop alone."""


L = TypeVar("L", bound=AnyLink)


class Links(Generic[L]):
    """The links of one connection. `current` takes new calls, unless it is closed.

    If a call times out, and nothing has arrived since it was sent, the next call uses a new link: a
    firewall may have silently dropped the old one. Other calls in flight stay on the old one, which
    is then `retired`. A client that has only the user's socket cannot do that (`can_reopen`).
    """

    def __init__(self, *, can_reopen: bool) -> None:
        self.current: L | None = None
        self.retired: list[L] = []
        self._can_reopen = can_reopen
        self._keepalive = math.inf

    def __iter__(self) -> Iterator[L]:
        """Yield all links. The current one is last, as closing it waits for threads on others."""
        return iter(self.retired if self.current is None else [*self.retired, self.current])

    @property
    def keepalive(self) -> float:
        """Seconds of silence until a link checks whether the server is alive."""
        return self._keepalive

    @keepalive.setter
    def keepalive(self, seconds: float) -> None:
        if seconds != self._keepalive:
            self._keepalive = seconds
            for link in self:
                link.keepalive.seconds = seconds

    def retire(self, link: L | None, if_silent_since: float = math.inf) -> None:
        """Stop using a link. Calls in flight finish on it; the next call opens a new one."""
        if link is None or link is not self.current or link.is_closed or not self._can_reopen:
            return
        if not link.is_silent_since(if_silent_since):
            return
        if link.is_idle():
            link.abort("the server stopped replying")
        else:
            self.retired = [*(older for older in self.retired if not older.is_closed), link]
            link.retire()
            self.current = None

    def abandon(self) -> None:
        """Leave all links to the parent process, or to a closed event loop."""
        for link in self:
            link.abandon()
        self.current, self.retired = None, []


class Subscription:
    """What a client sets up on each new link: `on_connect`, and the `programs` that it serves.

    A client that has both is a *subscriber*. It reconnects as soon as its link is lost.
    """

    connection: Callable[[], object]
    """A weak reference to the user's connection, which may wrap the owner of this object."""

    def __init__(self, dialer: Dialer, links: Links[L]) -> None:
        self.programs: ServerCore | None = None
        self._dialer = dialer
        self._links = links
        self._core = dialer.settings.core
        self._on_connect = dialer.settings.on_connect
        self._backoff = Backoff()
        self._connected_at: float | None = None

    def programs_with(self, handler: Handler, program: int | None, limit: int) -> ServerCore:
        """Return the programs that the server can call, after adding `handler` to them."""
        from rpcgen_py.runtime.transport.server.limits import make_server_core

        programs = self.programs or make_server_core(self._dialer.settings.hooks, limit=limit)
        programs.add(handler, program, replace_old=True)
        return programs

    def call_on_connect(self) -> object:
        """Call `on_connect`, in a block of `renewing`. In asyncio, it may return an awaitable."""
        connection = self.connection()
        return None if connection is None or not self._on_connect else self._on_connect(connection)

    @contextmanager
    def renewing(self, reported: type[Exception]) -> Iterator[None]:
        """Drop the new link if `on_connect` fails in the block.

        `connect` raises its errors as they are. A call turns `reported` ones into `ConnectError`.
        """
        try:
            yield
        except BaseException as error:
            if self._links.current is not None:
                self._links.current.abort("on_connect failed")
            self._links.current = None
            message, server = f"on_connect failed: {error}", self._dialer.address
            if isinstance(error, NO_REPLY_ERRORS):
                raise ConnectError(message, server=server) from error
            if self._connected_at is not None and isinstance(error, reported):
                raise OnConnectError(message, server=server) from error
            raise
        self._connected_at = monotonic()

    @property
    def must_reconnect(self) -> bool:
        """True if the client is a subscriber, but is disconnected."""
        is_subscriber = self._on_connect is not None and self.programs is not None
        link = self._links.current
        return is_subscriber and (link is None or link.is_closed) and not self._core.closed

    def reconnect_delay(self, error: BaseException | None = None) -> float:
        """Return the seconds until a client that `must_reconnect` tries it. Log the last `error`.

        The delay also grows if the server accepts each connection, but soon closes it.
        """
        if error is not None:
            _warn("%s; trying again", error)
        if self._connected_at is not None:
            if monotonic() - self._connected_at > _STABLE_AFTER:
                self._backoff = Backoff()
            self._connected_at = math.inf
        return self._backoff.next()

    def after_fork(self, reconnect: Callable[[], object] | None = None) -> None:
        """Let a subscriber `reconnect` in a forked child, or say that it gets no calls there."""
        if reconnect is not None and self.must_reconnect:
            run_in_child(reconnect)
        elif self.programs is not None and not self._core.closed:
            text = "%s: after a fork, only the parent gets the server's calls; connect in the child"
            run_in_child(partial(_warn, text, self._dialer.address))


def _warn(message: str, subject: object) -> None:
    from _sunrpc_stdlib.rate_limited_log import rate_limited_logger

    rate_limited_logger(__name__).warning(message, subject)
