"""Hypothesis strategies for the plain values of any type (`rpcgen_py.dynamic`), based on the IR.

Sizes are small, recursion is bounded, and numbers, lengths and arms are often at their limits.
"""

from __future__ import annotations

import math
import struct
from typing import TYPE_CHECKING, Any

from hypothesis import strategies as st

from rpcgen_py.compiler import ir
from rpcgen_py.runtime.xdr.interpreter.types import (
    Scalar,
    arm_key,
    discriminants,
    integer_range,
    list_node,
    resolve,
)

if TYPE_CHECKING:
    from hypothesis.strategies import SearchStrategy

type Values = SearchStrategy[Any]

MAX_DEPTH = 3
"""The recursion depth beyond which only the shallowest possible values are drawn."""
MAX_ELEMENTS = 3
MAX_BYTES = 9
"""More than two words, so that every padding length occurs."""
MAX_FILLED = 40
"""Types with a maximum length up to this also get values of exactly that length."""

DOUBLES = st.floats() | st.sampled_from([0.0, -0.0, math.inf, -math.inf])
"""Hypothesis also draws NaNs with different payloads."""
DOUBLES_OF_32_BITS = st.floats(width=32).map(
    lambda value: struct.unpack(">f", struct.pack(">f", value))[0]
)
TEXT = st.text(max_size=MAX_BYTES).map(lambda text: text.encode("utf-8", "replace"))


class TypeValues:
    """Strategies for the types of one unit. Each is created only once."""

    def __init__(self, unit: ir.Unit) -> None:
        self.unit = unit
        self._strategies: dict[tuple[str, int], Values] = {}
        self._heights: dict[int, float] = {}
        self._compute_heights()

    def values(self, type_: ir.Type, depth: int = MAX_DEPTH) -> Values:
        """Return a strategy for `type_`. `depth` is the remaining depth of recursive types."""
        key = repr(type_), depth  # char and int8_t are equal, but their arrays differ
        if key not in self._strategies:
            self._strategies[key] = self._create(type_, depth)
        return self._strategies[key]

    def _create(self, type_: ir.Type, depth: int) -> Values:
        concrete = resolve(self.unit, type_)
        match concrete:
            case ir.Integer():
                values = _integers(concrete)
            case ir.Enum(members=members):
                values = st.sampled_from([member.value for member in members])
            case ir.FixedArray(element=element, size=size):
                # Do not descend into the element type of an empty array: it may contain the array.
                values = _sized_list(self.values(element, depth), size) if size else st.just([])
            case ir.Array(element=element, max_length=max_length):
                values = self._array(element, max_length, depth)
            case ir.Optional():
                values = self._optional(concrete, depth)
            case ir.Struct():
                values = self._struct(concrete, concrete.fields, depth)
            case ir.Union():
                values = self._union(concrete, depth)
            case ir.External():
                values = st.nothing()
            case _:
                values = _scalars(concrete)
        return values

    def _array(self, element: ir.Type, max_length: int | None, depth: int) -> Values:
        if depth <= 0 or max_length == 0:
            return st.just([])
        max_size = MAX_ELEMENTS if max_length is None else min(max_length, MAX_ELEMENTS)
        values = st.lists(self.values(element, depth), max_size=max_size)
        if max_length is not None and max_size < max_length <= MAX_FILLED:
            values |= _sized_list(self.values(element, depth), max_length)
        return values

    def _optional(self, optional: ir.Optional, depth: int) -> Values:
        node = list_node(self.unit, optional)
        if node is not None:  # a linked list, whose last field is the link
            if depth <= 0:
                return st.just([])
            return st.lists(self._struct(node, node.fields[:-1], depth - 1), max_size=MAX_ELEMENTS)
        if depth <= 0:
            return st.none()
        inner = resolve(self.unit, optional.element)
        values = self.values(optional.element, depth)
        if isinstance(inner, ir.Void) or (
            isinstance(inner, ir.Optional) and list_node(self.unit, inner) is None
        ):
            values = values.map(lambda value: [value])
        return st.none() | values

    def _struct(self, struct: ir.Struct, fields: tuple[ir.Field, ...], depth: int) -> Values:
        inner_depth = depth - struct.recursive
        return st.fixed_dictionaries(
            {field.name: self.values(field.type, inner_depth) for field in fields}
        )

    def _arms(self, union: ir.Union) -> list[ir.Arm]:
        """Return the arms, with the default only if a value is left for it."""
        cases = {case.value for arm in union.arms for case in arm.cases}
        domain = discriminants(self.unit, union)
        if union.default is None or (domain is not None and cases.issuperset(domain)):
            return list(union.arms)
        return [*union.arms, union.default]

    def _union(self, union: ir.Union, depth: int) -> Values:
        arms = self._arms(union)
        if depth <= 0:
            min_height = min(self._arm_height(arm) for arm in arms)
            arms = [arm for arm in arms if self._arm_height(arm) == min_height]
        inner_depth = depth - union.recursive
        return st.one_of([self._arm(union, arm, inner_depth) for arm in arms])

    def _arm(self, union: ir.Union, arm: ir.Arm, depth: int) -> Values:
        discriminant = self._discriminants(union, arm)
        members = {union.discriminant.name: discriminant}
        if arm.field is not None:
            members[arm_key(union, arm.field)] = self.values(arm.field.type, depth)
        return st.fixed_dictionaries(members)

    def _discriminants(self, union: ir.Union, arm: ir.Arm) -> Values:
        cases = {case.value for arm in union.arms for case in arm.cases}
        domain = discriminants(self.unit, union)
        if arm is not union.default:
            values = st.sampled_from([case.value for case in arm.cases])
        elif domain is None:
            values = self.values(union.discriminant.type).filter(lambda value: value not in cases)
        else:
            values = st.sampled_from([value for value in domain if value not in cases])
        is_bool = isinstance(resolve(self.unit, union.discriminant.type), ir.Bool)
        return values.map(bool) if is_bool else values

    def _arm_height(self, arm: ir.Arm) -> float:
        return 0 if arm.field is None else self._height(arm.field.type)

    def _height(self, type_: ir.Type) -> float:
        """Return the depth of nested definitions in the smallest value of `type_`."""
        concrete = resolve(self.unit, type_)
        match concrete:
            case ir.Struct() | ir.Union():
                return self._heights[id(concrete)]
            case ir.FixedArray(element=element, size=size) if size:
                return self._height(element)
            case _:
                return 0

    def _compute_heights(self) -> None:
        """Fill `_heights`: start with infinity, and lower the heights until nothing changes."""
        definitions = [
            definition
            for module in self.unit.modules.values()
            for definition in module.definitions
            if isinstance(definition, ir.Struct | ir.Union)
        ]
        self._heights = {id(definition): math.inf for definition in definitions}
        changed = True
        while changed:
            changed = False
            for definition in definitions:
                if isinstance(definition, ir.Struct):
                    heights = (self._height(field.type) for field in definition.fields)
                    height = 1 + max(heights, default=0)
                else:
                    height = 1 + min(map(self._arm_height, self._arms(definition)), default=0)
                if self._heights[id(definition)] != height:
                    self._heights[id(definition)] = height
                    changed = True


