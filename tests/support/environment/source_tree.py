"""The product's packages, and a copy of the files that they are built from."""

import shutil
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[3]
PACKAGES = {
    marker.parent.name: marker.parent
    for pattern in ("*/py.typed", "calc/*/py.typed")
    for marker in sorted(PROJECT.glob(pattern))
}
"""The directory of each top-level package of the product."""

DIRECTORIES = (
    *("LICENSES", "deploy", "interfaces", "tools"),
    *(path.relative_to(PROJECT).parts[0] for path in PACKAGES.values()),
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
