"""Fixtures for tests that look up and register servers."""

import itertools
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import pytest

from rpcgen_py.runtime.programs.program import Version
from rpcgen_py.runtime.rpcbind import locate
from rpcgen_py.runtime.rpcbind.client import Rpcbind
from rpcgen_py.runtime.transport.connection import Connection
from rpcgen_py.runtime.transport.server.blocking.server import Server
from rpcgen_py.runtime.wire.address import Address, parse_address
from tests.rpcgen_py.runtime.rpcbind_hosts import Host, Netid, network_of
from tests.support.environment.network_namespaces import PrivateHost

_programs = itertools.count(0x20000000)


@pytest.fixture
def program() -> int:
    """Return a program number that no other test registers."""
    return next(_programs)


@pytest.fixture(scope="module", params=["rpcbind", "portmapper"])
def host(request: pytest.FixtureRequest) -> Iterator[Host]:
    """Yield a host with rpcbind, or one with our portmapper."""
    with Host(request.param) as private_host:
        yield private_host


class ConnectRpcbind(Protocol):
    def __call__(self, via: Netid = "local", version: int = 4, uid: int = 0) -> Rpcbind: ...


@pytest.fixture
def connect_rpcbind(host: Host) -> Iterator[ConnectRpcbind]:
    """Yield a function that connects to the host's rpcbind."""
    with ExitStack() as stack:

        def connect(via: Netid = "local", version: int = 4, uid: int = 0) -> Rpcbind:
            return stack.enter_context(host.rpcbind(via, version, uid))

        yield connect


class ConnectTo(Protocol):
    def __call__(self, via: Netid) -> Connection: ...


@pytest.fixture
def connect_to(host: Host) -> Iterator[ConnectTo]:
    """Yield a function that opens a plain connection, for calls that `Rpcbind` does not make."""
    with ExitStack() as stack:
        yield lambda via: stack.enter_context(host.connect(via))


@pytest.fixture
def inside_host(host: Host, monkeypatch: pytest.MonkeyPatch) -> Iterator[Host]:
    """Run the test in the host's network namespace, and use the host's rpcbind."""
    local = parse_address(host.addresses["local"])
    monkeypatch.setattr(locate, "SYSTEM_RPCBINDS", (local,))
    with network_of(host.private_host):
        yield host


@dataclass(frozen=True)
class NullService:
    """A handler for a version that has only procedure 0."""

    version: Version
    procedure_methods: tuple[()] = ()


class Serve(Protocol):
    def __call__(self, *addresses: str, program: int, versions: Sequence[int] = (1,)) -> Server: ...


@pytest.fixture
def serve(inside_host: Host) -> Iterator[Serve]:
    """Yield a function that runs servers on the host without registering them."""
    with ExitStack() as stack:

        def start(*addresses: str, program: int, versions: Sequence[int] = (1,)) -> Server:
            server = stack.enter_context(Server())
            for number in versions:
                server.add(NullService(Version(f"V{number}", program, number, procedures=())))
            for address in addresses:
                server.listen(address)
            server.start()
            return server

        yield start


@pytest.fixture
def bare_host(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Path]:
    """Run this test on a private host without servers. Yield the path for rpcbind's socket."""
    rpcbind_address = Address("unix", path=f"{tmp_path}/rpcbind.sock")
    monkeypatch.setattr(locate, "SYSTEM_RPCBINDS", (rpcbind_address,))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "runtime"))
    with PrivateHost(rpcbind=False) as private_host, network_of(private_host):
        yield Path(rpcbind_address.path)