def _integers(integer: ir.Integer) -> Values:
    low, high = integer_range(integer)
    return st.integers(low, high) | st.sampled_from([low, high, 0, 1, high // 2 + 1])


def _scalars(type_: Scalar) -> Values:
    values: Values
    match type_:
        case ir.Bool():
            values = st.booleans()
        case ir.Float(bits=32):
            values = DOUBLES_OF_32_BITS
        case ir.Float():
            values = DOUBLES
        case ir.String(max_length=max_length):
            values = _bytes(max_length).map(lambda data: data.decode("utf-8", "surrogateescape"))
        case ir.FixedOpaque(size=size) | ir.CharArray(size=int(size)):
            values = _sized_bytes(size)
        case ir.Opaque(max_length=max_length) | ir.CharArray(max_length=max_length):
            values = _bytes(max_length)
        case ir.Quadruple():
            values = _sized_bytes(16)
        case ir.Void():
            values = st.none()
    return values


def _bytes(max_length: int | None) -> SearchStrategy[bytes]:
    max_size = MAX_BYTES if max_length is None else min(max_length, MAX_BYTES)
    values = st.binary(max_size=max_size) | TEXT.map(lambda data: data[:max_size])
    if max_length is not None and max_size < max_length <= MAX_FILLED:
        values |= _sized_bytes(max_length)
    return values


def _sized_bytes(size: int) -> SearchStrategy[bytes]:
    """Draw exactly `size` bytes. Long values repeat a short part, which is fast to draw."""
    if size <= MAX_BYTES:
        return st.binary(min_size=size, max_size=size)
    parts = st.binary(min_size=1, max_size=MAX_BYTES)
    return parts.map(lambda data: (data * (size // len(data) + 1))[:size])


def _sized_list(element: Values, size: int) -> Values:
    """Draw exactly `size` elements. Long lists repeat a short part."""
    if size <= MAX_ELEMENTS:
        return st.lists(element, min_size=size, max_size=size)
    parts = st.lists(element, min_size=1, max_size=MAX_ELEMENTS)
    return parts.map(lambda items: (items * (size // len(items) + 1))[:size])


def exact(value: Any) -> Any:
    """Return `value` in a form for strict comparison: types and float bit patterns must match."""
    match value:
        case dict():
            return {key: exact(member) for key, member in value.items()}
        case list():
            return [exact(item) for item in value]
        case float():
            return struct.pack(">d", value).hex()
        case _:
            return type(value), value
