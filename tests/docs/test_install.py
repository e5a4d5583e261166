"""The installation page's commands for macOS, and for shipping your own program."""

import os
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from tests.docs.operator_hosts import build_wheel
from tests.docs.pages import (
    PATH,
    PROJECT,
    README,
    blocks,
    make_on_macos,
    page,
    python,
    run,
    section,
    typed_commands,
)

MAIN = """
import rpcgen_py
from calculator import operands

print(operands(5, 3), rpcgen_py.__path__[0])
"""

SCP_AND_SSH = """
scp() { cp -r "${@:1:$#-1}" host1; }
ssh() { cd host1 && "${@:2}"; }
"""


def test_page_opens_with_installation_of_readme() -> None:
    """`make tour` runs this command. After a release, the page names the package instead."""
    command = blocks(page("install"), "sh")[0].splitlines()[-1].replace("sunrpc-kv[", ".[")
    assert f"`{command}`" in README


@pytest.mark.parametrize("words", [["demo"], ["test"], ["test", "PYTEST_ARGS=-k 'a or b'"]])
def test_make_on_macos_prints_docker_command(tmp_path: Path, words: list[str]) -> None:
    clone = tmp_path / "Ann's projects"
    shutil.copytree(PROJECT / ".ci", clone / ".ci")
    for name in ("Makefile", "pyproject.toml"):
        shutil.copy(PROJECT / name, clone)
    result = make_on_macos(tmp_path, "-j", "-C", clone, *words)
    assert result.returncode
    assert "needs Linux" in result.stderr
    assert not (clone / ".venv").exists()
    (documented,) = blocks(section(page("install"), "## macOS and Windows"), "sh")
    *docker_run, _target = shlex.split(documented.replace("$PWD", str(clone)))
    assert shlex.split(result.stdout) == [*docker_run, *words]


def test_make_on_macos_allows_other_targets(tmp_path: Path) -> None:
    result = make_on_macos(
        tmp_path, "--dry-run", "-C", PROJECT, "help", "develop", "check", "clean"
    )
    assert result.returncode == 0, result.stderr


@pytest.mark.deep
def test_program_is_shipped_with_generated_module(tmp_path: Path) -> None:
    build_wheel(tmp_path / "source", tmp_path / "dist")
    calc = PROJECT / "interfaces" / "calc.x"
    python(tmp_path, "-m", "rpcgen_py.cli.main", "compile", calc, "-o", "calculator.py")
    (tmp_path / "main.py").write_text(MAIN)
    host = tmp_path / "host1"
    host.mkdir()
    # The dependencies come from this environment, so the test needs no network.
    environment = os.environ | {"PATH": PATH, "PIP_NO_INDEX": "1", "PIP_NO_DEPS": "1"}
    download, install, directory = map(
        typed_commands, blocks(section(page("install"), "## Deploying your application"))
    )
    for script, packages in {
        f"{download}\ncd host1; export PIP_TARGET=site PYTHONPATH=site\n{install}": host / "site",
        directory: host / "app",
    }.items():
        result = run("bash", "-ec", SCP_AND_SSH + script, cwd=tmp_path, env=environment)
        assert result.returncode == 0, result.stderr
        assert result.stdout.splitlines()[-1] == f"operands(a=5, b=3) {packages / 'rpcgen_py'}"


@pytest.mark.parametrize("index", ["", "no-url", "file:///missing", "http://ann:secret@127.0.0.1"])
def test_python_without_pip_names_package_to_install(tmp_path: Path, index: str) -> None:
    """-S hides an installed pip, and the two variables hide the wheels."""
    script = "import make_venv as m; m.BUNDLED = m.DISTRIBUTION_WHEELS = m.Path(); m.main()"
    environment = os.environ | {"PYTHONPATH": str(PROJECT / ".ci"), "PIP_INDEX_URL": index}
    result = run(sys.executable, "-SBc", script, "venv", cwd=tmp_path, env=environment)
    assert result.returncode == 1
    problem = "cannot download pip" if index else "has no pip"
    assert f"{problem}; install the package python3-venv" in result.stderr
    assert "secret" not in result.stderr
    assert list(tmp_path.iterdir()) == []
