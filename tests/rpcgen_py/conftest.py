"""The fixture `compile_text`, which compiles the text of a `.x` file and imports the module.

Helpers below this directory:

- `runtime/transport/harness.py`: servers and clients of every kind, and peers on raw sockets, for
  synchronous tests. See also the fixtures `serving` and `connect`.
- `cli/conftest.py`: the fixture `run` runs `rpcgen-py` in the test's process, and `directory` and
  `write` make its files.
- `wireshark/tshark.py`: captures of live or invented calls and replies, and tshark's view of them.
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Protocol

import pytest

from tests.rpcgen_py.compiler.compiling import import_modules, new_package, write_package

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import ModuleType


class CompileText(Protocol):
    """The type of `compile_text`, which returns the imported module."""

    def __call__(self, source: str, *, strings: str = "str") -> ModuleType: ...


@pytest.fixture(scope="module")
def compile_text(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CompileText]:
    """Yield a function that compiles `.x` source and imports the module."""
    root = tmp_path_factory.mktemp("compiled")
    with ExitStack() as stack:

        def compile_source(source: str, **options: Any) -> ModuleType:
            directory = new_package(root)
            paths = write_package(directory, {"source.x": source}, **options)
            names = [path.stem for path in paths]
            return stack.enter_context(import_modules(directory, names))[names.index("source")]

        yield compile_source
