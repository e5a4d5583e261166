"""Copies of the calculator under another name, without the files that its README calls optional."""

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import sunrpc_calc
from tests.docs.pages import PROJECT, blocks, run
from tests.support.environment.network_namespaces import PrivateHost, first_line

pytestmark = pytest.mark.deep


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    return shutil.copytree(Path(sunrpc_calc.__file__).parent, tmp_path / "mine")


@pytest.fixture
def host() -> Iterator[PrivateHost]:
    with PrivateHost(rpcbind=False) as host:
        yield host


def python_m(copy: Path, module: str) -> list[str]:
    return ["env", f"PYTHONPATH={copy.parent}", sys.executable, "-m", f"{copy.name}.{module}"]


def test_recipe_makes_a_service(tmp_path: Path, host: PrivateHost) -> None:
    for name in ("calc", "interfaces"):
        (tmp_path / name).symlink_to(PROJECT / name)
    (recipe,) = blocks((PROJECT / "calc/README.md").read_text(), "sh")
    result = run("sh", "-ec", recipe, cwd=tmp_path)
    assert result.returncode == 0, result.stderr
    copy = tmp_path / "mycalc"
    assert "0x20000123" in (copy / "_generated/calc.py").read_text()
    server = host.start(*python_m(copy, "server"))
    assert first_line(server.stdout).startswith("Serving CALC_V1, CALC_V2 at tcp://localhost:")
    result = host.run(*python_m(copy, "client"), "localhost", "add", "5", "3")
    assert (result.stdout, result.stderr) == ("8\n", "")


def test_commands_need_no_extras(copy: Path, host: PrivateHost) -> None:
    (copy / "extras.py").unlink()
    for file in copy.glob("*_command.py"):
        lines = file.read_text().splitlines(keepends=True)
        kept = [line for line in lines if "extras" not in line]
        assert len(lines) - len(kept) == 2
        file.write_text("".join(kept))
    server_command = python_m(copy, "server_command")
    server = host.start(*server_command, "--allow-uid=7")
    assert first_line(server.stdout) == "Registered with a private portmapper (AUTH_SYS)"
    client_command = python_m(copy, "client_command")
    assert host.run(*client_command, "--uid=7", "5 + 3").stdout.endswith("Result: 8\n")
    assert host.run(*client_command, "--uid=8", "5 + 3").returncode == 4
    help_text = host.run(*server_command, "--help").stdout
    assert [word for word in ("--allow-uid", "krb5", "tls", "fifo") if word in help_text] == [
        "--allow-uid"
    ]
