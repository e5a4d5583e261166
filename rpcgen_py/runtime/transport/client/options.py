"""The options of `connect` and `connect_async`, and the settings that they become."""

from __future__ import annotations

import math
import socket
from time import monotonic
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Literal,
    NamedTuple,
    TypedDict,
    Unpack,
    cast,
)

from _sunrpc_stdlib.guards.options import (
    check_flag,
    check_function,
    check_integer,
    check_list,
    check_seconds,
    check_timeout,
)
from rpcgen_py.runtime.programs.program import check_auth, null_procedure
from rpcgen_py.runtime.protocol.client_core import ClientCore
from rpcgen_py.runtime.transport.client.on_connect import OnConnect
from rpcgen_py.runtime.transport.sockets.address_rotation import RotatingAddress
from rpcgen_py.runtime.transport.sockets.source import ClientSockets, SourcePort
from rpcgen_py.runtime.wire.address import Address, FoundAddress, parse_address, split_addresses
from rpcgen_py.runtime.wire.record_marking import max_record_for

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from rpcgen_py.runtime.auth.flavor import ClientAuth, ProtectingAuth
    from rpcgen_py.runtime.programs.program import Procedure, Version
    from rpcgen_py.runtime.protocol.hooks import Hook
    from rpcgen_py.runtime.tls import TlsOptions
    from rpcgen_py.runtime.tls.session import TlsContexts


type Tls = TlsOptions | TlsContexts | bool | Literal["required", "preferred"]
"""The type of the `tls` option. True means "required"."""


class Target(NamedTuple):
    """One of a client's servers.

    `tls_host` is the host that the user has named. Certificates are checked against it, because
    anyone on the network can forge the address in rpcbind's reply. `locate_again(timeout=...)` asks
    rpcbind where the server is now, and is None if the address does not come from rpcbind.
    """

    address: Address
    tls_host: str
    locate_again: Callable[..., str] | None = None


def target_for(address: Address | str) -> Target:
    """Return the server at an address. Raises ValueError."""
    server = parse_address(address) if isinstance(address, str) else address
    if isinstance(address, FoundAddress):
        return Target(server, address.asked_host, address.locate_again)
    return Target(server, server.host)


def _targets_and_sockets(
    address: object, source_port: SourcePort, sock: socket.socket | None
) -> tuple[tuple[Target, ...], ClientSockets]:
    """Return the different servers and the client's sockets, for the arguments of `connect`.

    Raises TypeError and ValueError for invalid arguments.
    """
    if source_port not in {0, "reserved"}:
        raise ValueError(f"source_port={source_port!r}: use 'reserved', or pass a socket")
    addresses = _peer_address(sock) if address is None and sock is not None else address
    if addresses is None:
        raise ValueError("connect: nothing to connect to; pass an address or a connected socket")
    targets = tuple(dict.fromkeys(map(target_for, split_addresses(addresses))))
    if sock is not None and len(targets) > 1:
        raise ValueError("sock: a socket leads to one server; pass only that server's address")
    for server, *_ in targets:
        if source_port and server.transport == "unix":
            raise ValueError(f"{server}: a Unix socket has no source port")
        if len(targets) > 1 and server.transport == "udp":
            raise ValueError("several addresses: UDP can't fail over safely; use TCP, or only one")
    rotation = address if isinstance(address, RotatingAddress) else None
    return targets, ClientSockets(source_port, sock, rotation, can_open=address is not None)


def _peer_address(sock: socket.socket) -> Address:
    try:
        name = sock.getpeername()
    except OSError:
        raise ValueError("sock: not connected; connect it before you pass it") from None
    if sock.family == getattr(socket, "AF_UNIX", None):
        return Address("unix", path=str(name))
    host, port, *_ = name
    return Address("udp" if sock.type == socket.SOCK_DGRAM else "tcp", host, port)


NO_KEEPALIVE: Final = math.inf
"""The value of `keepalive` that disables keepalive calls."""

RETRANSMIT_AFTER: Final = 0.5
"""Seconds until a call is retransmitted. The interval doubles each time."""


class ClientOptions(TypedDict, total=False):
    """The arguments that a generated client passes on to `connect`, which explains them."""

    timeout: float
    max_length: int
    max_record: int | None
    max_pending: int
    strict: bool
    retransmit_after: float
    max_datagram: int
    keepalive: float
    source_port: SourcePort
    record_marking: Literal["strict", "lenient"]
    tls: Tls | None
    hooks: Iterable[Hook]
    on_connect: Callable[[Any], object] | None
    wait_for_ready: bool


class ConnectOptions(ClientOptions, total=False):
    """The arguments of both `connect` functions after the address."""

    auth: ClientAuth | ProtectingAuth | None
    sock: socket.socket | None
    program: Version | None


