"""`Peer.owner`: the user whom the kernel names for a caller on this host."""

import errno
import os
import socket
import subprocess
import sys

import pytest

from _sunrpc_stdlib import socket_owners
from _sunrpc_stdlib.socket_owners import NO_OWNER, RELAY_HOST, listener_owner, peer_owner
from rpcgen_py.runtime.transport.sockets.system import peer_of
from sunrpc_calc._generated import calc
from sunrpc_calc.service import Calculator1
from tests.rpcgen_py.runtime.transport.harness import hosting, reset_at_close
from tests.support.environment.network_namespaces import PrivateHost
from tests.support.environment.other_users import stranger
from tests.support.environment.source_tree import PROJECT
from tests.support.plugins.machine import NOBODY

pytestmark = pytest.mark.needs("socket owners")

IPV6 = pytest.mark.needs("::1")


@pytest.mark.parametrize("kind", ["threads", "asyncio"])
@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0", pytest.param("[::1]", marks=IPV6)])
def test_policy_sees_the_owner(kind: str, transport: str, host: str) -> None:
    owners = []

    def policy(identity, _):
        owners.append(identity.peer.owner)
        return True

    with (
        hosting(Calculator1(), at=f"{transport}://{host}:0", kind=kind, policy=policy) as address,
        calc.CALC_V1Client(str(address).replace("0.0.0.0", "127.0.0.1")) as client,
    ):
        client.ADD(calc.operands(1, 2))
    assert owners == [os.geteuid()]


@pytest.mark.parametrize(
    ("family", "host"),
    [(socket.AF_INET, "127.0.0.1"), pytest.param(socket.AF_INET6, "::ffff:127.0.0.1", marks=IPV6)],
    ids=["IPv4", "as Java connects to IPv4"],
)
@pytest.mark.parametrize("end", ["stays", "closes", "resets"])
def test_only_an_open_socket_has_an_owner(family: int, host: str, end: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket(family) as client:
        client.connect((host, listener.getsockname()[1]))
        connection, source = listener.accept()
        with connection:
            if end == "resets":
                reset_at_close(client)
            if end != "stays":
                client.close()  # the kernel now reports user 0
            owner = peer_of(connection, "tcp", source).owner
    assert owner == (os.geteuid() if end == "stays" else NO_OWNER)


def test_reset_connection_does_not_get_the_owner_of_its_successor() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        # A port from `bind` is ours alone, whereas `connect` may share one with other connections.
        with socket.create_connection(
            listener.getsockname(), source_address=("127.0.0.1", 0)
        ) as first:
            reset_at_close(first)
            connection, source = listener.accept()
        with connection, socket.create_connection(listener.getsockname(), source_address=source):
            assert peer_of(connection, "tcp", source).owner == NO_OWNER


def test_closed_socket_does_not_get_the_owner_of_a_listener_at_its_port() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_server(("127.0.0.1", 0)) as successor,
    ):
        assert peer_owner("tcp", successor.getsockname(), server.getsockname()) == NO_OWNER


def test_relayed_connection_has_no_owner() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname(), source_address=(RELAY_HOST, 0)),
    ):
        connection, source = listener.accept()
        with connection:
            assert peer_of(connection, "tcp", source).owner == NO_OWNER


@pytest.mark.needs("other users")
def test_udp_port_passes_to_another_user() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        with socket.socket(type=socket.SOCK_DGRAM) as first:
            first.bind(("127.0.0.1", 0))
            source = first.getsockname()
            peer = peer_of(server, "udp", source)
            assert peer.owner == os.geteuid()
        assert peer.owner == NO_OWNER
        with stranger(), socket.socket(type=socket.SOCK_DGRAM) as second:
            second.bind(source)
            assert peer.owner == NOBODY


def test_other_host_does_not_get_the_owner_of_a_local_port() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as local:
        local.bind(("", 0))
        assert peer_owner("udp", ("192.0.2.1", local.getsockname()[1]), ("192.0.2.2", 1)) is None


def test_kernel_that_finds_no_socket_names_nobody() -> None:
    """Without the module udp_diag, it finds neither the caller's socket nor the server's."""
    assert peer_owner("udp", ("127.0.0.1", 1), ("127.0.0.1", 2)) is None
    assert listener_owner(("127.0.0.1", 1)) is None


