"""`Rpcbind` with old servers, and universal addresses."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rpcgen_py.runtime._generated.rpcbind import RPCBVERS4Server
from rpcgen_py.runtime.errors import (
    ReplyTimeout,
)
from rpcgen_py.runtime.protocol.server_core import Handler
from rpcgen_py.runtime.rpcbind.client import Rpcbind, Service, format_universal, parse_universal
from rpcgen_py.runtime.rpcbind.portmapper import (
    PortmapperVersion3,
    Registry,
)
from tests.rpcgen_py.runtime.transport.harness import hosting


@contextmanager
def run_rpcbind(directory: Path, *handlers: Handler, **options: Any) -> Iterator[Rpcbind]:
    """Run an rpcbind that serves only `handlers`, and yield a client."""
    with (
        hosting(*handlers, at=f"unix://{directory}/rpcbind") as address,
        Rpcbind(address, **options) as rpcbind,
    ):
        yield rpcbind


def test_incomplete_version_4_falls_back_to_3(tmp_path: Path) -> None:
    class Older(RPCBVERS4Server):
        """An rpcbind that has none of the procedures of version 4."""

    with run_rpcbind(tmp_path, Older(), PortmapperVersion3(Registry())) as rpcbind:
        assert rpcbind.set(Service(300, 1, "local", "/run/x")) is True
        assert rpcbind.get_address(300, 1, "local") == "/run/x"


def test_request_is_one_fragment() -> None:
    """Send a long request. rpcbind treats the first fragment as the whole record."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"tcp://127.0.0.1:{listener.getsockname()[1]}"
        with Rpcbind(address, timeout=0.1) as rpcbind:
            service = Service(300, 1, "local", "/run/" + "x" * 20_000)
            with pytest.raises(ReplyTimeout):
                rpcbind.set(service)
            with listener.accept()[0] as peer:
                mark = int.from_bytes(peer.recv(4, socket.MSG_WAITALL))
                assert mark & 0x80000000
                size = mark & 0x7FFFFFFF
                assert size > 20_000
                record = peer.recv(size, socket.MSG_WAITALL)
                assert record.count(b"x" * 20_000) == 1
                assert peer.recv(1) == b"", "the request has more than one fragment"


HOSTS = st.ip_addresses().map(str)
PORTS = st.integers(0, 0xFFFF)


@pytest.mark.parametrize(
    ("host", "port", "text"),
    [
        ("127.0.0.1", 9001, "127.0.0.1.35.41"),
        ("0.0.0.0", 111, "0.0.0.0.0.111"),
        ("::1", 2049, "::1.8.1"),
        ("::", 65535, "::.255.255"),
    ],
)
def test_universal_address_of_host_and_port(host: str, port: int, text: str) -> None:
    assert format_universal(host, port) == text
    assert parse_universal(text) == (host, port)


@given(st.text())
def test_random_text_is_parsed_or_rejected(text: str) -> None:
    try:
        host, port = parse_universal(text)
    except ValueError:
        return
    assert parse_universal(format_universal(host, port)) == (host, port)


@pytest.mark.parametrize("port", [-1, 65536])
def test_invalid_port_is_rejected(port: int) -> None:
    with pytest.raises(ValueError, match=r"not within 0\.\.65535"):
        format_universal("127.0.0.1", port)
