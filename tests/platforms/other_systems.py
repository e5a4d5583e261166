"""Simulated Windows and macOS: the `system` fixture runs a function as if on that platform.

    def test_connects(system: System) -> None:
        assert system(connect_and_call, "localhost:4000") == 3

The function runs in another process, which imports its module. There, the project's modules see
only the standard library names that typeshed lists for the simulated system. The standard library
itself and installed packages see all names.

This finds names that are missing on the other system. It does not simulate differences in
behaviour, such as those of paths, file locks, signals and error numbers. Names that exist only on
the other system are missing, too.

Commands and other tests can run in the simulation, too:

    python -m tests.platforms.other_systems windows kvstore get KEY
    python -m tests.platforms.other_systems macos pytest -n0 tests/calc
"""

import ast
import asyncio
import builtins
import importlib.util
import os
import runpy
import socket
import sys
import sysconfig
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import cache
from inspect import currentframe
from multiprocessing import get_context
from pathlib import Path
from types import FrameType, ModuleType, SimpleNamespace
from typing import Any, Final, Protocol

import pytest

SYSTEMS: Final = {
    "windows": ("win32", ("add_reader", "add_writer", "remove_reader", "remove_writer")),
    "windows-selector-loop": ("win32", ()),
    "macos": ("darwin", ()),
}
"""For each system: its `sys.platform`, and the methods that only its default event loop lacks."""

NOT_IN_ANY_WINDOWS_LOOP: Final = (
    "add_signal_handler",
    "create_unix_connection",
    "create_unix_server",
)

NO_PACKAGES: Final = {"win32": {"gssapi", "uvloop"}, "darwin": set[str]()}
"""Packages that cannot be installed, by `sys.platform`."""

TIMEOUT: Final = 60.0
"""Timeout in seconds for one function."""

_INSTALLED: Final = tuple(
    {sysconfig.get_path(name) + os.sep for name in ("stdlib", "platstdlib", "purelib", "platlib")}
)

_REAL_MACHINE: Final = (
    "/tests/support/plugins/machine.py",
    "/tests/support/plugins/hanging_tests.py",
)
"""Plugins that prepare the real machine for tests, so they see all names."""


class System(Protocol):
    """The type of the fixture `system`."""

    def __call__[T](self, function: Callable[..., T], /, *arguments: Any) -> T: ...


@pytest.fixture(scope="module", params=SYSTEMS)
def system(request: pytest.FixtureRequest) -> Iterator[System]:
    """Yield a callable that runs a function on a simulated system, one process per test file."""
    from tests.support.plugins.machine import require  # not in the simulated process

    require("dev extra")  # for mypy's stubs
    system_options = SYSTEMS[request.param]
    context = get_context("forkserver")
    context.set_forkserver_preload([__name__])  # imports pytest, but nothing of the project
    with ProcessPoolExecutor(1, context, _start_simulation, system_options) as process:
        yield lambda function, *arguments: process.submit(function, *arguments).result(TIMEOUT)


def _start_simulation(*options: Any) -> None:
    warnings.simplefilter("error")
    simulate_system(*options)


def simulate_system(platform: str, missing_loop_methods: Sequence[str]) -> None:
    """Patch this process so that the project's modules behave as if imported on `platform`."""
    for name in _missing_names("_socket", platform):
        if name.startswith("socket."):
            method = name.partition(".")[2]
            setattr(socket.socket, method, _HiddenMethod(getattr(socket.socket, method)))
    if platform == "win32":
        for name in (*NOT_IN_ANY_WINDOWS_LOOP, *missing_loop_methods):
            method = getattr(asyncio.SelectorEventLoop, name)
            setattr(asyncio.SelectorEventLoop, name, _not_implemented(method))
    replaced_names: dict[str, dict[str, object]] = {
        "sys": {"platform": platform},
        "os": {"name": "nt"} if platform == "win32" else {"O_SYMLINK": os.O_PATH | os.O_NOFOLLOW},
    }
    original_import = builtins.__import__

    @cache
    def visible_module(module: ModuleType) -> ModuleType:
        name = module.__name__
        if name.partition(".")[0] not in sys.stdlib_module_names:
            return module
        missing = _missing_names(name, platform)
        replacements = replaced_names.get(name, {})
        return _ModuleView(module, missing, replacements) if missing or replacements else module

    def import_visible(
        name: str,
        globals: Mapping[str, Any] | None = None,  # noqa: A002 (the names of `__import__`)
        locals: Mapping[str, object] | None = None,  # noqa: A002
        fromlist: Sequence[str] | None = (),
        level: int = 0,
    ) -> ModuleType:
        file = (globals or {}).get("__file__") or _INSTALLED[0]
        if level or file.startswith(_INSTALLED) or file.endswith(_REAL_MACHINE):
            return original_import(name, globals, locals, fromlist or (), level)
        package = name.partition(".")[0]
        is_linux_only = _missing_names(package, platform) and not _names(package, platform)
        if package in NO_PACKAGES[platform] or is_linux_only:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        return visible_module(original_import(name, globals, locals, fromlist or (), level))

    builtins.__import__ = import_visible


