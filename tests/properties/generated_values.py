"""Conversion between values of generated classes and the plain values of `rpcgen_py.dynamic`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.codegen.module_context import ModuleNames
from rpcgen_py.runtime.xdr.interpreter.types import (
    Encodable,
    Walk,
    arm_key,
    list_node,
    load_external,
    may_be_none,
    resolve,
    run_walk,
    select_arm,
)
from rpcgen_py.runtime.xdr.primitives import DEFAULT_LIMIT

if TYPE_CHECKING:
    from collections.abc import Mapping
    from types import ModuleType

__all__ = ["GeneratedValues"]


class GeneratedValues:
    """The classes of a unit's generated modules. `modules` maps names to modules.

    The conversions are generators. `run_walk` runs them without recursion, however deep a value is.
    """

    def __init__(self, unit: ir.Unit, modules: Mapping[str, ModuleType]) -> None:
        self.unit = unit
        self._modules = modules
        self.names = {name: ModuleNames(unit, unit.modules[name]) for name in modules}
        self._module_names = {
            id(definition): name
            for name in modules
            for definition in unit.modules[name].definitions
        }

    def to_plain(self, type_: Encodable, value: object) -> Any:
        """Return the plain value that `decode` would return for the same bytes."""
        return run_walk(self._to_plain(type_, value))

    def from_plain(self, type_: Encodable, value: object) -> Any:
        """Return the value of the generated class for a plain value."""
        return run_walk(self._from_plain(type_, value))

    def _to_plain(self, type_: Encodable, value: Any) -> Walk:
        concrete = resolve(self.unit, type_)
        result: Any
        match concrete:
            case ir.FixedArray(element=element) | ir.Array(element=element):
                result = []
                for item in value:
                    result.append((yield self._to_plain(element, item)))
            case ir.Optional():
                result = yield self._to_optional(concrete, value)
            case ir.Struct(fields=fields):
                result = yield self._to_fields(concrete, fields, value)
            case ir.Union():
                result = yield self._to_union(concrete, value)
            case ir.Enum():
                result = int(value)
            case ir.External():
                result = load_external(concrete).pack(value)
            case _:
                result = value
        return result

    def _to_optional(self, optional: ir.Optional, value: Any) -> Walk:
        node = list_node(self.unit, optional)
        if node is None:
            if value is None:
                return None
            wrapped = self._is_wrapped(optional.element)
            inner = yield self._to_plain(optional.element, value[0] if wrapped else value)
            return [inner] if may_be_none(self.unit, optional.element) else inner
        nodes = []
        link = self._fields(node)[node.fields[-1].name]
        while value is not None:
            nodes.append((yield self._to_fields(node, node.fields[:-1], value)))
            value = getattr(value, link)
        return nodes

    def _to_fields(self, struct: ir.Struct, fields: tuple[ir.Field, ...], value: Any) -> Walk:
        names = self._fields(struct)
        plain = {}
        for field in fields:
            plain[field.name] = yield self._to_plain(field.type, getattr(value, names[field.name]))
        return plain

    def _to_union(self, union: ir.Union, value: Any) -> Walk:
        arms = [*union.arms, *([union.default] if union.default else [])]
        arm = next(arm for arm in arms if isinstance(value, self._arm_class(union, arm)))
        discriminant, field = ModuleNames.arm_fields(union, arm)
        kind = union.discriminant
        plain = {kind.name: (yield self._to_plain(kind.type, getattr(value, discriminant)))}
        if arm.field is not None:
            key = arm_key(union, arm.field)
            plain[key] = yield self._to_plain(arm.field.type, getattr(value, field))
        return plain

    def _from_plain(self, type_: Encodable, value: Any) -> Walk:
        concrete = resolve(self.unit, type_)
        result: Any
        match concrete:
            case ir.FixedArray(element=element) | ir.Array(element=element):
                items = []
                for item in value:
                    items.append((yield self._from_plain(element, item)))  # noqa: PERF401 (a comprehension cannot yield)
                result = items
            case ir.Optional():
                result = yield self._from_optional(concrete, value)
            case ir.Struct(fields=fields):
                result = self._get_class(concrete)(
                    **(yield self._from_fields(concrete, fields, value))
                )
            case ir.Union():
                result = yield self._from_union(concrete, value)
            case ir.Enum():
                result = self._get_class(concrete)(value)
            case ir.External():
                result = load_external(concrete).unpack(value, 0, len(value), DEFAULT_LIMIT)[0]
            case _:
                result = value
        return result

    def _from_optional(self, optional: ir.Optional, value: Any) -> Walk:
        node = list_node(self.unit, optional)
        if node is None:
            if value is None:
                return None
            is_in_list = may_be_none(self.unit, optional.element)
            inner = yield self._from_plain(optional.element, value[0] if is_in_list else value)
            return [inner] if self._is_wrapped(optional.element) else inner
        link = self._fields(node)[node.fields[-1].name]
        first = None
        for item in reversed(value):
            members = yield self._from_fields(node, node.fields[:-1], item)
            first = self._get_class(node)(**members, **{link: first})
        return first

    def _from_fields(self, struct: ir.Struct, fields: tuple[ir.Field, ...], value: Any) -> Walk:
        names = self._fields(struct)
        members = {}
        for field in fields:
            members[names[field.name]] = yield self._from_plain(field.type, value[field.name])
        return members

    def _from_union(self, union: ir.Union, value: Any) -> Walk:
        kind = union.discriminant
        arm = select_arm(union, value[kind.name])
        assert arm is not None
        class_ = self._arm_class(union, arm)
        discriminant, field = ModuleNames.arm_fields(union, arm)
        members = {}
        if discriminant in class_.__struct_fields__:
            members[discriminant] = yield self._from_plain(kind.type, value[kind.name])
        if arm.field is not None:
            key = arm_key(union, arm.field)
            members[field] = yield self._from_plain(arm.field.type, value[key])
        return class_(**members)

    def _is_wrapped(self, element: ir.Type) -> bool:
        """Return whether an optional is wrapped in a tuple because its element can be None."""
        return isinstance(resolve(self.unit, element), ir.Optional | ir.Void)

    def _get_class(self, definition: ir.Enum | ir.Struct) -> Any:
        module = self._module_names[id(definition)]
        return getattr(self._modules[module], self.names[module].types[definition.name])

    def _arm_class(self, union: ir.Union, arm: ir.Arm) -> Any:
        module = self._module_names[id(union)]
        name = self.names[module].arms[union.name, arm.cases]
        return getattr(self._modules[module], name)

    def _fields(self, struct: ir.Struct) -> dict[str, str]:
        return self.names[self._module_names[id(struct)]].fields(struct)
