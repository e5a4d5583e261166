"""The rules for closing idle connections, which both servers share. No I/O."""

from collections.abc import Iterable
from math import inf
from time import monotonic
from typing import Final, Protocol

from _sunrpc_stdlib.rate_limited_log import rate_limited_logger
from _sunrpc_stdlib.socket_owners import SHORTAGE_ERRORS
from rpcgen_py.runtime.programs.context import Peer
from rpcgen_py.runtime.transport.server.limits import Limits
from rpcgen_py.runtime.transport.sockets.system import MIN_PROGRESS
from rpcgen_py.runtime.wire.address import Address
from rpcgen_py.runtime.wire.record_marking import RecordParser

log = rate_limited_logger(__name__)

_PARTIAL_CALL_FACTOR: Final = 4
"""Factor by which eviction is delayed if a client has sent part of a call. It may be slow."""

_SHORTAGE_LOG_INTERVAL: Final = 60.0
"""A resource shortage is logged only if there has been none for this many seconds."""

INCOMPLETE_LOG_DELAY: Final = 5.0
"""Seconds without data after which an incomplete call is logged."""

STALL_TIMEOUT: Final = 300.0
"""Seconds after which a stalled connection is closed, even if there is room for more connections.

Such a connection holds memory: part of a call, or calls of a client that has stopped sending.
"""


class IdlePolicy:
    """The rules for one connection that has no call in progress. Times are in seconds.

    Each server measures the idle time itself, in whatever way is cheapest for it.
    """

    __slots__ = ("_limits", "_parser", "_partial_size", "_peer", "_stalled_time")

    def __init__(self, limits: Limits, parser: RecordParser, peer: Peer) -> None:
        self._limits = limits
        self._parser = parser
        self._peer = peer
        self._partial_size = 0  # bytes of an incomplete call at the last `check_progress`
        self._stalled_time = 0.0  # since that number changed

    def check_progress(self, elapsed: float) -> float:
        """Return the seconds to subtract from the idle time for data that arrived in `elapsed`.

        So a client that sends a large call fast enough is not idle. Log a call that stays
        incomplete.
        """
        size, missing = self._parser.buffered_size, self._parser.fragment_remaining
        received, self._partial_size = size - self._partial_size, size
        before = self._stalled_time
        self._stalled_time = before + elapsed if missing and not received else 0.0
        if before < INCOMPLETE_LOG_DELAY <= self._stalled_time:
            log.warning(
                "%s: the last %d bytes of a call are missing; if its record marks are wrong, "
                "set record_marking='lenient'",
                self._peer,
                missing,
            )
        if received == size > 0:  # a call has begun, perhaps after a long pause
            return inf
        return received * self._limits.send_timeout / MIN_PROGRESS if received > 0 else 0.0

    def has_timed_out(self, idle_time: float, *, has_stopped_sending: bool = False) -> bool:
        """Return whether the connection must be closed, even if there is room for more."""
        is_stalled = has_stopped_sending or self._partial_size > 0
        return idle_time > min(self._limits.idle_timeout, STALL_TIMEOUT if is_stalled else inf)

    def eviction_time(self, idle_time: float) -> float:
        """Return the idle time that counts when the server needs room for another connection."""
        return idle_time if self._parser.between_records else idle_time / _PARTIAL_CALL_FACTOR


class EvictableConnection(Protocol):
    """A connection that the server may close to make room for another."""

    def idle_time(self) -> float:
        """Return `IdlePolicy.eviction_time`, or 0 while the connection is in use."""


class IdleEvictor[C: EvictableConnection]:
    """The order in which a server closes idle connections to make room: longest idle first.

    Connections that have been idle for less than `min_idle_time` seconds stay open. The connections
    are sorted only once after each `refresh_idle_times`, which the server calls regularly. This
    keeps eviction cheap even under a flood of new connections.
    """

    def __init__(self, min_idle_time: float) -> None:
        self._min_idle_time = min_idle_time
        self._candidates: list[C] | None = None
        self._last_shortage = -inf

    def is_shortage(self, address: Address, error: OSError) -> bool:
        """Return whether `accept` failed for lack of resources that an eviction would free.

        This also logs the error. A shortage of file descriptors is logged only once, even if it
        affects many clients.
        """
        if error.errno not in SHORTAGE_ERRORS:
            log.warning("cannot accept at %s: %s", address, error)
            return False
        now = monotonic()
        if now - self._last_shortage > _SHORTAGE_LOG_INTERVAL:
            log.warning(
                "%s: %s; for each new client, the connection that is idle longest is closed: "
                "raise the limit (ulimit -n)",
                address,
                error.strerror,
            )
        self._last_shortage = now
        return True

    def refresh_idle_times(self) -> None:
        """Make the next `take_longest_idle` sort the connections again."""
        self._candidates = None

    def take_longest_idle(self, connections: Iterable[C]) -> C | None:
        """Return the connection that has been idle longest, or None. Each is returned once."""
        if self._candidates is None:
            pairs = [(connection.idle_time(), connection) for connection in connections]
            pairs.sort(key=lambda pair: pair[0])
            self._candidates = [
                connection for idle_time, connection in pairs if idle_time >= self._min_idle_time
            ]
        while self._candidates:
            connection = self._candidates.pop()
            if connection.idle_time() >= self._min_idle_time:  # it may have been used since
                return connection
        return None
