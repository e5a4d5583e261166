"""The examples of the README and of calc/README.md, and the installation that `make` does."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from tests.docs.pages import PROJECT, README, Terminal, on_free_ports, run, section
from tests.docs.readme import (
    CLUSTER,
    CLUSTER_IN_PYTHON,
    SERVICES,
    follow_readme,
    host_without_rpcbind,
)
from tests.interop.test_c_examples import copy_examples
from tests.kvstore.engine.etcd.cluster import EtcdCluster
from tests.network_namespaces import PrivateHost

pytestmark = pytest.mark.core

CALCULATOR = (PROJECT / "calc/README.md").read_text()


@pytest.mark.parametrize(
    "text", [CLUSTER_IN_PYTHON, SERVICES, CALCULATOR], ids=["cluster", "services", "calc"]
)
def test_examples_need_only_python(user: dict[str, str], text: str) -> None:
    home = Path(user["HOME"])
    with (
        host_without_rpcbind() as inside,
        Terminal(inside("env", f"--chdir={home}", "bash"), user) as terminal,
    ):
        follow_readme(terminal, text)


@pytest.mark.slow
@pytest.mark.needs("hot keys")
def test_all_examples_with_rpcbind(user: dict[str, str]) -> None:
    home = Path(user["HOME"])
    copy_examples(home)
    (home / "examples/store").symlink_to(PROJECT / "examples/store")
    with (
        PrivateHost(rpcbind=True) as host,
        Terminal(host.inside("env", f"--chdir={home}", "bash"), user) as terminal,
    ):
        entries = host.run("rpcinfo", "-p").stdout
        follow_readme(terminal, CLUSTER)
        assert not list(home.rglob("cluster.json"))
        follow_readme(terminal, SERVICES)
        assert host.run("rpcinfo", "-p").stdout == entries


@pytest.mark.slow
def test_scaling_out(user: dict[str, str], tmp_path: Path) -> None:
    with EtcdCluster(tmp_path) as etcd, Terminal(["bash"], user) as terminal:
        text = on_free_ports(section(README, "## Scaling out"), 9001)
        (port,) = re.findall(r"--port=(\d+)", text)
        terminal.type(f"cd '{tmp_path}'; export KVD_NO_RPCBIND=true")
        follow_readme(terminal, re.sub(r"etcd1:\S+", etcd.endpoints[0], text))
        _, output = terminal.type(f"kvctl --server=localhost:{port} put k v; kill $!; wait $!")
    assert output[0].startswith("OK (replicated by etcd")


def test_make_announces_slow_installation(tmp_path: Path) -> None:
    result = run(
        "make", "--no-print-directory", f"VENV={tmp_path}/venv", "PYTHON=false", "demo", cwd=PROJECT
    )
    assert result.returncode
    assert result.stdout.startswith(
        f"Creating {tmp_path}/venv. The first time, this can take a minute"
    )


@pytest.mark.slow
def test_make_retries_failed_installation(tmp_path: Path) -> None:
    venv_python = tmp_path / "venv/bin/python"
    offline = os.environ | {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": ""}
    for _ in range(2):
        result = run(
            "make",
            "--no-print-directory",
            f"VENV={tmp_path}/venv",
            venv_python,
            cwd=PROJECT,
            env=offline,
        )
        assert "No matching distribution found for pip" in result.stderr
        assert "Traceback" not in result.stderr
