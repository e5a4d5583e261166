"""The stage of each scenario, and the real engines that the scenarios of one file share."""

from collections.abc import Iterator

import pytest

from tests.kvstore.contract.clients import names
from tests.kvstore.contract.clients.engines import RealEngine
from tests.kvstore.contract.clients.scenes import Stage


@pytest.fixture(scope="module")
def engines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, RealEngine]]:
    with (
        RealEngine("raft", tmp_path_factory.mktemp("raft")) as raft,
        RealEngine("etcd", tmp_path_factory.mktemp("etcd")) as etcd,
    ):
        yield {"raft": raft, "etcd": etcd}


@pytest.fixture
def stage(
    request: pytest.FixtureRequest,
    engines: dict[str, RealEngine],
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
) -> Stage:
    stage = Stage(engines.get(request.param), tmp_path_factory)
    monkeypatch.setenv(names.VARIABLE, str(stage.directory))
    monkeypatch.setattr("_socket.getaddrinfo", names.getaddrinfo)
    return stage
