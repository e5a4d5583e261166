"""Changes that `rpcgen-py diff` reports as compatible must preserve the meaning of the data."""

from __future__ import annotations

import struct
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st

from rpcgen_py.cli.comparison import Comparison
from rpcgen_py.compiler import ir
from rpcgen_py.compiler.diagnostics import Report
from rpcgen_py.compiler.frontend import load
from rpcgen_py.compiler.semantics import recursion
from rpcgen_py.runtime.xdr.interpreter.codec import decode, encode
from rpcgen_py.runtime.xdr.interpreter.types import (
    arm_key,
    enum_has,
    integer_range,
    list_node,
    may_be_none,
    resolve,
    select_arm,
)
from tests.properties.sources import sources
from tests.properties.strategies import TypeValues

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from rpcgen_py.runtime.xdr.interpreter.types import Concrete


def flatten_value(unit: ir.Unit, type_: ir.Type, value: Any) -> Iterator[int | bytes]:
    """Yield the numbers, lengths, flags and bytes of a value.

    They are the same for two types that differ only in names or in the grouping of their parts.
    """
    concrete = resolve(unit, type_)
    match concrete:
        case ir.FixedArray(element=element) | ir.Array(element=element):
            if isinstance(concrete, ir.Array):
                yield len(value)
            for item in value:
                yield from flatten_value(unit, element, item)
        case ir.Optional():
            yield from _flatten_optional(unit, concrete, value)
        case ir.Struct(fields=fields):
            yield from _flatten_fields(unit, fields, value)
        case ir.Union(discriminant=discriminant):
            yield int(value[discriminant.name])
            arm = select_arm(concrete, value[discriminant.name])
            if arm is not None and arm.field is not None:
                yield from flatten_value(unit, arm.field.type, value[arm_key(concrete, arm.field)])
        case _:
            yield from _flatten_scalar(concrete, value)


def _flatten_optional(unit: ir.Unit, type_: ir.Optional, value: Any) -> Iterator[int | bytes]:
    node = list_node(unit, type_)
    if node is not None:  # a linked list, whose last field is the link
        for item in value:
            yield 1
            yield from _flatten_fields(unit, node.fields[:-1], item)
        yield 0
        return
    yield int(value is not None)
    if value is not None:
        inner = value[0] if may_be_none(unit, type_.element) else value
        yield from flatten_value(unit, type_.element, inner)


def _flatten_fields(unit: ir.Unit, fields: Sequence[ir.Field], value: Any) -> Iterator[int | bytes]:
    for field in fields:
        yield from flatten_value(unit, field.type, value[field.name])


def _flatten_scalar(type_: Concrete, value: Any) -> Iterator[int | bytes]:
    match type_:
        case ir.Void() | ir.FixedOpaque(size=0):
            pass
        case ir.String():
            yield value.encode("utf-8", "surrogateescape")
        case ir.CharArray(signed=signed, size=size):  # same as an array of numbers
            if size is None:
                yield len(value)
            yield from (byte - 256 if signed and byte > 127 else byte for byte in value)
        case ir.Float():
            yield struct.pack(">d", value)
        case _:
            yield value if isinstance(value, bytes) else int(value)


NUMBERS = [ir.Integer(bits, signed=signed) for bits in (8, 16, 32, 64) for signed in (True, False)]

UNNAMED_TYPES: list[ir.Type] = [
    *NUMBERS,
    *[ir.Bool(), ir.Float(32), ir.Float(64), ir.Quadruple()],
    *[ir.String(3), ir.String(None), ir.Opaque(2), ir.Opaque(None)],
    *[ir.FixedOpaque(size) for size in (3, 0, 16)],
]


