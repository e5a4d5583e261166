"""Lookup of types and procedures by name or number, and functions that format them as text."""

import difflib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from rpcgen_py.compiler import ir

type Part = ir.Program | ir.Version | ir.Procedure

_TYPES: Final = (ir.Enum, ir.Struct, ir.Union, ir.Typedef, ir.External)

_MAX_NAMES: Final = 20
"""Maximum number of names to list in an error message."""


@dataclass(frozen=True, slots=True)
class QualifiedProcedure:
    """The declaration of a procedure, with its module, program and version."""

    module: str
    program: ir.Program
    version: ir.Version
    procedure: ir.Procedure

    def parts(self) -> tuple[Part, ...]:
        """Return program, version and procedure."""
        return self.program, self.version, self.procedure

    def __str__(self) -> str:
        """Return `PROG.VERS.PROC`."""
        return ".".join(part.name for part in self.parts())


def procedures(unit: ir.Unit) -> Iterator[QualifiedProcedure]:
    """Yield every procedure of the input files, in source order."""
    for module in unit.inputs:
        for program in unit.modules[module].definitions:
            if isinstance(program, ir.Program):
                for version in program.versions:
                    for procedure in version.procedures:
                        yield QualifiedProcedure(module, program, version, procedure)


def find_procedure(unit: ir.Unit, name: str) -> QualifiedProcedure:
    """Return the procedure for `PROC`, `VERS.PROC` or `PROG.VERS.PROC`.

    Each part is a name from the `.x` file or a number. Raises `LookupError` if there is no match or
    more than one. The message lists the candidates.
    """
    matches = _find_matches(unit, name)
    if len(matches) == 1:
        return matches[0]
    if matches:
        names = list(map(str, matches))
        raise LookupError(f"{name}: several procedures match; use {_join(names, 'or')}")
    names = list(map(str, procedures(unit)))
    if not names:
        raise LookupError(f"{name}: the file declares no program")
    raise LookupError(f"{name}: no such procedure{_suggest(name, names)}; there are {_join(names)}")


def _find_matches(unit: ir.Unit, name: str) -> list[QualifiedProcedure]:
    parts = name.split(".")
    if len(parts) > 3:
        raise LookupError(f"{name}: expected PROC, VERS.PROC or PROG.VERS.PROC")
    return [
        procedure
        for procedure in procedures(unit)
        if all(map(_has_name_or_number, reversed(procedure.parts()), reversed(parts), strict=False))
    ]


def _has_name_or_number(definition: Part, text: str) -> bool:
    """Return whether the text is the definition's name or number."""
    if text == definition.name:
        return True
    try:
        return int(text, 0) == definition.number
    except ValueError:
        return False


def _join(names: Sequence[str], conjunction: str = "") -> str:
    """Join the names for use in a sentence, truncating the list after `_MAX_NAMES`."""
    if len(names) > _MAX_NAMES:
        return f"{', '.join(names[:_MAX_NAMES])}, … ({len(names)} in all)"
    if conjunction and len(names) > 1:
        return f"{', '.join(names[:-1])} {conjunction} {names[-1]}"
    return ", ".join(names)


def _suggest(name: str, candidates: Sequence[str]) -> str:
    """Return a "did you mean" hint for the candidate most similar to `name`, or ""."""
    part_count = name.count(".") + 1
    short_names = [".".join(candidate.split(".")[-part_count:]) for candidate in candidates]
    by_lower = {short_name.lower(): short_name for short_name in short_names}
    matches = difflib.get_close_matches(name.lower(), list(by_lower), n=1, cutoff=0.75)
    # In most files all names have the same prefix, so EXPORT can mean MOUNTPROC_EXPORT.
    matches += [lower for lower in by_lower if lower.endswith(f"_{name.lower()}")]
    return f" (did you mean {by_lower[matches[0]]}?)" if matches else ""


def find_type(unit: ir.Unit, name: str) -> ir.Ref:
    """Return the type called `name`, in the input files or the files that they include.

    Raises `LookupError` if there is none. The message lists the types.
    """
    ref = _find_definition(unit, name, _TYPES)
    if ref is not None:
        return ref
    names = type_names(unit)
    if not names:
        raise LookupError(f"{name}: the file defines no type")
    raise LookupError(f"{name}: no such type{_suggest(name, names)}; there are {_join(names)}")


def _find_definition(unit: ir.Unit, name: str, kinds: tuple[type, ...]) -> ir.Ref | None:
    for module in (*unit.inputs, *unit.modules):
        for definition in unit.modules[module].definitions:
            if definition.name == name and isinstance(definition, kinds):
                return ir.Ref(module, name)
    return None


