"""Name resolution with a deadline.

`getaddrinfo` has no timeout and cannot be interrupted. If a name server does not respond, it takes
10 seconds or more. So it runs in separate threads (`_start_lookup`). Callers choose how long they
wait for a result, and the program can exit meanwhile.
"""

from __future__ import annotations

import socket
import threading
import time
from contextlib import suppress
from functools import partial
from itertools import chain
from math import inf
from typing import TYPE_CHECKING, Any, Final

from _sunrpc_stdlib.forks import notice_fork, on_fork
from _sunrpc_stdlib.locks import signal_safe
from _sunrpc_stdlib.threads import BackgroundCall, start_daemon
from rpcgen_py.runtime.errors import ConnectError, UnknownHostError
from rpcgen_py.runtime.transport.sockets.system import AF_UNIX
from rpcgen_py.runtime.transport.sockets.waiting import Waiter, run_blocking

if TYPE_CHECKING:
    from rpcgen_py.runtime.transport.sockets.system import AddrInfo, SocketAddress
    from rpcgen_py.runtime.wire.address import Address

    LookupKey = tuple[bytes | str, int, int, int]
    """The host, port, socket type and flags for `getaddrinfo`."""

MAX_LOOKUPS: Final = 32
"""Maximum number of concurrent lookups.

When one finishes, the newest pending one starts, because its caller is most likely still waiting.
"""

_lock = signal_safe(threading.RLock())
"""Guards the variables below. It is reentrant because a signal handler may look up a name, too."""

_lookups: Final[dict[LookupKey, BackgroundCall[list[Any]]]] = {}

_pending: Final[list[BackgroundCall[list[Any]]]] = []

_thread_count = 0

LOOPBACK: Final = (b"127.0.0.1", b"::1")
"""The addresses of `localhost` (RFC 6761 §6.3), even if /etc/hosts has only one.

Clients try IPv4 first, because many servers and published container ports have no IPv6, and any
local user can then listen on their port at ::1.
"""


def _look_up(key: LookupKey) -> list[Any]:
    host, port, kind, flags = key
    try:
        return socket.getaddrinfo(host, port, type=kind, flags=flags)
    finally:
        with _lock:
            del _lookups[key]


def _start_lookup(key: LookupKey) -> BackgroundCall[list[Any]]:
    """Start a lookup, or return the one that is already in progress."""
    global _thread_count  # noqa: PLW0603 (process-wide state)
    notice_fork()
    with _lock:
        lookup = _lookups.get(key)
        if lookup is None:
            lookup = _lookups[key] = BackgroundCall(partial(_look_up, key))
            _pending.append(lookup)
        needs_thread = bool(_pending) and _thread_count < MAX_LOOKUPS
        _thread_count += needs_thread
    if needs_thread:
        start_daemon(_run_lookups, "name lookup")
    return lookup


def _run_lookups() -> None:
    global _thread_count  # noqa: PLW0603 (process-wide state)
    while True:
        with _lock:
            if not _pending:
                _thread_count -= 1
                return
            lookup = _pending.pop()
        lookup.run()


def _reset_after_fork() -> None:
    """Forget the parent's threads, which a forked child does not have."""
    global _lock, _thread_count  # noqa: PLW0603 (process-wide state)
    _lock = signal_safe(threading.RLock())
    _thread_count = 0
    _lookups.clear()
    _pending.clear()


on_fork(_reset_after_fork)


def resolve(address: Address, *, passive: bool = False, seconds: float = inf) -> list[AddrInfo]:
    """Return the family and socket address of each address of a host, best first.

    `passive` is for listening. Raises UnknownHostError if the name cannot be resolved in `seconds`,
    and ConnectError for a Unix socket on Windows.
    """
    return run_blocking(
        resolve_with(Waiter(), address, time.monotonic() + seconds, passive=passive)
    )


async def resolve_with(
    waiter: Waiter, address: Address, deadline: float, *, passive: bool = False
) -> list[AddrInfo]:
    """Do the same as `resolve`, but wait through `waiter`."""
    if address.transport == "unix":
        if AF_UNIX is None:
            raise ConnectError("Python has no Unix sockets on Windows; use TCP", server=address)
        return [(AF_UNIX, unix_name(address))]
    kind = socket.SOCK_DGRAM if address.transport == "udp" else socket.SOCK_STREAM
    flags = socket.AI_PASSIVE if passive else 0
    # For a `str`, Python would load the IDNA tables, which few names need.
    host = address.host.encode() if address.host.isascii() else address.host
    is_localhost = host == b"localhost" or not (host or passive)
    hosts = (LOOPBACK[::-1] if passive else LOOPBACK) if is_localhost else (host or None,)
    with suppress(OSError, UnicodeError):  # it is a name
        numeric = flags | socket.AI_NUMERICHOST
        results = [socket.getaddrinfo(ip, address.port, type=kind, flags=numeric) for ip in hosts]
        return [(family, sockaddr) for family, _, _, _, sockaddr in chain(*results)]
    lookup = _start_lookup((host, address.port, kind, flags))
    await waiter.wait(deadline, lookup)
    try:
        return [(family, sockaddr) for family, _, _, _, sockaddr in lookup.result()]
    except TimeoutError:
        raise UnknownHostError(
            f"host '{address.host}' could not be resolved (no reply from the name server): "
            "check /etc/resolv.conf, or give its address"
        ) from None
    except (OSError, UnicodeError) as error:
        reason = (isinstance(error, OSError) and error.strerror) or "not a valid host name"
        raise UnknownHostError(
            f"host '{address.host}' could not be resolved ({reason}): "
            "check its spelling, or give its address"
        ) from error


def unix_name(address: Address) -> str:
    """Return a Unix socket's name as the kernel expects it. Abstract names begin with NUL."""
    return f"\0{address.path[1:]}" if address.path.startswith("@") else address.path


def host_of(sockaddr: SocketAddress) -> str:
    """Return the IP address in a socket address, with its interface if any: `fe80::1%eth0`."""
    host: str = sockaddr[0]
    scope = sockaddr[3] if len(sockaddr) > 3 else 0
    return f"{host}%{socket.if_indextoname(scope)}" if scope and "%" not in host else host
