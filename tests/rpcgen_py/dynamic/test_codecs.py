"""Conversion of all kinds of values to XDR and JSON (docs/rpc/json.md), and lookup by name."""

import json
import math
import struct
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import xdrlib3
from hypothesis import given
from hypothesis import strategies as st

from rpcgen_py import xdr_types
from rpcgen_py.cli.main import main
from rpcgen_py.compiler import ir
from rpcgen_py.compiler.frontend import load
from rpcgen_py.dynamic.json_values import dumps, from_json, loads, to_json, zero_value
from rpcgen_py.dynamic.names import find_procedure, find_type
from rpcgen_py.runtime.errors import IncompleteDataError, XdrError
from rpcgen_py.runtime.xdr.interpreter.codec import decode, decode_at, encode

pytestmark = pytest.mark.core

SOURCE = """
enum color { RED = 0, GREEN = -3, VERT = -3 };
typedef int i32;            typedef unsigned int u32;
typedef hyper i64;          typedef unsigned hyper u64;
typedef short i16;          typedef unsigned char u8;
typedef bool flag;          typedef color paint;
typedef float f32;          typedef double f64;
typedef quadruple f128;
typedef string text<>;      typedef string text3<3>;
typedef opaque blob<>;      typedef opaque blob3<3>;      typedef opaque block[5];
typedef int pair[2];        typedef int some<>;           typedef int few<2>;
typedef int *maybe;         typedef maybe *twice;
struct point { int x; int y; };
struct entry { int id; entry *next; };
typedef entry *entries;
struct empty { opaque nothing[0]; };
typedef empty nothings<>;
struct tree { int id; tree children<>; };
union reply switch (color c) {
    case RED: string reason<8>;
    case GREEN: void;
};
union number switch (int kind) {
    case 1: case 2: int small;
    case 3: double large;
    default: void;
};
union same switch (int data) { case 0: int data; };
union either switch (bool b) { case TRUE: int yes; case FALSE: void; };

program ARITHMETIC {
    version FIRST { int ADD(point) = 1; void PING(void) = 2; } = 1;
    version SECOND { int ADD(int a, int b) = 1; point SWAP(point) = 3; } = 2;
} = 0x20000001;
program OTHER { version ONLY { int ADD(int, int) = 7; } = 5; } = 0x20000002;
"""


@pytest.fixture(scope="session")
def unit(tmp_path_factory: pytest.TempPathFactory) -> ir.Unit:
    """Return `SOURCE` as a compiled unit."""
    path: Path = tmp_path_factory.mktemp("dynamic") / "everything.x"
    path.write_text(SOURCE)
    return load([path])


ENCODED_VALUES: list[tuple[str, Any, str]] = [
    ("i32", -2, "fffffffe"),
    ("u32", 4294967295, "ffffffff"),
    ("i64", -(1 << 63), "8000000000000000"),
    ("u64", (1 << 64) - 1, "ffffffffffffffff"),
    ("i16", -32768, "ffff8000"),
    ("u8", 255, "000000ff"),
    ("flag", True, "00000001"),
    ("paint", -3, "fffffffd"),
    ("f32", 1.5, "3fc00000"),
    ("f64", -0.0, "8000000000000000"),
    ("f64", math.inf, "7ff0000000000000"),
    ("f128", bytes(range(16)), "000102030405060708090a0b0c0d0e0f"),
    ("text", "é", "00000002c3a90000"),
    ("text", "a\0b", "0000000361006200"),
    ("text", "\udcff", "00000001ff000000"),
    ("text3", "", "00000000"),
    ("blob3", b"abc", "0000000361626300"),
    ("block", b"12345", "3132333435000000"),
    ("pair", [1, 2], "0000000100000002"),
    ("few", [7], "0000000100000007"),
    ("maybe", None, "00000000"),
    ("maybe", 5, "0000000100000005"),
    ("twice", None, "00000000"),
    ("twice", [None], "0000000100000000"),
    ("twice", [5], "000000010000000100000005"),
    ("point", {"x": 1, "y": 2}, "0000000100000002"),
    ("entries", [], "00000000"),
    ("entries", [{"id": 8}, {"id": 9}], "0000000100000008000000010000000900000000"),
    ("entry", {"id": 8, "next": [{"id": 9}]}, "00000008000000010000000900000000"),
    ("nothings", [{"nothing": b""}] * 2, "00000002"),
    ("reply", {"c": 0, "reason": "no"}, "00000000000000026e6f0000"),
    ("reply", {"c": -3}, "fffffffd"),
    ("number", {"kind": 2, "small": 4}, "0000000200000004"),
    ("number", {"kind": 9}, "00000009"),
    ("same", {"data": 0, "data_": 3}, "0000000000000003"),
    ("either", {"b": True, "yes": 1}, "0000000100000001"),
]


