"""Fixtures: an in-memory cluster, a real one, and both client libraries."""

import time
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from kvstore.client.calls import call_runner, leases
from tests.kvstore import cluster as processes
from tests.kvstore.client.both_clients import LIBRARIES
from tests.kvstore.client.fake_cluster import Cluster


@pytest.fixture(autouse=True)
def wait_for_revocations(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a failed operation wait until its lease is revoked, even on a starved machine."""
    if request.node.get_closest_marker("timed") is None:
        monkeypatch.setattr(leases, "ABANDON_WAIT", 60.0)


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Yield an in-memory cluster whose nodes fail on demand."""
    with Cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def real_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[processes.Cluster]:
    """Yield a cluster of real processes, shared by the tests of one file."""
    with processes.Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture(params=LIBRARIES)
def connect(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    """Yield the `connect` function of each library, with the blocking interface."""
    with LIBRARIES[request.param]() as connect:
        yield connect


@pytest.fixture
def store(cluster: Cluster, connect: Callable[..., Any]) -> Iterator[Any]:
    """Yield a store from each library, connected to the in-memory cluster."""
    with connect(cluster.servers) as store:
        yield store


@pytest.fixture
def skip_time(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """Return a function that advances the clock of all clients. Their timers do not notice."""
    skips: list[float] = []

    def clock(*_clock_id: int) -> float:
        return time.monotonic() + sum(skips)

    fake_time = SimpleNamespace(**vars(time) | {"clock_gettime": clock, "monotonic": clock})
    monkeypatch.setattr(call_runner, "time", fake_time)
    return skips.append
