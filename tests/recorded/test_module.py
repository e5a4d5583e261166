"""Recorded output of `rpcgen-py compile`, which must work with every later version."""

import asyncio
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.frontend import load
from rpcgen_py.runtime.xdr.interpreter.codec import encode
from rpcgen_py.testing import connect_async_to, connect_to
from tests.interop.torture import boundary_values
from tests.properties.generated_values import GeneratedValues
from tests.recorded.versions import VERSIONS
from tests.rpcgen_py.compiler.compiling import import_modules

pytestmark = pytest.mark.core


@pytest.fixture(params=VERSIONS, ids=lambda path: path.name)
def directory(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """Return a directory with the recorded module and its source."""
    return shutil.copytree(request.param / "_generated", tmp_path / "recorded_module")


@pytest.fixture
def library(directory: Path) -> Iterator[Any]:
    """Yield the recorded module."""
    with import_modules(directory, ["library"]) as (module,):
        yield module


def test_recorded_module_encodes_all_types(directory: Path, library: Any) -> None:
    unit = load([directory / "library.x"], open_enums=True)
    generated_values = GeneratedValues(unit, {"library": library})
    book = ir.Ref("library", "book")
    for value in boundary_values(unit, book):
        generated_value = generated_values.from_plain(book, value)
        data = generated_value.to_xdr()
        assert data == encode(unit, book, value)
        assert library.book.from_xdr(data).to_xdr() == data


def test_recorded_module_serves_calls(library: Any) -> None:
    place = library.position(shelf=1, number=2, floor=3, height=0.5, width=1.5, locked=True)

    class Server(library.LIBRARY_V1Server):
        def CLOSE(self, context: object) -> None:
            pass

        def FIND(self, title: str, year: int, context: object) -> Any:
            return place if (title, year) == ("Ulysses", 1922) else None

    class AsyncServer(library.LIBRARY_V1AsyncServer):
        async def FIND(self, title: str, year: int, context: object) -> Any:
            return Server().FIND(title, year, context)

    with library.LIBRARY_V1Client(connect_to(Server())) as client:
        assert client.CLOSE() is None
        assert client.FIND("Ulysses", 1922) == place

    async def find() -> Any:
        async with library.LIBRARY_V1AsyncClient(connect_async_to(AsyncServer())) as client:
            return await client.FIND("Ulysses", 1922)

    assert asyncio.run(find()) == place
