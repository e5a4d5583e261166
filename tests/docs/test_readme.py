"""The commands of the README, and `make demo`. They run unchanged except for the ports."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

import pytest

from tests.docs.pages import (
    PARTS_WITHOUT_TOOLS,
    PROJECT,
    README,
    Terminal,
    follow_readme,
    run,
    section,
)
from tests.kvstore.cluster import TRANSCRIPT
from tests.network_namespaces import PrivateHost

pytestmark = pytest.mark.core


@pytest.mark.parametrize("heading", PARTS_WITHOUT_TOOLS)
def test_readme_commands(user: dict[str, str], heading: str) -> None:
    home = Path(user["HOME"])
    (home / "tour").mkdir()
    with Terminal(["env", f"--chdir={home}", "bash"], user) as terminal:
        follow_readme(terminal, section(README, heading))
    assert not list(home.rglob("cluster.json"))


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")
def test_readme_commands_for_etcd(user: dict[str, str]) -> None:
    with PrivateHost(rpcbind=False) as host, Terminal(host.inside("bash"), user) as terminal:
        follow_readme(terminal, section(README, "## etcd's API"))


def test_demo_prints_transcript_and_cleans_up(user: dict[str, str]) -> None:
    variables = {"KVCTL_OUTPUT": "json", "KVCTL_TLS": "1", "KVCTL_USER": "alice"}
    result = run("sh", PROJECT / "examples/demo.sh", env=user | variables)
    output = result.stdout
    for documented_port, port in enumerate(re.findall(r"--port=(\d+)", output), 9001):
        output = output.replace(port, str(documented_port))
    assert (output, result.stderr, result.returncode) == (TRANSCRIPT, "", 0)
    assert list(Path(user["HOME"]).iterdir()) == []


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
