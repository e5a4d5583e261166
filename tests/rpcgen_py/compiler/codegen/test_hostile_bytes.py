"""Invalid bytes and values. Codecs must raise only XdrError, and name the offending field."""

from __future__ import annotations

import enum
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rpcgen_py import xdr_types as xdr
from rpcgen_py.runtime.errors import IncompleteDataError, XdrError
from rpcgen_py.runtime.xdr.interpreter.codec import decode_at, encode
from rpcgen_py.runtime.xdr.interpreter.explain import described_types, plain_value
from tests.rpcgen_py.compiler.compiling import import_modules, new_package, write_package
from tests.rpcgen_py.compiler.mapping_sources import LISTS, TYPES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import ModuleType

    from tests.rpcgen_py.conftest import CompileText

DEEP = """
struct leaf { opaque id[3]; string name<4>; bool flag; };
union kind switch (unsigned which) { case 1: leaf one; case 2: case 3: leaf many<2>; };
struct branch { kind k; leaf *maybe; leaf pair[2]; branch *next; };
struct root { branch *list; hyper h; };
"""


@pytest.fixture(scope="module")
def modules(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[ModuleType]]:
    """Yield the modules of `TYPES`, `LISTS` and `DEEP`."""
    directory = new_package(tmp_path_factory.mktemp("hostile"))
    write_package(directory, {"types.x": TYPES, "lists.x": LISTS})
    other = new_package(tmp_path_factory.mktemp("hostile"))
    write_package(other, {"deep.x": DEEP})
    with (
        import_modules(directory, ["types", "lists"]) as first,
        import_modules(other, ["deep"]) as second,
    ):
        yield [*first, *second]


def decoders(modules: list[ModuleType]) -> list[Any]:
    return [
        codec
        for module in modules
        for name, codec in sorted(vars(module).items())
        if name.startswith("unpack_")
    ]


def encoders(modules: list[ModuleType]) -> list[Any]:
    return [
        codec
        for module in modules
        for name, codec in sorted(vars(module).items())
        if name.startswith("pack_")
    ]


WORDS = st.sampled_from([0, 1, 2, 3, 4, 5, 255, 1 << 24, (1 << 31) - 1, 1 << 31, (1 << 32) - 1])
PACKED_WORDS = st.lists(WORDS | st.integers(0, 8), max_size=24).map(
    lambda words: b"".join(word.to_bytes(4) for word in words)
)
HOSTILE = st.binary(max_size=60) | PACKED_WORDS