@pytest.mark.parametrize(("number", "owner"), [(errno.EMFILE, NO_OWNER), (errno.EPERM, None)])
def test_shortage_does_not_turn_the_check_off(
    monkeypatch: pytest.MonkeyPatch, number: int, owner: int | None
) -> None:
    def fail(*_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(socket_owners, "_describe", fail)
    assert peer_owner("tcp", ("127.0.0.1", 1), ("127.0.0.1", 2)) == owner


_SERVE_WITH_FEW_DESCRIPTORS = """
import os, resource, sys
from sunrpc_calc.service import Calculator1
from tests.rpcgen_py.runtime.transport.harness import hosting

def policy(identity, _):
    return identity.peer.owner == os.geteuid()

with hosting(Calculator1(), kind=sys.argv[1], evict_after=0.1, policy=policy) as address:
    resource.setrlimit(resource.RLIMIT_NOFILE, (30, 30))
    print(address, flush=True)
    sys.stdin.readline()
    os._exit(0)
"""


@pytest.mark.parametrize("kind", ["threads", "asyncio"])
def test_owner_is_known_when_idle_connections_take_all_descriptors(kind: str) -> None:
    command = [sys.executable, "-c", _SERVE_WITH_FEW_DESCRIPTORS, kind]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as server:
        address = server.stdout.readline().strip()
        clients = []
        try:
            for _ in range(35):
                clients.append(calc.CALC_V1Client(address, timeout=60))
                assert clients[-1].ADD(calc.operands(1, 2)) == 3
        finally:
            for client in clients:
                client.close()


@pytest.mark.needs("other users")
def test_ids_above_two_billion_are_positive() -> None:
    number = 3_000_000_000
    os.setegid(number)
    os.seteuid(number)
    try:
        own, other = socket.socketpair()
    finally:
        os.seteuid(0)
        os.setegid(0)
    with own, other:
        assert peer_of(own, "unix", "").process == (os.getpid(), number, number)


_CALL_OWN_ADDRESSES = """
import socket
from _sunrpc_stdlib.socket_owners import peer_owner
from sunrpc_calc._generated import calc
from sunrpc_calc.service import Calculator1
from tests.rpcgen_py.runtime.transport.harness import hosting

def policy(identity, _):
    return identity.peer.owner == 0

# A call to the second IPv4 address comes from the first.
for wildcard, host in ("[::]", "[fe80::5%lan0]"), ("0.0.0.0", "192.0.2.2"):
    for transport in "tcp", "udp":
        with hosting(Calculator1(), at=f"{transport}://{wildcard}:0", policy=policy) as address:
            with calc.CALC_V1Client(f"{transport}://{host}:{address.port}", timeout=60) as client:
                client.ADD(calc.operands(1, 2))

with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
    sock.bind(("::", 4000))
    lan0, lan1 = map(socket.if_nametoindex, ("lan0", "lan1"))
    assert peer_owner("udp", ("fe80::5", 4000), ("fe80::6", 4000), lan0) == 0
    # These are neighbours, although one has an address that we have on another link.
    assert peer_owner("udp", ("fe80::5", 4000), ("fe80::6", 4000), lan1) is None
    assert peer_owner("udp", ("fe80::7", 4000), ("fe80::5", 4000), lan0) is None
    assert peer_owner("udp", ("192.0.2.3", 4000), ("192.0.2.1", 4000)) is None
"""


@IPV6
def test_owner_is_known_at_each_address_of_the_host() -> None:
    setup = """
        ip link add lan0 type veth peer name lan1; ip link set lan0 up; ip link set lan1 up
        ip address add 192.0.2.1/24 dev lan0; ip address add 192.0.2.2/24 dev lan0
        ip address add fe80::5/64 dev lan0 nodad
        until ip -6 route show table local | grep -q fe80::5; do sleep 0.01; done
        cd "$0"; exec "$@"
    """
    with PrivateHost(rpcbind=False) as host:
        result = host.run("sh", "-ec", setup, PROJECT, sys.executable, "-c", _CALL_OWN_ADDRESSES)
    assert result.returncode == 0, result.stderr
