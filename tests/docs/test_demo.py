"""`make demo`, on hosts with and without rpcbind and a C toolchain."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.docs.pages import PROJECT, run
from tests.docs.readme import host_without_rpcbind, with_documented_figures
from tests.interop.c_programs import require_tools
from tests.kvstore.cluster import TRANSCRIPT
from tests.network_namespaces import PrivateHost, command, first_line

DEMO = ("sh", str(PROJECT / "examples/demo.sh"))

CALLS = """\
$ calc-client --auth=sys localhost add 7 9
Using AUTH_SYS (uid=1000, gid=1000)
Result: 16
$ calc-client --uid=9999 localhost add 7 9
AUTH failed: RPC: Authentication error
"""


def run_demo(inside: Callable[..., list[str]], user: dict[str, str], **variables: str) -> list[str]:
    """Run the demo, which must succeed and leave no files. Return the output of each act."""
    home = Path(user["HOME"])
    files = set(home.iterdir())
    result = run(*inside(*DEMO), env=user | variables)
    assert (result.returncode, result.stderr) == (0, ""), result.stdout
    assert set(home.iterdir()) == files
    return re.split(r"\n== .*\n", with_documented_figures(result.stdout))[1:]


@pytest.fixture
def host() -> Iterator[PrivateHost]:
    with PrivateHost(rpcbind=True) as host:
        yield host


def assert_is_empty(host: PrivateHost) -> None:
    """Assert that only rpcbind runs on a host, without entries, and that no IPC object remains."""
    assert host.process_ids() == [host.pid]
    programs = re.findall(r"^ *(\d+) ", host.run("rpcinfo", "-p").stdout, re.MULTILINE)
    assert set(programs) == {"100000"}
    assert list((host.root / "dev/shm").iterdir()) == []
    assert "0x" not in host.run("ipcs").stdout


@pytest.mark.core
def test_demo_without_tools_says_what_to_install(user: dict[str, str]) -> None:
    settings = {"KVCTL_OUTPUT": "json", "KVCTL_TLS": "1", "KVD_LISTEN": "bad", "CALC_TLS": "1"}
    with host_without_rpcbind() as inside:
        cluster, hot_key, compiler, calculator, c, _ = run_demo(
            inside, user, CC="false", **settings
        )
    for documented_port, port in enumerate(re.findall(r"--port=(\d+)", cluster), 9001):
        cluster = cluster.replace(port, str(documented_port))
    assert cluster == TRANSCRIPT
    assert "mykey: Hello World\n" in hot_key
    assert "class CALC_V1Server\n" in compiler
    assert "private portmapper" in calculator
    assert calculator.endswith("Registered with rpcbind (AUTH_SYS)\n" + CALLS)
    assert re.fullmatch(r"# Skipped\. .* install gcc, .* rpcbind\.\n", c)


@pytest.mark.slow
@pytest.mark.needs("hot keys")
def test_demo_shows_everything_and_cleans_up(host: PrivateHost, user: dict[str, str]) -> None:
    require_tools()
    _, hot_key, _, calculator, c, _ = run_demo(host.inside, user)
    assert "\n9998 of 10000 reads came from shared memory" in hot_key
    assert calculator.endswith("Registered with rpcbind (AUTH_SYS)\n" + CALLS)
    assert "#" not in calculator + c
    assert re.findall(r"^[^$].*", c, re.MULTILINE) == ["Hello World", "42"]
    assert_is_empty(host)


@pytest.mark.slow
def test_demo_replaces_no_registration(host: PrivateHost, user: dict[str, str]) -> None:
    """Servers would replace both: a dead calculator's entries, and those of a local cluster."""
    server = host.start(command("calc-server"))
    first_line(server.stdout)
    server.kill()
    run(*host.inside("kvctl", "cluster", "start", "-n", "1"), env=user).check_returncode()
    host.wait_for_service(0x31230010, 1)
    entries = host.run("rpcinfo").stdout
    calculator = run_demo(host.inside, user)[3]
    assert "leaves that entry alone" in calculator
    assert calculator.endswith(CALLS.replace("localhost", "localhost:4045"))
    assert host.run("rpcinfo").stdout == entries
    assert not list(Path(user["HOME"]).rglob("no-rpcbind"))


@pytest.mark.slow
def test_interrupted_demo_cleans_up(host: PrivateHost, user: dict[str, str]) -> None:
    with subprocess.Popen(
        host.inside(*DEMO), env=user, stdout=subprocess.PIPE, text=True, process_group=0
    ) as demo:
        assert demo.stdout is not None
        assert any(line.startswith("Registered") for line in demo.stdout)
        os.killpg(demo.pid, signal.SIGINT)
        demo.stdout.read()
    assert demo.returncode == 130
    assert list(Path(user["HOME"]).iterdir()) == []
    assert_is_empty(host)
