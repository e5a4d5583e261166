"""Enums compiled with `--open-enums`, which keep numbers that the `.x` file does not define."""

from __future__ import annotations

import copy
import pickle
import sys
from struct import pack
from typing import TYPE_CHECKING

import pytest

from rpcgen_py.cli.main import main
from rpcgen_py.runtime.errors import XdrError
from tests.rpcgen_py.compiler.compiling import import_modules, new_package

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import ModuleType

pytestmark = pytest.mark.core

SOURCE = """
enum colour { RED = 0, GREEN = 1 };
typedef colour colours<>;
struct item { int id; colour tint; int size; };
union open_ended switch (colour c) { case RED: int red; default: string other<>; };
union closed switch (colour c) { case RED: int red; case GREEN: void; };
union shared switch (colour c) { case RED: case GREEN: int x; default: void; };
"""


@pytest.fixture(scope="module")
def module(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ModuleType]:
    """Yield the module that `compile --open-enums` generates."""
    directory = new_package(tmp_path_factory.mktemp("open"))
    (directory / "__init__.py").write_text("")
    (directory / "source.x").write_text(SOURCE)
    assert main(["compile", "--open-enums", str(directory / "source.x"), "-o", str(directory)]) == 0
    with import_modules(directory, ["source"]) as (module,):
        yield module


def test_unknown_value_is_kept(module: ModuleType) -> None:
    data = pack(">3i", 5, 9, 7)
    item = module.item.from_xdr(data)
    assert (item.id, item.tint, item.size) == (5, 9, 7)
    assert isinstance(item.tint, module.colour)
    assert (item.tint.name, item.tint.value) == ("9", 9)
    assert item == module.item(5, module.colour(9), 7)
    assert item.to_xdr() == data


def test_known_value_is_member(module: ModuleType) -> None:
    assert module.item.from_xdr(pack(">3i", 5, 1, 7)).tint is module.colour.GREEN


def test_arrays_keep_unknown_values(module: ModuleType) -> None:
    data = pack(">I4i", 4, 0, -3, 1, (1 << 31) - 1)
    assert module.unpack_colours(data, 0, len(data))[0] == (0, -3, 1, (1 << 31) - 1)
    assert module.pack_colours((0, -3, 1, (1 << 31) - 1)) == data


def test_values_over_32_bits_are_rejected(module: ModuleType) -> None:
    for number in (1 << 31, "RED", 1.5, None):
        with pytest.raises(ValueError, match="is not a valid colour"):
            module.colour(number)
    with pytest.raises(XdrError, match=r"tint: 2147483648 is not a value of enum colour"):
        module.item(5, 1 << 31, 7).to_xdr()


def test_unknown_discriminant_selects_default_arm(module: ModuleType) -> None:
    data = pack(">iI4s", 9, 2, b"ab")
    value, end = module.unpack_open_ended(data, 0, len(data))
    assert (value, end) == (module.open_ended_default(module.colour(9), "ab"), len(data))
    assert value.to_xdr() == data
    assert module.unpack_shared(data, 0, 4)[0] == module.shared_default(module.colour(9))


def test_unknown_discriminant_without_default_arm_is_rejected(module: ModuleType) -> None:
    with pytest.raises(XdrError, match="c: 9 selects no arm"):
        module.unpack_closed(pack(">i", 9), 0, 4)


def test_unknown_values_can_be_copied_and_pickled(module: ModuleType) -> None:
    item = module.item.from_xdr(pack(">3i", 5, 9, 7))
    assert copy.deepcopy(item) == item
    assert pickle.loads(pickle.dumps(item.tint)) == 9  # noqa: S301 (the test's own data)


def test_unknown_values_are_not_cached(module: ModuleType) -> None:
    old_counts = len(module.colour._value2member_map_), sys.getrefcount(module.colour)
    for number in range(2, 1000):
        module.item.from_xdr(pack(">3i", 5, number, 7))
    assert (len(module.colour._value2member_map_), sys.getrefcount(module.colour)) == old_counts
