"""A value of the wrong Python type gets one verdict wherever it stands, and mapping.md lists it."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import closing
from functools import cache
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, NamedTuple

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from rpcgen_py import XdrError, multiple_results, xdr_types
from rpcgen_py.runtime.xdr.interpreter.codec import encode
from rpcgen_py.runtime.xdr.interpreter.explain import described_types, plain_value
from rpcgen_py.runtime.xdr.primitives import DEFAULT_LIMIT
from tests.docs.pages import page, section
from tests.rpcgen_py.compiler.compiling import covers_mapping_rows

if TYPE_CHECKING:
    from types import ModuleType

    from tests.rpcgen_py.conftest import CompileText

DEFINITIONS = """
enum color { RED = 0, GREEN = 1 };
struct switches { bool is_on; };
struct nothing { void; };
struct node { bool is_on; node *next; };
union answer switch (bool is_known) { case TRUE: bool is_on; case FALSE: void; };
"""

ROWS = {
    "integers and enums": ["int {}", "unsigned hyper {}", "short {}", "color {}"],
    "one `char`": ["char {}"],
    "booleans": ["bool {}"],
    "floating-point numbers": ["float {}", "double {}"],
    "strings": ["string {}<>"],
    "opaque data": ["opaque {}<>", "opaque {}[1]"],
    "arrays of `char`": ["char {}<>", "char {}[2]"],
    "structs and unions": ["switches {}", "nothing {}", "node {}", "answer {}"],
}
"""Declarations for each row of the table "Accepted values". The others need an element type."""

ELEMENTS = [declaration for declarations in ROWS.values() for declaration in declarations]
WRAPPERS = ["{} {{}}<>", "{} {{}}[1]", "{} *{{}}"]


async def is_allowed() -> bool:
    return False


Make = Callable[[Any], Any]

VALUES: dict[str, list[Make]] = {
    "`str`": [lambda _: "", lambda _: "1", lambda _: "false"],
    "`bytes`": [lambda _: b"", lambda _: b"\1", lambda _: bytearray(b"\1")],
    "`None`": [lambda _: None],
    "`int`": [lambda _: 2, lambda _: re.IGNORECASE],
    "`True`": [lambda _: True],
    "`float`": [lambda _: 0.0, lambda _: 1.0],
    "dict": [lambda _: {}, lambda _: {0: 1}, lambda _: {"is_on": True}],
    "set": [lambda _: set(), lambda _: {1}, lambda _: frozenset({"a"})],
    "list": [lambda _: [], lambda _: [1], lambda _: [None, None]],
    "generator": [lambda _: (x for x in ()), lambda _: (x for x in [1])],
    "coroutine": [lambda _: _closed_coroutine()],
    "future": [lambda _: _finished_future()],
    "class": [
        *(lambda _, kind=kind: kind for kind in (str, list, bool)),
        *(
            lambda module, name=name: getattr(module, name)
            for name in ("color", "switches", "nothing", "node", "answer_TRUE", "answer_FALSE")
        ),
    ],
}
"""Functions that take the module and make a new value, by the word that the table would use."""


def _closed_coroutine() -> object:
    with closing(is_allowed()) as coroutine:
        return coroutine


@cache
def _finished_future() -> object:
    with closing(asyncio.new_event_loop()) as loop:
        future = loop.create_future()
        future.set_result([1])
        return future


class RandomType(NamedTuple):
    """An element in any number of arrays and optionals, from the inside out."""

    element: str
    wrappers: list[str]

    def source(self) -> str:
        """Return a `.x` file that has this type, `T`, in each position."""
        lines, declaration = [DEFINITIONS], self.element
        for index, wrapper in enumerate(self.wrappers):
            lines.append(f"typedef {declaration.format(f'inner{index}')};")
            declaration = wrapper.format(f"inner{index}")
        return f"""{"".join(lines)}
            typedef {declaration.format("T")};
            struct holder {{ {declaration.format("member")}; }};
            union choice switch (int kind) {{ case 1: T member; }};
            program P {{ version V {{
                T ECHO(T) = 1;
                void PAIR(int, {declaration.format("member")}) = 2;
            }} = 1; }} = 0x20000099;"""

    def rows(self) -> list[str]:
        """Return the rows of the table that apply to a value of this type."""
        if not self.wrappers:
            return [row for row, declarations in ROWS.items() if self.element in declarations]
        *inner, outer = self.wrappers
        if "*" not in outer:
            return ["arrays of `char`" if (self.element, inner) == ("char {}", []) else "arrays"]
        if inner and "*" in inner[-1]:  # the value is wrapped in a tuple
            return ["optionals", "arrays"]
        return ["optionals", *RandomType(self.element, inner).rows()]


def encoders(module: Any) -> dict[str, Callable[[Any], bytes]]:
    """Return a function for each position, which returns the bytes of the value alone."""
    types = described_types(vars(module)["_types"])
    holder = xdr_types.Ref(types.module, "holder")

    def without_constructor(value: object) -> Any:
        return SimpleNamespace(member=value)  # like a class of the user's

    return {
        "field": lambda value: module.holder(value).to_xdr(),
        "field of another class": lambda value: module.pack_holder(without_constructor(value)),
        "arm": lambda value: module.choice_1(value).to_xdr()[4:],
        "argument": module.V.ECHO.pack_args,
        "second argument": lambda value: module.V.PAIR.pack_args(0, value)[4:],
        "result": lambda value: module.V.ECHO.pack_result(value, DEFAULT_LIMIT),
        "interpreter": lambda value: encode(
            types, holder, plain_value(types, holder, without_constructor(value))
        ),
    }


def verdict(pack: Callable[[Any], bytes], value: object, *, is_reusable: bool) -> bytes | None:
    """Return the encoding of `value`, or None if it is rejected with an explanation."""
    try:
        return pack(value)
    except XdrError as error:
        message = str(error)
    assert not is_reusable or "not encodable" not in message
    return None


def accepted_words(rows: list[str]) -> str:
    table = section(page("mapping"), "### Accepted values")
    cells = dict(re.findall(r"^\| (.*?) \| (.*?) \|", table, re.MULTILINE))
    return " ".join(cells[row] for row in rows)


def check_type(module: ModuleType, type_: RandomType) -> None:
    positions, listed = encoders(module), accepted_words(type_.rows())
    for word, makers in VALUES.items():
        for make in makers:
            for depth in range(len(type_.wrappers) + 1):
                verdicts = {}
                for position, pack in positions.items():
                    value = make(module)
                    for _ in range(depth):
                        value = [value]
                    verdicts[position] = verdict(pack, value, is_reusable=word != "generator")
                assert len(set(verdicts.values())) == 1, (value, verdicts)
                if verdicts["field"] is not None and not depth:
                    assert word in listed, (value, type_.rows())


@covers_mapping_rows(
    "integers and enums",
    "one `char`",
    "booleans",
    "floating-point numbers",
    "strings",
    "opaque data",
    "arrays of `char`",
    "structs and unions",
)
@pytest.mark.parametrize("element", ELEMENTS)
def test_element_has_one_verdict(compile_text: CompileText, element: str) -> None:
    type_ = RandomType(element, [])
    check_type(compile_text(type_.source()), type_)


@pytest.mark.deep
@covers_mapping_rows("arrays", "optionals")
@settings(deadline=None)
@example(RandomType("string {}<>", WRAPPERS[:1]))
@example(RandomType("int {}", [WRAPPERS[2]] * 2))
@example(RandomType("opaque {}<>", [WRAPPERS[2]]))
@given(
    st.builds(
        RandomType,
        st.sampled_from(ELEMENTS),
        st.lists(st.sampled_from(WRAPPERS), min_size=1, max_size=3),
    )
)
def test_random_type_has_one_verdict(compile_text: CompileText, type_: RandomType) -> None:
    check_type(compile_text(type_.source()), type_)


@pytest.fixture(scope="module")
def flags(compile_text: CompileText) -> Any:
    return compile_text(RandomType("bool {}", WRAPPERS[:1]).source())


@covers_mapping_rows("a `void` result")
def test_void_result_must_be_none(flags: Any) -> None:
    for word, makers in VALUES.items():
        for make in makers:
            encoding = verdict(flags.V.PAIR.pack_result, make(flags), is_reusable=True)
            assert encoding == (b"" if word == "`None`" else None)


class NumPyScalar(NamedTuple):
    number: object

    def tolist(self) -> object:
        return self.number


def test_bool_accepts_zero_and_one(flags: Any) -> None:
    for value in (0, 1, NumPyScalar(number=False), NumPyScalar(1)):
        expected = bool(getattr(value, "number", value))
        assert flags.switches(value).to_xdr() == flags.switches(expected).to_xdr()
        assert flags.pack_T([value]) == flags.pack_T([expected])
    for value in (-1, flags.color.RED, NumPyScalar(1.0), NumPyScalar([True])):
        with pytest.raises(XdrError, match=r"^\[0\]: expected True or False, not"):
            flags.pack_T([value])


@pytest.mark.parametrize(
    ("make", "advice"),
    [
        (lambda _: "name", "not 'name'; for one element, write [value]"),
        (lambda _: {1}, "a set has no order, so write sorted(value)"),
        (lambda _: [_closed_coroutine()], "not a coroutine; write await is_allowed(...)"),
        (lambda _: (x for x in [True, "no"]), "[1]: expected True or False, not 'no'"),
    ],
)
def test_error_says_what_to_write(flags: Any, make: Make, advice: str) -> None:
    with pytest.raises(XdrError, match=f"{re.escape(advice)}$"):
        flags.pack_T(make(flags))


def test_arm_without_parentheses_is_explained(flags: Any) -> None:
    with pytest.raises(XdrError, match=r"not a class; write answer_FALSE\(\.\.\.\)$"):
        flags.pack_answer(flags.answer_FALSE)


def test_text_is_not_several_results() -> None:
    with pytest.raises(XdrError, match="expected a sequence"):
        multiple_results("abc")
