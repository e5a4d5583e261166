"""Clients that start before their server, or outlive it."""

from __future__ import annotations

import math
import socket
import threading
import time
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

import pytest

from rpcgen_py.runtime.errors import ConnectError, ConnectionLostError, TlsError
from rpcgen_py.runtime.transport.client import dialer
from rpcgen_py.runtime.transport.client.dialer import Backoff
from tests.rpcgen_py.runtime.transport.harness import (
    STEP_TIMEOUT,
    fake_server,
    in_thread,
    invoke,
    listen_address,
    receive_call,
    serving,
)
from tests.rpcgen_py.runtime.transport.service import ECHO
from tests.support.environment.ports import free_ports

if TYPE_CHECKING:
    from pathlib import Path

    from tests.rpcgen_py.runtime.transport.harness import Connecting


@pytest.fixture
def failed(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """Return an event that is set whenever a client pauses after an attempt. Pauses are short."""
    event = threading.Event()

    def report_failure(_backoff: Backoff) -> float:
        event.set()
        return 0.005

    monkeypatch.setattr(Backoff, "next", report_failure)
    return event


def hang_up(address: str, failed: threading.Event) -> None:
    """Accept a connection and close it, as a port proxy does. Wait until the client pauses."""
    host, _, port = address.removeprefix("tcp://").rpartition(":")
    with socket.create_server((host, int(port))) as proxy:
        proxy.settimeout(STEP_TIMEOUT)
        sock, _ = proxy.accept()
    with sock:
        sock.settimeout(STEP_TIMEOUT)
        receive_call(sock)
        failed.clear()
    assert failed.wait(STEP_TIMEOUT)


@pytest.mark.parametrize("transport", ["unix", "udp", "tcp", "tls"])
def test_client_waits_for_server_to_start_and_restart(
    connect: Connecting, transport: str, tmp_path: Path, failed: threading.Event
) -> None:
    """Over TCP and TLS, a port proxy runs while the server does not."""
    address = listen_address(transport, tmp_path)
    if transport != "unix":
        address = f"{address.removesuffix(':0')}:{free_ports(1)[0]}"
    connected, stopped = threading.Event(), threading.Event()
    on_connect = None if transport == "udp" else lambda _: logins.append("login")
    logins: list[str] = []

    def connect_and_call() -> bytes:
        with connect(
            address, wait_for_ready=True, timeout=STEP_TIMEOUT, on_connect=on_connect
        ) as client:
            connected.set()
            assert stopped.wait(STEP_TIMEOUT)
            if transport == "tls":  # the client may not have noticed yet that the server is gone
                with suppress(ConnectionLostError):
                    return invoke(client, ECHO, b"x")
            return invoke(client, ECHO, b"x")

    def wait_for_failure() -> None:
        assert failed.wait(STEP_TIMEOUT)
        if transport in {"tcp", "tls"}:
            hang_up(address, failed)

    result = in_thread(connect_and_call)
    wait_for_failure()
    with serving(address):
        assert connected.wait(STEP_TIMEOUT)
    failed.clear()
    stopped.set()  # now the client calls the stopped server
    wait_for_failure()
    with serving(address) as (_, service, _):
        assert result.result(STEP_TIMEOUT) == b"x"
        assert service.seen == [b"x"]
    assert len(logins) == (0 if transport == "udp" else 2)


def test_call_that_server_has_read_is_not_repeated(connect: Connecting) -> None:
    """The server rejects the probe, and closes each connection after one call."""
    procedures: list[int] = []

    def serve(sock: socket.socket) -> None:
        call = receive_call(sock)
        procedures.append(int.from_bytes(call[20:24]))
        if not procedures[-1]:
            words = (1, 0, 0, 0, 3)  # REPLY, MSG_ACCEPTED, an empty verifier, and PROC_UNAVAIL
            sock.sendall(b"\x80\0\0\x18" + call[:4] + b"".join(n.to_bytes(4) for n in words))
        sock.shutdown(socket.SHUT_WR)

    with (
        fake_server(serve) as address,
        connect(address, wait_for_ready=True) as client,
        pytest.raises(ConnectionLostError),
    ):
        invoke(client, ECHO, b"x")
    assert procedures == [0, ECHO.number]


def test_silent_connection_is_replaced(
    connect: Connecting, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A proxy holds the first connection open, and never passes it on."""
    monkeypatch.setattr(dialer, "_PROBE_TIMEOUT", 0.2)

    def wait_for_server(address: str) -> None:
        with connect(address, wait_for_ready=True, timeout=STEP_TIMEOUT):
            pass

    with socket.create_server(("127.0.0.1", free_ports(1)[0])) as proxy:
        address = f"tcp://127.0.0.1:{proxy.getsockname()[1]}"
        result = in_thread(lambda: wait_for_server(address))
        proxy.settimeout(STEP_TIMEOUT)
        silent, _ = proxy.accept()
    with silent, serving(address):
        result.result(STEP_TIMEOUT)


def test_timeout_may_be_infinite(connect: Connecting) -> None:
    with serving() as (_, _, address):
        name = str(address).replace("127.0.0.1", "localhost")
        with pytest.raises(TypeError, match=r"math\.inf"), connect(name, timeout=None):
            pass
        with connect(name, wait_for_ready=True, timeout=math.inf) as client:
            assert invoke(client, ECHO, b"x") == b"x"


def test_missing_tls_is_reported_at_once(connect: Connecting, failed: threading.Event) -> None:
    with (
        serving() as (_, _, address),
        pytest.raises(TlsError),
        connect(address, wait_for_ready=True, tls=True),
    ):
        pass
    assert not failed.is_set()


@pytest.mark.timed
def test_client_gives_up_after_its_timeout(connect: Connecting, tmp_path: Path) -> None:
    start_time = time.monotonic()
    with (
        pytest.raises(ConnectError, match="No such file"),
        connect(f"unix://{tmp_path}/socket", wait_for_ready=True, timeout=0.5),
    ):
        pass
    assert time.monotonic() - start_time > 0.49


@pytest.mark.timed
@pytest.mark.parametrize("transport", ["unix", "udp"])
def test_call_waits_for_longer_than_the_connections_timeout(
    connect: Connecting, transport: str, tmp_path: Path
) -> None:
    address = listen_address(transport, tmp_path).replace(":0", f":{free_ports(1)[0]}")
    with ExitStack() as stack:
        with serving(address):
            client = stack.enter_context(connect(address, wait_for_ready=True, timeout=1))
        time.sleep(0.05)  # the client notices that the server has gone
        result = in_thread(lambda: invoke(client, ECHO, b"x", STEP_TIMEOUT))
        time.sleep(1.2)
        with serving(address):
            assert result.result(STEP_TIMEOUT) == b"x"


def test_login_is_repeated_only_if_it_got_no_reply(connect: Connecting) -> None:
    errors = [ZeroDivisionError(), ConnectionLostError("the server has restarted")]

    def log_in(_connection: object) -> None:
        raise errors.pop()

    with (
        serving() as (_, _, address),
        pytest.raises(ZeroDivisionError),
        connect(address, wait_for_ready=True, on_connect=log_in),
    ):
        pass
