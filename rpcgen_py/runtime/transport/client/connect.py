"""The functions `connect` and `connect_async`, which return connections for generated clients."""

from __future__ import annotations

from collections.abc import Coroutine
from functools import partial
from importlib import import_module
from time import monotonic
from typing import TYPE_CHECKING, Any, Literal, cast
from weakref import ref

from rpcgen_py.runtime.protocol.client_core import DEFAULT_MAX_PENDING
from rpcgen_py.runtime.transport.client.blocking.stream import StreamConnection
from rpcgen_py.runtime.transport.client.options import NO_KEEPALIVE, RETRANSMIT_AFTER, settings_for
from rpcgen_py.runtime.transport.connection import DEFAULT_TIMEOUT, AsyncConnection, Connection
from rpcgen_py.runtime.transport.sockets.system import reject_eventlet
from rpcgen_py.runtime.transport.sockets.waiting import result_of, run_blocking
from rpcgen_py.runtime.wire.precomputed_headers import MAX_DATAGRAM
from rpcgen_py.runtime.xdr.primitives import DEFAULT_LIMIT

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Generator, Iterable, Sequence

    from rpcgen_py.runtime.auth.flavor import ClientAuth, ProtectingAuth
    from rpcgen_py.runtime.programs.program import Version
    from rpcgen_py.runtime.protocol.hooks import Hook
    from rpcgen_py.runtime.transport.client.options import ClientSettings, Tls
    from rpcgen_py.runtime.transport.sockets.source import SourcePort
    from rpcgen_py.runtime.wire.address import Address

# The other transports are imported only when they are needed, so that short commands start quickly.
# This one must still connect while Python shuts down, for example to release a lock of the store.