@given(data=HOSTILE, start=st.integers(0, 8), limit=st.sampled_from([0, 1, 3, 1 << 24]))
def test_any_bytes_decode_or_raise_xdr_error(
    modules: list[ModuleType], data: bytes, start: int, limit: int
) -> None:
    for unpack in decoders(modules):
        for end in {len(data), len(data) - len(data) // 3}:
            with suppress(XdrError):
                _, stop = unpack(data, min(start, end), end, limit)
                assert min(start, end) <= stop <= end


SHOP = """
enum color { RED = 1, BLUE = 2 };
struct number { int value; number *next; };
struct size { unsigned value; size *next; };
struct paint { color value; paint *next; };
struct lamp { bool value; lamp *next; };
struct point { int x; hyper y; point *next; };
struct card { string text<255>; bool new; opaque rest<>; };
struct label { string value<9>; int place; label *next; };
struct tag {
    int id; string text<255>; bool new; int *size; opaque code<64>; string note<300>; hyper end;
};
union price switch (color tint) { case RED: tag same; case BLUE: void; };
struct shop {
    number *numbers; size *sizes; paint *paints; lamp *lamps; point *points; label *labels;
    tag tags<>; price prices<>; opaque rest<255>;
};
"""


def linked_lists(**fields: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    """Return a strategy for lists of up to 300 nodes, built by repeating up to three nodes."""
    short_lists = st.lists(st.fixed_dictionaries(fields), max_size=3)
    return st.builds(lambda nodes, times: nodes * times, short_lists, st.sampled_from([1, 3, 100]))


INTS = st.integers(-(1 << 31), (1 << 31) - 1)
TAG = st.fixed_dictionaries(
    {
        "id": INTS,
        "text": st.text(max_size=60),
        "new": st.booleans(),
        "size": st.none() | INTS,
        "code": st.binary(max_size=64),
        "note": st.text(max_size=2).map(lambda text: text * 37),  # up to 296 bytes
        "end": INTS,
    }
)
PRICE = st.one_of(st.fixed_dictionaries({"tint": st.just(1), "same": TAG}), st.just({"tint": 2}))
VALID = {
    "card": st.fixed_dictionaries(
        {"text": st.text(max_size=60), "new": st.booleans(), "rest": st.binary()}
    ),
    "tag": TAG,
    "shop": st.fixed_dictionaries(
        {
            "numbers": linked_lists(value=INTS),
            "sizes": linked_lists(value=st.integers(0, (1 << 32) - 1)),
            "paints": linked_lists(value=st.sampled_from([1, 2])),
            "lamps": linked_lists(value=st.booleans()),
            "points": linked_lists(x=INTS, y=INTS),
            "labels": linked_lists(value=st.text(max_size=2), place=INTS),
            "tags": st.lists(TAG, max_size=3),
            "prices": st.lists(PRICE, max_size=3),
            "rest": st.binary(max_size=255),
        }
    ),
}
"""Strategies for the values of each type, in the form that the interpreter accepts."""


@pytest.fixture(scope="module")
def shop(compile_text: CompileText) -> ModuleType:
    return compile_text(SHOP)


def result_or_error(decode: Callable[[], Any]) -> Any:
    """Return the result of `decode`, or the XdrError that it raises."""
    try:
        return decode()
    except XdrError as error:
        return error


@pytest.mark.parametrize("name", VALID)
@given(draws=st.data())
def test_codecs_agree_with_interpreter(shop: ModuleType, name: str, draws: st.DataObject) -> None:
    """Compare the results for encodings that are valid, truncated, or have one changed word."""
    types = described_types(vars(shop)["_types"])
    type_ = xdr.Ref(types.module, name)
    data = encode(types, type_, draws.draw(VALID[name]))
    if draws.draw(st.booleans()):
        offset = draws.draw(st.integers(0, len(data) // 4 - 1)) * 4
        data = data[:offset] + draws.draw(WORDS).to_bytes(4) + data[offset + 4 :]
    end = draws.draw(st.just(len(data)) | st.integers(0, len(data)))

    expected = result_or_error(lambda: decode_at(types, type_, data, 0, end))
    actual = result_or_error(lambda: vars(shop)[f"unpack_{name}"](data, 0, end))
    if isinstance(expected, XdrError):
        error = result_or_error(lambda: vars(shop)[name].from_xdr(data[:end]))
        assert str(actual) == str(error) == str(expected)
        if isinstance(expected, IncompleteDataError):
            assert isinstance(actual, IncompleteDataError)
            assert isinstance(error, IncompleteDataError)
    else:
        value, stop = actual
        plain = plain_value(types, type_, value)
        assert (plain, stop) == expected
        assert vars(shop)[name].from_xdr(data[:stop]) == value
        assert value.to_xdr() == encode(types, type_, plain)


class AnyAttribute:
    """An object that returns a meaningless value for any attribute."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return 0

    def __len__(self) -> int:
        return 2


class OtherEnum(enum.IntEnum):
    THING = 77


INVALID_VALUES = st.sampled_from(
    [None, 0, -1, 1 << 70, 1.5, float("nan"), "text", "\ud800", b"bytes", b"", True, object(),
     AnyAttribute(), OtherEnum.THING, (), [], (None,), (1, 2), {}, {"x": 1}, range(3), set(),
     memoryview(b"12")]
)  # fmt: skip


@given(value=INVALID_VALUES, second=INVALID_VALUES)
def test_any_value_encodes_or_raises_xdr_error(
    modules: list[ModuleType], value: Any, second: Any
) -> None:
    values = [value, (value, second), [value] * 3]
    for module in modules:
        for class_ in vars(module).values():
            fields = getattr(class_, "__struct_fields__", None)
            if isinstance(class_, type) and fields:
                for index in range(len(fields)):
                    arguments = [value if i == index else second for i in range(len(fields))]
                    with suppress(XdrError):  # an arm that rejects its discriminant
                        values.append(class_(*arguments))
    for pack in encoders(modules):
        for any_value in values:
            with suppress(XdrError):
                assert len(pack(any_value)) % 4 == 0


def create_root(deep: ModuleType, **changes: Any) -> Any:
    """Return a `root` that is valid except for `changes`, which apply to `list[1].k.many[1]`."""
    fields = {"id": b"abc", "name": "name", "flag": True}
    leaf = deep.leaf(**fields)
    changed_leaf = deep.leaf(**{**fields, **changes})
    last = deep.branch(deep.kind_2(3, (leaf, changed_leaf)), None, (leaf, leaf), None)
    first = deep.branch(deep.kind_1(leaf), leaf, (leaf, leaf), last)
    return deep.root(first, 7)


INVALID_LEAVES = [
    ({"id": b"ab"}, "list[1].k.many[1].id: 2 bytes, not 3"),
    ({"id": "abc"}, "list[1].k.many[1].id: expected bytes, not 'abc'"),
    ({"name": "12345"}, "list[1].k.many[1].name: 5 bytes, at most 4"),
    ({"name": None}, "list[1].k.many[1].name: expected a str, not None"),
]


@pytest.mark.parametrize(("changes", "message"), INVALID_LEAVES)
def test_encoding_error_names_field(
    modules: list[ModuleType], changes: dict[str, Any], message: str
) -> None:
    *_, deep = modules
    with pytest.raises(XdrError) as error:
        create_root(deep, **changes).to_xdr()
    assert str(error.value) == message
    assert error.value.path[:5] == ("list", 1, "k", "many", 1)


LEAF = "61626300 00000004 6e616d65 00000001"
FIRST = f"00000001 00000001 {LEAF} 00000001 {LEAF} {LEAF} {LEAF}"
INVALID_DATA = [
    (FIRST + "00000001 00000004", "list[1].k.which: 4 selects no arm of union kind"),
    (FIRST + "00000001 00000002 00000003", "list[1].k.many: 3 elements, at most 2"),
    (
        FIRST + "00000001 00000002 00000002" + LEAF,
        "list[1].k.many: 2 elements take at least 24 bytes, but 16 follow",
    ),
    (
        FIRST + "00000001 00000002 00000001 61626300 00000005" + "00" * 12,
        "list[1].k.many[0].name: 5 bytes, at most 4",
    ),
    (
        FIRST + "00000001 00000001 61626300 00000000 00000009",
        "list[1].k.one.flag: 9 is neither 0 (false) nor 1 (true)",
    ),
    (
        FIRST + f"00000001 00000001 {LEAF} 00000003",
        "list[1].maybe: 3 is neither 0 (false) nor 1 (true)",
    ),
    (FIRST + "00000002", "list[1]: 2 is neither 0 (false) nor 1 (true)"),
    (FIRST + "00000000 00000000", "h: the data ends inside this value, at byte 84"),
    (FIRST + "00000000 0000000000000001 00", "1 byte left over"),
]


@pytest.mark.parametrize(("data", "message"), INVALID_DATA)
def test_decoding_error_names_field(modules: list[ModuleType], data: str, message: str) -> None:
    *_, deep = modules
    with pytest.raises(XdrError) as error:
        deep.root.from_xdr(bytes.fromhex(data))
    assert str(error.value) == message


def test_error_location_is_approximate_in_huge_input(modules: list[ModuleType]) -> None:
    *_, deep = modules
    leaf = deep.leaf(b"abc", "", True)
    node = None
    for _ in range(30_000):
        node = deep.branch(deep.kind_1(leaf), None, (leaf, leaf), node)
    data = deep.root(node, 7).to_xdr()
    with pytest.raises(XdrError, match=r"^list\[\d+\].*: invalid data here or in a later field$"):
        deep.root.from_xdr(data[:-4])
