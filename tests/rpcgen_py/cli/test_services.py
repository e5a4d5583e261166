"""`rpcgen-py services` and `ping` on hosts with different portmappers."""

import json
import os
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from rpcgen_py.runtime.programs.program import Version
from rpcgen_py.runtime.rpcbind.client import Rpcbind, Service
from rpcgen_py.runtime.rpcbind.locate import find
from rpcgen_py.runtime.rpcbind.portmapper import PortmapperVersion2, Registry
from tests.rpcgen_py.runtime.rpcbind.conftest import NullService
from tests.rpcgen_py.runtime.rpcbind_hosts import network_of, start_portmapper
from tests.rpcgen_py.runtime.transport.harness import hosting
from tests.support.environment.network_namespaces import PrivateHost, command, first_line

RPCGEN_PY = command("rpcgen-py")
CALC = 0x31230000


@pytest.fixture
def private_host() -> Iterator[PrivateHost]:
    """Yield a host without rpcbind."""
    with PrivateHost(rpcbind=False) as private_host:
        yield private_host


def services(private_host: PrivateHost, *arguments: str) -> list[dict[str, Any]]:
    result = private_host.run(RPCGEN_PY, "services", *arguments, "-o", "json")
    assert (result.returncode, result.stderr) == (0, "")
    rows: list[dict[str, Any]] = json.loads(result.stdout)
    return rows


def states(rows: list[dict[str, Any]], program: int) -> dict[str, str]:
    """Return a program's state by transport, such as tcp6."""
    result = {}
    for row in rows:
        if row["program"] == program:
            transport = row["address"].partition(":")[0]
            result[f"{transport}6" if "[" in row["address"] else transport] = row["state"]
    return result


def test_registered_services_are_listed(private_host: PrivateHost) -> None:
    start_portmapper(private_host, "tcp://127.0.0.1:111", "udp://127.0.0.1:111")
    result = private_host.run(RPCGEN_PY, "services", "127.0.0.1")
    heading, *lines = result.stdout.splitlines()
    assert (result.returncode, result.stderr) == (0, "")
    assert heading.split() == ["PROGRAM", "NAME", "VERSIONS", "ADDRESS", "OWNER", "STATE"]
    assert lines[0].split()[:3] == ["100000", "portmapper", "2,"]
    assert lines[0].endswith(" alive")


@pytest.mark.parametrize("portmapper", ["127.0.0.1:1111", "udp://localhost:1111", "unix"])
def test_portmapper_at_other_address(
    private_host: PrivateHost, tmp_path: Path, portmapper: str
) -> None:
    """Use a nonstandard address, as when a container's port 111 is mapped to another port."""
    portmapper = f"unix://{tmp_path}/rpcbind" if portmapper == "unix" else portmapper
    listen = portmapper if portmapper.startswith("unix") else "tcp://localhost:1111"
    start_portmapper(private_host, listen, "udp://localhost:1111")
    version = Version("SERVED", program=300, number=1, procedures=())
    with network_of(private_host), hosting(NullService(version)) as address:
        with Rpcbind(listen) as rpcbind:
            port = f"{address.port >> 8}.{address.port & 255}"  # as in a universal address
            assert rpcbind.set(Service(300, 1, "tcp", f"127.0.0.1.{port}"))
        assert find(portmapper, version) == str(address)
        assert states(services(private_host, portmapper), 300) == {"tcp": "alive"}


def test_host_without_rpcbind_is_exit_code_3(private_host: PrivateHost) -> None:
    result = private_host.run(RPCGEN_PY, "services", "127.0.0.1")
    assert (result.returncode, result.stdout) == (3, "")
    assert result.stderr.startswith("rpcgen-py services: no rpcbind replies on 127.0.0.1 (")
    result = private_host.run(RPCGEN_PY, "ping", "127.0.0.1", "nfs")
    assert result.returncode == 3
    assert result.stderr.endswith(", or use the server's port\n")


@contextmanager
def drop_port_111(private_host: PrivateHost, kind: socket.SocketKind) -> Iterator[None]:
    """Simulate a firewall that drops everything sent to port 111 over one transport."""
    with network_of(private_host), socket.socket(socket.AF_INET, kind) as sock:
        sock.bind(("127.0.0.1", 111))
        if kind == socket.SOCK_STREAM:
            sock.listen()
        yield


