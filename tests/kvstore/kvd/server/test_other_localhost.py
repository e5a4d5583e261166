"""Another program on a node's port, at the other address of `localhost`."""

import _socket
import itertools
import select
import socket
from contextlib import AsyncExitStack, ExitStack, nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from kvstore.kvctl.quick_call import quick_call
from kvstore.kvd.server import listeners
from rpcgen_py import Address
from tests.kvstore.cluster import Kvd, fetch
from tests.rpcgen_py.runtime.rpcbind_hosts import as_user
from tests.support.environment.ports import free_ports
from tests.support.plugins.machine import NOBODY, has

pytestmark = pytest.mark.needs("::1")

OPTIONS = {socket.SO_REUSEADDR: 1, socket.SO_REUSEPORT: 1, socket.SO_BINDTODEVICE: b"lo"}


def strangers_socket(host: str, *options: int) -> socket.socket:
    """Return a socket, which belongs to another user if the test may act as one."""
    with as_user(NOBODY) if has("other users") else nullcontext():
        sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    if host == "::":
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    for option in options:
        sock.setsockopt(socket.SOL_SOCKET, option, OPTIONS[option])
    return sock


def can_listen(host: str, port: int, *options: int) -> bool:
    try:
        with strangers_socket(host, *options) as sock:
            sock.bind((host, port))
            sock.listen()
    except OSError:
        return False
    return True


@pytest.mark.deep
@pytest.mark.parametrize(
    "hosts", ["0.0.0.0", "127.0.0.1", "::", "::1", "", "0.0.0.0 ::0", ":: 127.0.0.2"]
)
@pytest.mark.needs("other users")
def test_stranger_cannot_listen_beside_node(tmp_path: Path, hosts: str) -> None:
    port, http_port = free_ports(2)
    words = [f"--listen={host}" for host in hosts.split()]
    node = Kvd(tmp_path, *words, "--advertise=localhost", f"--http-port={http_port}", port=port)
    with strangers_socket("::1", socket.SO_REUSEADDR) as early, ExitStack() as stack:
        early.bind(("::1", port))
        stack.enter_context(node.launched()).wait_until_ready()
        with pytest.raises(OSError, match="in use"):
            early.listen()
        for host, number, count in itertools.product(
            ["127.0.0.1", "::1", "0.0.0.0", "::", "::ffff:127.0.0.1"], [port, http_port], range(4)
        ):
            for options in itertools.combinations(OPTIONS, count):
                assert not can_listen(host, number, *options), (host, number, options)
        node.ctl("put", "k", "v")
        assert node.ctl("get", "k") == b"v\n"


@pytest.mark.parametrize(
    ("host", "other"),
    [("0.0.0.0", "::1"), ("::", "127.0.0.1"), ("localhost", "::1"), ("localhost", "127.0.0.1")],
)
def test_node_does_not_start_beside_stranger(tmp_path: Path, host: str, other: str) -> None:
    node = Kvd(tmp_path, f"--listen={host}", "--advertise=localhost")
    with strangers_socket(other, socket.SO_REUSEADDR, socket.SO_REUSEPORT) as stranger:
        stranger.bind((other, node.port))
        stranger.listen()
        with node.launched(), pytest.raises(AssertionError, match="choose another"):
            node.wait_until_ready()
    assert node.process.returncode == 1


def test_node_of_image_names_its_page_by_address(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    node = Kvd(tmp_path, "--listen=0.0.0.0", "--advertise=localhost", f"--http-port={port}")
    with node.launched():
        node.wait_until_ready()
        assert f"http://127.0.0.1:{port}/" in node.properties().values()
        assert fetch(port, "/livez")[0] == 200


def test_quick_get_avoids_stranger(monkeypatch: pytest.MonkeyPatch) -> None:
    original = _socket.getaddrinfo

    def prefer_ipv6(host: bytes, *args: Any) -> Any:
        return original("::1" if host == b"localhost" else host, *args)

    monkeypatch.setattr("_socket.getaddrinfo", prefer_ipv6)
    (port,) = free_ports(1)
    with socket.create_server(("::1", port), family=socket.AF_INET6) as stranger:
        assert quick_call([f"--server=localhost:{port}", "get", "k"]) == {}
        assert not select.select([stranger], [], [], 0)[0]


async def test_other_addresses_of_advertised_name_are_reserved(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (port,) = free_ports(1)
    addrinfos = [(socket.AF_INET, (ip, port)) for ip in ("127.0.0.2", "127.0.0.3")]
    monkeypatch.setattr(listeners, "resolve_async", AsyncMock(return_value=addrinfos))
    for ip, is_behind_proxy in ("127.0.0.2", False), ("127.0.0.4", True):
        async with AsyncExitStack() as stack:
            await listeners.reserve_ports([Address("tcp", ip, port)], f"db:{port}", stack)
            assert can_listen("127.0.0.3", port, socket.SO_REUSEADDR) == is_behind_proxy


def test_port_0_is_reserved(tmp_path: Path) -> None:
    with Kvd(tmp_path, "--listen=tcp://127.0.0.1:0") as node:
        assert not can_listen("::1", node.port)
