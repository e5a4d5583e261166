"""The generator of dissectors. It describes programs and types in Lua tables for `values.lua`.

In these tables, a type is the XDR name of a scalar type ("unsigned int"), the name of a type in the
tables, or a list that begins with the kind of the type: `["array", "int", 10]`.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from importlib.resources import files
from typing import Any, Final

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.ir import named_types, types_in
from rpcgen_py.dynamic.procedures import arguments_struct
from rpcgen_py.runtime.xdr.interpreter.types import list_node, resolve

TITLE: Final = "-- A Wireshark dissector for ONC RPC, written by rpcgen-py wireshark.\n\n"

_MAX_FIELDS: Final = 50_000
"""Maximum number of fields of a dissector.

When Wireshark starts, it creates a field for each part of each argument and result. Large
real-world programs have about 2,000.
"""

_MAX_VERSION: Final = 10
"""Highest version that Wireshark recognizes as RPC in programs that it does not know."""


def generate(unit: ir.Unit, name: str) -> str:
    """Return the Lua source for the programs of one module of the unit.

    Raises ValueError if the module declares no program.
    """
    module = unit.modules[name]
    tables = _Tables(unit)
    programs = [tables.program(program) for program in module.programs]
    if not programs:
        raise ValueError(f"{module.source} declares no program, so there are no messages to show")
    if _count_fields(unit, module) > _MAX_FIELDS:
        raise ValueError(
            f"{module.source}: arguments and results have more than {_MAX_FIELDS:,} parts, "
            "too many for Wireshark; nest fewer structures"
        )
    parts: dict[str, Data] = {
        "SOURCE": module.source,
        "types": tables.types,
        "programs": programs,
    }
    # Around the key, `local  = ` has 9 characters.
    lines = (f"local {key} = {_literal(value, '', len(key) + 9)}\n" for key, value in parts.items())
    directory = files("rpcgen_py.wireshark")
    code = (directory.joinpath(part).read_text("utf-8") for part in ("values.lua", "messages.lua"))
    return "".join([TITLE, *lines, "\n", *code])


def unrecognized_version_warnings(unit: ir.Unit, name: str) -> Iterator[str]:
    """Yield a warning for each version whose messages Wireshark does not recognize."""
    for program in unit.modules[name].programs:
        for version in program.versions:
            if version.number > _MAX_VERSION:
                yield (
                    f"warning: {version.name} is version {version.number}; Wireshark recognizes "
                    f"versions up to {_MAX_VERSION}, or all of a program that it knows itself"
                )


def _count_fields(unit: ir.Unit, module: ir.Module) -> int:
    """Count the parts of all arguments and results. A type counts once per use."""
    counts: dict[ir.Ref, int] = {}
    return sum(_count_parts(unit, program, counts) for program in module.programs)


def _count_parts(unit: ir.Unit, definition: ir.Definition, counts: dict[ir.Ref, int]) -> int:
    """Count the parts of a definition. `counts` is a cache of the counts of types."""
    total = sum(1 for _ in types_in(definition))
    for ref in named_types(definition):
        if ref not in counts:
            counts[ref] = 0  # a recursive reference reuses the same fields
            counts[ref] = _count_parts(unit, unit.lookup(ref), counts)
        total += counts[ref]
    return total


class _Tables:
    """The Lua tables of programs and their types. `types` grows with each program."""

    def __init__(self, unit: ir.Unit) -> None:
        self.types: dict[str, Data] = {}
        self._unit = unit
        self._names: dict[ir.Ref, str] = {}

    def program(self, program: ir.Program) -> Data:
        """Return the table of a program, with a row for each procedure.

        A row has the version, the number, the name, and the types of the arguments and the result.
        """
        rows: list[Data] = []
        for version in program.versions:
            # Every version has procedure 0, even if the `.x` file does not declare it.
            if all(procedure.number for procedure in version.procedures):
                rows.append([version.number, 0, "NULL", ["struct"], "void"])
            rows += [
                [
                    version.number,
                    procedure.number,
                    procedure.name,
                    self._arguments(procedure),
                    self._type(procedure.result),
                ]
                for procedure in version.procedures
            ]
        return {"name": program.name, "number": program.number, "procedures": rows}

    def _arguments(self, procedure: ir.Procedure) -> Data:
        """Describe the arguments as a struct.

        A single unnamed struct or union argument is not wrapped.
        """
        if len(procedure.parameters) == 1 and procedure.parameters[0].name is None:
            argument_type = procedure.parameters[0].type
            if isinstance(resolve(self._unit, argument_type), ir.Struct | ir.Union):
                return self._type(argument_type)
        return self._struct(arguments_struct(procedure))

    def _type(self, type_: ir.Type) -> Data:
        description: Data = type(type_).__name__.lower()  # final for Bool, Quadruple and Void
        match type_:
            case ir.Ref():
                description = self._type_name(type_)
            case ir.Integer(bits=bits, signed=signed):
                description = f"{'' if signed else 'unsigned '}{'hyper' if bits == 64 else 'int'}"
            case ir.Float(bits=bits):
                description = "double" if bits == 64 else "float"
            case ir.String(max_length=max_length) | ir.Opaque(max_length=max_length):
                description = [description, *_optional_limit(max_length)]
            case ir.FixedOpaque(size=size):
                description = ["fixed opaque", size]
            case ir.Array() | ir.FixedArray():
                description = self._array(type_)
            case ir.Optional(element=element) if list_node(self._unit, type_) is None:
                description = ["optional", self._type(element)]
            case ir.Optional(element=element):
                description = ["list", self._node(element)]
        return description

    def _array(self, array: ir.Array | ir.FixedArray) -> Data:
        match resolve(self._unit, array):
            case ir.CharArray(size=None, max_length=max_length):
                return ["chars", *_optional_limit(max_length)]
            case ir.CharArray(size=int(size)):
                return ["fixed chars", size]
        if isinstance(array, ir.FixedArray):
            return ["fixed array", self._type(array.element), array.size]
        return ["array", self._type(array.element), *_optional_limit(array.max_length)]

    def _node(self, element: ir.Type) -> Data:
        """Return the name of a list's node type, without typedefs."""
        while isinstance(element, ir.Ref):
            definition = self._unit.lookup(element)
            if not isinstance(definition, ir.Typedef):
                break
            element = definition.type
        return self._type(element)

    def _type_name(self, ref: ir.Ref) -> str:
        """Return the name of a type in the tables. Add the type on first use."""
        if ref not in self._names:
            name = ref.name if ref.name not in self.types else f"{ref.name} of {ref.module}"
            self._names[ref] = name
            self.types[name] = ""  # reserve the name, because the type may refer to itself
            self.types[name] = self._definition(self._unit.lookup(ref))
        return self._names[ref]

    def _definition(self, definition: ir.Definition) -> Data:
        match definition:
            case ir.Typedef(type=type_):
                return self._type(type_)
            case ir.Enum(members=members):
                names: dict[int, Data] = {}
                for member in members:
                    names.setdefault(member.value, member.name)
                return ["enum", names]
            case ir.Struct():
                return self._struct(definition)
            case ir.Union():
                return self._union(definition)
        return ["external", definition.name]

    def _struct(self, struct: ir.Struct) -> Data:
        return ["struct", *(self._field(field) for field in struct.fields)]

    def _field(self, field: ir.Field) -> Data:
        return [field.name, self._type(field.type)]

    def _arm(self, arm: ir.Arm) -> Data:
        return False if arm.field is None else self._field(arm.field)

    def _union(self, union: ir.Union) -> Data:
        arms = {case.value: self._arm(arm) for arm in union.arms for case in arm.cases}
        default = [] if union.default is None else [self._arm(union.default)]
        return ["union", [union.discriminant.name, self._discriminant(union)], arms, *default]

    def _discriminant(self, union: ir.Union) -> Data:
        """Describe the discriminant. Describe an `int` as an enum if its cases have names."""
        names = {
            case.value: case.spelling
            for arm in union.arms
            for case in arm.cases
            if case.spelling.isidentifier()
        }
        type_ = union.discriminant.type
        if names and resolve(self._unit, type_) == ir.Integer(32, signed=True):
            return ["enum", names]
        return self._type(type_)


