"""Modules that our compiler generates from the `.x` files of real services, and the C peers."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from rpcgen_py.compiler.codegen.generate_module import generate
from rpcgen_py.compiler.frontend import load
from tests.rpcgen_py.compiler.compiling import import_modules, new_package
from tests.services import c_peers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import ModuleType

INTERFACES = Path(__file__).parents[2] / "interfaces"
SYSTEM_INTERFACES = Path("/usr/include/rpcsvc")


@pytest.fixture(scope="session")
def compile_file(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Callable[[Path], ModuleType]]:
    """Yield a function that compiles a `.x` file and returns the imported module."""
    root = tmp_path_factory.mktemp("interfaces")
    with ExitStack() as stack:

        def compile_interface(path: Path) -> ModuleType:
            directory = new_package(root)
            (directory / "__init__.py").write_text("")
            unit = load([path])
            for name, module in unit.modules.items():  # including the modules of included files
                if not module.is_prebuilt:
                    (directory / f"{name}.py").write_text(generate(unit, name))
            (compiled,) = stack.enter_context(import_modules(directory, [path.stem]))
            return compiled

        yield compile_interface


@pytest.fixture(scope="session")
def nfs3(compile_file: Callable[[Path], ModuleType]) -> ModuleType:
    return compile_file(INTERFACES / "nfs3.x")


@pytest.fixture(scope="session")
def sec(compile_file: Callable[[Path], ModuleType]) -> ModuleType:
    """Return the module generated from sec.x, the interface of the C peers."""
    return compile_file(c_peers.INTERFACE)


@pytest.fixture(scope="session")
def sec_client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the program built from c/sec_client.c."""
    return c_peers.build_tirpc_peer("client", tmp_path_factory.mktemp("sec_client"))


@pytest.fixture(scope="session")
def sec_server(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the program built from c/sec_server.c."""
    return c_peers.build_tirpc_peer("server", tmp_path_factory.mktemp("sec_server"))
