"""The syntax tree that the parser builds from a file. Names are not resolved yet."""

from dataclasses import dataclass
from typing import Literal

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.source import Position

# --------------------------------------------------------------------------- names and values


@dataclass(frozen=True, slots=True)
class Name:
    """A use of a name.

    `parts` are its namespaces and the name itself (`a::b` is `("a", "b")`). `absolute` is true if
    it begins with `::`. `keyword` is the `struct`, `union` or `enum` before it, if any.
    """

    parts: tuple[str, ...]
    position: Position
    absolute: bool = False
    keyword: str = ""

    def __str__(self) -> str:
        return "::".join(self.parts)


@dataclass(frozen=True, slots=True)
class Number:
    """A number. Hexadecimal and octal ones stand for a bit pattern, so 0xFFFFFFFF can mean -1.

    In C code, `suffix` is the `u` or `l` after the digits.
    """

    value: int
    position: Position
    is_bit_pattern: bool = False
    suffix: str = ""


@dataclass(frozen=True, slots=True)
class Unary:
    """`-x`, `+x`, `~x`."""

    op: str
    operand: Expression
    position: Position


@dataclass(frozen=True, slots=True)
class Binary:
    """`x + y` and so on, with the operators of C."""

    op: str
    left: Expression
    right: Expression
    position: Position


@dataclass(frozen=True, slots=True)
class SizeOf:
    """C's `sizeof(type)`, which can only be in `%` lines."""

    type: str
    position: Position


Expression = Name | Number | Unary | Binary | SizeOf

# --------------------------------------------------------------------------- types


@dataclass(frozen=True, slots=True)
class BuiltinType:
    """A type that the language defines: `unsigned hyper`, `bool`, `void`.

    `is_long` is true for `long`, which has 32 bits in XDR, but not on every C platform.
    """

    type: ir.Type
    position: Position
    is_long: bool = False


@dataclass(frozen=True, slots=True)
class Bytes:
    """`string` or `opaque`. The brackets after the name complete it."""

    keyword: Literal["string", "opaque"]
    position: Position


type Specifier = BuiltinType | Bytes | Name | Enum | Struct | Union
"""The type before the name in a declaration."""

type Shape = Literal["plain", "optional", "fixed", "variable"]
"""The form of the name in a declaration: `x`, `*x`, `x[size]` or `x<size>`."""


@dataclass(frozen=True, slots=True)
class Declaration:
    """`specifier [*] name [size]`; `name` is "" for `void` and for an unnamed argument.

    `size` is None for `<>` and for shapes that have none.
    """

    specifier: Specifier
    name: str
    shape: Shape
    size: Expression | None
    position: Position
    doc: str = ""


# --------------------------------------------------------------------------- definitions


@dataclass(frozen=True, eq=False, slots=True)
class Const:
    """`const name = value;` or a `#define` with a value. `value` is a str if it is in quotes.

    `is_define` is true for a `#define`. It defines no constant if its value is not a number.
    """

    name: str
    value: Expression | str
    position: Position
    namespace: tuple[str, ...] = ()
    doc: str = ""
    is_define: bool = False


@dataclass(frozen=True, slots=True)
class Member:
    """One member of an enum. Without a value, it is the previous member's value plus one."""

    name: str
    value: Expression | None
    position: Position
    doc: str = ""


@dataclass(frozen=True, eq=False, slots=True)
class Enum:
    """`enum name { … }`; `name` is "" for an anonymous enum inside a declaration."""

    name: str
    members: tuple[Member, ...]
    position: Position
    namespace: tuple[str, ...] = ()
    doc: str = ""


@dataclass(frozen=True, eq=False, slots=True)
class Struct:
    """`struct name { … }`."""

    name: str
    fields: tuple[Declaration, ...]
    position: Position
    namespace: tuple[str, ...] = ()
    doc: str = ""


@dataclass(frozen=True, slots=True)
class Case:
    """`case value:`, with the value as the source spells it. For `default:`, `value` is None."""

    value: Expression | None
    spelling: str
    position: Position


@dataclass(frozen=True, slots=True)
class Arm:
    """An arm of a union: a declaration and the cases that share it."""

    cases: tuple[Case, ...]
    declaration: Declaration


@dataclass(frozen=True, eq=False, slots=True)
class Union:
    """`union name switch (discriminant) { … }`."""

    name: str
    discriminant: Declaration
    arms: tuple[Arm, ...]
    position: Position
    namespace: tuple[str, ...] = ()
    doc: str = ""


@dataclass(frozen=True, eq=False, slots=True)
class Typedef:
    """`typedef declaration;`."""

    declaration: Declaration
    position: Position
    namespace: tuple[str, ...] = ()
    doc: str = ""

    @property
    def name(self) -> str:
        """Return the name that the typedef defines."""
        return self.declaration.name


@dataclass(frozen=True, slots=True)
class Procedure:
    """`result name(arguments) = number;`."""

    name: str
    result: Declaration
    arguments: tuple[Declaration, ...]
    number: Expression
    position: Position
    doc: str = ""


@dataclass(frozen=True, slots=True)
class Version:
    """`version name { … } = number;`."""

    name: str
    procedures: tuple[Procedure, ...]
    number: Expression
    position: Position
    doc: str = ""


@dataclass(frozen=True, eq=False, slots=True)
class Program:
    """`program name { … } = number;`."""

    name: str
    versions: tuple[Version, ...]
    number: Expression
    position: Position
    namespace: tuple[str, ...] = ()
    doc: str = ""


Body = Enum | Struct | Union
"""A type that can be defined inside a declaration."""

type Definition = Const | Body | Typedef | Program
