"""Long arrays of bools, enums and strings are packed at once, with the results of one by one."""

from __future__ import annotations

import random
import re
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

import pytest
import xdrlib3

from rpcgen_py import XdrError

if TYPE_CHECKING:
    from tests.rpcgen_py.conftest import CompileText

LENGTH = 100
SOURCE = """
enum color { BLACK = -5, RED = 0, GREEN = 1, WHITE = 1000 };
enum shape { DOT = 1, LINE = 2 };
typedef bool flag;
typedef color tint;
typedef string text<>;
typedef string label<40>;
struct texts { int before; text items<>; label labels<100>; hyper after; };
"""
SOURCE += "".join(
    f"""
    typedef {element} {element}_variable<>;
    typedef {element} {element}_bounded<{LENGTH}>;
    typedef {element} {element}_fixed[{LENGTH}];
    struct {element}_holder {{ int before; {element} items<>; string after<>; }};
    """
    for element in ("bool", "flag", "color", "tint")
)
ELEMENTS = {"bool": "flag", "flag": "flag", "color": "color", "tint": "color"}
"""For each type of element, the type whose codec defines what is right for a single value."""


class NumPyBool(NamedTuple):
    value: bool

    def tolist(self) -> bool:
        return self.value


class Number(int):
    """An integer that claims to be another."""

    def __index__(self) -> int:
        return 1 - int.__index__(self)


@pytest.fixture(scope="module")
def module(compile_text: CompileText) -> Any:
    return compile_text(SOURCE)


def random_items(rng: random.Random, module: Any, element: str, length: int) -> list[Any]:
    """Return valid elements of one or two types. One may then be replaced with anything."""
    members = [False, True] if ELEMENTS[element] == "flag" else [*module.color]
    numbers = [int(member) for member in members]
    items = rng.choices(rng.choice([members, numbers, members + numbers]), k=length)
    others = [True, 2, -1, 256, 1000, 1 << 32, 0.0, 1.0, "1", b"\1", None, [], bool, re.IGNORECASE]
    others += [NumPyBool(value=True), Number(0), Number(7), module.color.GREEN, *module.shape]
    if items and rng.random() < 0.7:
        items[rng.randrange(length)] = rng.choice(others)
    return items


def pack_one_by_one(module: Any, element: str, items: list[Any]) -> bytes | XdrError:
    """Return the encoding of the elements, or the error for the first invalid one."""
    pieces = []
    for index, item in enumerate(items):
        try:
            pieces.append(getattr(module, f"pack_{ELEMENTS[element]}")(item))
        except XdrError as error:
            return XdrError(error.detail, (index,))
    return b"".join(pieces)


@pytest.mark.parametrize("element", ELEMENTS)
@pytest.mark.parametrize("kind", ["variable", "bounded", "fixed"])
def test_array_agrees_with_its_elements(module: Any, element: str, kind: str) -> None:
    rng = random.Random(f"{element} {kind}")  # noqa: S311 (test data)
    pack, unpack = (getattr(module, f"{verb}_{element}_{kind}") for verb in ("pack", "unpack"))
    for _ in range(200):
        length = LENGTH if kind == "fixed" else rng.choice([0, 1, 8, 9, 32, 33, LENGTH])
        items = random_items(rng, module, element, length)
        value = rng.choice([list, tuple, iter])(items)
        expected = pack_one_by_one(module, element, items)
        if isinstance(expected, XdrError):
            with pytest.raises(XdrError) as caught:
                pack(value)
            assert (caught.value.detail, caught.value.path) == (expected.detail, expected.path)
            continue
        data = pack(value)
        assert data == (b"" if kind == "fixed" else length.to_bytes(4)) + expected
        reference = xdrlib3.Unpacker(expected)
        decoded, _ = unpack(data, 0, len(data))
        assert list(decoded) == reference.unpack_farray(length, reference.unpack_int)
        assert set(map(type, decoded)) <= {bool if ELEMENTS[element] == "flag" else module.color}


@pytest.mark.parametrize("element", ELEMENTS)
def test_array_between_fields_matches_xdrlib(module: Any, element: str) -> None:
    items = random.Random(1).choices([0, 1], k=LENGTH)  # noqa: S311 (test data)
    reference = xdrlib3.Packer()
    reference.pack_int(7)
    reference.pack_array(items, reference.pack_int)
    reference.pack_string(b"end")
    holder = getattr(module, f"{element}_holder")
    assert holder(7, items, "end").to_xdr() == reference.get_buffer()
    with pytest.raises(XdrError, match=rf"^items\[{LENGTH}\]: "):
        holder(7, [*items, 2], "end").to_xdr()


@pytest.mark.parametrize("element", ELEMENTS)
@pytest.mark.parametrize("kind", ["variable", "bounded", "fixed"])
def test_array_over_its_limit_is_rejected(module: Any, element: str, kind: str) -> None:
    pack = getattr(module, f"pack_{element}_{kind}")
    assert pack([1] * LENGTH, LENGTH).endswith(LENGTH * b"\0\0\0\1")
    with pytest.raises(XdrError, match=str(LENGTH + 1)):
        pack([1] * (LENGTH + 1), LENGTH)


@pytest.mark.parametrize("element", ELEMENTS)
@pytest.mark.parametrize("kind", ["variable", "bounded", "fixed"])
def test_long_array_runs_no_code_per_element(module: Any, element: str, kind: str) -> None:
    pack = getattr(module, f"pack_{element}_{kind}")
    events = []

    def trace(_frame: object, event: str, _argument: object) -> Any:
        events.append(event)
        return trace

    for item in (1, True if ELEMENTS[element] == "flag" else module.color.GREEN):
        previous = sys.gettrace()
        events.clear()
        sys.settrace(trace)
        try:
            pack([item] * LENGTH)
        finally:
            sys.settrace(previous)
        assert 0 < len(events) < LENGTH


@pytest.mark.parametrize("length", [0, 16, 17, LENGTH])
def test_strings_match_xdrlib(module: Any, length: int) -> None:
    rng = random.Random(length)  # noqa: S311 (test data)
    for letters in "ab%\0", "aé€%", "a\udcff":
        # The length 37 is encoded as "%".
        items = [
            "".join(rng.choices(letters, k=rng.choice([0, 1, 37, 300]))) for _ in range(length)
        ]
        labels = [item[:10] for item in items]
        reference = xdrlib3.Packer()
        reference.pack_int(7)
        for strings in items, labels:
            encoded = [string.encode("utf-8", "surrogateescape") for string in strings]
            reference.pack_array(encoded, reference.pack_string)
        reference.pack_hyper(-1)
        assert module.texts(7, items, labels, -1).to_xdr() == reference.get_buffer()


@pytest.mark.parametrize("length", [1, LENGTH - 1])
@pytest.mark.parametrize("invalid", ["é" * 21, "\ud800", 5, None])
def test_invalid_string_is_named(module: Any, length: int, invalid: object) -> None:
    labels = ["é" * 20] * length
    module.texts(7, ["x" * 200] * length, labels, 0).to_xdr(limit=200)
    with pytest.raises(XdrError, match=rf"^labels\[{length}\]: "):
        module.texts(7, (), [*labels, invalid], 0).to_xdr()
    with pytest.raises(XdrError, match=rf"^items\[{length}\]: 201 bytes"):
        module.texts(7, [*labels, "x" * 201], (), 0).to_xdr(limit=200)
