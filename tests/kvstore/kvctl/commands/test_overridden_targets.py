"""Commands under `lock` and `watch`, which must not use a target that kvctl's options override."""

import sys
from collections.abc import Iterator

import pytest

import kvstore
from tests.kvstore.cluster import Kvd, kvctl
from tests.support.environment.network_namespaces import command

KVCTL = command("kvctl")
DELETE = [KVCTL, "del", "job"]
PYTHON_DELETE = [sys.executable, "-c", "import kvstore; kvstore.connect().delete('job')"]
LOCK = ["lock", "cleanup"]
WATCH = ["watch", "go", "--rev=1", "--count=1", "--"]


@pytest.fixture
def production(kvd: Kvd) -> Iterator[kvstore.Store]:
    with (
        kvstore.connect(kvd.server, timeout=30) as store,
        kvstore.connect(kvd.server, timeout=30, namespace="staging") as staging,
    ):
        store.put("job", "real")
        staging.put("go", "")
        yield store


@pytest.mark.parametrize(
    "words",
    [
        [*LOCK, *DELETE],
        [*WATCH, *DELETE],
        pytest.param(
            [*LOCK, *PYTHON_DELETE], marks=pytest.mark.logs_traceback("InvalidRequestError")
        ),
    ],
    ids=["lock", "watch", "Python"],
)
def test_overridden_namespace_is_refused(
    kvd: Kvd, production: kvstore.Store, words: list[str]
) -> None:
    result = kvctl("--namespace=staging", *words, KVCTL_SERVER=kvd.server)
    assert result.returncode
    assert b"set KVCTL_NAMESPACE for kvctl instead" in result.stderr
    assert production.get("job")


def test_overridden_server_is_refused(kvd: Kvd) -> None:
    result = kvctl(*LOCK, *DELETE, server=kvd.server, KVCTL_SERVER="localhost:1")
    assert result.returncode == 2
    assert b"set KVCTL_SERVER for kvctl instead" in result.stderr


@pytest.mark.parametrize(
    "line",
    [
        "--namespace=staging lock x env -u KVCTL_OVERRIDDEN_NAMESPACE {kvctl} get job",
        "--namespace=staging lock x {kvctl} --namespace=staging get go",
        "--namespace=staging lock x env KVCTL_NAMESPACE=staging {kvctl} get go",
        "--namespace=staging lock x {kvctl} health",
        "--server=tcp://127.0.0.1:{port},localhost:1 lock x {kvctl} get job",
    ],
)
@pytest.mark.usefixtures("production")
def test_unambiguous_command_runs(kvd: Kvd, line: str) -> None:
    words = [word.format(kvctl=KVCTL, port=kvd.server.rpartition(":")[2]) for word in line.split()]
    result = kvctl(*words, KVCTL_SERVER=kvd.server)
    assert result.returncode == 0, result.stderr
