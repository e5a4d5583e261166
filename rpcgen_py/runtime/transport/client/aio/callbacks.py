"""Calls from a server to its asyncio client. The other end is `server.aio.backchannel`.

To answer them, the client borrows parts of the server. Few clients do, so it imports them late.
"""

from __future__ import annotations

import asyncio
import math
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakValueDictionary

from _sunrpc_stdlib.forks import run_in_child
from _sunrpc_stdlib.rate_limited_log import rate_limited_logger
from rpcgen_py.runtime.transport.client.dialer import Backoff
from rpcgen_py.runtime.transport.sockets.system import connected_peer
from rpcgen_py.runtime.wire.record_marking import RecordError

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable

    from rpcgen_py.runtime.protocol.client_core import ClientCore
    from rpcgen_py.runtime.protocol.server_core import Call, Handler, ServerCore
    from rpcgen_py.runtime.transport.client.link_set import LinkSet
    from rpcgen_py.runtime.transport.client.options import ClientSettings
    from rpcgen_py.runtime.transport.server.aio.handlers import HandlerRunner
    from rpcgen_py.runtime.wire.address import Transport

_MAX_BYTES: Final = 1 << 27
"""Maximum total size of the calls from the server in progress."""

_STABLE_AFTER: Final = 5.0
"""Seconds that a link must have lasted for a subscriber to reconnect at once."""


_runners: WeakValueDictionary[tuple[int, int], HandlerRunner] = WeakValueDictionary()
"""The runners, by the ids of their programs and event loop.

Handlers outlive their link, so the links of a client share a runner, and with it the limits.
"""


class Subscription:
    """The `programs` that a client lets its server call, on any of its `links`.

    A client that has both these and `on_connect` is a *subscriber*. It would miss calls if it
    waited for its own next one, so `reconnect` is called soon after its link is lost.
    """

    def __init__(
        self, settings: ClientSettings, links: LinkSet[Any], reconnect: Callable[[], None]
    ) -> None:
        self.programs: ServerCore | None = None
        self.connected_at = math.inf  # when `on_connect` last succeeded
        self._settings = settings
        self._links = links
        self._reconnect = reconnect
        self._backoff = Backoff()
        self.timer: asyncio.TimerHandle | None = None

    def add(self, handler: Handler, program: int | None, limit: int) -> None:
        """Let the server call `handler`, as `AsyncConnection.serve` describes."""
        from rpcgen_py.runtime.transport.server.limits import make_server_core

        programs = self.programs or make_server_core(self._settings.hooks, limit=limit)
        programs.add(handler, program, replace_old=True)
        self.programs = programs

    @property
    def must_reconnect(self) -> bool:
        """True if the client is a subscriber, but is disconnected."""
        is_subscriber = self._settings.on_connect is not None and self.programs is not None
        link = self._links.current
        return is_subscriber and (link is None or link.is_closed) and not self._settings.core.closed

    def reconnect_later(self, error: BaseException | str | None) -> None:
        """Schedule `reconnect` if the client `must_reconnect`. Log why it is disconnected.

        The delay also grows if the server accepts each connection, but soon closes it.
        """
        if not self.must_reconnect:
            return
        if error is not None:
            _warn("%s; trying again", error)
        if monotonic() - self.connected_at > _STABLE_AFTER:
            self._backoff = Backoff()
        self.connected_at = math.inf
        if self.timer is not None:
            self.timer.cancel()
        self.timer = asyncio.get_running_loop().call_later(self._backoff.next(), self._reconnect)

    def after_fork(self) -> None:
        """Say in a forked child that it gets no calls."""
        if self.programs is not None and not self._settings.core.closed:
            text = "%s: after a fork, only the parent gets the server's calls; connect in the child"
            run_in_child(partial(_warn, text, self._settings.core.server))


def _warn(message: str, subject: object) -> None:
    rate_limited_logger(__name__).warning(message, subject)


class Callbacks:
    """Calls from the server over one link. `send` sends the replies.

    Only `programs` can be called. Each call starts when it arrives. Neither a queue nor a pause in
    reading would be safe: a running handler may wait for a reply that comes behind the other calls,
    or that the server sends only after one of them has finished.

    Each handler that waits lets `client` make one more call, since the calls that fill its slots
    may be waiting for that handler.
    """

    def __init__(
        self,
        programs: ServerCore | None,
        client: ClientCore,
        sock: socket.socket,
        transport: Transport,
        send: Callable[[bytes], None],
        max_size: int,
    ) -> None:
        from rpcgen_py.runtime.protocol.server_core import ServerConnection, ServerCore
        from rpcgen_py.runtime.transport.server.aio.handlers import MAX_CALLBACKS, HandlerRunner
        from rpcgen_py.runtime.transport.server.limits import Limits

        size = max(_MAX_BYTES, max_size)
        limits = Limits(
            max_connections=1, max_queued=MAX_CALLBACKS, max_record=size, max_buffered=size
        )
        core, loop = programs or ServerCore(), asyncio.get_running_loop()
        runner = HandlerRunner(core, limits, MAX_CALLBACKS, loop)
        self._runner = _runners.setdefault((id(core), id(loop)), runner)
        self._new_context = runner.new_context  # this link's, which knows of its `on_connect`
        self._connection = ServerConnection(connected_peer(sock, transport))
        self._client, self._send = client, send

    def handle(self, record: bytes) -> None:
        """Run a call. Raises `RecordError` if too many are in progress."""
        if self._runner.is_full:
            problem = "more calls than this client can handle; finish them faster, or send fewer"
            text = "%s sent %s. Disconnecting, so its further calls are lost"
            rate_limited_logger(__name__).error(text, self._connection.peer, problem)
            raise RecordError(problem)
        self._new_context().run(self._serve, record)

    def _serve(self, record: bytes) -> None:
        call = self._runner.core.accept(record, 0, len(record), self._connection)
        reply = call if isinstance(call, bytes | None) else self._runner.run(call, self._send_reply)
        if isinstance(reply, bytes):
            self._send(reply)
        elif reply is not None:  # it comes later
            self._client.callback_count += 1

    def _send_reply(self, call: Call, reply: bytes | None) -> None:
        self._client.callback_count -= 1
        self._runner.release((call,))
        if reply is not None and not self._connection.closed:
            self._send(reply)

    def close(self) -> None:
        """Notify the handlers that the server has disconnected."""
        self._connection.cancel()
