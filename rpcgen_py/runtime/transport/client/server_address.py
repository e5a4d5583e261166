"""The address of a client's server, which can change while the client is open."""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic
from typing import Any, Final

from rpcgen_py.runtime.errors import ConnectError, RpcError
from rpcgen_py.runtime.programs.program import Procedure, null_procedure
from rpcgen_py.runtime.transport.client.options import ClientSettings, target_for
from rpcgen_py.runtime.transport.connection import DEFAULT_TIMEOUT
from rpcgen_py.runtime.transport.sockets.address_rotation import Rotation
from rpcgen_py.runtime.transport.sockets.happy_eyeballs import find_responding_address
from rpcgen_py.runtime.transport.sockets.resolver import resolve_with
from rpcgen_py.runtime.transport.sockets.system import AddrInfo
from rpcgen_py.runtime.transport.sockets.waiting import Waiter
from rpcgen_py.runtime.wire.address import Address, is_this_host, parse_address
from rpcgen_py.runtime.wire.precomputed_headers import MARK_SIZE

LISTEN_ADVICE: Final = 'start it with host="" or --listen=0.0.0.0'
"""How to let other hosts reach a server, with `serve` and with our commands."""


def refusal_advice(error: BaseException | None, address: Address) -> str:
    """Return advice if a socket's error means that another host's port is closed, or else ""."""
    if (
        isinstance(error, ConnectionRefusedError)
        and address.host
        and not sys.is_finalizing()  # the check needs an import, which would fail
        and not is_this_host(address.host)
    ):
        return (
            f"the server is down or behind a firewall; if it listens on loopback, {LISTEN_ADVICE}"
        )
    return ""


def halfway_to(deadline: float) -> float:
    """Return the deadline of a step that may fail: it leaves half of the time to those after it."""
    now = monotonic()
    return now + min((deadline - now) / 2, DEFAULT_TIMEOUT)


class ServerAddress:
    """Where the server of one client is. No other part changes the address.

    `current` changes if it came from rpcbind, and the server has registered another port since, or
    if the dialer `select`s another server of a list. Each TCP connection resolves its host anew.
    UDP has no connections, so it keeps the result in `addrinfo`.

    Whoever suspects that the server has moved sets `ClientCore.may_have_moved`. Before its next
    call, the connection then runs `follow`, or `choose` for UDP, which clear that flag.
    """

    def __init__(self, settings: ClientSettings, waiter: Waiter) -> None:
        self.current, self.tls_host, self.locate_again = settings.targets[0]
        self.has_others = len(settings.targets) > 1
        self._targets = [*settings.targets]
        # Not `Rotation[int]()`, which imports in Python 3.15, and so fails during shutdown.
        self.rotation: Rotation[int] = Rotation()  # of the indexes of `settings.targets`
        if self.has_others and (settings.program or settings.on_connect):
            # These show that the server is a right one, so a call of a further program can't cost
            # the link. Without them, any program that a server lacks may be the client's own.
            settings.core.own_program = settings.probe.program
        self.addrinfo: AddrInfo | None = None  # None until `resolve`
        self._candidates: list[AddrInfo] = []  # several addresses, until the first call chooses one
        self._core = settings.core
        self._sockets = settings.sockets
        self._waiter = waiter
        self._lookup_advice = ""  # why the port is closed, if rpcbind's latest reply has shown that

    async def ask_rpcbind(self, deadline: float) -> bool:
        """Update `current`, if it came from rpcbind and rpcbind replies. Return True if it changes.

        Of several tasks that ask at once, only the first to get the new address gets True. The
        others must not retire the link that it has opened since.
        """
        locate, deadline = self.locate_again, halfway_to(deadline)
        if locate is None or (seconds := deadline - monotonic()) <= 0:
            return False
        self._lookup_advice, has_moved = "", False
        try:
            text = await self._waiter.run_in_thread(partial(locate, timeout=seconds), deadline)
        except (RpcError, TimeoutError) as error:
            if isinstance(error, RpcError) and isinstance(error.__cause__, ConnectionRefusedError):
                self._lookup_advice = error.advice
        else:
            has_moved = (address := parse_address(text)) != self.current
            self.current = self._core.server = address
        self._core.check_open()
        return has_moved

    def add_advice(self, error: RpcError) -> None:
        """Explain the error if the server's host has refused the connection or the datagram."""
        if advice := refusal_advice(error.__cause__, self.current):
            error.advice = self._lookup_advice or advice

    # ------------------------------------------------------------------ TCP and Unix sockets

    async def follow(self, deadline: float) -> bool:
        """Look for the server, and return whether the next call needs a new link to reach it."""
        self._core.may_have_moved = False
        return self.has_others or await self.ask_rpcbind(deadline) or bool(self._sockets.rotation)

    async def select(self, index: int, deadline: float) -> None:
        """Make a server of the list `current`. Raises `RpcError` if rpcbind can't name its port."""
        self.rotation.current, target = index, self._targets[index]
        if target.locate_again is not None and not target.address.port:
            lookup = partial(target.locate_again, timeout=max(deadline - monotonic(), 0.001))
            address = await self._waiter.run_in_thread(lookup, inf)  # it keeps the deadline itself
            target = self._targets[index] = target_for(address)
        self.current, self.tls_host, self.locate_again = target
        self._core.server, self._lookup_advice = self.current, ""

    def move_on(self) -> None:
        """Let the next link begin with another server of the list, as this one has failed."""
        self.rotation.move_on(now := monotonic(), now)

    # ------------------------------------------------------------------ UDP

    async def resolve(self, deadline: float, before_move: Callable[[], object]) -> None:
        """Set `addrinfo`, and call `before_move` first if that changes it. Raises `ConnectError`.

        If the host has several addresses, the next call must `choose`, as only it knows a program
        to probe.
        """
        addrinfos = await resolve_with(self._waiter, self.current, deadline)
        if len(addrinfos) == 1 or self.addrinfo is None:
            self._move_to(addrinfos[0], before_move)
        self._core.may_have_moved = len(addrinfos) > 1 and not self._sockets.has_user_socket
        self._candidates = addrinfos if self._core.may_have_moved else []

    async def choose(
        self, procedure: Procedure[..., Any], deadline: float, before_move: Callable[[], object]
    ) -> None:
        """Choose one of the host's addresses. Except right after `resolve`, look them up again.

        `procedure` can be any procedure of the server's program.
        """
        addrinfos, self._candidates, waiter = self._candidates, [], self._waiter
        with suppress(ConnectError):  # keep the old address
            if not addrinfos:
                await self.ask_rpcbind(deadline)
                addrinfos = await resolve_with(waiter, self.current, halfway_to(deadline))
            addrinfo: AddrInfo | None = addrinfos[0]
            if len(addrinfos) > 1:
                null = null_procedure(procedure.program, procedure.version)
                call = self._core.encode(null, b"")[1][MARK_SIZE:]
                addrinfo = await find_responding_address(
                    waiter, addrinfos, call, halfway_to(deadline)
                )
            if addrinfo is not None:
                self._move_to(addrinfo, before_move)
        self._core.may_have_moved = False

    def _move_to(self, addrinfo: AddrInfo, before_move: Callable[[], object]) -> None:
        if self.addrinfo not in (None, addrinfo):
            before_move()
        self.addrinfo = addrinfo