def find_type_or_procedure(unit: ir.Unit, name: str) -> ir.Ref | QualifiedProcedure:
    """Return the type called `name`, or else the procedure, as `find_procedure` does.

    Raises `LookupError` if there is no match or more than one. The message lists the candidates.
    """
    ref = _find_definition(unit, name, _TYPES)
    if ref is not None:
        return ref
    if _find_matches(unit, name):
        return find_procedure(unit, name)
    types, names = type_names(unit), [str(procedure) for procedure in procedures(unit)]
    raise LookupError(
        f"{name}: neither a type nor a procedure{_suggest(name, [*types, *names])}; "
        f"the types are {_join(types) or 'none'}; the procedures are {_join(names) or 'none'}"
    )


def find_program_or_type(unit: ir.Unit, name: str) -> ir.Ref:
    """Return the program or type called `name`, preferably from the input files.

    Raises `LookupError` if there is none. The message lists the programs and types.
    """
    ref = _find_definition(unit, name, (*_TYPES, ir.Program))
    if ref is not None:
        return ref
    programs = list(dict.fromkeys(procedure.program.name for procedure in procedures(unit)))
    types = type_names(unit)
    raise LookupError(
        f"{name}: neither a program nor a type{_suggest(name, [*programs, *types])}; "
        f"the programs are {_join(programs) or 'none'}; the types are {_join(types) or 'none'}"
    )


def type_names(unit: ir.Unit) -> list[str]:
    """Return the names of the types that the input files define, in source order."""
    return [
        definition.name
        for module in unit.inputs
        for definition in unit.modules[module].definitions
        if isinstance(definition, _TYPES)
    ]


_INTEGERS = {8: "char", 16: "short", 32: "int", 64: "hyper"}


def format_type(type_: ir.Type) -> str:
    """Format a type without a field name, such as `opaque<8>` or `entry *`."""
    match type_:
        case ir.Integer(bits=bits, signed=signed):
            text = _INTEGERS[bits] if signed else f"unsigned {_INTEGERS[bits]}"
        case ir.Float(bits=bits):
            text = "float" if bits == 32 else "double"
        case ir.String(max_length=max_length) | ir.Opaque(max_length=max_length):
            text = f"{type(type_).__name__.lower()}{_angles(max_length)}"
        case ir.FixedOpaque(size=size):
            text = f"opaque[{size}]"
        case ir.FixedArray(element=element, size=size):
            text = f"{format_type(element)}[{size}]"
        case ir.Array(element=element, max_length=max_length):
            text = f"{format_type(element)}{_angles(max_length)}"
        case ir.Optional(element=element):
            text = f"{format_type(element)} *"
        case ir.Ref(name=name):
            text = name
        case ir.Bool() | ir.Quadruple() | ir.Void():
            text = type(type_).__name__.lower()
    return text


def format_declaration(type_: ir.Type, name: str) -> str:
    """Return the declaration of a field or typedef: `opaque data<8>`, `entry *next`."""
    text = format_type(type_)
    if text.endswith("*"):
        return text + name
    end = min((text.index(sign) for sign in "<[" if sign in text), default=len(text))
    return f"{text[:end]} {name}{text[end:]}"


def format_procedure(declaration: QualifiedProcedure) -> str:
    """Return `PROG.VERS.PROC(arguments) -> result`."""
    parameters = ", ".join(
        format_type(parameter.type) + (f" {parameter.name}" if parameter.name else "")
        for parameter in declaration.procedure.parameters
    )
    return f"{declaration}({parameters}) -> {format_type(declaration.procedure.result)}"


def format_definition(definition: ir.Definition) -> str:
    """Return the definition of a type, with one line for each part."""
    match definition:
        case ir.Enum(name=name, members=members):
            return _block(
                f"enum {name}", [f"{member.name} = {member.value}" for member in members], ","
            )
        case ir.Struct(name=name, fields=fields):
            return _block(f"struct {name}", [_field(field) for field in fields])
        case ir.Union(name=name, discriminant=discriminant, all_arms=arms):
            return _block(f"union {name} switch ({_field(discriminant)})", map(_arm, arms))
        case ir.Typedef(name=name, type=type_):
            return f"typedef {format_declaration(type_, name)};"
        case _:
            return definition.name


def _angles(max_length: int | None) -> str:
    return "<>" if max_length is None else f"<{max_length}>"


def _field(field: ir.Field) -> str:
    return format_declaration(field.type, field.name)


def _arm(arm: ir.Arm) -> str:
    spellings = [case.spelling for case in arm.cases] or ["default"]
    cases = " ".join(
        f"case {spelling}:" if spelling != "default" else "default:" for spelling in spellings
    )
    return f"{cases} {_field(arm.field) if arm.field else 'void'}"


def _block(header: str, lines: Iterable[str], separator: str = ";") -> str:
    inner = f"{separator}\n    ".join(lines)
    last_separator = "" if separator == "," else separator  # XDR allows no trailing comma
    return f"{header} {{\n    {inner}{last_separator}\n}};"
