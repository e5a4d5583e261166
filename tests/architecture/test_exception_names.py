"""Names of exceptions (PEP 8), and the modules that users import them from."""

from __future__ import annotations

import builtins
import importlib
import re
from functools import cache
from pathlib import Path

import pytest

pytestmark = pytest.mark.core

PROJECT = Path(__file__).parents[2]

ERROR_MODULES: dict[str, tuple[str, set[str]]] = {
    "rpcgen_py": ("rpcgen_py.errors", {"RpcError", "XdrError"}),
    "ipc_suite": ("ipc_suite", {"IpcError"}),
    "kvstore": ("kvstore", {"KvError"}),
}
"""For each library, the module that exports its public errors, and their base classes."""

OTHER_NAMES = {"Vxi11Exception"}
"""Names taken from python-vxi11, so that programs written for that package run unchanged."""

CLASS_HEADER = re.compile(r"^ *class (\w+)\(([^)]*)\)", re.MULTILINE)


@cache
def exception_bases(package: str) -> dict[str, set[str]]:
    """Return the exceptions that a package defines, each with all its base classes."""
    bases: dict[str, set[str]] = {}
    for path in (PROJECT / package).rglob("*.py"):
        if "_generated" not in path.parts:
            for name, parents in CLASS_HEADER.findall(path.read_text()):
                bases.setdefault(name, set()).update(re.findall(r"\w+(?![\w.])", parents))
    # Compute the transitive closure.
    for _ in range(len(bases)):
        next_bases = {
            name: names.union(*(bases.get(base, set()) for base in names))
            for name, names in bases.items()
        }
        if next_bases == bases:
            break
        bases = next_bases
    return {name: names for name, names in bases.items() if any(map(is_exception, names))}


def is_exception(name: str) -> bool:
    """Return True for a built-in error, but not for an interrupt such as SystemExit."""
    builtin = getattr(builtins, name, None)
    return isinstance(builtin, type) and issubclass(builtin, Exception)


@pytest.mark.parametrize("package", ["calc", *ERROR_MODULES])
def test_exceptions_end_in_error_or_timeout(package: str) -> None:
    names = exception_bases(package).keys() - OTHER_NAMES
    assert names
    assert [name for name in sorted(names) if not name.endswith(("Error", "Timeout"))] == []


@pytest.mark.parametrize("package", ERROR_MODULES)
def test_public_errors_are_in_one_module(package: str) -> None:
    module, roots = ERROR_MODULES[package]
    public = {
        name
        for name, bases in exception_bases(package).items()
        if not name.startswith("_") and roots & {name, *bases}
    }
    exported = importlib.import_module(module)
    assert sorted(name for name in public if not hasattr(exported, name)) == []
