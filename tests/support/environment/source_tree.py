"""A copy of the files that the package is built from."""

from __future__ import annotations

import shutil
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[3]
DIRECTORIES = (
    "LICENSES",
    "calc",
    "deploy",
    "interfaces",
    "ipc_suite",
    "kvstore",
    "rpcgen_py",
    "_sunrpc_stdlib",
)
FILES = ("LICENSE", "README.md", "pyproject.toml")


def copy_source(directory: Path) -> Path:
    """Copy the source to a new directory, and return the directory."""
    ignored = shutil.ignore_patterns("__pycache__")
    for name in DIRECTORIES:
        shutil.copytree(PROJECT / name, directory / name, symlinks=True, ignore=ignored)
    for name in FILES:
        shutil.copy(PROJECT / name, directory)
    return directory
