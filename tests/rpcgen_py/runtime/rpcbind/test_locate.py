"""Server lookup when rpcbind is missing, unresponsive or faulty, and after a server has moved."""

import pickle
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, get_args
from unittest.mock import Mock

import pytest

from rpcgen_py.cli.main import main
from rpcgen_py.runtime._generated.rpcbind import RPCBVERS4Server, rp__list, rpcb
from rpcgen_py.runtime.errors import (
    BadReplyError,
    ConnectError,
    ProgramNotRegisteredError,
    ProgramUnavailableError,
    ReplyTimeout,
)
from rpcgen_py.runtime.generated import Context
from rpcgen_py.runtime.programs.program import Version
from rpcgen_py.runtime.rpcbind import locate
from rpcgen_py.runtime.rpcbind.client import Rpcbind, Service
from rpcgen_py.runtime.rpcbind.locate import find, find_reachable_address, parse_registered_address
from rpcgen_py.runtime.rpcbind.portmapper import Portmapper
from rpcgen_py.runtime.rpcbind.registration import Registration
from rpcgen_py.runtime.transport.client.dialer import Backoff
from rpcgen_py.runtime.transport.server.blocking.server import Server
from rpcgen_py.runtime.wire.address import Address, parse_address
from sunrpc_calc._generated.calc import CALC_PROG
from tests.rpcgen_py.runtime.rpcbind.conftest import NullService
from tests.rpcgen_py.runtime.rpcbind.quirky_portmapper import (
    Quirk,
    quirky_portmapper,
)
from tests.rpcgen_py.runtime.rpcbind_hosts import Host
from tests.rpcgen_py.runtime.transport.harness import (
    Connecting,
    hosting,
    invoke,
    new_server,
    serving,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, TEST_V1
from tests.support.environment.network_namespaces import PrivateHost, command, first_line
from tests.support.environment.ports import free_ports

SERVICE = Version("SERVICE", 300, 1, procedures=())


def test_local_netid_requires_this_host(bare_host: Path) -> None:
    with pytest.raises(ConnectError, match=r"192\.0\.2\.1 is another host"):
        find("192.0.2.1", SERVICE, "local")


def test_unknown_host_is_an_error() -> None:
    with pytest.raises(ConnectError, match=r"host 'host\.invalid' could not be resolved"):
        find("host.invalid", SERVICE)


class FixedReplyRpcbind(RPCBVERS4Server):
    """An rpcbind that always returns the same address."""

    def __init__(self, netid: str, address: str) -> None:
        self.netid = netid
        self.address = address

    def RPCBPROC_GETVERSADDR(self, arg: rpcb, context: Context) -> str:
        return self.address

    def RPCBPROC_DUMP(self, context: Context) -> rp__list | None:
        over_ipv6 = rp__list(rpcb(300, 1, f"{self.netid}6", self.address, ""), None)
        return rp__list(rpcb(300, 1, self.netid, self.address, ""), over_ipv6)


def test_missing_rpcbind_is_queried_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    query_all = Mock(side_effect=ConnectError("no rpcbind replies"))
    monkeypatch.setattr(locate, "_find", query_all)
    with pytest.raises(ConnectError):
        find(f"unix://{tmp_path}/rpcbind", Version("OTHER", 301, 1, procedures=()))
    assert query_all.call_count == 1


@pytest.mark.parametrize(
    ("netid", "reply", "expected"),
    [
        ("tcp", "0.0.0.0.4.1", "tcp://127.0.0.1:1025"),
        ("udp6", "::.4.1", "udp://[::1]:1025"),
        ("tcp", "127.0.0.1.4.1", "tcp://127.0.0.1:1025"),
        ("local", "/run/x.sock", "unix:///run/x.sock"),
        ("tcp", "", None),
        ("tcp", "127.0.0.1.0.0", None),
        ("tcp", "nonsense", BadReplyError),
        ("udp", "1.2.3.4", BadReplyError),
        ("local", "nonsense", BadReplyError),
        ("local", "", BadReplyError),
    ],
)
def test_reply_of_rpcbind_is_converted_to_address(
    bare_host: Path, netid: str, reply: str, expected: str | type[BadReplyError] | None
) -> None:
    with Server() as server:
        server.add(FixedReplyRpcbind(netid, reply))
        for address in ("tcp://localhost:111", "udp://localhost:111", f"unix://{bare_host}"):
            server.listen(address)
        server.start()
        if expected is None:
            with pytest.raises(
                ProgramNotRegisteredError, match=rf"300 \(0x12c\) version 1 .*for {netid}"
            ):
                find("localhost", SERVICE, netid)
        elif isinstance(expected, str):
            assert find("localhost", SERVICE, netid) == expected
        else:
            with pytest.raises(BadReplyError):
                find("localhost", SERVICE, netid)


def test_link_local_address_gets_interface() -> None:
    for ip in ("::", "fe80::1"):
        address = parse_registered_address(f"{ip}.0.111", "tcp6", asked_host="fe80::1%eth0")
        assert str(address) == "tcp://[fe80::1%eth0]:111"
    assert (
        parse_registered_address("2001:db8::1.0.111", "tcp6", asked_host="fe80::1%eth0").host
        == "2001:db8::1"
    )


PORTS = {"tcp": 1025, "udp": 1026}


@pytest.fixture
def short_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the timeout for silent servers."""
    monkeypatch.setattr(locate, "QUERY_TIMEOUT", 0.3)


@pytest.mark.usefixtures("short_timeouts")
@pytest.mark.parametrize("netid", ["tcp", "udp"])
@pytest.mark.parametrize("over", ["tcp", "udp"])
@pytest.mark.parametrize("quirk", get_args(Quirk))
def test_service_is_found_despite_portmapper_quirk(
    bare_host: Path, quirk: Quirk, over: str, netid: str
) -> None:
    address = f"{netid}://127.0.0.1:{PORTS[netid]}"
    with quirky_portmapper(quirk, over, PORTS), hosting(NullService(SERVICE), at=address):
        assert find("127.0.0.1", SERVICE, netid, timeout=30) == address


@pytest.mark.usefixtures("short_timeouts")
@pytest.mark.parametrize("quirk", get_args(Quirk))
def test_missing_service_is_reported_despite_portmapper_quirk(
    bare_host: Path, quirk: Quirk
) -> None:
    with quirky_portmapper(quirk, "both", {}), pytest.raises(ProgramNotRegisteredError):
        find("127.0.0.1", SERVICE, timeout=30)


@pytest.mark.parametrize("over", ["tcp", "udp"])
def test_ping_works_if_portmapper_has_only_getport(
    bare_host: Path, over: str, capsys: pytest.CaptureFixture[str]
) -> None:
    address = f"tcp://127.0.0.1:{PORTS['tcp']}"
    instrument = NullService(Version("DEVICE_CORE_1", 395183, 1, procedures=()))
    file = str(CALC.with_name("vxi11.x"))
    with (
        quirky_portmapper("reports its version", over, {"tcp": PORTS["tcp"]}),
        hosting(instrument, at=address),
    ):
        for names, code in ([file], 0), (["vxi11"], 0), ([file, "DEVICE_ASYNC"], 1):
            assert main(["ping", "-c", "1", "--timeout=30", "127.0.0.1", *names]) == code
            assert address in capsys.readouterr().out
        assert main(["services", "127.0.0.1"]) == 1
    assert "rpcgen-py ping 127.0.0.1 vxi11" in capsys.readouterr().err


def test_find_waits_for_rpcbind_and_for_live_entry(
    bare_host: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each pause of `find` lets the host get one step further."""
    ports: dict[str, int] = {}
    other_program = NullService(Version("OTHER", 301, 1, procedures=()))
    with ExitStack() as stack:
        steps: list[Callable[[], object]] = [
            lambda: stack.enter_context(quirky_portmapper("reports its version", "tcp", ports)),
            lambda: ports.update(tcp=1025),  # the entry of a server that was killed
            lambda: stack.enter_context(hosting(other_program, at="tcp://127.0.0.1:1025")),
            lambda: ports.update(tcp=stack.enter_context(hosting(NullService(SERVICE))).port),
        ]

        def take_step(_backoff: Backoff) -> float:
            steps.pop(0)()
            return 0

        monkeypatch.setattr(Backoff, "next", take_step)
        with pytest.raises(ConnectError):
            find("127.0.0.1", SERVICE, timeout=30)
        assert len(steps) == 4
        address = find("127.0.0.1", SERVICE, timeout=30, wait_for_ready=True)
        assert (address, steps) == (f"tcp://127.0.0.1:{ports['tcp']}", [])


CALC = Path(__file__).parents[4] / "interfaces" / "calc.x"

UNREACHABLE = "192.0.2.9"


@pytest.fixture
def portmapper(bare_host: Path) -> Iterator[None]:
    """Run our portmapper on a host that has only loopback."""
    with Portmapper() as server:
        for address in ("tcp://127.0.0.1:111", "udp://127.0.0.1:111"):
            server.listen(parse_address(address))
        server.start()
        yield


def register(netid: str, host: str, port: int) -> None:
    with Rpcbind("tcp://127.0.0.1:111") as rpcbind:
        assert rpcbind.set(Service(300, 1, netid, f"{host}.{port >> 8}.{port & 255}"))


@pytest.mark.parametrize("netid", ["tcp", "udp"])
@pytest.mark.parametrize("program", [300, 301])
def test_unreachable_address_is_replaced_by_queried_host(
    portmapper: None, caplog: pytest.LogCaptureFixture, netid: str, program: int
) -> None:
    handler = NullService(Version("SERVED", program, 1, procedures=()))
    with hosting(handler, at=f"{netid}://127.0.0.1:0") as address:
        port = address.port
        register(netid, UNREACHABLE, port)
        unreachable, fallback = f"{netid}://{UNREACHABLE}:{port}", f"{netid}://127.0.0.1:{port}"
        if program == SERVICE.program:
            assert find("127.0.0.1", SERVICE, netid) == fallback
            problem = f"rpcbind on 127.0.0.1 names {unreachable}, which does not reply"
            assert caplog.messages == [f"{problem}; using {fallback}"]
        else:  # another program has that port
            with pytest.raises(
                ConnectError, match=f"names {unreachable}, .* neither does {fallback}"
            ):
                find("127.0.0.1", SERVICE, netid)


def test_reachable_address_is_kept(
    bare_host: Path, portmapper: None, caplog: pytest.LogCaptureFixture
) -> None:
    subprocess.run(["ip", "address", "add", f"{UNREACHABLE}/32", "dev", "lo"], check=True)
    with hosting(NullService(SERVICE), at=f"tcp://{UNREACHABLE}:0") as address:
        register("tcp", UNREACHABLE, address.port)
        assert find("127.0.0.1", SERVICE) == str(address)
    assert caplog.messages == []


def test_localhost_is_this_host_without_ipv6(bare_host: Path) -> None:
    Path("/proc/sys/net/ipv6/conf/lo/disable_ipv6").write_text("1")
    registered = Address("tcp", "127.0.0.1", 1025)
    assert find_reachable_address(registered, "localhost", SERVICE, timeout=1) == registered


def test_loopback_of_other_host_is_rejected(bare_host: Path) -> None:
    """Look up a server on another host's loopback. The client must not call its own loopback."""
    registered_address = Address("tcp", "127.0.0.1", 1025)
    for local_host in ("127.0.0.1", "localhost", "127.0.0.5"):
        assert (
            find_reachable_address(registered_address, local_host, SERVICE, timeout=1)
            == registered_address
        )
    with (
        hosting(NullService(SERVICE), at=registered_address),
        pytest.raises(ConnectError, match="the server is remote"),
    ):
        find_reachable_address(registered_address, UNREACHABLE, SERVICE, timeout=1)


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_server_behind_nat_is_found(transport: str) -> None:
    """Use the real rpcbind to find and call a server behind a port-forwarding router."""
    with ExitStack() as stack:
        caller, router = (stack.enter_context(PrivateHost(rpcbind=False)) for _ in range(2))
        inside = stack.enter_context(PrivateHost(rpcbind=True))
        for private_host, name, router_address, host_address in (
            (caller, "outer", "192.0.2.1/24", "192.0.2.2/24"),
            (inside, "inner", "172.17.0.1/24", "172.17.0.2/24"),
        ):
            configure(
                router, f"ip link add {name} type veth peer name eth0 netns {private_host.pid}"
            )
            configure(
                router, f"ip address add {router_address} dev {name}", f"ip link set {name} up"
            )
            configure(
                private_host, f"ip address add {host_address} dev eth0", "ip link set eth0 up"
            )
        configure(inside, "ip route add default via 172.17.0.1")
        configure(
            router,
            "nft add table ip nat",
            "nft add chain ip nat inward { type nat hook prerouting priority -100 ; }",
            "nft add rule ip nat inward iifname outer dnat to 172.17.0.2",
        )
        forward = "echo 1 >/proc/sys/net/ipv4/ip_forward"
        assert router.run("sh", "-c", forward).returncode == 0
        server = inside.start(command("calc-server"), "--listen=0.0.0.0")
        first_line(server.stdout)  # wait until the server is ready
        call = ("call", f"{transport}://192.0.2.1", CALC, "CALC_V1.ADD", '{"a": 1, "b": 2}')
        client = caller.run(command("rpcgen-py"), *call)
    assert (client.returncode, client.stdout) == (0, "3\n"), client.stderr
    assert "rpcbind on 192.0.2.1 names" in client.stderr
    assert "://172.17.0.2:" in client.stderr


def configure(private_host: PrivateHost, *commands: str) -> None:
    for line in commands:
        process = private_host.run(*line.split())
        assert process.returncode == 0, (line, process.stderr)


over_tcp_and_udp = pytest.mark.parametrize("transport", ["tcp", "udp"])


@contextmanager
def registered_server(transport: str, port: int = 0) -> Iterator[str]:
    """Run a server on this port (0: any), and yield its address from rpcbind."""
    with (
        serving(f"{transport}://localhost:{port}") as (server, _, _),
        Registration(server),
    ):
        yield find("localhost", TEST_V1, transport)


@over_tcp_and_udp
def test_client_finds_moved_server(inside_host: Host, connect: Connecting, transport: str) -> None:
    first_port, second_port = free_ports(2)  # the kernel might choose the same port twice
    with ExitStack() as stack:
        with registered_server(transport, first_port) as first:
            client = stack.enter_context(connect(first))
            assert invoke(client, ECHO, b"x") == b"x"
        with registered_server(transport, second_port) as second:
            assert first != second
            assert pickle.loads(pickle.dumps(second)) == second  # noqa: S301 (our own data)
            for _ in range(2):
                assert invoke(client, ECHO, b"x") == b"x"


@over_tcp_and_udp
def test_client_finds_server_after_port_reuse(
    inside_host: Host, connect: Connecting, transport: str
) -> None:
    with ExitStack() as stack:
        with registered_server(transport) as first:
            client = stack.enter_context(connect(first))
            assert invoke(client, ECHO, b"x") == b"x"
        other_server = stack.enter_context(new_server("threads"))  # without programs
        other_server.listen(first)
        other_server.start()
        with registered_server(transport):
            with pytest.raises(ProgramUnavailableError):
                invoke(client, ECHO, b"x")
            for _ in range(2):
                assert invoke(client, ECHO, b"x") == b"x"


@pytest.mark.parametrize(("transport", "silent"), [("tcp", False), ("udp", False), ("udp", True)])
def test_client_resolves_name_again(
    connect: Connecting, transport: str, silent: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Change the server's address. The old one refuses packets or, if `silent`, drops them."""
    look_up = socket.getaddrinfo
    host = "127.0.0.1"

    def getaddrinfo(name: Any, *args: Any, **options: Any) -> Any:
        return look_up(host if name == b"moving.example" else name, *args, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with ExitStack() as stack:
        with serving(f"{transport}://{host}:0") as (_, _, first):
            port = int(first.rpartition(":")[2])
            client = stack.enter_context(connect(f"{transport}://moving.example:{port}"))
            assert invoke(client, ECHO, b"x") == b"x"
        if silent:
            old_server = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
            old_server.bind((host, port))
        host = "127.0.0.3"
        with serving(f"{transport}://{host}:{port}"):
            if silent:
                with pytest.raises(ReplyTimeout):
                    invoke(client, ECHO, b"x", timeout=0.1)
            for _ in range(2):
                assert invoke(client, ECHO, b"x") == b"x"


def test_reordered_addresses_are_not_a_move(
    connect: Connecting, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reorder a name's addresses on each lookup, as round-robin DNS does."""
    look_up = socket.getaddrinfo
    hosts = ["127.0.0.1", "127.0.0.2"]
    lookup_count = 0

    def getaddrinfo(name: Any, *args: Any, **options: Any) -> Any:
        nonlocal lookup_count
        if name != b"many.example" or options["flags"] & socket.AI_NUMERICHOST:
            return look_up(name, *args, **options)
        lookup_count += 1
        hosts.reverse()
        return [addrinfo for host in hosts for addrinfo in look_up(host, *args, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    [port] = free_ports(1)
    with connect(f"udp://many.example:{port}") as client:
        with pytest.raises(ConnectError):
            invoke(client, ECHO, b"x")
        assert lookup_count == 2  # one to connect, and one to check whether the server has moved


def test_program_instead_of_version_is_rejected() -> None:
    with pytest.raises(TypeError, match=r"^expected a version, such as CALC_V1, not Program"):
        find("localhost", CALC_PROG)  # type: ignore[arg-type]  # the mistake under test


def test_localhost_is_ipv6_only_if_not_registered_for_ipv4(monkeypatch: pytest.MonkeyPatch) -> None:
    over_ipv4 = Mock(side_effect=ConnectError("timed out"))

    def send(query: locate.Query, *_: object) -> Address | None:
        return over_ipv4() if query.netid == "tcp" else Address("tcp", "::1", 1025)

    monkeypatch.setattr(locate.Query, "send", send)
    with pytest.raises(ConnectError, match="timed out"):
        find("localhost", SERVICE)
    over_ipv4 = Mock(return_value=None)
    assert find("localhost", SERVICE) == "tcp://[::1]:1025"


def test_ipv6_wildcard_of_localhost_stays_ipv6() -> None:
    assert parse_registered_address("::.4.1", "tcp6", "localhost").host == "::1"