def _is_called_by_project(frame: FrameType | None) -> bool:
    """Return True if the function running in `frame` was called from project code."""
    caller = frame and frame.f_back
    return caller is not None and not caller.f_code.co_filename.startswith(_INSTALLED)


def _not_implemented(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `method` so that it raises NotImplementedError when project code calls it."""

    def call(*arguments: Any) -> Any:
        if _is_called_by_project(currentframe()):
            raise NotImplementedError
        return method(*arguments)

    return call


class _HiddenMethod:
    """A descriptor that hides a method from project code."""

    def __init__(self, method: Any) -> None:
        self._method = method

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if _is_called_by_project(currentframe()):
            raise AttributeError
        return self._method.__get__(instance, owner)


class _ModuleView(ModuleType):
    """A view of a module in which some names are missing or replaced."""

    def __init__(
        self, module: ModuleType, missing: set[str], replacements: Mapping[str, object]
    ) -> None:
        super().__init__(module.__name__, module.__doc__)
        self.__dict__.update(replacements, _module=module, _missing=missing)

    def __getattr__(self, name: str) -> Any:
        if name in self.__dict__["_missing"]:
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        return getattr(self.__dict__["_module"], name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self.__dict__["_module"], name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self.__dict__["_module"], name)


@cache
def _missing_names(module: str, platform: str) -> set[str]:
    """Return the names of a module that exist on Linux, but not on this platform."""
    stub = _read_stub(module)
    if "sys.platform" not in stub and "import *" not in stub:
        return set()
    return _names(module, "linux") - _names(module, platform)


def _read_stub(module: str) -> str:
    """Return the text of a standard library module's stub, or "" for other modules."""
    mypy = importlib.util.find_spec("mypy")
    assert mypy is not None
    assert mypy.origin is not None
    base = Path(mypy.origin).parent.joinpath("typeshed", "stdlib", *module.split("."))
    stubs = (base.with_name(f"{base.name}.pyi"), base / "__init__.pyi")
    return next((path.read_text("utf-8") for path in stubs if path.exists()), "")


@cache
def _parse_stub(module: str) -> list[ast.stmt]:
    return ast.parse(_read_stub(module)).body


@cache
def _names(module: str, platform: str) -> set[str]:
    """Return the names of a standard library module on a system, according to its stub."""
    namespace = {"sys": SimpleNamespace(platform=platform, version_info=sys.version_info)}

    def find_names(body: Sequence[ast.stmt]) -> Iterator[str]:
        for statement in body:
            match statement:
                case ast.If(test, then, otherwise):
                    condition = compile(ast.Expression(test), module, "eval")
                    holds = eval(condition, namespace | {"TYPE_CHECKING": True})  # noqa: S307
                    yield from find_names(then if holds else otherwise)
                case ast.ClassDef(name, body=inside):
                    yield from (name, *(f"{name}.{method}" for method in find_names(inside)))
                case ast.FunctionDef(name) | ast.AnnAssign(ast.Name(name)):
                    yield name
                case ast.Assign([ast.Name(name)]):
                    yield name
                case ast.ImportFrom(source, [ast.alias("*")], level):
                    yield from _names(f"{module}.{source}" if level else str(source), platform)
                case ast.ImportFrom(names=names):  # a stub exports only `X as X`
                    yield from (name.name for name in names if name.name == name.asname)

    return {name for name in find_names(_parse_stub(module)) if not name.startswith("_")}


if __name__ == "__main__":
    simulate_system(*SYSTEMS[sys.argv[1]])
    del sys.argv[:2]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
