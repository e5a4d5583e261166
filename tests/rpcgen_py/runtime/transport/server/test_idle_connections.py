"""Servers keep idle connections, because clients in C never connect again, and end dead ones."""

import ctypes
import socket
import struct
import sys
import time
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from rpcgen_py.runtime.transport.server import idleness, listeners
from rpcgen_py.runtime.transport.server.aio.stream import ServerStream
from rpcgen_py.runtime.transport.server.blocking.stream import ThreadedServerStream
from rpcgen_py.runtime.transport.server.limits import HandshakeQueue
from tests.rpcgen_py.runtime.transport.harness import (
    TLS,
    Serving,
    raw_socket,
    receive_xids,
    server_only,
    wait_until,
    wait_until_closed,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, request

HOUR = 3600.0
FREQUENT_CHECKS = {"evict_after": 0.04}
"""Options with which a server checks its connections every 0.02 seconds."""

SO_ATTACH_FILTER = 26
DROP_ALL = struct.pack("HBBI", 0x06, 0, 0, 0)
"""A packet filter with one instruction: accept 0 bytes (socket(7))."""


@pytest.fixture
def pass_hour(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Return a function that lets a server's next check of a connection come an hour later."""
    sweep, sweep_async, is_due = ThreadedServerStream.sweep, ServerStream.sweep, []

    def sweep_later(stream: ThreadedServerStream, now: float, interval: float) -> None:
        sweep(stream, now, interval)
        if is_due:
            sweep(stream, now + HOUR, HOUR)
            is_due.clear()

    def sweep_async_later(stream: ServerStream, interval: float) -> None:
        sweep_async(stream, interval)
        if is_due:
            sweep_async(stream, HOUR)
            is_due.clear()

    def pass_hour() -> None:
        is_due.append(True)
        wait_until(lambda: not is_due)

    monkeypatch.setattr(ThreadedServerStream, "sweep", sweep_later)
    monkeypatch.setattr(ServerStream, "sweep", sweep_async_later)
    return pass_hour


def test_idle_connection_stays_open(serving: Serving, pass_hour: Callable[[], None]) -> None:
    with serving(**FREQUENT_CHECKS) as (_, _, address), raw_socket(address) as client:
        for xid in (1, 2):
            client.sendall(request(ECHO, xid=xid))
            assert receive_xids(client, 1) == [xid]
            pass_hour()


@pytest.mark.timed
def test_call_may_arrive_in_parts_after_long_pause(
    serving: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idleness, "STALL_TIMEOUT", 1.0)
    with serving(**FREQUENT_CHECKS) as (_, _, address), raw_socket(address) as client:
        call = request(ECHO, xid=7)
        time.sleep(1.3)
        client.sendall(call[:20])
        time.sleep(0.05)
        client.sendall(call[20:])
        assert receive_xids(client, 1) == [7]


def test_half_a_call_is_not_kept(serving: Serving, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idleness, "STALL_TIMEOUT", 0.05)
    with serving(**FREQUENT_CHECKS) as (_, _, address), raw_socket(address) as client:
        client.sendall(request(ECHO)[:20])
        assert wait_until_closed(client)


@pytest.mark.timed
def test_optional_tls_waits_for_first_call(
    serving: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A program in C may create its client long before it calls."""
    timeouts: list[float] = []
    create = HandshakeQueue.__init__

    def record_timeout(queue: HandshakeQueue, timeout: float) -> None:
        timeouts.append(timeout)
        create(queue, timeout)

    monkeypatch.setattr(HandshakeQueue, "__init__", record_timeout)
    # A socket waits for an hour at most, and then has to wait again.
    monkeypatch.setattr("rpcgen_py.runtime.transport.sockets.system._MAX_TIMEOUT", 0.02)
    tls = replace(server_only(), required=False)
    with serving(TLS, tls=tls) as (_, _, address), raw_socket(address) as client:
        time.sleep(0.1)
        client.sendall(request(ECHO, xid=7))
        assert receive_xids(client, 1) == [7]
    assert min(timeouts) > HOUR


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_connection_of_vanished_host_is_closed(
    serving: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in listeners.KEEPALIVE:
        monkeypatch.setitem(listeners.KEEPALIVE, name, 1)
    with (
        serving() as (server, _, address),
        raw_socket(address) as silent,
        raw_socket(address) as vanished,
    ):
        wait_until(lambda: server.connections == 2)
        instructions = ctypes.create_string_buffer(DROP_ALL)
        program = struct.pack("HP", 1, ctypes.addressof(instructions))
        vanished.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)
        wait_until(lambda: server.connections == 1)
        silent.sendall(request(ECHO, xid=7))
        assert receive_xids(silent, 1) == [7]


def test_server_listens_if_the_system_rejects_keepalive_timing(
    serving: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Wine 8 rejects these options, as Linux does if their values are negative."""
    for name in listeners.KEEPALIVE:
        monkeypatch.setitem(listeners.KEEPALIVE, name, -1)
    with serving() as (_, _, address), raw_socket(address) as client:
        client.sendall(request(ECHO, xid=7))
        assert receive_xids(client, 1) == [7]
