"""The containers of deploy/compose.etcd.yaml, used from the host.

If etcd's image cannot be pulled, the tests build one from the host's etcd binaries.
"""

import json
import os
import re
import shlex
import shutil
from collections.abc import Iterator

import pytest

from tests.containers.containers import (
    PROJECT,
    Containers,
    build_kvd,
    docker,
    docker_output,
    has_image,
    is_refused,
    running,
)
from tests.docs.pages import PATH, run
from tests.kvstore.cluster import kvctl, within
from tests.kvstore.kvd.engine.etcd.cluster import program

pytestmark = pytest.mark.deep("needs Docker")

FILE = "deploy/compose.etcd.yaml"
IMAGE = re.findall(r"image: (\S+etcd\S+)", (PROJECT / FILE).read_text())[0]


@pytest.fixture(scope="module")
def etcd_image(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Provide etcd's image. If necessary, build it from the host's etcd binaries."""
    build_kvd()
    if has_image(IMAGE):
        yield
        return
    directory = tmp_path_factory.mktemp("image")
    for name in ("etcd", "etcdctl"):
        shutil.copy(program(name), directory)
    dockerfile = "FROM sunrpc-kv\nCOPY etcd etcdctl /usr/local/bin/\nENTRYPOINT []\n"
    dockerfile += "HEALTHCHECK NONE\n"
    (directory / "Dockerfile").write_text(dockerfile)
    result = docker("build", f"--tag={IMAGE}", str(directory), timeout=600)
    assert result.returncode == 0, result.stderr
    yield
    docker("image", "rm", IMAGE)


@pytest.fixture(scope="module")
def containers(etcd_image: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Containers]:
    """Yield three etcd members and two kvd nodes."""
    with running(tmp_path_factory.mktemp("compose"), FILE) as running_containers:
        yield running_containers


def put(containers: Containers, value: str) -> bool:
    """Put a key through any kvd node. Return True if it succeeds."""
    servers = ",".join(containers.servers)
    return kvctl("--timeout=20", "put", "mykey", value, server=servers).returncode == 0


def test_documented_commands_work(containers: Containers) -> None:
    (words,) = re.findall(r"# +(eval .*\n)# +(kvctl .*)", (PROJECT / FILE).read_text())
    script = "".join(words).replace(f"docker compose --file {FILE}", shlex.join(containers.command))
    result = run("bash", "-ec", script, env=os.environ | {"PATH": PATH})
    assert result.returncode == 0, result.stderr
    output = containers.inside("etcd1", "etcdctl", "get", "/kv/mykey")
    assert output == "/kv/mykey\nHello World\n"
    for server in containers.servers:
        assert kvctl("--timeout=20", "get", "mykey", server=server).stdout == b"Hello World\n"
    assert within(60, lambda: {containers.health(f"kvd{n}") for n in (1, 2)} == {"healthy"})


def test_strangers_reach_neither_nodes_nor_etcd(containers: Containers) -> None:
    for server in containers.servers:
        assert within(60, lambda server=server: is_refused(server, "get", "mykey"))
    for number in (1, 2, 3):
        template = "--format={{json .NetworkSettings.Networks}}"
        (name,) = json.loads(
            docker_output("inspect", template, containers.container(f"etcd{number}"))
        )
        assert name != containers.network
    (network,) = json.loads(docker_output("network", "inspect", name))
    assert network["Internal"]
    subnet = network["IPAM"]["Config"][0]["Subnet"]
    host = run("ip", "-oneline", "address", "show", "to", subnet)
    assert (host.returncode, host.stdout) == (0, "")  # so it has no route to etcd


def test_change_reaches_all_containers(containers: Containers) -> None:
    assert within(60, lambda: put(containers, "before"))
    for writer, reader in (("kvd1", "kvd2"), ("kvd2", "kvd1")):
        output = containers.inside(writer, "kvctl", "--timeout=20", "put", "copied", writer)
        assert output.startswith("OK (replicated by etcd, revision ")
        assert containers.inside(reader, "kvctl", "--timeout=20", "get", "copied") == f"{writer}\n"
    # A serializable read returns the member's own copy.
    get = "etcdctl", "get", "--consistency=s", "--print-value-only", "/kv/copied"
    for member in ("etcd1", "etcd2", "etcd3"):
        assert within(60, lambda member=member: containers.inside(member, *get) == "kvd2\n")


def test_nodes_begin_with_different_members(containers: Containers) -> None:
    for number in (1, 2):
        status = containers.inside(f"kvd{number}", "kvctl", "--timeout=20", "status", "-o", "json")
        assert f'"etcd_endpoints": "etcd{number}:2379,' in status


def test_containers_have_cluster_key(containers: Containers) -> None:
    for service in ("kvd1", "kvd2"):
        # Only operators may compare the data, and they need the key.
        assert "equal" in containers.inside(service, "kvctl", "--timeout=20", "hash")
        assert "0" not in containers.users(service)


def test_cluster_survives_killed_member_and_node(containers: Containers) -> None:
    for number in (1, 2):
        services = f"etcd{number}", f"kvd{number}"
        containers.compose("kill", *services)
        assert within(60, lambda number=number: put(containers, f"without {number}"))
        containers.compose("start", *services)
        assert within(60, lambda service=services[1]: containers.health(service) == "healthy"), (
            containers.compose("logs", "--tail=20")
        )