class _Mutator:
    """A generator of random changes to types and definitions."""

    def __init__(self, draw: st.DrawFn, unit: ir.Unit) -> None:
        self.draw = draw
        self.names = [ir.Ref(*key) for key, definition in unit.index.items() if is_type(definition)]

    def choose(self, choices: Sequence[Any]) -> Any:
        return self.draw(st.sampled_from(choices))

    def draw_type(self) -> ir.Type:
        type_: ir.Type = self.choose([*UNNAMED_TYPES, *self.names])
        return type_

    def change_type(self, old: ir.Type) -> ir.Type:
        """Return another type, which is often similar."""
        bound = self.choose([None, 1, 2, 3])
        size = self.choose([0, 1, 2, 3])
        types: list[ir.Type] = [ir.Optional(old), ir.Array(old, bound), ir.FixedArray(old, size)]
        match old:
            case ir.String() | ir.Opaque():
                types += 4 * [ir.String(bound), ir.Opaque(bound)]
            case ir.Array(element=element) | ir.Optional(element=element):
                types += 3 * [ir.Array(element, bound), ir.Optional(element)]
                types += [ir.Array(self.change_type(element), bound), element]
            case ir.FixedArray(element=element):
                types += [
                    element,
                    ir.FixedArray(element, size),
                    ir.FixedArray(self.change_type(element), 1),
                ]
            case ir.Integer() | ir.Bool():
                types += [*NUMBERS, ir.Bool()]
        return self.draw_type() if self.choose([True, False, False]) else self.choose(types)

    def change_definition(self, old: Any) -> Any:
        match old:
            case ir.Typedef():
                return replace(old, type=self.change_type(old.type))
            case ir.Struct(fields=fields):
                return replace(old, fields=self.change_fields(fields))
            case ir.Enum(members=members):
                return replace(old, members=self.change_members(members))
            case ir.Union():
                return self.change_union(old)

    def change_fields(self, fields: tuple[ir.Field, ...]) -> tuple[ir.Field, ...]:
        index = self.draw(st.integers(0, len(fields)))
        if index == len(fields) or self.choose([True, False, False, False]):
            return (
                *fields[:index],
                ir.Field(f"new {len(fields)}", self.draw_type()),
                *fields[index:],
            )
        before, field, after = fields[:index], fields[index], fields[index + 1 :]
        return self.choose(
            [
                (*before, replace(field, type=self.change_type(field.type)), *after),
                (*before, replace(field, name=f"{field.name} renamed"), *after),
                (*before, *after),
                (*after, field, *before),
            ]
        )  # type: ignore[no-any-return]  # a choice of such tuples

    def change_members(self, members: tuple[ir.EnumMember, ...]) -> tuple[ir.EnumMember, ...]:
        index = self.draw(st.integers(0, len(members) - 1))
        number = self.draw(st.integers(-3, 12))
        remaining = (*members[:index], *members[index + 1 :])
        return self.choose(
            [
                (*members, ir.EnumMember(f"new {len(members)}", number)),
                remaining or members,
                (*remaining, replace(members[index], value=number)),
                (*remaining, replace(members[index], name=f"{members[index].name} renamed")),
            ]
        )  # type: ignore[no-any-return]  # the same

    def change_union(self, old: ir.Union) -> ir.Union:
        arm = self.choose(old.arms)
        others = tuple(other for other in old.arms if other is not arm)
        field = None if self.choose([True, False]) else ir.Field("new arm", self.draw_type())
        cases = {case.value for arm in old.arms for case in arm.cases}
        number = next(value for value in range(100) if value not in cases)
        discriminant = self.choose([*NUMBERS, ir.Bool(), *self.names])
        return self.choose(
            [
                replace(old, arms=(*old.arms, ir.Arm((ir.Case(number, "new"),), field))),
                replace(old, arms=others or old.arms),
                replace(old, arms=(*others, replace(arm, field=field))),
                replace(old, default=None if old.default else ir.Arm((), field)),
                replace(old, discriminant=replace(old.discriminant, type=discriminant)),
            ]
        )  # type: ignore[no-any-return]  # the same


@st.composite
def changed_units(draw: st.DrawFn, unit: ir.Unit) -> ir.Unit:
    """Draw a copy of the unit with one to three changed types, as if compiled from other files."""
    mutator = _Mutator(draw, unit)
    assume(mutator.names)
    index = dict(unit.index)
    for _ in range(draw(st.integers(1, 3))):
        ref = mutator.choose(mutator.names)
        index[ref.module, ref.name] = mutator.change_definition(index[ref.module, ref.name])
    return _with_definitions(unit, index)