def connect(
    address: Address | str | Sequence[Address | str] | None = None,
    *,
    timeout: float = DEFAULT_TIMEOUT,
    auth: ClientAuth | ProtectingAuth | None = None,
    max_length: int = DEFAULT_LIMIT,
    max_record: int | None = None,
    max_pending: int = DEFAULT_MAX_PENDING,
    strict: bool = False,
    retransmit_after: float = RETRANSMIT_AFTER,
    max_datagram: int = MAX_DATAGRAM,
    keepalive: float = NO_KEEPALIVE,
    source_port: SourcePort = 0,
    sock: socket.socket | None = None,
    record_marking: Literal["strict", "lenient"] = "strict",
    tls: Tls | None = None,
    program: Version | None = None,
    hooks: Iterable[Hook] = (),
    on_connect: Callable[[Any], object] | None = None,
    wait_for_ready: bool = False,
) -> Connection:
    """Connect to `tcp://host:port`, `udp://host:port` or `unix:///path`.

        with CALC_V1Client(connect("tcp://localhost:4000", timeout=5)) as client:
            print(client.ADD(operands(5, 3)))

    - `timeout`: seconds to wait for the connection, and for each call without its own timeout
      (default: 25)
    - `auth`: the credentials to send (default: AUTH_NONE)
    - `max_length`: the longest `<>` array, string or opaque data to send or accept, in elements or
      bytes (default: 16,777,216)
    - `max_record`: the largest reply in bytes (default: enough for `max_length`)
    - `max_pending`: the maximum number of calls in flight (default: 4096), plus one for each
      callback in progress
    - `strict`: reject results that are not in canonical form (RFC 4506; default: False)
    - `retransmit_after`: over UDP, seconds until a call is retransmitted, plus up to a tenth
      as jitter; this doubles each time (default: 0.5)
    - `max_datagram`: the largest UDP call in bytes (default: 8800, the most that libtirpc accepts)
    - `keepalive`: seconds of silence before the client checks on the server (default: never)
    - `source_port`: "reserved" for a port below 1024 (default: 0, any port)
    - `wait_for_ready`: wait for a server that has not started yet (default: False)
    - `record_marking`: "strict" (the default) or "lenient"
    - `sock`, `tls`, `program`, `hooks`, `on_connect`: see below (default: none)

    A timeout bounds the whole call: waiting for other calls, lookups, connecting, TLS, the login,
    and the calls of `on_connect`. `close` ends each of these steps.

    `address` can also be a list of up to 32 TCP or Unix addresses, or a string with commas. The
    client uses the first server that replies to procedure 0 of `program`, and goes on to the next
    when that refuses connections, or stays silent until a call times out. A call that may have
    been executed is never resent.

    `keepalive` detects a server that hangs, or a broken network, long before a call times out. If
    the server sends nothing for `keepalive` seconds while a call waits, the client calls procedure
    0. If nothing arrives for another `keepalive` seconds, the connection is closed and the call
    raises `ConnectionLostError`. On Linux, the client keeps waiting while the server's host is
    still receiving a large call over a slow link. Use `keepalive` only with servers that can reply
    to the calls of a connection in any order, such as those made with this package. It has no
    effect over UDP.

    With `source_port="reserved"`, the client binds to a free port below 1024, which many NFS
    servers require. This needs root, or the capability CAP_NET_BIND_SERVICE. The ports in
    `/etc/bindresvport.blacklist` are left to other services.

    With `wait_for_ready`, a client can start before its server. `connect`, and each call that has
    to reconnect, wait until the server replies to procedure 0 of `program`, or until they time out.

    `sock` is a connected TCP, UDP or Unix socket to use. `close` closes it. If the connection is
    lost, the client reconnects to `address`; without one, later calls raise `ConnectError`. It
    can't be combined with several addresses.

    Set `record_marking` to "lenient" for instruments that never mark the last fragment of a reply
    (RFC 5531 §11). A reply then also counts as complete once it holds a whole result.

    `tls` encrypts TCP connections (RFC 9289). True, or "required", raises `TlsError` if the server
    offers no TLS. "preferred" logs a warning instead, and falls back to plaintext. Pass
    `TlsOptions` for more settings, such as certificate files. Calls over Unix sockets are never
    encrypted, as they do not leave the host. `program` is the version that you will call, such as
    `GREET_V1`. You need it only for servers that offer TLS for some of their programs, or
    that ignore calls to other programs than their own, and to skip servers of a list that lack it.

    `hooks` run around each call (see `Hook`).

    `on_connect` is called with the connection right away, and after every reconnect, before any
    other call is made. Use it to log in, for example.

    Raises TypeError or ValueError for invalid arguments, and `ConnectError` if it cannot connect.
    Over UDP, only the first call detects that there is no server.
    """
    settings = settings_for(**locals())  # all arguments
    reject_eventlet()
    if settings.targets[0].address.transport == "udp":
        from rpcgen_py.runtime.transport.client.blocking.datagram import DatagramConnection

        inner: Connection = DatagramConnection(settings)
    else:
        inner = StreamConnection(settings)
    return cast("Connection", run_blocking(_open(inner, settings)))


async def _open(inner: Any, settings: ClientSettings) -> Any:
    """Open a client. Return it, wrapped if it has hooks or a login."""
    deadline, connection = monotonic() + settings.timeout, inner
    if settings.hooks or settings.protecting_auth is not None:
        connection = _wrap(inner, settings)
    if settings.on_connect is not None:
        settings.on_connect.connection = ref(connection)
    try:
        await result_of(inner.open(deadline))
    except BaseException:  # even if the task is cancelled
        await result_of(connection.close())
        raise
    return connection


def _wrap(inner: Connection | AsyncConnection, settings: ClientSettings) -> Any:
    from rpcgen_py.runtime.protocol.hooks import ClientHooks
    from rpcgen_py.runtime.transport.client.login import Login

    hooks = ClientHooks(settings.hooks, partial(getattr, settings.core, "server"))
    login = Login(inner, settings.core, settings.protecting_auth)
    if isinstance(inner, Connection):
        from rpcgen_py.runtime.transport.client.blocking.wrapped import WrappedConnection

        return WrappedConnection(inner, hooks, login)
    from rpcgen_py.runtime.transport.client.aio.wrapped import AsyncWrappedConnection

    return AsyncWrappedConnection(inner, hooks, login)


