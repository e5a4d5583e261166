"""Server options, and the limits that protect a server from its clients."""

from __future__ import annotations

import inspect
import threading
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from functools import wraps
from math import inf
from time import monotonic
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Literal,
    Protocol,
    TypedDict,
    cast,
)

from _sunrpc_stdlib.guards.options import (
    check_flag,
    check_integer,
    check_list,
    check_seconds,
    wrong_type,
)
from _sunrpc_stdlib.locks import signal_safe
from _sunrpc_stdlib.threads import SignalSafeCondition
from rpcgen_py.runtime.protocol.server_core import ServerCore
from rpcgen_py.runtime.transport.server.listeners import split_inherited
from rpcgen_py.runtime.wire.precomputed_headers import MAX_DATAGRAM
from rpcgen_py.runtime.wire.record_marking import RecordParser, max_record_for
from rpcgen_py.runtime.xdr.primitives import DEFAULT_LIMIT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from rpcgen_py.runtime.auth.flavor import Policy, ProtectingServerAuth, ServerAuth
    from rpcgen_py.runtime.protocol.hooks import Hook
    from rpcgen_py.runtime.tls import TlsOptions
    from rpcgen_py.runtime.tls.session import TlsContexts
    from rpcgen_py.runtime.wire.address import Address


EVICT_AFTER: Final = 5.0
"""Seconds without a call after which a connection can be closed to make room for another."""

MAX_HANDSHAKES: Final = 256
"""Maximum number of TLS handshakes in progress on one server. Beyond it, the oldest is dropped."""

TRUSTED: Final = "rpcgen_py.trusted"
"""The key in `Context.state` that marks a connection of an `AsyncServer` as trusted."""

URGENT: Final = "rpcgen_py.urgent"
"""The key in `Context.state` that lets a connection of an `AsyncServer` go before the others."""

type LimitName = Literal[
    "connections",
    "calls",
    "calls_per_connection",
    "call_bytes",
    "incomplete_call_bytes",
    "unread_reply_bytes",
]
"""The limits that `TunableServer` reports to `on_limit`."""


class ServerOptions(TypedDict, total=False):
    """The arguments that `Server` and `AsyncServer` share; `Server` explains them."""

    policy: Policy | None
    flavors: Iterable[ServerAuth | ProtectingServerAuth] | None
    tls: TlsOptions | None
    strict: bool
    record_marking: Literal["strict", "lenient"]
    call_timeout: float | None
    max_length: int
    max_record: int | None
    max_buffered: int | None
    max_datagram: int
    idle_timeout: float
    evict_after: float
    send_timeout: float
    handshake_timeout: float
    hooks: Iterable[Hook]
    replay_across_connections: bool


def takes_server_options[F: Callable[..., object]](function: F) -> F:
    """List `ServerOptions` in the signature of a server's constructor, and refuse other names."""
    signature = inspect.signature(function)
    shared = {
        **inspect.signature(Limits).parameters,
        **inspect.signature(resolve_server_options).parameters,
    }
    own = {name: value for name, value in signature.parameters.items() if name != "options"}
    parameters = own | {name: shared[name] for name in ServerOptions.__annotations__}
    vars(function)["__signature__"] = signature.replace(parameters=[*parameters.values()])

    @wraps(function)
    def check_and_call(server: object, *args: object, **options: object) -> None:
        for name in options:
            if name not in parameters:
                names = ", ".join(sorted(parameters.keys() - {"self"}))
                advice = "policy=verify_auth_sys, or flavors=" if name == "auth" else names
                raise TypeError(f"{type(server).__name__} has no option {name!r}; use {advice}")
        function(server, *args, **options)

    return cast("F", check_and_call)


SMALL_CALL: Final = 65536
"""Bytes of a call that a connection may send even if others have used up the limits."""

