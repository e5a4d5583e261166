"""How `make` chooses a Python, replaces an old environment, and reports what it left out."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

PROJECT = Path(__file__).parents[2]
TOO_OLD = "exit 1"
NEW_ENOUGH = f'exec "{sys.executable}" "$@"'


def write_script(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


def run(*words: str | Path, directory: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("MAKE", "VENV"))
    }
    environment |= variables
    return subprocess.run(
        words, cwd=directory, env=environment, capture_output=True, text=True, check=False
    )


def find_python(directory: Path, commands: dict[str, str]) -> subprocess.CompletedProcess[str]:
    for name, text in commands.items():
        write_script(directory / name, text)
    return run("/bin/sh", PROJECT / ".ci/find_python", directory=directory, PATH=str(directory))


@pytest.mark.parametrize(
    "commands",
    [
        {"python3.14": TOO_OLD, "python3.15": NEW_ENOUGH},
        {"uv": f'echo "{sys.executable}"'},
        {"python3.15": f'[ "$PWD" = / ] && {NEW_ENOUGH}'},
    ],
    ids=["PATH", "uv", "pyenv without 3.14"],
)
def test_newer_python_is_found(tmp_path: Path, commands: dict[str, str]) -> None:
    result = find_python(tmp_path, {"python3": TOO_OLD} | commands)
    assert (result.returncode, result.stdout) == (0, f"{sys.executable}\n")


def test_missing_python_is_explained_in_one_line(tmp_path: Path) -> None:
    result = find_python(tmp_path, {"python3": TOO_OLD})
    (line,) = result.stderr.splitlines()
    assert (result.returncode, result.stdout) == (1, "")
    assert "uv python install 3.14" in line


def make_environment(directory: Path) -> subprocess.CompletedProcess[str]:
    """Let `make` create `.venv`. Without a package index, it stops when it installs pip there."""
    if not shutil.which("make"):
        pytest.skip("needs make")
    shutil.copytree(PROJECT / ".ci", directory / ".ci")
    shutil.copy(PROJECT / "Makefile", directory)
    return run(
        "make", ".venv/bin/pip", f"PYTHON={sys.executable}", directory=directory, PIP_NO_INDEX="1"
    )


@pytest.mark.deep
def test_old_environment_is_moved_aside(tmp_path: Path) -> None:
    for name in ("bin/python", "bin/pip", "pyvenv.cfg"):
        write_script(tmp_path / ".venv" / name, TOO_OLD)
    result = make_environment(tmp_path)
    (old,) = tmp_path.glob(".venv-old-*")
    assert old.name in result.stdout
    assert (old / "bin/pip").exists()
    assert (tmp_path / ".venv/bin/python").samefile(sys.executable)


def test_directory_that_is_no_environment_is_kept(tmp_path: Path) -> None:
    write_script(tmp_path / ".venv/backup", "")
    assert ".venv is not a virtual environment" in make_environment(tmp_path).stderr
    assert [path.name for path in (tmp_path / ".venv").iterdir()] == ["backup"]


@pytest.mark.parametrize("installed", [[], ["sysv_ipc"], ["posix_ipc", "sysv_ipc"]], ids=len)
def test_missing_packages_are_reported_in_one_line(tmp_path: Path, installed: list[str]) -> None:
    for package in installed:
        (tmp_path / f"{package}.py").touch()
    script = PROJECT / ".ci/report_left_out.py"
    result = run(sys.executable, "-S", script, directory=tmp_path, PYTHONPATH=str(tmp_path))
    missing = sorted({"posix_ipc", "sysv_ipc"} - {*installed})
    advice = [line.partition("pip install ")[2].split() for line in result.stdout.splitlines()]
    assert (result.returncode, advice) == (0, [missing] if missing else [])
