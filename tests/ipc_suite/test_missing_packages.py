"""Installations that lack packages of the extra `ipc`. Errors say what to install."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

import ipc_suite
from ipc_suite import MissingPackageError, SystemVSegment, connect, listen
from ipc_suite.benchmark.comparison import OWN, RPC, compare, html_page
from ipc_suite.cli import benchmark
from ipc_suite.cli.main import PROGRAM
from sunrpc_calc import client_command

pytestmark = pytest.mark.core

PACKAGES = ["atomicshm", "posix_ipc", "sysv_ipc"]
IMPORTERS = [
    "locks.barrier",
    "memory.ring",
    "channels.rings",
    "channels.posix_queues",
    "channels.sysv_queues",
]


@pytest.fixture(autouse=True)
def hide_packages(monkeypatch: pytest.MonkeyPatch) -> None:
    for package in PACKAGES:
        monkeypatch.setitem(sys.modules, package, None)
    for module in IMPORTERS:
        monkeypatch.delitem(sys.modules, f"ipc_suite.{module}", raising=False)
    monkeypatch.delitem(vars(ipc_suite), "Barrier", raising=False)


@pytest.mark.parametrize(
    ("transport", "package"),
    [("shm", "atomicshm"), ("posix-queue", "posix_ipc"), ("sysv-queue", "sysv_ipc")],
)
def test_transport_names_its_package(name: str, transport: str, package: str) -> None:
    for open_end in (listen, connect):
        with pytest.raises(MissingPackageError, match=f"^{transport}: .*pip install '?{package}"):
            open_end(transport, name)


def test_segment_names_its_package(name: str) -> None:
    with pytest.raises(MissingPackageError, match=r"^SystemVSegment: .*pip install sysv_ipc"):
        SystemVSegment(name, 10)


def test_import_names_requirement_of_extra() -> None:
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    requirement = project["optional-dependencies"]["ipc"][0]
    with pytest.raises(ImportError) as error:
        _ = ipc_suite.Barrier
    assert str(error.value) == (
        "Barrier: the Python package atomicshm is missing; install the 'ipc' extra, or run: "
        f"pip install '{requirement}'"
    )


@pytest.mark.parametrize(
    ("words", "package"),
    [
        (["dispatcher"], "posix_ipc"),
        (["submit", "--cmd=true"], "posix_ipc"),
        (["sysv-server"], "sysv_ipc"),
        (["sysv-client", "hello"], "sysv_ipc"),
    ],
)
def test_command_names_its_package(
    words: list[str], package: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert PROGRAM.run(words) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert f"install the 'ipc' extra, or run: pip install {package}" in line


def test_advice_for_atomicshm_needs_no_compiler() -> None:
    program = (
        f"import sys; sys.modules.update(dict.fromkeys({PACKAGES}))\n"
        "from ipc_suite.entry_points import main; sys.exit(main())"
    )
    argv = [sys.executable, "-c", program, "ring"]
    process = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert process.returncode == 1
    (line,) = process.stderr.splitlines()
    assert line.endswith("or run: pip install 'atomicshm>=0.1,<0.2'")


def test_calc_client_does_not_blame_server(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "argv", ["calc-client", "--transport=sysv-queue", "add", "1", "2"])
    assert client_command.main() == 1
    assert capsys.readouterr().err.endswith("sysv_ipc (it may need a C compiler)\n")


def test_benchmark_names_left_out_transports(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(benchmark, "OWN", {"own": OWN["posix-queue"], "rpc": RPC["sysv-queue"]})
    assert PROGRAM.run(["benchmark"]) == 0
    _, _, posix_row, sysv_row, *_ = capsys.readouterr().out.splitlines()
    assert "left out: posix-queue: the Python package posix_ipc is missing" in posix_row
    assert "left out: sysv-queue: the Python package sysv_ipc is missing" in sysv_row


def test_page_names_left_out_transports() -> None:
    results = compare([OWN["posix-queue"]], [64], 1, 0.01, show=print)
    assert "<td>posix-queue<td>left out: " in html_page(results, [64])