_MIN_SMALL_CALL: Final = 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits of one server. Times are in seconds, sizes in bytes."""

    max_connections: int
    max_queued: int
    max_record: int
    max_buffered: int
    max_queued_bytes: int | None = None
    max_datagram: int = MAX_DATAGRAM
    idle_timeout: float = inf
    evict_after: float = EVICT_AFTER
    send_timeout: float = 30.0
    handshake_timeout: float = 10.0
    call_timeout: float | None = None
    is_complete_record: Callable[[bytes], bool] | None = None
    """Returns whether a call is complete, for clients that send wrong record marks.

    None in strict mode.
    """

    @property
    def max_call_bytes(self) -> int:
        """The size of the calls in progress from which further large calls wait."""
        return self.max_queued_bytes or self.max_buffered

    @property
    def small_call(self) -> int:
        """`SMALL_CALL`, or less if those of all connections would dwarf `max_queued_bytes`."""
        if self.max_queued_bytes is None:
            return SMALL_CALL
        share = 2 * self.max_queued_bytes // self.max_connections
        return max(min(share, SMALL_CALL), _MIN_SMALL_CALL)

    def parser(self) -> RecordParser:
        """Return the parser for the calls of a new connection."""
        is_complete_record = self.is_complete_record
        return RecordParser(
            self.max_record,
            is_complete_record=is_complete_record,
            counts_marks=is_complete_record is not None,
        )


def resolve_server_options(
    *,
    policy: Policy | None = None,
    flavors: Iterable[ServerAuth | ProtectingServerAuth] | None = None,
    tls: TlsOptions | None = None,
    strict: bool = False,
    record_marking: Literal["strict", "lenient"] = "strict",
    max_length: int = DEFAULT_LIMIT,
    max_record: int | None = None,
    max_buffered: int | None = None,
    hooks: Iterable[Hook] = (),
    replay_across_connections: bool = False,
    **limits: Any,
) -> tuple[ServerCore, Limits, TlsContexts | None]:
    """Return the core, the limits and the TLS contexts of a server with these options.

    The options are those of `ServerOptions`, and fields of `Limits`. Raises TypeError or ValueError
    if one is invalid, and ValueError if a file of `tls` is missing or invalid.
    """
    check_flag("strict", strict)
    check_flag("replay_across_connections", replay_across_connections)
    check_list("hooks", hooks)
    check_integer("max_length", max_length, minimum=1)
    if max_record is not None:
        check_integer("max_record", max_record, minimum=1)
    if max_buffered is not None:
        check_integer("max_buffered", max_buffered, minimum=1)
    if flavors is not None:
        check_list("flavors", flavors)
    if tls is not None and not hasattr(tls, "cert"):
        raise wrong_type("tls", tls, "TlsOptions(cert=FILE, key=FILE)")
    if record_marking not in {"strict", "lenient"}:
        raise ValueError(f"record_marking: 'strict' or 'lenient', not {record_marking!r}")
    create_core = _deduplicating_core if replay_across_connections else make_server_core
    core = create_core(hooks, policy=policy, limit=max_length, strict=strict, flavors=flavors)
    max_record = max_record or max_record_for(max_length)
    max_buffered = max_buffered or max(1 << 27, 2 * max_record)  # room for two records at least
    is_complete_record = core.is_complete_record if record_marking == "lenient" else None
    if tls is not None and not tls.required:
        # A silent client may be a plain rpcgen stub, which lacks TLS and never reconnects.
        limits.setdefault("handshake_timeout", inf)
    server_limits = Limits(
        max_record=max_record,
        max_buffered=max_buffered,
        is_complete_record=is_complete_record,
        **limits,
    )
    _check_limits(server_limits)
    if tls is None:
        return core, server_limits, None
    from rpcgen_py.runtime.tls.session import TlsContexts

    return core, server_limits, TlsContexts(tls, server_side=True)


def _check_limits(limits: Limits) -> None:
    check_integer("max_connections", limits.max_connections, minimum=1)
    check_integer("max_queued", limits.max_queued, minimum=1)
    check_integer("max_datagram", limits.max_datagram, minimum=1)
    check_seconds("idle_timeout", limits.idle_timeout)
    check_seconds("evict_after", limits.evict_after)
    check_seconds("send_timeout", limits.send_timeout)
    check_seconds("handshake_timeout", limits.handshake_timeout)
    if limits.call_timeout is not None:
        check_seconds("call_timeout", limits.call_timeout)


def make_server_core(hooks: Iterable[Hook], **options: Any) -> ServerCore:
    """Return a `ServerCore` that runs `hooks`, if there are any."""
    if not (hooks := tuple(hooks)):
        return ServerCore(**options)
    from rpcgen_py.runtime.protocol.hooked_server_core import HookedServerCore

    return HookedServerCore(hooks, **options)


def _deduplicating_core(hooks: Iterable[Hook], **options: Any) -> ServerCore:
    from rpcgen_py.runtime.protocol.hooked_server_core import DeduplicatingServerCore

    return DeduplicatingServerCore(hooks, **options)


def check_transport(address: Address, contexts: TlsContexts | None) -> None:
    """Raise ValueError if `address` uses UDP, but the server requires TLS."""
    if contexts is None or not contexts.options.required:
        return
    if any(socket_address.transport == "udp" for socket_address in split_inherited(address)):
        raise ValueError(f"{address}: UDP has no TLS; listen on TCP, or do not require TLS")


class MemoryQuota[T]:
    """A limit for the bytes that all connections hold together, such as their unsent replies."""

    def __init__(self, max_size: int) -> None:
        self._max_size = max_size
        self._total = 0
        self._sizes: dict[T, int] = {}
        self._lock = signal_safe(threading.Lock())

    @property
    def free_size(self) -> int:
        """The bytes that can be added before a connection has to be closed."""
        return self._max_size - self._total

    def update(self, connection: T, size: int) -> T | None:
        """Set the number of bytes that a connection holds.

        If the total exceeds the limit, return the connection to close: the one that holds most.
        """
        with self._lock:
            self._total += size - self._sizes.pop(connection, 0)
            if size:
                self._sizes[connection] = size
            if self._total <= self._max_size:
                return None
            largest = max(self._sizes, key=self._sizes.__getitem__)
            self._total -= self._sizes.pop(largest)
            return largest


class BufferQuota[T](MemoryQuota[T]):
    """The quota for the incomplete calls of a `Server`, whose threads can wait for room.

    Complete calls also take room while they wait for their turn. As they will free it by
    themselves, they delay other connections, but never cause one to be closed.
    """

    def __init__(self, max_size: int) -> None:
        super().__init__(max_size)
        self.changed = SignalSafeCondition()
        """Hold this during `update`, and notify it after you have closed a connection."""
        self._complete_size = self._largest_size = 0
        self._stall_time = 0.0  # when the largest call counts as stalled, unless it grows

    def wait_for_room(self, connection: T) -> None:
        """Wait while complete calls make the total exceed the limit, or until an eviction.

        If little room is left, also give the largest call a moment to finish, as long as it grows.
        Otherwise, under constant overload, each call would be evicted once it is the largest.
        """
        with self.changed:
            if connection in self._sizes and self.free_size < self._max_size // 8:
                largest_size = max(self._sizes.values())
                if abs(largest_size - self._largest_size) > self._max_size // 2048:
                    self._largest_size, self._stall_time = largest_size, monotonic() + 0.1
                if self._sizes[connection] < largest_size and monotonic() < self._stall_time:
                    self.changed.wait(timeout=0.02)
            while connection in self._sizes and self._complete_size > self.free_size:
                self.changed.wait()

    def release(self, connection: T, complete_change: int = 0) -> None:
        """Stop counting a connection's incomplete call, and add to the size of complete ones."""
        with self.changed:
            self.update(connection, 0)
            self._complete_size += complete_change
            self.changed.notify_all()