def _optional_limit(max_length: int | None) -> list[int]:
    return [] if max_length is None else [max_length]


type Data = str | int | Sequence[Data] | Mapping[Any, Data]
"""A value that can be written as a Lua table. The keys of mappings are text or integers."""

WIDTH: Final = 100
_INDENT: Final = "    "

_LUA_KEYWORDS: Final = frozenset(
    {"and", "break", "do", "else", "elseif", "end", "false", "for", "function", "goto", "if", "in"}
    | {"local", "nil", "not", "or", "repeat", "return", "then", "true", "until", "while"}
)


def _literal(value: Data, indent: str = "", column: int = 0) -> str:
    """Return a Lua expression, on several lines if it is too long for one.

    `column` is the number of characters before it on its line, without `indent`.
    """
    if isinstance(value, str):
        return _quote(value)
    if isinstance(value, int):
        return str(value).lower()  # `lower` turns True into true
    if not value:
        return "{}"
    line = f"{{ {', '.join(_items(value, indent))} }}"
    if "\n" not in line and len(indent) + column + len(line) < WIDTH:
        return line
    inner = indent + _INDENT
    lines = "".join(f"{inner}{item},\n" for item in _items(value, inner))
    return f"{{\n{lines}{indent}}}"


def _items(value: Sequence[Data] | Mapping[Any, Data], indent: str) -> list[str]:
    if isinstance(value, Mapping):
        keys = map(_key, value)
        return [
            f"{key} = {_literal(element, indent, len(key) + 3)}"
            for key, element in zip(keys, value.values(), strict=True)
        ]
    return [_literal(element, indent) for element in value]


def _key(key: int | str) -> str:
    if isinstance(key, str) and re.fullmatch(r"[A-Za-z_]\w*", key, re.ASCII):
        return key if key not in _LUA_KEYWORDS else f'["{key}"]'
    return f"[{_literal(key)}]"


def _quote(text: str) -> str:
    """Return a string literal. Escape all bytes except printable ASCII characters."""
    characters = (
        chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\{byte:03}"
        for byte in text.encode("utf-8", "surrogateescape")
    )
    return f'"{"".join(characters)}"'
