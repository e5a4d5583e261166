"""A Hypothesis strategy for valid `.x` files, with every construct, any order and unusual names."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypothesis import strategies as st

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypothesis.strategies import DrawFn

# Valid names in a `.x` file that Python reserves, or that a generated module uses itself.
AWKWARD_NAMES = """
from import class None_ lambda match type self limit data offset end value struct_ to_xdr from_xdr
__init__x _x print list bytes str tuple len Any ClassVar msgspec IntEnum Struct_ pack unpack pack_a
unpack_a _rt DEFAULT_LIMIT annotations array functools x X version_ cls kwargs result args error
context timeout close Client Server caller name number procedures default_ A A_B A_B_C a_default
global nonlocal async await del pass
"""

NUMBERS = """
int|unsigned int|unsigned|u_int|long|unsigned long|u_long|short|unsigned short|u_short|char|
unsigned char|u_char|hyper|unsigned hyper|quad_t|u_quad_t|int8_t|uint8_t|int16_t|uint16_t|
int32_t|uint32_t|int64_t|uint64_t|bool|bool_t|float|double|quadruple
"""

_names = st.sampled_from(AWKWARD_NAMES.split()) | st.sampled_from("abcdefgh")
_number_types = st.sampled_from(["".join(number.split("\n")) for number in NUMBERS.split("|")])


class _Source:
    """The definitions that have been drawn for a `.x` file, and methods that draw others.

    `types` maps each type that can be used to the keyword that defines it. `forward_refs` names
    structs that are used first and defined last, so that types can be mutually recursive.
    """

    def __init__(self, draw: DrawFn) -> None:
        self.draw = draw
        self.used_names: set[str] = set()
        self.definitions: list[str] = []
        self.types: dict[str, str] = {}
        self.forward_refs: list[str] = []
        self.enums: dict[str, list[tuple[str, int]]] = {}
        self.constants: dict[str, int] = {}

    def flip(self) -> bool:
        """Draw True or False."""
        return self.draw(st.booleans())

    def one_in(self, count: int) -> bool:
        """Draw True about once in `count` times."""
        return self.draw(st.integers(0, count - 1)) == 0

    def name(self, used_names: set[str] | None = None) -> str:
        """Draw a name that is not in `used_names` (by default those of the file), and add it."""
        used_names = self.used_names if used_names is None else used_names
        name: str = self.draw(_names)
        while name in used_names:
            name += self.draw(st.sampled_from("_1aZ"))
        used_names.add(name)
        return name

    def size(self) -> str:
        """Draw a length from 1 to 5, written as a number in some base or as a constant's name."""
        constants = [name for name, value in self.constants.items() if 0 < value <= 5]
        if constants and self.flip():
            return str(self.draw(st.sampled_from(constants)))
        number = self.draw(st.integers(1, 5))
        return self.draw(st.sampled_from([str(number), hex(number), f"0{number:o}"]))

    def define_constant(self) -> None:
        value = self.draw(
            st.integers(1, 5) | st.sampled_from([0, -1, 1 << 31, (1 << 64) - 1, 1 << 70])
        )
        spellings = [str(value), hex(value), f"{value:_d}".replace("_", "'")]
        spellings += [f"0{value:o}"] if value > 0 else []
        spellings += [constant for constant, number in self.constants.items() if number == value]
        text = self.draw(st.sampled_from(spellings))
        if self.flip():
            name = self.name()
            self.definitions.append(f"const {name} = {text};")
        else:
            # The preprocessor replaces this name everywhere, so nothing else may use it.
            name = f"MACRO_{len(self.constants)}"
            self.definitions.append(f"#define {name} {text}")
        self.constants[name] = value

    def enum_body(self, name: str) -> str:
        members: list[tuple[str, int]] = []
        declarations = []
        for _ in range(self.draw(st.integers(1, 4))):
            member = self.name()
            implicit = members[-1][1] + 1 if members else 0
            if self.flip() and implicit < 1 << 31:
                members.append((member, implicit))
                declarations.append(member)
                continue
            edges = st.sampled_from([-(1 << 31), (1 << 31) - 1])
            value = self.draw(st.integers(-3, 9) | edges)
            spellings = [str(value), str(value)]  # twice, so that it is drawn more often
            spellings += [name for name, number in self.constants.items() if number == value]
            spellings += [name for name, number in members if number == value]
            declarations.append(f"{member} = {self.draw(st.sampled_from(spellings))}")
            members.append((member, value))
        self.enums[name] = members
        return "{ " + ", ".join(declarations) + " }"

    def specifier(self, field: str | None, depth: int) -> str:
        """Draw a type's name, or an anonymous type named after its field."""
        if field is not None and depth < 2 and self.one_in(10):
            return self.anonymous(depth + 1)
        if self.types and not self.one_in(3):
            return self.reference(self.draw(st.sampled_from(sorted(self.types))))
        return self.draw(_number_types)

    def reference(self, name: str) -> str:
        """Return a type's name, sometimes preceded by its keyword, as in C's `struct name`."""
        keyword = self.types[name]
        return f"{keyword} {name}" if keyword != "typedef" and self.flip() else name

    def anonymous(self, depth: int) -> str:
        kind = self.draw(st.sampled_from(["struct", "union", "enum"]))
        if kind == "struct":
            return f"struct {self.struct_body(None, depth)}"
        if kind == "union":
            return f"union {self.union_body(depth)}"
        name = f"anonymous {len(self.enums)}"
        body = self.enum_body(name)
        return f"enum {body}"

    def declaration(self, name: str, depth: int) -> str:
        """Draw a declaration of `name`."""
        shape = self.draw(st.integers(0, 13))
        if self.forward_refs and shape < 4:
            type_ = self.draw(st.sampled_from(self.forward_refs))
            end = self.draw(st.sampled_from([f"*{name}", f"{name}<>", f"{name}<{self.size()}>"]))
            return f"{type_} {end}"
        choices: list[Callable[[], str]] = [
            lambda: f"string {name}<>",
            lambda: f"string {name}<{self.size()}>",
            lambda: f"opaque {name}<{self.size()}>",
            lambda: f"opaque {name}<>",
            lambda: f"opaque {name}[{self.size()}]",
            lambda: f"{self.specifier(name, depth)} {name}[{self.size()}]",
            lambda: f"{self.specifier(name, depth)} {name}<{self.size()}>",
            lambda: f"{self.specifier(name, depth)} {name}<>",
            lambda: f"{self.specifier(name, depth)} *{name}",
            lambda: f"{self.specifier(name, depth)} {name}[0]",
        ]
        if shape < len(choices):
            return choices[shape]()
        return f"{self.specifier(name, depth)} {name}"

    def struct_body(self, struct: str | None, depth: int) -> str:
        """Draw the fields of a struct. A named struct may end with a pointer to itself."""
        fields: set[str] = set()
        declarations = [
            self.declaration(self.name(fields), depth) + ";"
            for _ in range(self.draw(st.integers(0, 5)))
        ]
        if struct is not None and self.one_in(4):
            declarations.append(f"{struct} *{self.name(fields)};")
        return "{ " + " ".join(declarations) + " }"

    def union_body(self, depth: int) -> str:
        enums = [name for name in self.enums if name in self.types]
        fields: set[str] = set()
        discriminant = self.name(fields)
        kind = self.draw(
            st.sampled_from(["int", "unsigned", "bool", "enum", "unsigned int", "hyper", "u_short"])
        )
        if kind == "enum" and enums:
            kind = self.draw(st.sampled_from(enums))
            values = {value: name for name, value in reversed(self.enums[kind])}
            spellings = [[name, name, str(value)] for value, name in values.items()]
            labels = [self.draw(st.sampled_from(spelling)) for spelling in spellings]
        elif kind == "bool":
            labels = ["TRUE", "FALSE"]
        else:
            kind = "int" if kind == "enum" else kind
            numbers = self.draw(st.lists(st.integers(0, 20), min_size=1, max_size=4, unique=True))
            labels = [self.draw(st.sampled_from([str(number), hex(number)])) for number in numbers]
        labels = labels[: self.draw(st.integers(1, len(labels)))]
        arms = []
        for index, label in enumerate(labels):
            if index and index + 1 < len(labels) and self.one_in(4):
                arms.append(f"case {label}:")
            elif self.one_in(4):
                arms.append(f"case {label}: void;")
            else:
                arms.append(f"case {label}: {self.declaration(self.name(fields), depth)};")
        if self.flip():
            body = "void" if self.flip() else self.declaration(self.name(fields), depth)
            arms.append(f"default: {body};")
        return f"switch ({kind} {discriminant}) {{ {' '.join(arms)} }}"

    def define(self) -> None:
        """Add a definition of any kind."""
        kind = self.draw(
            st.sampled_from(["constant", "enum", "typedef", "struct", "struct", "union"])
        )
        if kind == "constant":
            self.define_constant()
            return
        if self.one_in(5):
            self.forward_refs.append(self.name())
        name = self.name()
        if kind == "enum":
            text = f"enum {name} {self.enum_body(name)};"
        elif kind == "typedef":
            text = f"typedef {self.declaration(name, 0)};"
        elif kind == "struct":
            text = f"struct {name} {self.struct_body(name, 0)};"
        else:
            text = f"union {name} {self.union_body(0)};"
        self.types[name] = kind
        self.definitions.append(text)

    def define_forward_refs(self) -> None:
        """Define the structs that have been used but not yet defined."""
        for name in self.forward_refs:
            self.definitions.append(f"struct {name} {self.struct_body(name, 0)};")
        self.types |= dict.fromkeys(self.forward_refs, "struct")
        self.forward_refs = []

    def define_program(self) -> None:
        """Add a program whose versions have procedures with all kinds of signatures."""
        versions = []
        # A procedure's name is also a constant, so a second definition would be ambiguous.
        members = {name for enum in self.enums.values() for name, _ in enum}
        for number in range(1, self.draw(st.integers(1, 2)) + 1):
            methods = {*self.constants, *members}
            procedures = [
                f"{self.result()} {self.name(methods)}({self.arguments()}) = {procedure};"
                for procedure in range(1, self.draw(st.integers(1, 4)) + 1)
            ]
            versions.append(f"version {self.name()} {{ {' '.join(procedures)} }} = {number};")
        # In a wide range, Hypothesis also tries the constants of all imported modules. A seed would
        # then give other sources whenever other tests are collected.
        number = 0x20000000 + self.draw(st.integers(0, 99)) * (0x1FFFFFFF // 99)
        text = f"program {self.name()} {{ {' '.join(versions)} }} = {number:#x};"
        self.definitions.append(text)

    def result(self) -> str:
        return self.draw(st.sampled_from(["void", "string"])) if self.flip() else self.argument()

    def argument(self) -> str:
        return self.specifier(None, 0)

    def arguments(self) -> str:
        count = self.draw(st.integers(0, 3))
        if count == 0:
            return self.draw(st.sampled_from(["void", ""]))
        has_names = self.flip()
        names: set[str] = set()
        return ", ".join(
            self.argument() + (f" {self.name(names)}" if has_names else "") for _ in range(count)
        )

    def text(self, header: str = "") -> str:
        """Return the definitions since the last call. Some may come after their first use."""
        macros = [definition for definition in self.definitions if definition.startswith("#")]
        others = self.draw(
            st.permutations(
                [definition for definition in self.definitions if not definition.startswith("#")]
            )
        )
        self.definitions = []
        noise = ["/* between */", "// to the end of the line", "%#include <stdio.h>", "\f", ""]
        lines = [header]
        for definition in [*macros, *others]:
            lines += [self.draw(st.sampled_from(noise)), definition]
        end = self.draw(st.sampled_from(["\n", "\r\n"]))
        return end.join([*lines, ""])


@st.composite
def sources(draw: DrawFn) -> dict[str, str]:
    """Draw `.x` files by name. Tests compile the last one, which may include the one before it.

    They have at most a dozen definitions, and sometimes programs.
    """
    source = _Source(draw)
    files = {}
    for _ in range(draw(st.integers(1, 6))):
        source.define()
    if draw(st.booleans()):
        source.define_forward_refs()
        files["in-cluded.x"] = source.text()
    for _ in range(draw(st.integers(1, 6))):
        source.define()
    source.define_forward_refs()
    for _ in range(draw(st.integers(0, 2))):
        source.define_program()
    files["main.x"] = source.text('#include "in-cluded.x"' if files else "")
    return files
