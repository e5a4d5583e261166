"""Host names, and the local port or socket from which clients call."""

import asyncio
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

import rpcgen_py
from rpcgen_py.runtime.errors import ConnectError, SourcePortUnavailableError
from rpcgen_py.runtime.transport.sockets import source
from rpcgen_py.runtime.transport.sockets.resolver import MAX_LOOKUPS, resolve
from rpcgen_py.runtime.transport.sockets.system import READABLE, await_events
from rpcgen_py.runtime.wire.address import parse_address
from tests.rpcgen_py.runtime.transport.harness import (
    STEP_TIMEOUT,
    Connecting,
    invoke,
    listen_address,
    raw_socket,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import ECHO


@pytest.mark.parametrize(
    ("text", "addrinfos"),
    [
        ("tcp://127.0.0.1:7", [(socket.AF_INET, ("127.0.0.1", 7))]),
        ("udp://[::1]:7", [(socket.AF_INET6, ("::1", 7, 0, 0))]),
        ("unix:///run/x", [(socket.AF_UNIX, "/run/x")]),
    ],
)
def test_ip_addresses_need_no_lookup(text: str, addrinfos: list[object]) -> None:
    assert resolve(parse_address(text)) == addrinfos


def test_self_connection_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    """Connect a port to itself. With ephemeral ports, that can happen by chance, and succeeds."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    create_socket = socket.socket

    def create_bound_socket(*args: int) -> socket.socket:
        sock = create_socket(*args)
        sock.bind(("127.0.0.1", port))
        return sock

    monkeypatch.setattr(socket, "socket", create_bound_socket)
    with pytest.raises(ConnectError, match="refused"):
        rpcgen_py.connect(f"tcp://127.0.0.1:{port}")


MAX_DURATION = 5.0
"""The limit in seconds for steps that take a tenth of a second on an idle machine."""


class NameServer:
    """A resolver that answers "known..." names at once and blocks others until `release`."""

    def __init__(self) -> None:
        self.requests: list[str] = []
        self.release = threading.Event()
        self._look_up = socket.getaddrinfo

    def __call__(self, host: Any, port: int, **options: Any) -> Any:
        if options["flags"] & socket.AI_NUMERICHOST:
            return self._look_up(host, port, **options)
        self.requests.append(host.decode())
        if not host.startswith(b"known"):
            self.release.wait()
        return self._look_up("127.0.0.1", port, **options)


@pytest.fixture
def name_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server)
    yield server
    server.release.set()
    wait_until(lambda: count_lookups() == 0)


def count_lookups() -> int:
    return sum(thread.name == "name lookup" for thread in threading.enumerate())


def connect_blocking(address: str, **options: Any) -> None:
    rpcgen_py.connect(address, **options).close()


def connect_asyncio(address: str, **options: Any) -> None:
    async def main() -> None:
        await (await rpcgen_py.connect_async(address, **options)).close()

    asyncio.run(main())  # waits for its own threads


@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("connect", [connect_blocking, connect_asyncio])
def test_slow_lookup_does_not_exceed_timeout(
    name_server: NameServer, connect: Callable[..., None], transport: str
) -> None:
    start = time.monotonic()
    for _ in range(3):
        with pytest.raises(ConnectError, match="silent"):
            connect(f"{transport}://silent:1", timeout=0.1)
    assert time.monotonic() - start < MAX_DURATION
    assert name_server.requests == ["silent"]  # the three calls shared a lookup


def test_number_of_lookup_threads_is_limited(name_server: NameServer) -> None:
    for number in range(MAX_LOOKUPS + 5):
        with pytest.raises(ConnectError):
            rpcgen_py.connect(f"tcp://silent{number}:1", timeout=0.001)
    assert count_lookups() == MAX_LOOKUPS
    # Another lookup waits for a free thread, and then succeeds.
    with socket.create_server(("127.0.0.1", 0)) as listener:
        name_server.release.set()
        rpcgen_py.connect(f"tcp://known:{listener.getsockname()[1]}", timeout=60.0).close()


def test_forked_child_can_look_up_names(name_server: NameServer) -> None:
    with pytest.raises(ConnectError):
        rpcgen_py.connect("tcp://silent:1", timeout=0.01)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        child = os.fork()
        if child == 0:
            name_server.release.set()
            code = 1
            try:
                rpcgen_py.connect(f"tcp://silent:{listener.getsockname()[1]}", timeout=60.0)
                code = 0
            finally:
                os._exit(code)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


needs_root = pytest.mark.needs("reserved ports", "other users")
over_tcp_and_udp = pytest.mark.parametrize("transport", ["tcp", "udp"])


def call(
    connect: Connecting, address: str | None, *actions: Callable[[], object], **options: Any
) -> None:
    """Make a call, run `actions`, and make another call."""
    with connect(address, **options) as client:
        assert invoke(client, ECHO, b"x") == b"x"
        for action in actions:
            action()
        assert invoke(client, ECHO, b"x") == b"x"


@contextmanager
def without_privilege() -> Iterator[None]:
    os.seteuid(65534)
    try:
        yield
    finally:
        os.seteuid(0)


@needs_root
@over_tcp_and_udp
@pytest.mark.parametrize(
    "host", ["127.0.0.1", pytest.param("[::1]", marks=pytest.mark.needs("::1"))]
)
def test_reserved_source_port(transport: str, host: str, connect: Connecting) -> None:
    with serving(f"{transport}://{host}:0") as (_, service, address):
        for _ in range(3):
            call(connect, address, source_port="reserved")
        assert all(context.peer.port < 1024 for context in service.contexts)


@needs_root
@over_tcp_and_udp
def test_reserved_source_port_without_privilege(transport: str, connect: Connecting) -> None:
    with (
        serving(f"{transport}://127.0.0.1:0") as (_, _, address),
        without_privilege(),
        pytest.raises(SourcePortUnavailableError, match="run as root") as excinfo,
    ):
        call(connect, address, source_port="reserved")
    assert excinfo.value.executed == "no"


def can_bind(port: int) -> bool:
    with socket.socket() as sock, suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(("", port))
        return True
    return False


@needs_root
@over_tcp_and_udp
def test_blacklisted_ports_are_skipped(
    transport: str, connect: Connecting, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Allow only a few source ports. TIME_WAIT blocks a port for one destination only."""
    candidates = range(665, 1024)  # the reserved ports that clients try
    # The C clients of other tests take runs of these ports, and block each one for a minute.
    unused_ports = list(filter(can_bind, candidates))
    free_ports = {unused_ports[0], unused_ports[len(unused_ports) // 2], unused_ports[-1]}
    service_ports = [port for port in candidates if port not in free_ports]
    lines = "".join(f"{port} # a service\n" for port in service_ports)
    (tmp_path / "blacklist").write_text(f"#\n# Services\n\n{lines}")
    monkeypatch.setattr(source, "BLACKLIST", str(tmp_path / "blacklist"))
    with serving(f"{transport}://0.0.0.0:0") as (_, service, address):
        port = address.rpartition(":")[2]
        for host in range(1, 10):
            call(connect, f"{transport}://127.0.1.{host}:{port}", source_port="reserved")
        assert {context.peer.port for context in service.contexts} <= free_ports


@pytest.mark.parametrize("transport", ["tcp", "udp", "unix"])
def test_client_uses_and_closes_user_socket(
    transport: str, connect: Connecting, tmp_path: Path
) -> None:
    with (
        serving(listen_address(transport, tmp_path)) as (_, _, address),
        raw_socket(address) as sock,
    ):
        call(connect, None, sock=sock)
        assert sock.fileno() == -1  # the client has closed it


@pytest.mark.parametrize("has_address", [True, False])
def test_disconnected_user_socket_is_replaced(connect: Connecting, has_address: bool) -> None:
    """Disconnect a user's socket. The client replaces it if it knows the server's address."""
    with serving() as (_, service, address), raw_socket(address) as sock:
        source_port = sock.getsockname()[1]

        def disconnect() -> None:
            sock.shutdown(socket.SHUT_RDWR)
            time.sleep(0.02)  # long enough that the client checks the connection

        if has_address:
            call(connect, address, disconnect, sock=sock)
            ports = [context.peer.port for context in service.contexts]
            assert ports[0] == source_port != ports[1]
        else:
            with pytest.raises(ConnectError, match="pass an address"):
                call(connect, None, disconnect, sock=sock)


def test_invalid_arguments_are_rejected(connect: Connecting) -> None:
    with pytest.raises(ValueError, match="nothing to connect to"):
        call(connect, None)
    with pytest.raises(ValueError, match="source_port='privileged'"):
        call(connect, "tcp://127.0.0.1:1", source_port="privileged")
    with pytest.raises(ValueError, match="no source port"):
        call(connect, "unix:///run/x", source_port="reserved")
    with socket.socket() as sock, pytest.raises(ValueError, match="not connected"):
        call(connect, None, sock=sock)


def test_closed_socket_has_events() -> None:
    with socket.socket() as sock:
        pass
    assert await_events(sock, READABLE, STEP_TIMEOUT)
