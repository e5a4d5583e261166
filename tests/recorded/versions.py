"""The directories of recorded files. Each is named after the version that wrote it."""

import tomllib
from pathlib import Path

import pytest

HERE = Path(__file__).parent
PROJECT = HERE.parents[1]
THIS_VERSION: str = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]["version"]
VERSIONS = sorted(HERE.glob("*.*.*"), key=lambda path: [*map(int, path.name.split("."))])
"""The directories, oldest version first."""

RELEASED_COMMIT = HERE / "4ff6f1238"
"""Files that this commit wrote, which are never recorded again."""

for_each_version = pytest.mark.parametrize("files", VERSIONS, ids=lambda path: path.name)
"""Run a test with the directory of each version as `files`."""
