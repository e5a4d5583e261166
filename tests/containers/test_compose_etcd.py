"""The commands of deploy/compose.etcd.yaml, run on this host with other names and ports."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.containers.containers import service_options
from tests.kvstore.cluster import ENVIRONMENT, kvctl, started, within
from tests.kvstore.kvd.engine.etcd.cluster import program
from tests.support.environment.network_namespaces import command
from tests.support.environment.ports import free_ports

PROJECT = Path(__file__).resolve().parents[2]
FILE = yaml.safe_load((PROJECT / "deploy/compose.etcd.yaml").read_text())
SERVICES: dict[str, dict[str, Any]] = FILE["services"]
ADDRESS = re.compile(r"\b(0\.0\.0\.0|(?:etcd|kvd)\d):(\d+)")


def test_containers_advertise_their_names() -> None:
    members = [name for name, service in SERVICES.items() if "etcd" in service["image"]]
    first_endpoints: list[str] = []
    for name, service in SERVICES.items():
        assert service["hostname"] == name
        assert {volume.split(":")[0] for volume in service["volumes"]} <= set(FILE["volumes"])
        if name in members:
            continue
        node = service_options(service)
        assert node.etcd is not None
        assert sorted(node.etcd.endpoints) == [f"{member}:2379" for member in members]
        assert node.etcd.endpoints[0] not in first_endpoints
        first_endpoints.append(node.etcd.endpoints[0])
        assert node.advertise == f"{name}:{node.listen[0].port}"
        assert service["ports"] == [f"127.0.0.1:{node.listen[0].port}:{node.listen[0].port}"]


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[list[str]]:
    """Yield the addresses of all kvd nodes."""
    addresses = {
        (name, port)
        for name, service in SERVICES.items()
        for host, port in ADDRESS.findall(" ".join(service["command"]))
        if host == name
    }
    ports = dict(zip(sorted(addresses), free_ports(len(addresses)), strict=True))
    with ExitStack() as stack:
        for name, service in SERVICES.items():

            def local_address(match: re.Match[str], name: str = name) -> str:
                host = name if match[1] == "0.0.0.0" else match[1]
                return f"127.0.0.1:{ports[host, match[2]]}"

            words = [ADDRESS.sub(local_address, word) for word in service["command"]]
            if "etcd" in service["image"]:
                words = [program("etcd"), *words[1:], f"--data-dir={tmp_path / name}"]
            else:
                port = ports[name, service["ports"][0].split(":")[-1]]
                words = [command("kvd"), *words, f"--port={port}", "--no-rpcbind"]
            log = stack.enter_context((tmp_path / f"{name}.log").open("wb"))
            stack.enter_context(
                started(*words, stdout=log, stderr=subprocess.STDOUT, env=ENVIRONMENT)
            )
        yield [f"localhost:{port}" for (name, _), port in ports.items() if name.startswith("kvd")]


@pytest.mark.deep
def test_commands_start_cluster(servers: list[str]) -> None:
    for server in servers:
        assert within(60, lambda server=server: not kvctl("health", server=server).returncode)
    put = kvctl("put", "mykey", "Hello World", server=servers[0])
    assert put.stdout.startswith(b"OK (replicated by etcd, revision "), put.stderr
    result = kvctl("get", "mykey", server=servers[1])
    assert result.stdout == b"Hello World\n", result.stderr