def _with_definitions(unit: ir.Unit, index: dict[tuple[str, str], ir.Definition]) -> ir.Unit:
    """Return a unit with these definitions. Skip the example if the compiler would reject them."""
    new = replace(unit, index=index)
    for key, definition in index.items():
        if isinstance(definition, ir.Union):
            assume(_can_be_discriminant(new, definition.discriminant.type))
            index[key] = _without_impossible_cases(new, definition)
    graph = recursion.Graph(index)
    report = Report()
    positions = {key[:2]: position for key, position in reversed(unit.positions.items())}
    recursion.report_infinite(graph, positions, report)
    assume(not report)
    index = recursion.mark_recursive_types(graph)
    modules = {
        name: replace(
            module,
            definitions=tuple(index[name, definition.name] for definition in module.definitions),
        )
        for name, module in unit.modules.items()
    }
    return replace(new, index=index, modules=modules)


def _without_impossible_cases(unit: ir.Unit, union: ir.Union) -> ir.Union:
    """Return the union without cases that its discriminant cannot have."""
    switch = resolve(unit, union.discriminant.type)
    if isinstance(switch, ir.Integer):
        low, high = integer_range(switch)
        numbers = range(low, high + 1)
    else:
        numbers = range(2)
    arms = []
    for arm in union.arms:
        cases = tuple(
            case
            for case in arm.cases
            if (
                enum_has(switch, case.value)
                if isinstance(switch, ir.Enum)
                else case.value in numbers
            )
        )
        arms += [replace(arm, cases=cases)] if cases else []
    assume(arms)
    return replace(union, arms=tuple(arms))


def _can_be_discriminant(unit: ir.Unit, type_: ir.Type) -> bool:
    """Return whether the type can be the discriminant of a union."""
    seen = set()
    while isinstance(type_, ir.Ref) and type_ not in seen:
        seen.add(type_)
        definition = unit.lookup(type_)
        if isinstance(definition, ir.Enum):
            return True
        if not isinstance(definition, ir.Typedef):
            return False
        type_ = definition.type
    return isinstance(type_, ir.Integer | ir.Bool)


def load_sources(files: dict[str, str]) -> ir.Unit:
    with tempfile.TemporaryDirectory() as directory:
        for name, text in files.items():
            Path(directory, name).write_text(text, newline="")
        return load([Path(directory, list(files)[-1])])


@pytest.mark.deep
@settings(
    max_examples=max(50, settings().max_examples // 2),
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much],
)
@given(st.data())
def test_compatible_types_keep_meaning(data: st.DataObject) -> None:
    old = load_sources(data.draw(sources()))
    new = data.draw(changed_units(old))
    assume(not Comparison(old, new).differences())
    refs = compared_types(old)
    for writer, reader in ((old, new), (new, old)):
        strategies = TypeValues(writer)
        for ref in refs:
            value = data.draw(strategies.values(ref))
            decoded = decode(reader, ref, encode(writer, ref, value))
            assert [*flatten_value(reader, ref, decoded)] == [*flatten_value(writer, ref, value)]


def compared_types(unit: ir.Unit) -> list[ir.Ref]:
    """Return the types of arguments and results, and those that no procedure uses."""
    module = unit.inputs[0]
    definitions = unit.modules[module].definitions
    programs = [definition for definition in definitions if isinstance(definition, ir.Program)]
    types = [ir.Ref(module, definition.name) for definition in definitions if is_type(definition)]
    signature_types = {type_ for program in programs for type_ in ir.named_types(program)}
    used_types = ir.reachable(unit, [ir.Ref(module, program.name) for program in programs])
    return [type_ for type_ in types if type_ in signature_types or type_ not in used_types]


def is_type(definition: ir.Definition) -> bool:
    return isinstance(definition, ir.Enum | ir.Struct | ir.Union | ir.Typedef)