@pytest.mark.parametrize(
    ("transport", "blocked"), [("udp", socket.SOCK_STREAM), ("tcp", socket.SOCK_DGRAM)]
)
def test_rpcbind_over_only_one_transport(
    private_host: PrivateHost, transport: str, blocked: socket.SocketKind
) -> None:
    start_portmapper(private_host, f"{transport}://127.0.0.1:111")
    with drop_port_111(private_host, blocked):
        rows = services(private_host, "127.0.0.1")
    assert {row["program"] for row in rows} == {100000}


def test_silent_host_times_out(private_host: PrivateHost) -> None:
    with ExitStack() as stack:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            stack.enter_context(drop_port_111(private_host, kind))
        start_time = time.monotonic()
        result = private_host.run(RPCGEN_PY, "services", "127.0.0.1", "--timeout", "1s")
    assert result.returncode == 3
    assert time.monotonic() - start_time < 10


def test_portmapper_with_only_version_2(private_host: PrivateHost) -> None:
    registry = Registry()
    with network_of(private_host), hosting(PortmapperVersion2(registry), at="tcp://127.0.0.1:111"):
        server = private_host.start(command("calc-server"), "--listen=127.0.0.1", "--port=4045")
        first_line(server.stdout)  # wait until the server is ready
        rows = services(private_host, "127.0.0.1")
        result = private_host.run(RPCGEN_PY, "ping", "127.0.0.1", "calc", "-c", "1", "-o", "json")
    assert states(rows, CALC) == {"tcp": "alive", "udp": "alive"}
    assert {row["owner"] for row in rows} == {None}
    assert {row["address"]: row["versions"] for row in json.loads(result.stdout)} == {
        "tcp://127.0.0.1:4045": [1, 2],
        "udp://127.0.0.1:4045": [1, 2],
    }


def test_hanging_server_has_no_reply(private_host: PrivateHost) -> None:
    start_portmapper(private_host, "tcp://127.0.0.1:111")
    with network_of(private_host), socket.create_server(("127.0.0.1", 4045)):
        with Rpcbind("tcp://127.0.0.1:111") as rpcbind:
            # Port 4045 is 15.205 in a universal address.
            assert rpcbind.set(Service(CALC, 1, "tcp", "127.0.0.1.15.205"))
            assert rpcbind.set(Service(CALC, 1, "udp", "127.0.0.1.15.205"))
        rows = services(private_host, "127.0.0.1", "--timeout", "500ms")
    assert states(rows, CALC) == {"tcp": "no reply", "udp": "not listening"}


def test_running_and_killed_servers_with_rpcbind() -> None:
    with PrivateHost(rpcbind=True) as host:
        server = host.start(command("calc-server"))
        first_line(server.stdout)  # wait until the server is ready
        rows = services(host, "localhost")
        expected = dict.fromkeys(("tcp", "udp", "tcp6", "udp6"), "alive")
        assert states(rows, CALC) == expected
        assert states(rows, 100000) == expected | {"unix": "alive"}
        assert {row["owner"] for row in rows} == {"superuser"}
        result = host.run(RPCGEN_PY, "ping", "localhost", "calc", "7")
        assert (result.returncode, result.stdout) == (1, "")
        assert result.stderr.endswith("is not registered on localhost; use version 1 or 2\n")
        (pid,) = _children(server.pid)
        os.kill(pid, signal.SIGKILL)
        server.wait()
        assert set(states(services(host, "localhost"), CALC).values()) == {"not listening"}
        text = host.run(RPCGEN_PY, "services", "localhost").stdout
        assert text.splitlines()[-1].endswith(" not listening")
        assert host.run(RPCGEN_PY, "ping", "localhost", "calc").returncode == 3


def _children(pid: int) -> list[int]:
    """Return the children of a process, or the process itself if `nsenter` did not fork."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [int(child) for child in children] or [pid]


def test_server_written_in_c() -> None:
    """Ping Debian's rstatd, which lacks version 4 and only supports UDP."""
    if not Path("/usr/sbin/rpc.rstatd").exists():
        pytest.skip("needs rstatd")
    with PrivateHost(rpcbind=True) as host:
        assert host.run("sh", "-c", "rpc.rstatd >/dev/null 2>&1").returncode == 0
        result = host.run(RPCGEN_PY, "ping", "127.0.0.1", "rstatd", "-c", "3", "-o", "json")
    (row,) = json.loads(result.stdout)
    assert (result.returncode, row["address"][:6], row["replies"]) == (0, "udp://", 3)
    assert row["versions"] == [1, 2, 3, 5]
