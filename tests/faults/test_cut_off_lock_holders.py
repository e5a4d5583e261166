"""A lock holder that is cut off from its node. Either it or its successor is written in C."""

import math
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from tests.faults.clients import TIMEOUT, wait_for_steps
from tests.faults.lock_holders import CHolder, PythonHolder, check_tenures
from tests.interop.c_library import build_library
from tests.interop.c_store import build_driver
from tests.kvstore.cluster import Kvd, within
from tests.kvstore.contract.clients.proxy import Proxy
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.support.environment.ports import free_ports

pytestmark = pytest.mark.deep

TTL = 3.0


@pytest.fixture(scope="module")
def driver(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_driver(build_library(tmp_path_factory))


@pytest.fixture(scope="module", params=["built-in", "etcd"])
def node(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    directory = tmp_path_factory.mktemp("node")
    with ExitStack() as stack:
        if request.param == "etcd":
            kvd: Kvd = EtcdKvd(stack.enter_context(EtcdCluster(directory)))
        else:
            kvd = Kvd(directory)
        stack.enter_context(kvd.launched()).wait_until_ready()
        yield kvd


@pytest.fixture
def proxy(node: Kvd) -> Iterator[Proxy]:
    """Yield a proxy that hides the node's address, so that its client can't go around it."""
    (port,) = free_ports(1)
    aliases = {f":{node.port}": f":{port}"}
    proxy = Proxy(f"127.0.0.1:{port}", node.server, aliases)
    yield proxy
    proxy.stop()


@pytest.mark.parametrize("language", ["C", "Python"])
def test_cut_off_holder_stops_before_its_successor_starts(
    driver: Path, node: Kvd, proxy: Proxy, language: str
) -> None:
    in_c = partial(CHolder, driver)
    first, second = (in_c, PythonHolder) if language == "C" else (PythonHolder, in_c)
    holder = first(proxy.address, "holder", language, ttl=TTL, seconds=math.inf)
    successor = second(node.server, "successor", language)
    with holder:
        assert within(TIMEOUT, lambda: holder.steps), holder.failures
        proxy.hang()
        with successor:
            wait_for_steps(successor)
        proxy.start()
    assert holder.failures == successor.failures == []
    check_tenures([holder, successor])
