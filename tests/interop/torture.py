"""torture.x, compiled by `rpcgen-py`: the generated module, its IR, and calls for C clients.

`describe` writes values in the same way as c/torture_describe.c. It uses the IR and no generated
code, so it also catches a bug that an encoder and its decoder share.
"""

import importlib.util
import math
import os
import random
import struct
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.frontend import load
from rpcgen_py.dynamic.procedures import arguments_struct
from rpcgen_py.runtime.programs.program import Procedure
from rpcgen_py.runtime.xdr.interpreter.types import (
    Concrete,
    Encodable,
    arm_key,
    discriminants,
    integer_range,
    list_node,
    resolve,
    select_arm,
)
from rpcgen_py.runtime.xdr.primitives import DEFAULT_LIMIT
from tests.interop.c_programs import INTERFACES
from tests.properties.generated_values import GeneratedValues
from tests.support.environment.network_namespaces import command


def describe(unit: ir.Unit, kind: ir.Type, value: Any) -> str:
    """Return a value as one line of text."""
    text: list[str] = []
    pending: list[str | tuple[ir.Type, Any]] = [(kind, value)]
    while pending:  # recursion would overflow the stack on a long list
        part = pending.pop()
        if isinstance(part, str):
            text.append(part)
        else:
            pending.extend(reversed(_parts(unit, *part)))
    return "".join(text)


def _parts(  # noqa: C901, PLR0911 (one return for each kind of type)
    unit: ir.Unit, kind: ir.Type, value: Any
) -> list[str | tuple[ir.Type, Any]]:
    """Return the text of a scalar, or the brackets and members of a compound value."""
    match kind:
        case ir.Integer(bits=8, signed=True) if value > 127:  # in an array of char
            return [str(value - 256)]
        case ir.Integer() | ir.Bool():
            return [str(int(value))]
        case ir.Float(bits=32):
            return ["x" + struct.pack(">f", value).hex()]
        case ir.Float():
            return ["x" + struct.pack(">d", value).hex()]
        case ir.String():
            return [f"'{os.fsencode(value).hex()}'"]
        case ir.Opaque() | ir.FixedOpaque() | ir.Quadruple():
            return [f"'{value.hex()}'"]
        case ir.FixedArray(element=element) | ir.Array(element=element):
            return _join_members("[", [(element, item) for item in value], "]")
        case ir.Optional(element=element):
            return ["-"] if value is None else [(element, value)]
        case ir.Void():
            return ["void"]
        case ir.Ref():
            return _definition_parts(unit, unit.lookup(kind), value)
    raise AssertionError(kind)


def _definition_parts(unit: ir.Unit, definition: ir.Definition, value: Any) -> list[Any]:
    match definition:
        case ir.Enum():
            return [str(int(value))]
        case ir.Typedef(type=kind):
            return [(kind, value)]
        case ir.Struct(fields=fields):
            return _join_members(
                "{", [(field.type, getattr(value, field.name)) for field in fields], "}"
            )
        case ir.Union(discriminant=discriminant):
            number = getattr(value, discriminant.name)
            members = [(discriminant.type, number)]
            arm = select_arm(definition, int(number))
            assert arm is not None
            if arm.field is not None and not isinstance(arm.field.type, ir.Void):
                members.append((arm.field.type, getattr(value, arm.field.name)))
            return _join_members("{", members, "}")
    raise AssertionError(definition)


def _join_members(opening: str, members: list[Any], closing: str) -> list[Any]:
    parts: list[Any] = [opening]
    for index, member in enumerate(members):
        if index:
            parts.append(" ")
        parts.append(member)
    return [*parts, closing]


def unions_in(
    unit: ir.Unit, kinds: Sequence[ir.Type], values: Sequence[Any]
) -> Iterator[tuple[ir.Union, int]]:
    """Yield every union inside values of these types, with its discriminant."""
    pending: list[Any] = list(zip(kinds, values, strict=True))
    while pending:
        part = pending.pop()
        if isinstance(part, str):
            continue
        kind, value = part
        if isinstance(kind, ir.Ref) and isinstance(union := unit.lookup(kind), ir.Union):
            yield union, int(getattr(value, union.discriminant.name))
        pending += _parts(unit, kind, value)


TEXTS = ["", "a", "ab", "abc", "abcd", "Grüße, 世界", os.fsdecode(bytes(range(1, 256)))]
"""Strings without a NUL, which would end them in C.

`test_torture` tests that case separately.
"""
BLOBS = [b"", b"\0", b"\0\0\0\0\0", bytes(range(256))]
QUIET_NAN_WITH_PAYLOAD = struct.unpack(">d", bytes.fromhex("fff8000000abcdef"))[0]
QUIET_FLOAT_NAN = struct.unpack(">f", bytes.fromhex("ffc0abcd"))[0]
DOUBLES = [0.0, -0.0, 1.5, math.inf, -math.inf, math.nan, 5e-324, QUIET_NAN_WITH_PAYLOAD]
FLOATS = [0.0, -0.0, 0.5, math.inf, -math.inf, 2.0**-149, QUIET_FLOAT_NAN]

