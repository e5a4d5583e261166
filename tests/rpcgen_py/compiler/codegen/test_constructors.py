"""Constructors of generated classes, which convert their arguments to the types of the fields."""

from __future__ import annotations

import array
import copy
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
import pytest

from rpcgen_py.runtime.errors import XdrError
from tests.rpcgen_py.compiler.compiling import CHECKERS, check_types

if TYPE_CHECKING:
    from types import ModuleType

    from tests.rpcgen_py.conftest import CompileText


SOURCE = """
typedef double row<>;
typedef char label[4];
typedef row *maybe_row;
struct sample { string unit<16>; double values<>; char name[8]; };
struct table {
    row rows[2]; label labels<>; row *extra; maybe_row others<>; unsigned char raw<>; int self<2>;
};
struct node { int items<>; node *next; };
typedef int *maybe;
struct chain { node *nodes; maybe *twice; };
union reading switch (int kind) {
case 1: double values<>;
case 2: case 3: char name[4];
default: row rows<>;
};
program LAB {
    version LAB_1 {
        row AVERAGE(row rows<>) = 1;
        label NAME_OF(label) = 2;
        sample READ(int, row) = 3;
    } = 1;
} = 0x20000099;
"""


@pytest.fixture(scope="module")
def lab(compile_text: CompileText) -> ModuleType:
    return compile_text(SOURCE)


CASES: dict[str, tuple[tuple[Any, ...], tuple[Any, ...]]] = {
    "as the documentation shows": (
        ("sample", "volts", [1.5, 2.5], "probe"),
        ("volts", (1.5, 2.5), b"probe\0\0\0"),
    ),
    "other sequences": (
        ("sample", "", array.array("d", [1.5]), bytearray(b"a")),
        ("", (1.5,), b"a" + bytes(7)),
    ),
    "a generator": (("sample", "", (x / 2 for x in range(3)), b""), ("", (0, 0.5, 1), bytes(8))),
    "lists in lists": (
        ("table", [[1], (2,)], ["a", b"b"], [3], [[4], None], "é", [5, 6]),
        (((1,), (2,)), (b"a\0\0\0", b"b\0\0\0"), (3,), ((4,), None), "é".encode(), (5, 6)),
    ),
    "lists in a tuple": (
        ("table", ([1], [2]), ("a",), None, ([4],), b"", ()),
        (((1,), (2,)), (b"a\0\0\0",), None, ((4,),), b"", ()),
    ),
    "a node of a linked list": (("node", [1]), ((1,), None)),
    "an optional of an optional": (("chain", None, [5]), (None, (5,))),
    "an arm": (("reading_1", [1]), ((1,),)),
    "an arm of several cases": (("reading_2", 3, "ab"), (3, b"ab\0\0")),
    "the default arm": (("reading_default", 9, [[1]]), (9, ((1,),))),
}
"""For each case: the class name and constructor arguments, then the expected field values."""


def test_numpy_array_becomes_plain_numbers(lab: ModuleType) -> None:
    class Array(list[Any]):
        """An array whose items are not built-in numbers, as in numpy."""

        def tolist(self) -> list[Any]:
            return [float(item) for item in self]

    value = lab.sample("volts", Array([Decimal("1.5")]), "probe")
    assert [type(item) for item in value.values] == [float]


@pytest.mark.parametrize("case", CASES)
def test_arguments_are_converted(lab: ModuleType, case: str) -> None:
    (name, *arguments), expected = CASES[case]
    class_ = getattr(lab, name)
    value = class_(*arguments)
    assert msgspec.structs.astuple(value) == expected
    for equal in (class_.from_xdr(value.to_xdr()), copy.copy(value)):
        assert (equal, hash(equal)) == (value, hash(value))


def test_list_for_linked_list_is_rejected(lab: ModuleType) -> None:
    with pytest.raises(XdrError, match=r"^nodes: expected a node; pass linked_list\(\[...\]\)$"):
        lab.chain([lab.node([1])], None).to_xdr()


def test_replaced_fields_are_converted(lab: ModuleType) -> None:
    value = msgspec.structs.replace(lab.sample("volts", [], "probe"), values=[2], name="new")
    assert value == lab.sample("volts", (2.0,), b"new\0\0\0\0\0")


TEXT_FOR_ARRAY = "expected a sequence, not '12'; for one element, write [value]"


@pytest.mark.parametrize(
    ("name", "arguments", "message"),
    [
        ("sample", ("volts", 5, "probe"), "values: expected a sequence, not 5"),
        ("sample", ("volts", "12", "probe"), f"values: {TEXT_FOR_ARRAY}"),
        ("sample", ("volts", None, "probe"), "values: expected a sequence, not None"),
        ("sample", ("volts", [], 5), "name: expected bytes or a str, not 5"),
        ("reading_default", (9, ["12"]), f"rows: {TEXT_FOR_ARRAY}"),
    ],
)
def test_invalid_arguments_are_rejected(
    lab: ModuleType, name: str, arguments: tuple[Any, ...], message: str
) -> None:
    with pytest.raises(XdrError) as error:
        getattr(lab, name)(*arguments)
    assert str(error.value) == message


PROGRAM = """
from __future__ import annotations

from typing import assert_type

from lab.source import *
from rpcgen_py import Context

sent = sample("volts", [1.5, 2.5], "probe")
sample("volts", (1, 2), name=b"probe")
table([[1.0], (2.0,)], ["a", b"b"], None, [[1.0], None], "raw", [5, 6])
node([1], node([2]))
reading_2(3, "ab")
assert_type(sent.values, tuple[float, ...])
assert_type(sent.name, bytes)
pack_row([1.0])


def use(client: LAB_1Client) -> None:
    assert_type(client.AVERAGE([[1.0], [2.0]]), tuple[float, ...])
    client.NAME_OF("abc")


class Lab(LAB_1Server):
    def AVERAGE(self, rows: tuple[tuple[float, ...], ...], context: Context) -> list[float]:
        return [sum(row) for row in rows]

    def NAME_OF(self, label: bytes, _context: Context) -> str:
        return label.decode()


sample("volts", 5, "probe")  # wrong
sample("volts", ["1.5"], "probe")  # wrong
sample("volts", [1.5], 5)  # wrong
sent.values.append(3.5)  # wrong
sent.unit = "amperes"  # wrong
"""


@pytest.mark.deep
@pytest.mark.needs("dev extra")
@pytest.mark.parametrize("checker", CHECKERS)
def test_type_checkers_accept_same_arguments(tmp_path: Path, checker: str) -> None:
    check_types(tmp_path, checker, SOURCE, PROGRAM)
