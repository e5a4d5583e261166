"""Host names whose addresses are interchangeable servers, such as the nodes of a cluster.

`happy_eyeballs` skips an address that accepts no connection. But the kernel also accepts them for a
server that hangs, and only the caller knows which replies are useless. So the caller says when to
move on. Nothing here repeats a call, and errors and TLS still use the host's name.

Addresses rotate only within their family. An IPv6 and an IPv4 address usually belong to the same
server, whose access rules may allow only the family that the client's resolver prefers.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

if TYPE_CHECKING:
    import socket

    from rpcgen_py.runtime.protocol.client_core import ClientCore

_MIN_HANDSHAKE_SECONDS: Final = 2.0
"""Seconds for a TLS handshake while other addresses are untried, and the minimum after that."""


class RotatingAddress(str):
    """An address string whose TCP connections stay with one IP address until `move_on`.

    Threads and signal handlers may share it without a mutex: at worst, an address is tried again.
    """

    __slots__ = ("_cores", "_count", "_current", "_failure_times", "_move_time")

    def __init__(self, _text: str) -> None:
        self._count = 0  # of the host's addresses in its larger family, or 0 before a lookup
        self._current: str | None = None
        self._failure_times: dict[str, float] = {}
        self._move_time = -inf
        self._cores: WeakSet[ClientCore] = WeakSet()

    @property
    def address_count(self) -> int:
        """The number of the host's addresses.

        A client that was given its socket has not looked them up, and assumes that there is one
        more to move on to.
        """
        return self._count or 1 + (self._move_time > -inf)

    def sort(self, addrinfos: list[tuple[int, Any]]) -> list[tuple[int, Any]]:
        """Sort each family's addresses: the current one first, and the latest failure last."""
        families = [family for family, _ in addrinfos]
        hosts = [sockaddr[0] for _, sockaddr in addrinfos]
        self._count = max(map(families.count, families), default=0)
        times = self._failure_times = {host: self._failure_times.get(host, -inf) for host in hosts}
        ranks = {host: (host != self._current, times[host]) for host in hosts}
        return sorted(addrinfos, key=lambda info: (families.index(info[0]), ranks[info[1][0]]))

    def record_connection(self, sock: socket.socket, core: ClientCore) -> None:
        """Record that the client with this core has connected."""
        self._cores.add(core)
        with suppress(OSError):  # the connection has already ended
            self._current = sock.getpeername()[0]

    def handshake_deadline(self, deadline: float) -> float:
        """Return when to give up on a TLS handshake, so that the other addresses have time too."""
        now = monotonic()
        times = [*self._failure_times.values()]  # a copy, because other threads may add to it
        has_untried = sum(time > -inf for time in times) + 1 < self._count  # + 1: the current one
        share = 0.0 if has_untried else (deadline - now) / max(self._count, 1)
        return min(deadline, now + max(share, _MIN_HANDSHAKE_SECONDS))

    def move_on(self, start_time: float, now: float) -> None:
        """Send later calls to another address, because one from `start_time` has failed.

        Calls in flight finish where they are. If they fail too, that says nothing about the new
        address. Both times are on any one clock.
        """
        current = self._current
        if self._count == 1 or current is None or start_time < self._move_time:
            return
        self._failure_times[current] = self._move_time = now
        self._current = None
        with suppress(KeyError):  # unlike iterating, `pop` is safe while other threads connect
            while True:
                self._cores.pop().may_have_moved = True