@pytest.mark.parametrize(("name", "value", "wire"), ENCODED_VALUES)
def test_value_is_encoded_and_decoded(unit: ir.Unit, name: str, value: object, wire: str) -> None:
    type_ = find_type(unit, name)
    data = bytes.fromhex(wire)
    assert encode(unit, type_, value).hex() == wire
    assert decode(unit, type_, data) == value
    padded = b"head" + data + b"tail"
    assert decode_at(unit, type_, padded, 4, 4 + len(data)) == (value, 4 + len(data))


@pytest.mark.parametrize(("name", "value", "wire"), ENCODED_VALUES)
def test_incomplete_data_is_rejected(unit: ir.Unit, name: str, value: object, wire: str) -> None:
    type_ = find_type(unit, name)
    data = bytes.fromhex(wire)
    for end in range(len(data)):
        with pytest.raises(IncompleteDataError):
            decode_at(unit, type_, data, 0, end)


@pytest.mark.parametrize(
    ("name", "wire", "error"),
    [
        ("i16", "00010000", "65536 is not in -32768 … 65535"),
        ("u8", "00000100", "256 is not in -128 … 255"),
        ("flag", "00000002", "2 is neither 0 (false) nor 1 (true)"),
        ("maybe", "0000000200000005", "2 is neither"),
        ("paint", "00000001", "1 is not a value of enum color"),
        ("text3", "0000000461626364", "4 bytes, at most 3"),
        ("text", "ffffffff", "4294967295 bytes, at most 1000"),
        ("blob3", "0000000461626364", "4 bytes, at most 3"),
        ("few", "00000003000000010000000200000003", "3 elements, at most 2"),
        ("some", "0000000300000001", "3 elements take at least 12 bytes, but 4 follow"),
        ("nothings", "7fffffff", "2147483647 elements, at most 1000"),
        ("reply", "00000007", "c: 7 is not a value of enum color"),
        ("same", "00000001", "data: 1 selects no arm of union same"),
        ("point", "000000010000000200000003", "4 bytes left over"),
        ("entries", "0000000100000008000000010000000900000002", "[2]: 2 is neither"),
        ("tree", "000000010000000100000002ffffffff", "children[0].children: 4294967295 elements"),
    ],
)
def test_invalid_data_is_rejected_with_path(
    unit: ir.Unit, name: str, wire: str, error: str
) -> None:
    with pytest.raises(XdrError) as raised:
        decode(unit, find_type(unit, name), bytes.fromhex(wire), limit=1000)
    assert str(raised.value).startswith(error)


