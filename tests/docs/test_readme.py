"""The examples of the README and of calc/README.md, and `make demo`.

They share a file, and so a worker, because both would choose port 9001.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.docs.pages import PROJECT, README, TIMEOUT, Terminal, on_free_ports, run, section
from tests.docs.readme import (
    CLUSTER,
    CLUSTER_IN_PYTHON,
    SERVICES,
    follow_readme,
    host_without_rpcbind,
    with_documented_figures,
)
from tests.interop.c_programs import copy_examples, require_tools
from tests.kvstore.cluster import TRANSCRIPT
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster
from tests.support.environment.network_namespaces import PrivateHost, command, first_line
from tests.support.environment.ports import free_ports

CALCULATOR = (PROJECT / "calc/README.md").read_text().partition("```sh")[0]
"""The examples before the recipe for a copy, which tests/calc/test_copy.py runs."""


@pytest.fixture
def user(user: dict[str, str]) -> Iterator[dict[str, str]]:
    """Yield a user whose temporary directory has a path short enough for a portmapper's socket."""
    with tempfile.TemporaryDirectory() as directory:
        yield user | {"TMPDIR": directory}


def list_files(user: dict[str, str]) -> set[Path]:
    return {*Path(user["HOME"]).iterdir(), *Path(user["TMPDIR"]).iterdir()}


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(CLUSTER_IN_PYTHON, marks=pytest.mark.core),
        *(
            pytest.param(text, marks=[pytest.mark.deep, pytest.mark.needs("socket owners")])
            for text in (SERVICES, CALCULATOR)
        ),
    ],
    ids=["cluster", "services", "calc"],
)
def test_examples_need_only_python(user: dict[str, str], text: str) -> None:
    home = Path(user["HOME"])
    with (
        host_without_rpcbind() as inside,
        Terminal(inside("env", f"--chdir={home}", "bash"), user) as terminal,
    ):
        follow_readme(terminal, text)


@pytest.mark.deep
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


@pytest.mark.deep
def test_scaling_out(user: dict[str, str], tmp_path: Path) -> None:
    with EtcdCluster(tmp_path) as etcd, Terminal(["bash"], user) as terminal:
        text = on_free_ports(section(README, "## Keep the data in etcd"), 9001)
        (port,) = re.findall(r"--port=(\d+)", text)
        terminal.type(f"cd '{tmp_path}'; export KVD_NO_RPCBIND=true")
        follow_readme(terminal, re.sub(r"etcd1:\S+", etcd.endpoints[0], text))
        _, output = terminal.type(f"kvctl --server=localhost:{port} put k v; kill $!; wait $!")
    assert output[0].startswith("OK (replicated by etcd")


# ---------------------------------------------------------------------- make demo

DEMO = ("sh", str(PROJECT / "examples/demo.sh"))

CALLS = """\
$ calc-client --auth=sys localhost add 7 9
Using AUTH_SYS (uid=1000, gid=1000)
Result: 16
# Without generated code, rpcgen-py reads calc.x at run time, and xdrlib3 encodes the call.
$ rpcgen-py call --auth=sys localhost interfaces/calc.x CALC_V1.ADD '{"a": 7, "b": 9}'
16
$ calc-client --uid=9999 localhost add 7 9
AUTH failed: RPC: Authentication error
"""


def run_demo(inside: Callable[..., list[str]], user: dict[str, str], **variables: str) -> list[str]:
    """Run the demo, which must succeed and leave no files. Return the output of each act."""
    files = list_files(user)
    result = run(*inside(*DEMO), env=user | variables)
    assert (result.returncode, result.stderr) == (0, ""), result.stdout + result.stderr
    assert list_files(user) == files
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


@pytest.mark.deep
def test_demo_without_tools_says_what_to_install(user: dict[str, str]) -> None:
    settings = {
        "CDPATH": "/",
        "KVCTL_OUTPUT": "json",
        "KVCTL_TLS": "1",
        "KVD_LISTEN": "bad",
        "CALC_TLS": "1",
        "DEMO_PORT": str(free_ports(3)[0]),  # another test run may pick 9001 at the same moment
    }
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
    assert calculator.endswith("Registered with a private portmapper (AUTH_SYS)\n" + CALLS)
    assert re.fullmatch(r"# Skipped\. .* install gcc, .* rpcbind\.\n", c)


@pytest.mark.deep
@pytest.mark.needs("hot keys")
def test_demo_shows_everything_and_cleans_up(host: PrivateHost, user: dict[str, str]) -> None:
    require_tools()
    _, hot_key, _, calculator, c, _ = run_demo(host.inside, user)
    assert "\n9998 of 10000 reads came from shared memory" in hot_key
    assert calculator.endswith("Registered with rpcbind (AUTH_SYS)\n" + CALLS)
    assert "#" not in calculator.removesuffix(CALLS) + c
    assert re.findall(r"^[^$].*", c, re.MULTILINE) == ["Hello World", "42"]
    assert_is_empty(host)


@pytest.mark.deep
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


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGHUP])
def test_interrupted_demo_cleans_up(host: PrivateHost, user: dict[str, str], number: int) -> None:
    words = host.inside("env", "--default-signal=HUP", *DEMO)  # the tests may run under nohup
    with subprocess.Popen(
        words, env=user, stdout=subprocess.PIPE, text=True, process_group=0
    ) as demo:
        assert demo.stdout is not None
        assert any(line.startswith("Registered") for line in demo.stdout)
        os.killpg(demo.pid, number)
        try:
            demo.communicate(timeout=TIMEOUT)
        finally:
            demo.kill()
    assert demo.returncode == 128 + number
    assert not list_files(user)
    assert_is_empty(host)


@pytest.mark.deep
def test_make_announces_slow_installation(tmp_path: Path) -> None:
    offline = os.environ | {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": ""}
    variables = f"VENV={tmp_path}/venv", f"PYTHON={sys.executable}"
    result = run("make", "--no-print-directory", *variables, "demo", cwd=PROJECT, env=offline)
    assert result.returncode
    assert result.stdout.startswith(
        f"Creating {tmp_path}/venv. The first time, this can take a minute"
    )


@pytest.mark.deep
def test_make_retries_failed_installation(tmp_path: Path) -> None:
    venv_pip = tmp_path / "venv/bin/pip"
    offline = os.environ | {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": ""}
    for _ in range(2):
        result = run(
            "make",
            "--no-print-directory",
            f"VENV={tmp_path}/venv",
            venv_pip,
            cwd=PROJECT,
            env=offline,
        )
        assert "No matching distribution found for pip" in result.stderr
        assert "Traceback" not in result.stderr
