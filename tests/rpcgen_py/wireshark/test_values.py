"""Random arguments and results, and the fields that tshark shows for them."""

from __future__ import annotations

import math
import random
import struct
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.frontend import load
from rpcgen_py.dynamic.names import procedures
from rpcgen_py.dynamic.procedures import arguments_struct
from rpcgen_py.runtime.xdr.interpreter.codec import encode
from rpcgen_py.runtime.xdr.interpreter.types import arm_key, list_node, resolve, select_arm
from tests.properties.strategies import TypeValues
from tests.rpcgen_py.wireshark import tshark
from tests.rpcgen_py.wireshark.tshark import Capture, call, record, reply

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from rpcgen_py.dynamic.names import QualifiedProcedure
    from rpcgen_py.runtime.xdr.interpreter.types import Encodable

pytestmark = pytest.mark.deep


Leaf = tuple[str, Any]
"""A field's filter name and its value."""


class Leaves:
    """An iterator over the scalar parts of values, in the order in which they are encoded."""

    def __init__(self, unit: ir.Unit) -> None:
        self._unit = unit
        self._enclosing_paths: dict[object, str] = {}  # enclosing type → its filter path

    def of_arguments(
        self, declaration: QualifiedProcedure, value: Mapping[str, Any]
    ) -> Iterator[Leaf]:
        """Yield the leaves of a call.

        A sole unnamed struct or union argument adds no component to the path.
        """
        path = f"{declaration.program.name}.{declaration.procedure.name}"
        struct = arguments_struct(declaration.procedure)
        if [parameter.name for parameter in declaration.procedure.parameters] == [None]:
            argument_type = resolve(self._unit, struct.fields[0].type)
            if isinstance(argument_type, ir.Struct | ir.Union):
                return self.of(argument_type, value["arg"], path)
        return self.of(struct, value, path)

    def of_result(self, declaration: QualifiedProcedure, value: Any) -> Iterator[Leaf]:
        """Yield the leaves of a reply."""
        path = f"{declaration.program.name}.{declaration.procedure.name}.result"
        return self.of(declaration.procedure.result, value, path)

    def of(self, type_: Encodable, value: Any, path: str) -> Iterator[Leaf]:
        """Yield the leaves of a value whose filter name is `path`."""
        concrete = resolve(self._unit, type_)
        match concrete:
            case ir.Struct(fields=fields):
                values = [(field, value[field.name]) for field in fields]
                yield from self._of_fields(id(concrete), values, path)
            case ir.Union():
                yield from self._of_fields(id(concrete), _selected_fields(concrete, value), path)
            case ir.CharArray():
                yield path.lower(), value.rstrip(b"\0")
            case ir.FixedArray(element=element) | ir.Array(element=element):
                for element_value in value:
                    yield from self.of(element, element_value, path)
            case ir.Optional():
                yield from self._of_optional(concrete, value, path)
            case ir.Void():
                pass
            case _:
                yield path.lower(), value

    def _of_optional(self, optional: ir.Optional, value: Any, path: str) -> Iterator[Leaf]:
        node_type = list_node(self._unit, optional)
        if node_type is not None:
            for node in value:
                contents = node_type.fields[:-1]  # without the pointer to the next node
                values = [(field, node[field.name]) for field in contents]
                yield from self._of_fields(("list", id(node_type)), values, path)
        elif value is not None:
            yield from self.of(optional.element, value, path)

    def _of_fields(
        self, key: object, values: list[tuple[ir.Field, Any]], path: str
    ) -> Iterator[Leaf]:
        """Yield the leaves of a type's fields. `key` identifies the type.

        In a recursive type, nested values reuse the filter names of the outermost one.
        """
        is_outermost = key not in self._enclosing_paths
        path = self._enclosing_paths.setdefault(key, path)
        for field, value in values:
            yield from self.of(field.type, value, f"{path}.{field.name}")
        if is_outermost:
            del self._enclosing_paths[key]


def _selected_fields(union: ir.Union, value: Mapping[str, Any]) -> list[tuple[ir.Field, Any]]:
    """Return the discriminant, and the arm that it selects unless that is void."""
    fields = [(union.discriminant, value[union.discriminant.name])]
    arm = select_arm(union, value[union.discriminant.name])
    if arm is not None and arm.field is not None:
        fields.append((arm.field, value[arm_key(union, arm.field)]))
    return fields


PROJECT = Path(__file__).resolve().parents[3]

MAX_MESSAGES = 40
"""Maximum number of calls in one capture. Starting tshark takes longer than decoding them."""