@pytest.mark.parametrize(
    ("name", "value", "error"),
    [
        ("i32", 1 << 31, "2147483648 is not in -2147483648 … 2147483647"),
        ("u64", -1, "-1 is not in 0 … "),
        ("i16", 70000, "70000 is not in"),
        ("i32", True, "expected an int, not True"),
        ("i32", 1.0, "expected an int, not 1.0"),
        ("flag", 1, "expected a bool, not 1"),
        ("paint", 2, "2 is not a value of enum color"),
        ("f32", 1e39, "1e+39 does not fit 32 bits"),
        ("f32", 10**39, f"{10**39} does not fit 32 bits"),
        ("f64", "1", "expected a float, not '1'"),
        ("text3", "abcd", "4 bytes, at most 3"),
        ("text3", "éé", "4 bytes, at most 3"),
        ("text", "\ud800", "'\\ud800' is half of a surrogate pair"),
        ("text", "x" * 1001, "1001 bytes, at most 1000"),
        ("blob", "x", "expected bytes, not 'x'"),
        ("block", b"1234", "4 bytes, not 5"),
        ("pair", [1], "1 elements, not 2"),
        ("few", [1, 2, 3], "3 elements, at most 2"),
        ("few", [1, "2"], "[1]: expected an int, not '2'"),
        ("some", [1] * 1001, "1001 elements, at most 1000"),
        ("twice", 5, "expected a list, not 5"),
        ("twice", [1, 2], "2 elements around an optional's value, not 1"),
        ("point", {"x": 1}, "y: missing"),
        ("point", {"x": 1, "y": 2, "z": 3}, "z: unknown field; expected one of: x, y"),
        ("point", [1, 2], "expected a dict, not [1, 2]"),
        ("entries", [{"id": 1, "next": []}], "[0].next: unknown"),
        ("reply", {"c": -3, "reason": ""}, "reason: unknown"),
        ("reply", {"reason": ""}, "expected a dict with c"),
        ("same", {"data": 1}, "data: 1 selects no arm"),
    ],
)
def test_invalid_value_is_rejected_with_path(
    unit: ir.Unit, name: str, value: object, error: str
) -> None:
    with pytest.raises(XdrError) as raised:
        encode(unit, find_type(unit, name), value, limit=1000)
    assert str(raised.value).startswith(error)


def test_nesting_is_limited(unit: ir.Unit) -> None:
    type_ = find_type(unit, "tree")

    def encode_tree(levels: int) -> bytes:
        return bytes.fromhex("0000000700000001") * (levels - 1) + bytes(8)

    value = decode(unit, type_, encode_tree(256))
    assert encode(unit, type_, value) == encode_tree(256)
    with pytest.raises(XdrError, match="nested deeper than 256"):
        decode(unit, type_, encode_tree(257))
    with pytest.raises(XdrError, match="nested deeper than 256"):
        encode(unit, type_, {"id": 0, "children": [value]})


@pytest.mark.deep
def test_long_list_needs_little_stack(unit: ir.Unit) -> None:
    type_ = find_type(unit, "entries")
    nodes = [{"id": number} for number in range(100_000)]
    results: list[bool] = []

    def round_trip() -> None:
        results.append(decode(unit, type_, encode(unit, type_, nodes)) == nodes)

    previous_size = threading.stack_size(512 * 1024)
    try:
        thread = threading.Thread(target=round_trip)
        thread.start()
    finally:
        threading.stack_size(previous_size)
    thread.join()
    assert results == [True]


def nan(bits: int) -> float:
    value: float = struct.unpack(">d", struct.pack(">Q", bits))[0]
    return value


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("u64", (1 << 64) - 1, "18446744073709551615"),
        ("flag", True, "true"),
        ("f64", 0.1, "0.1"),
        ("f64", -0.0, "-0.0"),
        ("f64", math.inf, '"Infinity"'),
        ("f64", -math.inf, '"-Infinity"'),
        ("f64", nan(0x7FF8000000000000), '"NaN"'),
        ("f64", nan(0xFFF8000000000001), '"NaN(0xfff8000000000001)"'),
        ("f32", nan(0x7FF8000020000000), '"NaN(0x7ff8000020000000)"'),
        ("paint", -3, '"GREEN"'),
        ("text", "é\n", '"é\\n"'),
        ("text", "\udcff", '{"base64": "/w=="}'),
        ("text", "\0\x1b\x9b", '"\\u0000\\u001b\\u009b"'),
        ("blob", b"", '""'),
        ("blob", b"Hello", '"Hello"'),
        ("blob", b"\xff\0", '{"base64": "/wA="}'),
        ("blob", b"\x7f", '"\\u007f"'),
        ("f128", b"\xff" * 16, '{"base64": "/////////////////////w=="}'),
        ("pair", [1, 2], "[1, 2]"),
        ("some", [], "[]"),
        ("maybe", None, "null"),
        ("maybe", 5, "5"),
        ("twice", None, "null"),
        ("twice", [None], "[null]"),
        ("twice", [5], "[5]"),
        ("point", {"x": 1, "y": 2}, '{"x": 1, "y": 2}'),
        ("entries", [], "[]"),
        ("entry", {"id": 1, "next": [{"id": 2}]}, '{"id": 1, "next": [{"id": 2}]}'),
        ("reply", {"c": 0, "reason": "no"}, '{"c": "RED", "reason": "no"}'),
        ("reply", {"c": -3}, '{"c": "GREEN"}'),
        ("number", {"kind": 5}, '{"kind": 5}'),
        ("same", {"data": 0, "data_": 7}, '{"data": 0, "data_": 7}'),
    ],
)
def test_value_is_converted_to_json_and_back(
    unit: ir.Unit, name: str, value: object, text: str
) -> None:
    type_ = find_type(unit, name)
    assert dumps(to_json(unit, type_, value)) == text
    assert encode(unit, type_, from_json(unit, type_, loads(text))) == encode(unit, type_, value)


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("u64", '"18446744073709551615"', (1 << 64) - 1),
        ("f64", "1", 1.0),
        ("paint", '"VERT"', -3),
        ("paint", "-3", -3),
        ("text", '{"base64": "w6k="}', "é"),
        ("blob", '{"base64": "SGVsbG8="}', b"Hello"),
        ("entries", "null", []),
        ("reply", '{"c": -3}', {"c": -3}),
    ],
)
def test_alternative_json_is_accepted(unit: ir.Unit, name: str, text: str, value: object) -> None:
    assert from_json(unit, find_type(unit, name), loads(text)) == value


