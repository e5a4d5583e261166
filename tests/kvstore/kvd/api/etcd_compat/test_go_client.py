"""A Go program that uses etcd's own client, and the recipes that come with it."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.kvstore.cluster import ENVIRONMENT, run, started
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster

LIBRARIES = Path("/usr/share/gocode")
"""The directory where Debian installs Go library sources."""

pytestmark = [
    pytest.mark.deep("needs Go"),
    pytest.mark.skipif(
        not shutil.which("go") or not (LIBRARIES / "src/go.etcd.io/etcd/clientv3").exists(),
        reason="needs Go and etcd's client for it (Debian: golang-go and golang-etcd-server-dev)",
    ),
]


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Compile the program, and return its path."""
    directory = tmp_path_factory.mktemp("go")
    settings = {"GO111MODULE": "off", "GOPATH": str(LIBRARIES), "GOCACHE": str(directory / "cache")}
    source = Path(__file__).with_name("go") / "main.go"
    command = ("go", "build", "-o", directory / "program", source)
    process = run(*command, env=ENVIRONMENT | settings, timeout=600)
    assert process.returncode == 0, process.stderr
    shutil.rmtree(directory / "cache")
    return directory / "program"


@pytest.mark.parametrize(
    "feature", ["ranges", "transactions", "mutex", "election", "watch", "lease", "recipes"]
)
def test_feature_of_go_client(cluster: ApiCluster, program: Path, feature: str) -> None:
    process = run(program, ",".join(cluster.endpoints), feature)
    assert process.returncode == 0, process.stderr


def test_session_survives_loss_of_leader(cluster: ApiCluster, program: Path) -> None:
    words = (program, ",".join(cluster.endpoints), "failover")
    with started(*words, stdin=subprocess.PIPE) as client:
        assert client.stdout.readline() == "locked\n"
        leader = cluster.leader()
        cluster.nodes[leader].kill()
        cluster.wait_for_successor(leader)
        _, errors = client.communicate("go on\n", timeout=120)
        assert client.returncode == 0, errors
        cluster.start(leader)


def test_no_put_fails_during_rolling_restart(cluster: ApiCluster, program: Path) -> None:
    words = (program, ",".join(cluster.endpoints), "restarts")
    with started(*words, stdin=subprocess.PIPE) as client:
        assert client.stdout.readline() == "writing\n"
        for node in cluster.nodes.values():
            node.stop()
            node.start()
            node.ctl("get", "restarts")  # waits until the node has caught up
        _, errors = client.communicate("stop\n", timeout=120)
        assert client.returncode == 0, errors
