"""Generated clients that are given a host, and mistakes in their arguments."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from math import inf
from pathlib import Path
from typing import Any

import pytest

from rpcgen_py import (
    AUTH_NONE,
    AUTH_SYS,
    AuthSys,
    Hook,
    Kerberos,
    Registration,
    Server,
    connect,
    connect_async,
    require_auth_sys,
)
from rpcgen_py.errors import ConnectError, ProgramNotRegisteredError, TlsError
from rpcgen_py.runtime.rpcbind import connector, locate
from rpcgen_py.testing import connect_async_to, connect_to
from sunrpc_calc._generated.calc import (
    CALC_PROG,
    CALC_V1,
    CALC_V1AsyncClient,
    CALC_V1Client,
    operands,
)
from sunrpc_calc.service import Calculator1
from tests.support.environment.certificates import authority
from tests.support.environment.ports import free_ports

Add = Callable[..., int]


def add_blocking(*arguments: Any, **options: Any) -> int:
    with CALC_V1Client(*arguments, **options) as client:
        return client.ADD(operands(5, 3))


async def add_async(*arguments: Any, **options: Any) -> int:
    async with CALC_V1AsyncClient(*arguments, **options) as client:
        return await client.ADD(operands(5, 3))


def add_in_loop(*arguments: Any, **options: Any) -> int:
    return asyncio.run(add_async(*arguments, **options))


with_both_clients = pytest.mark.parametrize("add", [add_blocking, add_in_loop])
with_rpcbind = pytest.mark.usefixtures("inside_host")


@contextmanager
def calculator(*addresses: str, program: int | None = None, **options: Any) -> Iterator[Server]:
    with Server(**options) as server:
        server.add(Calculator1(), program=program)
        for address in addresses:
            server.listen(address)
        server.start()
        yield server


@with_both_clients
def test_port_or_url_connects_directly(add: Add, tmp_path: Path) -> None:
    addresses = "tcp://127.0.0.1:0", "udp://127.0.0.1:0", f"unix://{tmp_path}/s"
    with calculator(*addresses) as server:
        tcp, udp, _ = server.addresses
        for address in server.addresses:
            assert add(address) == add(str(address)) == 8
        assert add("localhost", tcp.port) == add(host=f"localhost:{tcp.port}") == 8
        assert add("udp://localhost", port=udp.port) == 8
        assert add(f"localhost:{udp.port}", transport="udp") == 8


@with_rpcbind
@with_both_clients
@pytest.mark.parametrize(("transport", "other"), [("tcp", "udp"), ("udp", "tcp")])
def test_host_is_looked_up(add: Add, program: int, transport: str, other: str) -> None:
    options = {"program": program, "auth": AuthSys.of_process(), "timeout": inf}
    with (
        calculator(
            f"{transport}://localhost:0", program=program, policy=require_auth_sys
        ) as server,
        Registration(server),
    ):
        assert add("localhost", transport=transport, **options) == 8
        assert add(f"{transport}://[::1]", wait_for_ready=True, **options) == 8
        with pytest.raises(ProgramNotRegisteredError, match=f"pass transport='{transport}'"):
            add("localhost", transport=other, **options)
    with pytest.raises(ProgramNotRegisteredError, match="is the server running"):
        add("localhost", **options)


@with_both_clients
def test_first_server_that_answers_is_used(add: Add) -> None:
    (closed,) = free_ports(1)
    with calculator("127.0.0.1:0", program=1) as other, calculator("127.0.0.1:0") as server:
        (address,) = server.addresses
        assert add([f"localhost:{closed}", *other.addresses, address]) == 8
        assert add(f"localhost:{closed}, {address}") == 8
        assert add(("127.0.0.2", "127.0.0.1"), address.port) == 8
        with pytest.raises(ValueError, match="UDP can't fail over"):
            add("127.0.0.2,127.0.0.1", transport="udp")


@with_rpcbind
@with_both_clients
def test_listed_hosts_are_looked_up(add: Add, program: int) -> None:
    for_name = authority().issue("name", "/CN=name", "DNS:localhost")
    hosts, options = "no..name,localhost:1,localhost", {"program": program}
    with calculator("127.0.0.1:0", program=program, tls=for_name) as server, Registration(server):
        assert add(hosts, tls=authority().client, **options) == 8
        assert add("localhost,tcp://localhost", tls=authority().client, **options) == 8
    with pytest.raises(ConnectError, match=r"'no\.\.name'.*localhost:1: .*not registered"):
        add(hosts, **options)


@with_rpcbind
def test_client_follows_moved_server() -> None:
    first_port, second_port = free_ports(2)
    with calculator(f"localhost:{first_port}") as server, Registration(server):
        clients = CALC_V1Client("localhost"), CALC_V1Client(locate.find("localhost", CALC_V1))
        clients += (CALC_V1Client("localhost:1,localhost"),)
    with calculator(f"localhost:{second_port}") as server, Registration(server):
        for client in clients:
            with client:
                assert client.ADD(operands(5, 3)) == 8


@with_rpcbind
@with_both_clients
def test_certificate_must_name_the_asked_host(add: Add) -> None:
    """Otherwise a forged reply of rpcbind could lead to any server that has a certificate."""
    for_name = authority().issue("name", "/CN=name", "DNS:localhost")
    with calculator("127.0.0.1:0", tls=for_name) as server, Registration(server):
        assert add("localhost", tls=authority().client) == 8
    for_address = authority().issue("address", "/CN=address", "IP:127.0.0.1")
    with (
        calculator("127.0.0.1:0", tls=for_address) as server,
        Registration(server),
        pytest.raises(TlsError, match="not for 'localhost'"),
    ):
        add("localhost", tls=authority().client)


async def test_lookup_leaves_loop_running_and_ends_when_cancelled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    started, released, threads = threading.Event(), threading.Event(), []

    def slow_lookup(*_: object) -> str:
        threads.append(threading.current_thread())
        started.set()
        released.wait(30)
        raise ConnectError("no rpcbind")

    monkeypatch.setattr(locate, "_find", slow_lookup)
    task = asyncio.create_task(add_async("localhost", wait_for_ready=True, timeout=60))
    await asyncio.to_thread(started.wait, 30)
    task.cancel()
    await asyncio.wait([task])
    released.set()
    threads[0].join(30)
    assert len(threads) == 1


@pytest.mark.parametrize("hooks", [(), (Hook(),)])
def test_lookup_counts_towards_timeout_only_for_connecting(
    monkeypatch: pytest.MonkeyPatch, hooks: tuple[Hook, ...]
) -> None:
    timeouts, connections = [], []

    def recording_connect(address: str, **options: Any) -> Any:
        timeouts.append(options["timeout"])
        connections.append(connect(address, **options))
        return connections[0]

    monkeypatch.setattr(connector, "monotonic", iter([0, 40]).__next__)
    monkeypatch.setattr(connector, "connect", recording_connect)
    with calculator("127.0.0.1:0") as server:
        monkeypatch.setattr(connector, "find", lambda *_, **_options: server.addresses[0])
        assert add_blocking("localhost", timeout=100, hooks=hooks) == 8
    assert timeouts == [60]
    assert getattr(connections[0], "_connection", connections[0]).timeout == 100


@pytest.mark.parametrize("client_class", [CALC_V1Client, CALC_V1AsyncClient])
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"host": ("localhost", 1)}, "expected a host"),
        ({"host": ""}, "host name is missing"),
        ({"host": "http://localhost"}, "write tcp://localhost"),
        ({"host": "/run/calc.sock"}, "unix://"),
        ({"host": "localhost:1", "port": 2}, "conflicts with port=2"),
        ({"host": "tcp://localhost", "transport": "udp"}, "conflicts with transport"),
        ({"port": "udp"}, "pass transport='udp'"),
        ({"port": 65536}, "not a port"),
        ({"transport": "sctp"}, "use 'tcp', 'udp'"),
        ({"program": CALC_PROG}, "must be a number"),
        ({"protocol": "udp"}, "unknown option 'protocol'.* transport"),
        ({"client": 1}, "unknown option 'client'"),
        ({"timeout": timedelta(1)}, "a number of seconds"),
    ],
)
def test_invalid_argument_is_explained(client_class: Any, options: Any, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        client_class(**{"host": "localhost", **options})


@pytest.mark.parametrize(
    "auth", [AUTH_NONE, AUTH_SYS, "sys", AuthSys, AuthSys.of_process, Kerberos]
)
def test_invalid_credentials_are_explained(auth: Any) -> None:
    with connect_to(Calculator1()) as connection:
        for function, server in [
            (connect, "localhost:1"),
            (connect_to, Calculator1()),
            (CALC_V1Client, connection),
            (CALC_V1Client, "localhost"),
            (CALC_V1AsyncClient, "localhost"),
        ]:
            with pytest.raises(TypeError, match=r"such as AuthSys\.of_process\(\)"):
                function(server, auth=auth)


async def test_unsuitable_connection_is_explained() -> None:
    with connect_to(Calculator1()) as connection:
        with pytest.raises(TypeError, match="connection is blocking"):
            await add_async(connection)
        with pytest.raises(TypeError, match="tls has no effect"):
            add_blocking(connection, tls=True)
    async with connect_async_to(Calculator1()) as async_connection:
        with pytest.raises(TypeError, match="connection is async"):
            add_blocking(async_connection)
    with pytest.raises(TypeError, match="was not awaited"):
        await add_async(connect_async("localhost:1"))
    with pytest.raises(RuntimeError, match="async with CALC_V1AsyncClient"):
        await CALC_V1AsyncClient("localhost").ADD(operands(5, 3))


def test_registering_nothing_is_rejected() -> None:
    with calculator() as without_address, Server() as without_handler:
        without_handler.listen("127.0.0.1:0")
        for server in (without_address, without_handler, []):
            with pytest.raises(ValueError, match="nothing to register"):
                Registration(server)
    with pytest.raises(TypeError, match="expected a Server"):
        Registration(Calculator1())