class ClientSettings(NamedTuple):
    """The settings of one client, made from the address and `ConnectOptions`.

    `protecting_auth` is `auth` if that protects each call, as RPCSEC_GSS does. Otherwise `core`
    sends the credentials. `targets` are where the servers were at first; see `ServerAddress`.
    """

    targets: tuple[Target, ...]
    sockets: ClientSockets
    core: ClientCore
    timeout: float
    max_record: int
    retransmit_after: float
    max_datagram: int
    keepalive: float
    lenient: bool
    auth: ClientAuth | ProtectingAuth | None
    protecting_auth: ProtectingAuth | None
    tls: TlsContexts | None
    program: Version | None
    hooks: tuple[Hook, ...]
    on_connect: OnConnect | None
    wait_for_ready: bool

    @property
    def probe(self) -> Procedure[[], None]:
        """Procedure 0 of `program`, or else of rpcbind: a server replies even if it lacks that."""
        program = self.program
        return null_procedure(*((program.program, program.number) if program else (100000, 2)))

    def for_probe(self, address: Address, tls_host: str, deadline: float) -> ClientSettings:
        """Return the settings for a connection that only carries a *probe*, a call of `probe`.

        A connection alone does not show that a server is ready, as port proxies always accept one.
        The user's connection cannot carry the probe, as some servers close after each call.
        """
        return self._replace(
            targets=(Target(address, tls_host),),
            sockets=self.sockets.without_user_socket(),
            core=ClientCore(),
            timeout=deadline - monotonic(),
            on_connect=None,
            wait_for_ready=False,
        )


def _check_options(options: ConnectOptions) -> None:
    check_timeout(options["timeout"])
    # With an interval of 0, the client would flood the server.
    check_seconds("retransmit_after", options["retransmit_after"], minimum=0.001)
    check_seconds("keepalive", options["keepalive"], minimum=0.001)
    check_integer("max_length", options["max_length"], minimum=1)
    check_integer("max_pending", options["max_pending"], minimum=1)
    check_integer("max_datagram", options["max_datagram"], minimum=1)
    if options["max_record"] is not None:
        check_integer("max_record", options["max_record"], minimum=1)
    check_flag("strict", options["strict"])
    check_flag("wait_for_ready", options["wait_for_ready"])
    check_list("hooks", options["hooks"])
    if options["on_connect"] is not None:
        check_function("on_connect", options["on_connect"])


def settings_for(
    address: Address | str | Sequence[Address | str] | None, **options: Unpack[ConnectOptions]
) -> ClientSettings:
    """Return the settings for all arguments of `connect`. Raises TypeError and ValueError."""
    auth, tls, record_marking = options["auth"], options["tls"], options["record_marking"]
    _check_options(options)
    check_auth(auth, can_protect=True)
    if record_marking not in {"strict", "lenient"}:
        raise ValueError(f"record_marking: 'strict' or 'lenient', not {record_marking!r}")
    targets, sockets = _targets_and_sockets(address, options["source_port"], options["sock"])
    server = targets[0].address
    if options["on_connect"] is not None and server.transport == "udp":
        raise ValueError(f"{server}: on_connect needs TCP or a Unix socket, as UDP never connects")
    hooks, limit = tuple(options["hooks"]), options["max_length"]
    protecting_auth: ProtectingAuth | None = None
    if auth is not None and hasattr(auth, "session"):  # only a `ProtectingAuth` has sessions
        protecting_auth, auth = cast("ProtectingAuth", auth), None
    core_type = ClientCore
    if hooks or protecting_auth is not None:
        from rpcgen_py.runtime.protocol.wrapped_core import WrappedCore

        core_type = WrappedCore
    core = core_type(
        auth, limit=limit, max_pending=options["max_pending"], strict=options["strict"]
    )
    core.server = server
    return ClientSettings(
        targets,
        sockets,
        core,
        options["timeout"],
        options["max_record"] or max_record_for(limit),
        options["retransmit_after"],
        options["max_datagram"],
        options["keepalive"],
        lenient=record_marking == "lenient",
        auth=options["auth"],
        protecting_auth=protecting_auth,
        tls=None if tls is None or tls is False else _contexts_for(tls, targets),
        program=options["program"],
        hooks=hooks,
        on_connect=None if options["on_connect"] is None else OnConnect(options["on_connect"]),
        wait_for_ready=options["wait_for_ready"],
    )


def _contexts_for(tls: Tls, targets: Sequence[Target]) -> TlsContexts | None:
    """Return the contexts for `tls`, or None if there are only Unix sockets. Raises ValueError."""
    if (address := targets[0].address).transport == "udp":
        raise ValueError(f"{address}: UDP has no TLS; use TCP")
    if all(target.address.transport == "unix" for target in targets):
        return None
    from rpcgen_py.runtime.tls.session import client_contexts

    return client_contexts(tls)
