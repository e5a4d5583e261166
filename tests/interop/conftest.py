"""Fixtures of the interoperability tests: C programs, torture.x, and a cluster in memory.

Helpers in this directory:

- `c_library.py`: `build_library` builds the C library under ASan and UBSan, once for each run, for
  the programs that link to it.
- `c_store.py`: `connect` returns a `kv_store` of the C library, in a process of its own.
- `c_reader.py`: `c_reader` reads hot keys under ASan, and `fake_node` lets you write the segment.
- `c/operations.c`: calls every public function of the C library, with failing allocations or fuzzed
  replies, so a new function needs an entry. `make soak` runs `test_c_fuzzers.py` for longer.
"""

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