class PendingConnection(Coroutine[Any, Any, AsyncConnection]):
    """A connection that is not open yet. Await it, or use `async with`, which also closes it."""

    def __init__(self, coroutine: Coroutine[Any, Any, AsyncConnection]) -> None:
        self._coroutine = coroutine
        self._connection: AsyncConnection | None = None

    def __await__(self) -> Generator[Any, Any, AsyncConnection]:
        return self._coroutine.__await__()

    def send(self, value: Any) -> Any:
        """Resume the coroutine, as tasks do."""
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an error at the point where the coroutine waits."""
        return self._coroutine.throw(*error)

    def close(self) -> None:
        """Stop connecting."""
        self._coroutine.close()

    async def __aenter__(self) -> AsyncConnection:
        self._connection = await self._coroutine
        return self._connection

    async def __aexit__(self, *_: object) -> None:
        if self._connection is not None:
            await self._connection.close()


def connect_async(
    address: Address | str | Sequence[Address | str] | None = None,
    *,
    timeout: float = DEFAULT_TIMEOUT,
    auth: ClientAuth | ProtectingAuth | None = None,
    max_length: int = DEFAULT_LIMIT,
    max_record: int | None = None,
    max_pending: int = DEFAULT_MAX_PENDING,
    strict: bool = False,
    retransmit_after: float = RETRANSMIT_AFTER,
    max_datagram: int = MAX_DATAGRAM,
    keepalive: float = NO_KEEPALIVE,
    source_port: SourcePort = 0,
    sock: socket.socket | None = None,
    record_marking: Literal["strict", "lenient"] = "strict",
    tls: Tls | None = None,
    program: Version | None = None,
    hooks: Iterable[Hook] = (),
    on_connect: Callable[[Any], object] | None = None,
    wait_for_ready: bool = False,
) -> PendingConnection:
    """Connect to `tcp://host:port`, `udp://host:port` or `unix:///path`.

        async with connect_async("tcp://localhost:4000") as connection:
            print(await CALC_V1AsyncClient(connection).ADD(operands(5, 3)))

    Await the result, or use it with `async with`. The arguments are those of `connect`.

    `on_connect` can be a coroutine function. To subscribe to events there, call `connection.serve`.
    The client then reconnects as soon as the connection is lost, without waiting for the next call.
    Set `keepalive`, too, to notice a broken network. Handlers' calls don't wait for `on_connect`.

    Raises TypeError or ValueError for invalid arguments, and `ConnectError` if it cannot connect.
    Over UDP, only the first call detects that there is no server.
    """
    settings = settings_for(**locals())  # all arguments
    return PendingConnection(_connect(settings))


async def _connect(settings: ClientSettings) -> AsyncConnection:
    if settings.targets[0].address.transport == "udp":
        from rpcgen_py.runtime.transport.client.aio.datagram import AsyncDatagramConnection

        inner: AsyncConnection = AsyncDatagramConnection(settings)
    else:
        from rpcgen_py.runtime.transport.client.aio.stream import AsyncStreamConnection

        inner = AsyncStreamConnection(settings)
    return cast("AsyncConnection", await _open(inner, settings))


_IMPORTED_LATE = (
    "encodings.idna",
    "rpcgen_py.runtime.wire.message",
    "_sunrpc_stdlib.rate_limited_log",
)


def preload_client(*, is_async: bool, tls: bool, auth: bool) -> None:
    """Import now what a client of a TCP or Unix socket would import on first use.

    Call it if the program may fork while a thread connects, or if an upgrade may replace the files.
    This leaves out the interpreter that explains an `XdrError`, which is slow to import. If it
    cannot be imported later, the error names the type but not the field.
    """
    for module in _IMPORTED_LATE:
        import_module(module)
    if is_async:
        import_module("rpcgen_py.runtime.transport.client.aio.stream")
    if tls:
        import_module("rpcgen_py.runtime.transport.sockets.blocking.tls")
    if auth:
        import_module("rpcgen_py.runtime.protocol.hooks")
        import_module("rpcgen_py.runtime.transport.client.login")
        side = "aio" if is_async else "blocking"
        import_module(f"rpcgen_py.runtime.transport.client.{side}.wrapped")