@pytest.mark.parametrize(
    ("name", "text", "error"),
    [
        ("i32", "1.0", "expected an integer"),
        ("i32", "true", "expected an integer"),
        ("i32", '"0x10"', "expected an integer"),
        ("flag", "1", "expected true or false"),
        ("f64", '"1"', 'expected a number, "NaN"'),
        ("f64", '"NaN(0x3ff0000000000000)"', "0x3ff0000000000000 are not the bits of a NaN"),
        ("f64", "1" + "0" * 400, "the number does not fit in a double"),
        ("paint", '"BLUE"', "expected a name or number of enum color"),
        ("paint", "7", "expected a name or number of enum color"),
        ("paint", "false", "expected a name or number of enum color"),
        ("text", '{"base64": "!"}', "bad base64"),
        ("text", '"\\ud800"', "a lone surrogate"),
        ("blob", '{"hex": "00"}', "expected a string or"),
        ("pair", "{}", "expected an array"),
        ("few", '[1, "x"]', "[1]: expected an integer"),
        ("point", '{"x": 1}', "y: missing"),
        ("point", '{"x": 1, "Y": 2}', "Y: unknown field; expected one of: x, y"),
        ("point", "[1, 2]", "expected an object"),
        ("entries", '[{"id": 1, "next": null}]', "[0].next: unknown"),
        ("reply", "{}", "expected an object with c"),
        ("reply", '{"c": "GREEN", "reason": ""}', "reason: unknown"),
        ("same", '{"data": 4, "data_": 4}', "data: 4 selects no arm"),
    ],
)
def test_invalid_json_value_is_rejected_with_path(
    unit: ir.Unit, name: str, text: str, error: str
) -> None:
    with pytest.raises(XdrError) as raised:
        from_json(unit, find_type(unit, name), loads(text))
    assert str(raised.value).startswith(error)


@pytest.mark.parametrize(
    "text", ["", "{", "NaN", "-Infinity", '{"a": 1, "a": 2}', "1 2", "[" * 100_000]
)
def test_invalid_json_text_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r".+"):
        loads(text)


@pytest.mark.parametrize("name", ["point", "entry", "tree", "reply", "number", "same", "either"])
def test_zero_value_can_be_encoded(unit: ir.Unit, name: str) -> None:
    type_ = find_type(unit, name)
    value: Any = zero_value(unit, type_)
    assert encode(unit, type_, value) == bytes(len(encode(unit, type_, value)))