MULTI_FRAGMENT = random.Random(4506).randbytes(300_001)  # noqa: S311 (noise, not a secret)
"""Larger than any buffer of libtirpc, and not a multiple of four."""

LONG_CALLS = [("ECHO_STRING", ("s" * 5_000,)), ("ECHO_BLOB", (b"b" * 8_000,))]
"""Calls that fit into libtirpc's datagrams of 8,800 bytes."""

LARGE_ARGUMENTS = {
    "ECHO_BLOB": MULTI_FRAGMENT,
    "ECHO_ANY_BLOB": MULTI_FRAGMENT[:65536],
    "ECHO_ANY_TEXT": "x" * 70_001,
    "ECHO_LIST": [{"value": n, "label": "." * (n % 5)} for n in range(1_000)],
}
"""Arguments that need TCP. libtirpc limits a bare `string`, as in ECHO_STRING, to 9,000 bytes."""

MAX_DEPTH = 2
"""The depth to which recursive types are filled."""


def boundary_values(  # noqa: PLR0911 (one return for each kind of type)
    unit: ir.Unit, type_: Encodable, depth: int = 0
) -> list[Any]:
    """Return values of a type that cover the limits of each part and each arm of each union."""
    concrete = resolve(unit, type_)
    match concrete:
        case ir.Struct(fields=fields):
            return _combine_fields(unit, fields, depth + concrete.recursive)
        case ir.Union():
            return _union_values(unit, concrete, depth + concrete.recursive)
        case ir.FixedArray(element=element, size=size):
            items = boundary_values(unit, element, depth) * (size + 1)
            return [items[:size], items[1 : size + 1]]
        case ir.Array(element=element, max_length=max_length):
            items = [] if depth > MAX_DEPTH else boundary_values(unit, element, depth)
            return [[], items[:1], (items * (max_length or 1))[: max_length or 2]]
        case ir.Optional(element=element):
            node = list_node(unit, concrete)
            if node is None:
                return [
                    None,
                    *(boundary_values(unit, element, depth) if depth <= MAX_DEPTH else ()),
                ]
            contents = node.fields[:-1]  # without the pointer to the next node
            nodes = _combine_fields(unit, contents, depth + 1) if depth <= MAX_DEPTH else []
            return [[], nodes[:1], nodes]
        case ir.Enum(members=members):
            return sorted({member.value for member in members})
    return _scalars(concrete)


def _combine_fields(unit: ir.Unit, fields: Sequence[ir.Field], depth: int) -> list[Any]:
    """Combine the first values of all fields, then the second ones, and so on."""
    columns = {field.name: boundary_values(unit, field.type, depth) for field in fields}
    count = max(map(len, columns.values()), default=1)
    return [
        {name: values[index % len(values)] for name, values in columns.items()}
        for index in range(count)
    ]


def _union_values(unit: ir.Unit, union: ir.Union, depth: int) -> list[Any]:
    """Return values of a union for each of its cases, and for the default arm."""
    kind = union.discriminant
    numbers = [case.value for arm in union.arms for case in arm.cases]
    if union.default:
        candidates = discriminants(unit, union) or boundary_values(unit, kind.type)
        numbers += [number for number in candidates if number not in numbers]
    values = []
    for number in numbers:
        value = {kind.name: bool(number) if isinstance(kind.type, ir.Bool) else number}
        arm = select_arm(union, number)
        assert arm is not None
        field = arm.field
        if field is None:
            values.append(value)
        else:
            key = arm_key(union, field)
            contents = boundary_values(unit, field.type, depth)
            values += [value | {key: content} for content in contents]
    return values