def as_printed(value: object) -> str:
    """Return a value as it appears in tshark's JSON, where strings end at a NUL as in C."""
    if isinstance(value, bytes):
        return value.hex(":")
    if isinstance(value, str):
        return (
            value.encode("utf-8", "surrogateescape").decode("utf-8", "replace").partition("\0")[0]
        )
    return str(int(value)) if isinstance(value, int) else str(value)


def is_equal(field: tuple[str, str], leaf: Leaf) -> bool:
    """Compare a field in tshark with the encoded value. tshark rounds floating-point numbers."""
    (name, text), (expected_name, value) = field, leaf
    if name != expected_name:
        return False
    if isinstance(value, float):
        if text == f"{value:.15g}":  # the largest double is rounded to one that would overflow
            return True
        return math.isclose(float(text), value, rel_tol=1e-5) or math.isnan(float(text) + value)
    return text == as_printed(value)


@pytest.fixture(scope="module")
def unit() -> ir.Unit:
    """Return an interface with every XDR construct."""
    source = PROJECT / "tests" / "interop" / "torture.x"
    return load([source], defines={"TORTURE_SEVERAL_ARGUMENTS": "1"})


def torture_procedures(unit: ir.Unit) -> list[QualifiedProcedure]:
    return [procedure for procedure in procedures(unit) if procedure.program.name == "TORTURE_PROG"]


def numbers(declaration: QualifiedProcedure) -> tuple[int, int, int]:
    """Return the numbers of the program, version and procedure."""
    program, version, procedure = (part.number for part in declaration.parts())
    return program, version, procedure


def test_random_values_are_shown(unit: ir.Unit, tmp_path: Path) -> None:
    scripts = [tshark.write_dissector(unit, tmp_path)]
    names = tshark.filter_names(scripts, "torture_prog")
    simple_names = {name for name, kind in names.items() if kind != "FT_NONE"}
    strategies, leaves = TypeValues(unit), Leaves(unit)
    declarations = torture_procedures(unit)

    @settings(max_examples=3, database=None, phases=[Phase.generate])
    @given(st.data())
    def check(data: st.DataObject) -> None:
        capture = Capture()
        sent_leaves: list[list[Leaf]] = []
        calls = data.draw(st.lists(st.sampled_from(declarations), max_size=MAX_MESSAGES))
        for xid, declaration in enumerate(calls):
            arguments_type = arguments_struct(declaration.procedure)
            result_type = declaration.procedure.result
            arguments = data.draw(strategies.values(arguments_type))
            result = data.draw(strategies.values(result_type))
            call_data = call(xid, numbers(declaration), encode(unit, arguments_type, arguments))
            capture.tcp(record(call_data))
            capture.tcp(record(reply(xid, encode(unit, result_type, result))), is_reply=True)
            sent_leaves.append(list(leaves.of_arguments(declaration, arguments)))
            sent_leaves.append(list(leaves.of_result(declaration, result)))
        path = capture.write(tmp_path / "random.pcap")
        messages = tshark.messages(path, "torture_prog", scripts=scripts)
        for message, expected in zip(messages, sent_leaves, strict=True):
            fields = [field for field in tshark.values(message) if field[0] in simple_names]
            assert len(fields) == len(expected), (fields, expected)
            wrong = [pair for pair in zip(fields, expected, strict=True) if not is_equal(*pair)]
            assert wrong == []

    check()


def test_random_bytes_cause_no_lua_error(unit: ir.Unit, tmp_path: Path) -> None:
    generator = random.Random(17)  # noqa: S311 (the same bytes in each run)
    capture = Capture()
    declarations = torture_procedures(unit) * 20
    for xid, declaration in enumerate(declarations):
        words = generator.choices(
            [0, 1, 2, 3, 5, 9, 0x7FFFFFFF, 0xFFFFFFFF], weights=[9, 9, 4, 4, 2, 1, 1, 1], k=60
        )
        data = struct.pack(">60I", *words)
        data = data[: generator.randrange(len(data) + 1)]
        capture.udp(call(xid, numbers(declaration), data))
        capture.udp(reply(xid, data), is_reply=True)
    path = capture.write(tmp_path / "random.pcap")
    scripts = [tshark.write_dissector(unit, tmp_path)]
    messages = tshark.messages(path, "torture_prog", scripts=scripts)
    assert len(messages) == 2 * len(declarations)
    expert_infos = {
        value
        for message in messages
        for key, value in tshark.values(message)
        if key == "_ws.expert.message"
    }
    assert expert_infos
    assert [text for text in expert_infos if ".lua:" in text] == []
