"""Fixtures of the interoperability tests: C programs, torture.x, and a cluster in memory."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from tests.docs.pages import TIMEOUT
from tests.interop.c_library import CLibrary, build_library
from tests.interop.c_operations import Operations
from tests.interop.c_programs import STYLES, CBuilder
from tests.interop.c_reader import build_driver
from tests.interop.torture import Torture
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.contract.clients.proxy import Proxy
from tests.support.environment.ports import free_ports


@pytest.fixture(scope="session", params=STYLES)
def c_builder(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> CBuilder:
    """Return a builder of C programs with `rpcgen` or with `rpcgen -N -M`."""
    return CBuilder(tmp_path_factory.mktemp("c"), request.param)


@pytest.fixture(scope="session")
def torture(tmp_path_factory: pytest.TempPathFactory) -> Torture:
    """Return torture.x, compiled by `rpcgen-py`."""
    return Torture(tmp_path_factory.mktemp("torture"))


@pytest.fixture(scope="session")
def library(tmp_path_factory: pytest.TempPathFactory) -> CLibrary:
    """Return the C library, built with the sanitizers."""
    return build_library(tmp_path_factory)


@pytest.fixture(scope="session")
def driver(library: CLibrary) -> Path:
    """Return the program that reads hot keys with the C library."""
    return build_driver(library)


@pytest.fixture(scope="session")
def operations(library: CLibrary) -> Operations:
    """Return the program that calls any public function of the C library."""
    return Operations(library)


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def witness(cluster: Cluster) -> Iterator[kvstore.Store]:
    with kvstore.connect(cluster.servers, timeout=TIMEOUT) as store:
        yield store


@pytest.fixture
def proxy(cluster: Cluster) -> Iterator[Proxy]:
    """Yield a proxy in front of the first node."""
    proxy = Proxy(f"127.0.0.1:{free_ports(1)[0]}", cluster.nodes[0].address, {})
    yield proxy
    proxy.stop()
