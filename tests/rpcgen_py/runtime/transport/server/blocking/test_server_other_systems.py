"""The threaded server on macOS and Windows, as simulated by the `system` fixture."""

import threading
import time
from pathlib import Path

import pytest

from rpcgen_py import TlsOptions
from rpcgen_py.runtime.transport.client.connect import connect
from rpcgen_py.runtime.transport.server.blocking.server import Server
from tests.platforms.other_systems import System
from tests.rpcgen_py.runtime.transport.harness import (
    in_thread,
    invoke,
    listen_address,
    raw_socket,
    receive_xids,
    serving,
    wait_until,
    wait_until_closed,
)
from tests.rpcgen_py.runtime.transport.service import BIG, ECHO, HOLD, request
from tests.support.environment.certificates import authority


def serve(server_address: str, ca: str = "", cert: str = "", key: str = "") -> None:
    """Serve calls with immediate and late replies, and stop."""
    tls = TlsOptions(cert=cert, key=key) if cert else None
    with serving(server_address, tls=tls) as (server, service, address):
        with connect(address, timeout=20, tls=TlsOptions(ca=ca) if ca else None) as client:
            calls = [client.submit(ECHO, b"%d" % number) for number in range(100)]
            assert [call.result() for call in calls] == [b"%d" % number for number in range(100)]
            assert len(invoke(client, BIG, b"8000")) == 8000
            service.defer_replies()
            late = client.submit(HOLD, b"late")
            wait_until(lambda: service.held)
            service.release_all()
            assert late.result() == b"late"
        start = time.monotonic()
        server.stop()
        assert time.monotonic() - start < 3
    wait_until(lambda: not any(t.name.startswith("rpc-") for t in threading.enumerate()))
    with Server() as next_server:
        assert str(next_server.listen(address)) == address


@pytest.mark.parametrize("address", ["tcp://127.0.0.1:0", "udp://127.0.0.1:0", "udp://:0"])
def test_threaded_server(system: System, address: str) -> None:
    system(serve, address)


def test_threaded_server_with_tls(system: System, tmp_path: Path) -> None:
    address, options = listen_address("tls", tmp_path), authority().server
    system(serve, address, str(authority().file), options.cert, options.key)


def serve_slow_and_idle_clients() -> None:
    """Serve a client that reads slowly, close an idle one, and stop during a call."""
    with (
        serving(idle_timeout=0.5) as (_, _, address),
        raw_socket(address) as idle,
        raw_socket(address) as slow,
    ):
        size = 8 << 20
        slow.sendall(request(BIG, b"%d" % size, xid=5))
        time.sleep(0.3)
        assert receive_xids(slow, 1) == [5]
        assert wait_until_closed(idle)
    with serving() as (server, service, address), raw_socket(address) as peer:
        peer.sendall(request(HOLD))
        wait_until(lambda: service.held)
        stopping = in_thread(server.stop)
        time.sleep(0.1)
        assert not stopping.done()
        service.release_all()
        assert receive_xids(peer, 1) == [1]
        stopping.result(20)


def test_idle_and_slow_clients(system: System) -> None:
    system(serve_slow_and_idle_clients)
