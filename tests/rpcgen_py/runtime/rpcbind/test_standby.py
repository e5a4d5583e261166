"""A standby takes over the entries of a server that is gone, and of no other."""

import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from queue import SimpleQueue
from unittest.mock import patch

import pytest

from rpcgen_py import Registration, Server
from rpcgen_py.runtime.rpcbind import registration
from rpcgen_py.runtime.rpcbind.client import Rpcbind, Service, format_universal
from rpcgen_py.runtime.rpcbind.registration import services_of
from tests.rpcgen_py.runtime.rpcbind.conftest import ConnectRpcbind, Serve
from tests.rpcgen_py.runtime.rpcbind_hosts import as_user
from tests.rpcgen_py.runtime.transport.harness import STEP_TIMEOUT

ALICE, BOB = 1000, 1001


class Standby:
    """A standby that checks its entries only on request. It is its registration's event."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self._is_closed: SimpleQueue[bool] = SimpleQueue()
        self._waits: SimpleQueue[None] = SimpleQueue()
        with patch.object(registration, "SignalSafeEvent", lambda: self):
            self.registration = Registration(server, standby=True)
        self._waits.get(timeout=STEP_TIMEOUT)

    def wait(self, _seconds: float) -> bool:
        self._waits.put(None)
        return self._is_closed.get()

    def set(self) -> None:
        self._is_closed.put(item=True)

    def check(self) -> None:
        self._is_closed.put(item=False)
        self._waits.get(timeout=STEP_TIMEOUT)


@pytest.fixture
def start(serve: Serve, program: int) -> Iterator[Callable[[], Standby]]:
    """Yield a function that starts a standby with two versions, on TCP and UDP, IPv4 and IPv6."""
    with ExitStack() as stack:

        def start() -> Standby:
            addresses = "tcp://localhost:0", "udp://localhost:0"
            standby = Standby(serve(*addresses, program=program, versions=(1, 2)))
            stack.enter_context(standby.registration)
            return standby

        yield start


@pytest.fixture
def rpcbind(connect_rpcbind: ConnectRpcbind) -> Rpcbind:
    return connect_rpcbind()


def entries_of(standby: Standby) -> list[Service]:
    return services_of(standby.server.versions, standby.server.addresses)


def is_registered(rpcbind: Rpcbind, standby: Standby) -> bool:
    table = {(e.program, e.version, e.netid, e.address) for e in rpcbind.dump()}
    return all((e.program, e.version, e.netid, e.address) in table for e in entries_of(standby))


@pytest.mark.parametrize("is_killed", [False, True])
def test_one_standby_takes_over(
    start: Callable[[], Standby], rpcbind: Rpcbind, is_killed: bool
) -> None:
    first, second, third = start(), start(), start()
    second.check()
    assert is_registered(rpcbind, first)
    if not is_killed:
        first.registration.close()
    first.server.stop()
    second.check()
    third.check()
    returned = start()
    returned.check()
    for standby in first, third, returned:
        standby.registration.close()
    assert is_registered(rpcbind, second)


def test_silent_server_keeps_its_place(
    start: Callable[[], Standby], rpcbind: Rpcbind, program: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registration, "PROBE_TIMEOUT", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        address = format_universal("127.0.0.1", frozen.getsockname()[1])
        assert rpcbind.set(Service(program, 2, "tcp", address))
        standby = start()
        standby.check()
        assert [entry.address for entry in rpcbind.dump() if entry.program == program] == [address]
    standby.check()
    assert is_registered(rpcbind, standby)


@pytest.mark.parametrize("returns", [True, False])
def test_running_server_may_restore_its_entries_first(
    start: Callable[[], Standby], rpcbind: Rpcbind, program: int, returns: bool
) -> None:
    first, second = start(), start()
    second.check()
    for version in 1, 2:  # as when rpcbind restarts
        assert rpcbind.unset(program, version)
    second.check()
    if returns:  # a server in C doesn't
        first.check()
    second.check()
    assert is_registered(rpcbind, first if returns else second)


def test_split_entries_go_to_one_server(start: Callable[[], Standby], rpcbind: Rpcbind) -> None:
    first, second = start(), start()
    entry = entries_of(second)[-1]
    assert rpcbind.unset(entry.program, entry.version, entry.netid)
    assert rpcbind.set(entry)
    for standby in first, second, first, first:
        standby.check()
    assert is_registered(rpcbind, first)


def test_stale_entries_of_other_user_are_reported_once(
    start: Callable[[], Standby], rpcbind: Rpcbind, caplog: pytest.LogCaptureFixture
) -> None:
    with as_user(ALICE):
        first = start()
    with as_user(BOB):
        second = start()
        first.server.stop()
        second.check()
        second.check()
    assert caplog.text.count(f"that server is gone, but only {ALICE} can remove") == 1
    first.registration.close()
    with as_user(BOB):
        second.check()
    assert is_registered(rpcbind, second)
