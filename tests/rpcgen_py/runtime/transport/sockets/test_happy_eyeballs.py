"""Host names with several addresses, some of which drop or reject all packets."""

import asyncio
import errno
import gc
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from math import inf
from typing import Any

import pytest

from rpcgen_py.errors import ConnectError, ConnectionLostError, NotSentError, ReplyTimeout
from rpcgen_py.runtime.transport.sockets.aio.streams import connect_stream
from rpcgen_py.runtime.transport.sockets.happy_eyeballs import interleave_families
from rpcgen_py.runtime.wire.address import parse_address
from tests.rpcgen_py.runtime.transport.harness import (
    STEP_TIMEOUT,
    Connecting,
    invoke,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import ECHO
from tests.support.environment.ports import free_ports

pytestmark = pytest.mark.core

MAX_DELAY = 4.0
"""Maximum duration of a call, in seconds, if one address is unresponsive.

A client that waited for that address first would need at least half of `TIMEOUT`.
"""

TIMEOUT = 20.0

FAMILIES = {"::1": socket.AF_INET6, "127.0.0.1": socket.AF_INET, "127.0.0.2": socket.AF_INET}


@contextmanager
def black_hole(transport: str, host: str, port: int) -> Iterator[socket.socket]:
    """Drop all packets to a loopback address."""
    kind = socket.SOCK_STREAM if transport == "tcp" else socket.SOCK_DGRAM
    with ExitStack() as stack:
        hole = stack.enter_context(socket.socket(FAMILIES[host], kind))
        hole.bind((host, port))
        if transport == "tcp":
            hole.listen(0)
            for _ in range(3):  # once its backlog is full, the kernel drops further packets
                client = stack.enter_context(socket.socket(FAMILIES[host], kind))
                client.setblocking(False)
                with suppress(BlockingIOError):
                    client.connect((host, port))
        yield hole


@pytest.fixture
def set_addresses(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Return a function that sets the addresses of `several.test`."""
    original_getaddrinfo, addresses = socket.getaddrinfo, list[str]()

    def getaddrinfo(host: Any, *args: Any, **options: Any) -> Any:
        if host != b"several.test" or options["flags"] & socket.AI_NUMERICHOST:
            return original_getaddrinfo(host, *args, **options)
        return [
            addrinfo
            for address in addresses
            for addrinfo in original_getaddrinfo(address, *args, **options)
        ]

    def set_addresses(*new_addresses: str) -> None:
        addresses[:] = new_addresses

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return set_addresses


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


def received_procedures(hole: socket.socket) -> set[int]:
    """Return the procedure numbers of the calls that a UDP black hole has received."""
    hole.setblocking(False)
    numbers = set()
    with suppress(BlockingIOError):
        while True:
            numbers.add(int.from_bytes(hole.recv(65536)[20:24]))
    return numbers


@pytest.mark.needs("::1")
@pytest.mark.timed
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_silent_address_causes_short_delay(
    connect: Connecting, set_addresses: Callable[..., None], transport: str
) -> None:
    set_addresses("::1", "127.0.0.1")
    with serving(f"{transport}://127.0.0.1:{free_ports(1)[0]}") as (_, _, address):
        port = port_of(address)
        with black_hole(transport, "::1", port) as hole:
            start_time = time.monotonic()
            with connect(f"{transport}://several.test:{port}", timeout=TIMEOUT) as client:
                assert invoke(client, ECHO, b"x") == b"x"
                assert time.monotonic() - start_time < MAX_DELAY
                assert invoke(client, ECHO, b"y") == b"y"
            if transport == "udp":
                # Only procedure 0 is safe: any other might run on both servers.
                assert received_procedures(hole) == {0}


@pytest.mark.needs("::1")
@pytest.mark.timed
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_silent_addresses_time_out(
    connect: Connecting, set_addresses: Callable[..., None], transport: str
) -> None:
    set_addresses("::1", "127.0.0.1")
    (port,) = free_ports(1)
    with (
        black_hole(transport, "::1", port),
        black_hole(transport, "127.0.0.1", port),
        pytest.raises((ReplyTimeout, NotSentError)),
        connect(f"{transport}://several.test:{port}", timeout=0.6) as client,
    ):
        invoke(client, ECHO, b"x")


@pytest.mark.needs("::1")
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_closed_ports_are_a_connect_error(
    connect: Connecting, set_addresses: Callable[..., None], transport: str
) -> None:
    set_addresses("::1", "127.0.0.1")
    with black_hole(transport, "127.0.0.1", port=0) as sock:
        port = sock.getsockname()[1]
    with (
        pytest.raises(ConnectError, match="Connection refused"),
        connect(f"{transport}://several.test:{port}", timeout=TIMEOUT) as client,
    ):
        invoke(client, ECHO, b"x")


@pytest.mark.needs("::1")
@pytest.mark.timed
def test_udp_server_moves_to_other_address(
    connect: Connecting, set_addresses: Callable[..., None]
) -> None:
    """Call a server that moves to another address of its host."""
    set_addresses("::1", "127.0.0.1")
    with ExitStack() as stack:
        with serving("udp://[::1]:0") as (_, _, address):
            port = port_of(address)
            client = stack.enter_context(connect(f"udp://several.test:{port}", timeout=TIMEOUT))
            assert invoke(client, ECHO, b"x") == b"x"
        stack.enter_context(black_hole("udp", "::1", port))
        stack.enter_context(serving(f"udp://127.0.0.1:{port}"))
        with pytest.raises(ReplyTimeout):
            invoke(client, ECHO, b"x", timeout=0.2)
        assert invoke(client, ECHO, b"x") == b"x"


def test_udp_call_is_not_retransmitted_to_another_address(
    connect: Connecting, set_addresses: Callable[..., None]
) -> None:
    """The server at the old address may have executed it, and the new one cannot know that."""

    def has_moved() -> bool:
        with suppress(ReplyTimeout, NotSentError, ConnectionLostError):
            invoke(client, ECHO, b"probe", timeout=0.05)
        return bool(service.seen)

    set_addresses("127.0.0.1")
    (port,) = free_ports(1)
    with (
        black_hole("udp", "127.0.0.1", port) as hole,
        serving(f"udp://127.0.0.3:{port}") as (_, service, _),
        connect(f"udp://several.test:{port}", timeout=STEP_TIMEOUT) as client,
    ):
        pending = client.submit(ECHO, b"once")
        hole.settimeout(STEP_TIMEOUT)
        assert b"once" in hole.recv(1000)
        set_addresses("127.0.0.3")
        wait_until(has_moved)
        with pytest.raises(ConnectionLostError, match="address has changed"):
            pending.result()
        assert b"once" not in service.seen


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_localhost_works_without_ipv6(
    connect: Connecting, transport: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Call `localhost`, which also resolves to ::1, on a kernel without IPv6."""

    class Socket(socket.socket):
        def __init__(self, family: int = -1, *args: Any, **options: Any) -> None:
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family, *args, **options)

    with serving(f"{transport}://127.0.0.1:0") as (_, _, address):
        monkeypatch.setattr(socket, "socket", Socket)
        with connect(address.replace("127.0.0.1", "localhost")) as client:
            assert invoke(client, ECHO, b"x") == b"x"


def test_udp_client_survives_network_change(
    connect: Connecting, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Fail sends from the old address, as after a laptop has moved to another network."""
    current_network = 0

    class Socket(socket.socket):
        def __init__(self, *args: Any, **options: Any) -> None:
            super().__init__(*args, **options)
            self.network = current_network

        def send(self, *args: Any) -> int:
            if self.type == socket.SOCK_DGRAM and self.network != current_network:
                raise OSError(errno.ENETUNREACH, "Network is unreachable")
            return super().send(*args)

    with serving("udp://127.0.0.1:0") as (_, _, address):
        monkeypatch.setattr(socket, "socket", Socket)
        with connect(address) as client:
            for _ in range(3):
                assert invoke(client, ECHO, b"x") == b"x"
                current_network += 1


def test_address_families_alternate() -> None:
    six, four = socket.AF_INET6, socket.AF_INET
    addrinfos = [(six, "a"), (six, "b"), (six, "a"), (six, "c"), (four, "d"), (four, "e")]
    assert [address for _, address in interleave_families(addrinfos)] == ["a", "d", "b", "e", "c"]


@pytest.mark.parametrize("seconds", [0, 0.3])
async def test_cancelled_attempts_are_closed(
    seconds: float, set_addresses: Callable[..., None]
) -> None:
    """Cancel in each turn of the loop from some time on, as nested timeouts can do."""
    set_addresses("127.0.0.2", "127.0.0.1")
    port = free_ports(1)[0]
    with black_hole("tcp", "127.0.0.2", port), black_hole("tcp", "127.0.0.1", port):
        task = asyncio.create_task(connect_stream(parse_address(f"several.test:{port}"), inf))
        await asyncio.sleep(seconds)
        while task.cancel():  # noqa: ASYNC110 (once in each turn)
            await asyncio.sleep(0)
    del task
    gc.collect()  # an open socket would now warn


@pytest.mark.needs("::1")
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_localhost_is_ipv6_only_after_refusal(connect: Connecting, transport: str) -> None:
    (port,) = free_ports(1)
    address = f"{transport}://localhost:{port}"
    with serving(f"{transport}://[::1]:{port}"):
        with (
            black_hole(transport, "127.0.0.1", port),
            pytest.raises((NotSentError, ReplyTimeout)),
            connect(address, timeout=0.7) as client,
        ):
            invoke(client, ECHO, b"secret")
        with connect(address, timeout=TIMEOUT) as client:
            assert invoke(client, ECHO, b"x") == b"x"