@pytest.mark.parametrize(
    ("name", "error"),
    [
        (
            "ADD",
            "ADD: several procedures match; use ARITHMETIC.FIRST.ADD, ARITHMETIC.SECOND.ADD or ",
        ),
        ("add", "add: no such procedure (did you mean ADD?); there are "),
        ("OTHER.9.ADD", "OTHER.9.ADD: no such procedure"),
        ("a.b.c.d", "a.b.c.d: expected PROC, VERS.PROC or PROG.VERS.PROC"),
    ],
)
def test_ambiguous_or_unknown_procedure_is_reported(unit: ir.Unit, name: str, error: str) -> None:
    with pytest.raises(LookupError) as raised:
        find_procedure(unit, name)
    assert str(raised.value).startswith(error)


def test_find_type_ignores_programs(unit: ir.Unit) -> None:
    assert find_type(unit, "point").name == "point"
    with pytest.raises(LookupError, match="OTHER: no such type; there are color, "):
        find_type(unit, "OTHER")


EXTERNAL_TYPE = "rpcgen_py.runtime._generated.tirpc.netnamestr"
"""An arbitrary Python type that has a codec. This one is a string of at most 255 bytes."""

RECORD_DATA = bytes.fromhex("00000007" + "00000003616263ff" + "00000009")

RECORD_VALUE = {"before": 7, "name": bytes.fromhex("00000003616263ff"), "after": 9}


@pytest.fixture
def source(tmp_path: Path) -> Path:
    path = tmp_path / "external.x"
    path.write_text("struct record { int before; c_name name; int after; };\n")
    return path


@pytest.fixture
def external(source: Path) -> ir.Unit:
    return load([source], externals={"c_name": EXTERNAL_TYPE})


def test_external_type_keeps_encoded_bytes(external: ir.Unit) -> None:
    record = ir.Ref("external", "record")
    assert decode(external, record, RECORD_DATA) == RECORD_VALUE
    assert encode(external, record, RECORD_VALUE) == RECORD_DATA
    json_value = to_json(external, record, RECORD_VALUE)
    assert json_value == {"before": 7, "name": {"base64": "AAAAA2FiY/8="}, "after": 9}
    assert from_json(external, record, json_value) == RECORD_VALUE


@pytest.mark.parametrize("name", ["00000003", "0000010000000000", "0000000361626300" * 2])
def test_invalid_external_value_is_rejected(external: ir.Unit, name: str) -> None:
    value: dict[str, Any] = RECORD_VALUE | {"name": bytes.fromhex(name)}
    with pytest.raises(XdrError, match=r"^name: "):
        encode(external, ir.Ref("external", "record"), value)


def test_invalid_external_data_is_rejected(external: ir.Unit) -> None:
    with pytest.raises(XdrError, match=r"^name: "):
        decode(external, ir.Ref("external", "record"), bytes.fromhex("000000070000ffff00000009"))


@pytest.mark.parametrize("target", ["no.such.Type", "rpcgen_py.runtime.xdr.primitives.Nothing"])
def test_missing_external_codec_is_reported(
    source: Path, target: str, capsys: pytest.CaptureFixture[str]
) -> None:
    option = f"--external=c_name={target}"
    assert main(["encode", str(source), "record", "{}", "--hex", "--fill", option]) == 2
    assert capsys.readouterr().err.count("\n") == 1


def test_xdrlib3_reads_and_writes_numbers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Check that tests which compare with the interpreter compare with foreign code."""
    sevens = SimpleNamespace(pack=lambda *_: b"\0\0\0\7", unpack=lambda *_: (7,))
    monkeypatch.setattr(xdrlib3, "struct", sevens)
    integer = xdr_types.Integer(32, signed=True)
    assert encode({}, integer, 0) == b"\0\0\0\7"
    assert decode_at({}, integer, bytes(4), 0, 4)[0] == 7
    # Arrays are read at once, which is much faster.
    assert decode({}, xdr_types.FixedArray(integer, 2), bytes(8)) == [0, 0]


TEXTS = st.text(
    st.characters(exclude_characters=[*map(chr, range(0x7F, 0xA0))]) | st.just("\udc89")
)
SCALARS = (
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False)
)


@given(st.recursive(SCALARS | TEXTS, lambda inner: st.lists(inner) | st.dictionaries(TEXTS, inner)))
def test_indented_json_is_that_of_the_json_module(value: object) -> None:
    assert dumps(value, indent=2) == json.dumps(value, indent=2, ensure_ascii=False)
