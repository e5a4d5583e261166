"""One folder for each program of the store, and no reference to a module that has moved."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import kvstore
from tests.support.environment.source_tree import PACKAGES, PROJECT

pytestmark = pytest.mark.core

IMPORT_LIBRARY = """
import importlib, pkgutil, sys
import kvstore.client, kvstore.hotcache, kvstore.pytest_plugin, kvstore.testing
from kvstore import *

for package in kvstore.client, kvstore.hotcache:
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        importlib.import_module(module.name)
print(*sys.modules)
"""

QUOTED_NAME = re.compile(r"""["'`]((?:tests\.)?kvstore(?:\.[a-z_]\w*)+)""")
PATH = re.compile(r"(?<![\w/.-])(?:tests/)?kvstore/[\w/]+(?:\.\w+)?(?!\.?[\w/{*])")

EXCEPTIONS = {
    *("kvstore.client.view", "kvstore.requests", "kvstore.slow_requests", "kvstore.x"),  # loggers
    *("kvstore.admin.challenge", "kvstore.proved"),  # keys in the state of a connection
    *("kvstore.nothing", "kvstore/stray.key"),  # missing on purpose
    "kvstore.client.async_",  # a prefix
}


def test_application_loads_neither_the_node_nor_the_command() -> None:
    loaded = subprocess.check_output([sys.executable, "-c", IMPORT_LIBRARY], text=True).split()
    assert "kvstore.hotcache.reader" in loaded
    assert [name for name in loaded if name.startswith(("kvstore.kvd", "kvstore.kvctl"))] == []


@pytest.mark.parametrize("parent", ["kvstore", "kvstore/kvd"])
def test_each_package_has_a_folder_of_tests(parent: str) -> None:
    packages = [path.parent for path in (PROJECT / parent).glob("[!_]*/__init__.py")]
    assert packages
    for package in packages:
        assert any((PROJECT / "tests" / package.relative_to(PROJECT)).rglob("test_*.py")), package


def exists(name: str) -> bool:
    """Return whether a dotted name begins with a module, or is a package or one of its names."""
    path = PROJECT
    for part in name.split("."):
        if (path / f"{part}.py").exists():
            return True
        if not any((path / part).glob("**/*.py")):  # a moved package may leave `__pycache__` behind
            return path.name == "kvstore" and hasattr(kvstore, part)
        path /= part
    return True


def texts_with_names() -> dict[Path, str]:
    """Return the source, tests, tools and pages, but not the files that releases have recorded."""
    folders = [PROJECT / name for name in (".github", "benchmarks", "docs", "tests", "tools")]
    paths = [PROJECT / name for name in ("ARCHITECTURE.md", "Makefile", "pyproject.toml")]
    paths += [path for path in (PROJECT / ".ci").iterdir() if path.is_file()]
    for folder in (*folders, *PACKAGES.values()):
        paths += [*folder.rglob("*.py"), *folder.rglob("*.md")]
    return {
        path: path.read_text(encoding="utf-8")
        for path in paths
        if not re.search(r"/tests/recorded/\d", path.as_posix())
    }


def test_named_modules_and_paths_exist() -> None:
    """A list of modules to forbid, preload or run first would silently ignore a stale name."""
    stale = {}
    for path, text in texts_with_names().items():
        names = {name for name in set(QUOTED_NAME.findall(text)) if not exists(name)}
        # The testing guide gives paths below `tests`.
        names |= {
            name
            for name in set(PATH.findall(text))
            if not ((PROJECT / name).exists() or (PROJECT / "tests" / name).exists())
        }
        stale |= dict.fromkeys(names - EXCEPTIONS, path.name)
    assert stale == {}
