"""Interchangeable servers: those in a client's list, or the addresses of a cluster's host name.

`happy_eyeballs` skips an address that accepts no connection. But the kernel also accepts them for a
server that hangs, and only the caller knows which replies are useless. So the caller says when to
move on. Nothing here repeats a call.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

if TYPE_CHECKING:
    import socket
    from collections.abc import Iterable

    from rpcgen_py.runtime.protocol.client_core import ClientCore


_MIN_HANDSHAKE_SECONDS: Final = 2.0
"""Seconds for a TLS handshake while other addresses are untried, and the minimum after that."""


class Rotation[S]:
    """The order in which to try servers. Clients stay with the `current` one until `move_on`.

    Threads and signal handlers may share it without a mutex: at worst, a server is tried again.
    """

    def __init__(self) -> None:
        self.current: S | None = None
        self._count = 0  # of the servers to choose from, or 0 if that is not known
        self._failure_times: dict[S, float] = {}
        self.move_time = -inf
        self._cores: WeakSet[ClientCore] = WeakSet()

    def order(self, servers: Iterable[S]) -> list[S]:
        """Return the servers with the current one first, and the latest failure last."""
        times = self._failure_times = {s: self._failure_times.get(s, -inf) for s in servers}
        return sorted(times, key=lambda server: (server != self.current, times[server]))

    def move_on(self, start_time: float, now: float) -> None:
        """Send later calls to another address, because one from `start_time` has failed.

        Calls in flight finish where they are. If they fail too, that says nothing about the new
        address. Both times are on any one clock.
        """
        current = self.current
        if self._count == 1 or current is None or start_time < self.move_time:
            return
        self._failure_times[current] = self.move_time = now
        self.current = None
        with suppress(KeyError):  # unlike iterating, `pop` is safe while other threads connect
            while True:
                self._cores.pop().may_have_moved = True


class RotatingAddress(Rotation[str], str):
    """An address string whose TCP connections stay with one IP address until `move_on`.

    Errors and TLS still use the host's name. Addresses rotate only within their family, because an
    IPv6 and an IPv4 address usually belong to the same server, whose access rules may allow only
    the family that the client's resolver prefers.
    """

    def __init__(self, _text: str) -> None:
        super().__init__()

    @property
    def address_count(self) -> int:
        """The number of the host's addresses.

        A client that was given its socket has not looked them up, and assumes that there is one
        more to move on to.
        """
        return self._count or 1 + (self.move_time > -inf)

    def sort(self, addrinfos: list[tuple[int, Any]]) -> list[tuple[int, Any]]:
        """Sort each family's addresses: the current one first, and the latest failure last."""
        families = [family for family, _ in addrinfos]
        hosts = self.order(sockaddr[0] for _, sockaddr in addrinfos)
        self._count = max(map(families.count, families), default=0)
        return sorted(addrinfos, key=lambda ip: (families.index(ip[0]), hosts.index(ip[1][0])))

    def record_connection(self, sock: socket.socket, core: ClientCore, move_time: float) -> None:
        """Record that the client with this core has connected. It began at this `move_time`."""
        self._cores.add(core)
        if move_time != self.move_time:  # it must not lead the others back to a failed address
            core.may_have_moved = True
            return
        with suppress(OSError):  # the connection has already ended
            self.current = sock.getpeername()[0]

    def handshake_deadline(self, deadline: float) -> float:
        """Return when to give up on a TLS handshake, so that the other addresses have time too."""
        times = [*self._failure_times.values()]  # a copy, because other threads may add to it
        has_untried = sum(time > -inf for time in times) + 1 < self._count  # + 1: the current one
        now = monotonic()
        share = 0.0 if has_untried else (deadline - now) / max(self._count, 1)
        return min(deadline, now + max(share, _MIN_HANDSHAKE_SECONDS))