def _scalars(type_: Concrete) -> list[Any]:  # noqa: PLR0911 (one return for each kind of type)
    match type_:
        case ir.Integer():
            low, high = integer_range(type_)
            # The last one has the highest bit set, which C could mistake for a sign.
            return [low, high, 0, 1, -1 if low else high // 2 + 1]
        case ir.Bool():
            return [False, True]
        case ir.Float(bits=bits):
            return FLOATS if bits == 32 else DOUBLES
        case ir.String(max_length=max_length):
            texts = [text for text in TEXTS if len(os.fsencode(text)) <= (max_length or 999)]
            return [*texts, "n" * (max_length or 9)]
        case ir.Opaque(max_length=max_length) | ir.CharArray(max_length=int(max_length)):
            blobs = [blob for blob in BLOBS if len(blob) <= (max_length or 999)]
            return [*blobs, b"b" * min(max_length or 9, 99)]
        case ir.FixedOpaque(size=size) | ir.CharArray(size=int(size)):
            return [bytes(size), bytes(range(size))]
    return [bytes(16), bytes(range(16))]  # a quadruple-precision number


SEVERAL_ARGUMENTS = "TORTURE_SEVERAL_ARGUMENTS"

C_GREETING = "hello from C"

Calls = list[tuple[str, tuple[Any, ...]]]


class Torture:
    """torture.x after compilation. `module` is the output of `rpcgen-py compile` in `directory`."""

    def __init__(self, directory: Path) -> None:
        source = INTERFACES["torture"]
        module = directory / "torture.py"
        if not module.exists():
            compiler = [
                command("rpcgen-py"),
                "compile",
                f"-D{SEVERAL_ARGUMENTS}",
                "-o",
                str(directory),
                str(source),
            ]
            subprocess.run(compiler, check=True)
        self.directory = directory
        self.module = _import_file("torture", module)
        self.unit = load([source], defines={SEVERAL_ARGUMENTS: ""})
        self._generated = GeneratedValues(self.unit, {"torture": self.module})
        self._procedures: dict[str, tuple[str, Procedure[..., Any], ir.Procedure]] = {}
        for program in self.programs():
            for version in program.versions:
                generated = getattr(self.module, version.name).procedures
                for procedure, runtime_procedure in zip(version.procedures, generated, strict=True):
                    self._procedures[procedure.name] = (version.name, runtime_procedure, procedure)

    def definitions(self) -> tuple[ir.Definition, ...]:
        return self.unit.modules["torture"].definitions

    def programs(self) -> list[ir.Program]:
        return [
            definition for definition in self.definitions() if isinstance(definition, ir.Program)
        ]

    def calls(self, allows_several_arguments: bool, *, large: bool = False) -> Calls:
        """Return procedures and arguments. Plain rpcgen supports only one argument per call."""
        calls = []
        for name, (_, _, procedure) in self._procedures.items():
            arguments = arguments_struct(procedure)
            rows = boundary_values(self.unit, arguments)
            rows = rows[:: len(rows) // 50 + 1]  # at most 50 of each procedure
            if large:
                rows = (
                    [{arguments.fields[0].name: LARGE_ARGUMENTS[name]}]
                    if name in LARGE_ARGUMENTS
                    else []
                )
            elif name == "NEGATE":
                rows = rows[1:]  # the lowest number cannot be negated
            elif len(arguments.fields) > 1 and not allows_several_arguments:
                continue
            calls += [(name, self._arguments(arguments, row)) for row in rows]
        return calls if large else [*calls, *LONG_CALLS]

    def _arguments(self, struct: ir.Struct, row: dict[str, Any]) -> tuple[Any, ...]:
        return tuple(
            self._generated.from_plain(field.type, row[field.name]) for field in struct.fields
        )

    def version_of(self, name: str) -> str:
        """Return the version that declares a procedure, named as in the generated classes."""
        version, _, _ = self._procedures[name]
        return version

    def parameters(self, name: str) -> list[ir.Type]:
        """Return the types of a procedure's arguments."""
        _, _, procedure = self._procedures[name]
        return [parameter.type for parameter in procedure.parameters]

    def line(self, name: str, arguments: tuple[Any, ...]) -> str:
        """Return the line of a call for torture_client."""
        _, runtime_procedure, _ = self._procedures[name]
        return f"{name} {runtime_procedure.pack_args(*arguments).hex() or '.'}"

    def reply_line(self, name: str, result: Any) -> str:
        """Return the line that torture_client prints for a result."""
        _, runtime_procedure, procedure = self._procedures[name]
        data = runtime_procedure.pack_result(result, DEFAULT_LIMIT).hex() or "."
        return f"ok {data} {describe(self.unit, procedure.result, result)}"

    def reply_lines(self, calls: Calls, results: list[Any]) -> list[str]:
        """Return the lines for several results. As text, NaN and -0.0 can be compared."""
        return [
            self.reply_line(name, result) for (name, _), result in zip(calls, results, strict=True)
        ]

    def expected_lines(self, calls: Calls, greeting: str) -> list[str]:
        """Return the lines that torture_client prints if the server replies correctly."""
        return self.reply_lines(calls, [expected_result(self, *call, greeting) for call in calls])


def expected_result(torture: Torture, name: str, arguments: tuple[Any, ...], greeting: str) -> Any:
    """Return the correct result of a call without credentials."""
    match name:
        case "NOTHING" | "SWALLOW":
            return None
        case "NEGATE":
            return -arguments[0]
        case "GREET":
            return greeting
        case "WHO_AM_I":
            return torture.module.caller_identity(0, "", 0, 0, ())
    return arguments[-1]


def _import_file(name: str, path: Path) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module  # needed for postponed annotations
    spec.loader.exec_module(module)
    return module