class HandlerSemaphore:
    """A semaphore that lets at most `max_count` handlers run at a time, first come, first served.

    It holds one token per free slot, and takes no lock while no thread is waiting.
    """

    def __init__(self, max_count: int) -> None:
        self._free = deque([None] * max_count)
        self._waiting: deque[threading.Lock] = deque()
        self._lock = signal_safe(threading.Lock())

    def acquire(self) -> None:
        """Wait until another handler may run."""
        try:
            if not self._waiting:
                self._free.pop()
                return
        except IndexError:  # no free slot
            pass
        gate = threading.Lock()
        gate.acquire()
        self._waiting.append(gate)
        self._wake()
        gate.acquire()  # until `_wake` releases it

    def release(self) -> None:
        """Return a slot, so that another handler can run."""
        self._free.append(None)  # first, so that a thread that starts to wait meanwhile finds it
        if self._waiting:
            self._wake()

    def _wake(self) -> None:
        """Wake one waiting thread for each free slot."""
        with self._lock, suppress(IndexError):
            while self._waiting:
                self._free.pop()
                self._waiting.popleft().release()


class PendingHandshake(Protocol):
    """A connection during its TLS handshake, and until its first call."""

    def drop(self) -> None:
        """Close the connection, unless the server has accepted its first call."""


class HandshakeQueue:
    """The pending handshakes of a server. They do not count towards `max_connections`.

    A handshake is dropped after `timeout` seconds, or earlier if the queue overflows and it is the
    oldest.
    """

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._lock = signal_safe(threading.Lock())
        self._start_times: dict[PendingHandshake, float] = {}  # oldest first

    def add(self, handshake: PendingHandshake) -> None:
        """Add a connection that was just accepted."""
        with self._lock:
            self._start_times[handshake] = monotonic()
            is_full = len(self._start_times) > MAX_HANDSHAKES
            oldest = next(iter(self._start_times)) if is_full else None
        if oldest is not None:
            oldest.drop()

    def forget(self, handshake: PendingHandshake) -> None:
        """Remove a connection whose handshake has ended."""
        with self._lock:
            self._start_times.pop(handshake, None)

    def drop_all(self) -> None:
        """Close all connections with a pending handshake."""
        self.drop_expired(now=inf)

    def drop_expired(self, now: float) -> None:
        """Close the connections whose handshakes have timed out."""
        with self._lock:
            expired = [
                handshake
                for handshake, start in self._start_times.items()
                if now - start >= self._timeout
            ]
        for handshake in expired:
            handshake.drop()
