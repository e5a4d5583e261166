"""The `--version` option of each installed command."""

import subprocess
import tomllib
from importlib.metadata import version
from pathlib import Path

import pytest

from tests.support.environment.network_namespaces import command

PYPROJECT = Path(__file__).parents[2] / "pyproject.toml"
PROJECT = tomllib.loads(PYPROJECT.read_text())["project"]


@pytest.mark.parametrize("name", PROJECT["scripts"])
def test_version_option(name: str) -> None:
    result = subprocess.run(
        [command(name), "--version"], capture_output=True, text=True, check=True, timeout=20
    )
    assert (result.stdout, result.stderr) == (f"{name} {version(PROJECT['name'])}\n", "")
