"""Constants, types, unions and procedures, with their resolved form (`ir`)."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rpcgen_py.compiler import ir
from tests.rpcgen_py.compiler.compiling import load_definition, load_field_type, load_text

pytestmark = pytest.mark.core


def signed_int(bits: int) -> ir.Type:
    return ir.Integer(bits, signed=True)


def unsigned_int(bits: int) -> ir.Type:
    return ir.Integer(bits, signed=False)


INT = signed_int(32)

BUILTIN_TYPES = {
    "int": signed_int(32),
    "unsigned": unsigned_int(32),
    "unsigned int": unsigned_int(32),
    "hyper": signed_int(64),
    "hyper int": signed_int(64),
    "unsigned hyper": unsigned_int(64),
    "unsigned hyper int": unsigned_int(64),
    "long": signed_int(32),
    "long int": signed_int(32),
    "unsigned long": unsigned_int(32),
    "unsigned long int": unsigned_int(32),
    "short": signed_int(16),
    "short int": signed_int(16),
    "unsigned short": unsigned_int(16),
    "unsigned short int": unsigned_int(16),
    "char": signed_int(8),
    "unsigned char": unsigned_int(8),
    "u_char": unsigned_int(8),
    "u_short": unsigned_int(16),
    "u_int": unsigned_int(32),
    "u_long": unsigned_int(32),
    "u_hyper": unsigned_int(64),
    "quad_t": signed_int(64),
    "u_quad_t": unsigned_int(64),
    "longlong_t": signed_int(64),
    "u_longlong_t": unsigned_int(64),
    "int8_t": signed_int(8),
    "int16_t": signed_int(16),
    "int32_t": signed_int(32),
    "int64_t": signed_int(64),
    "uint8_t": unsigned_int(8),
    "uint16_t": unsigned_int(16),
    "uint32_t": unsigned_int(32),
    "uint64_t": unsigned_int(64),
    "u_int8_t": unsigned_int(8),
    "u_int16_t": unsigned_int(16),
    "u_int32_t": unsigned_int(32),
    "u_int64_t": unsigned_int(64),
    "enum_t": signed_int(32),
    "bool": ir.Bool(),
    "bool_t": ir.Bool(),
    "float": ir.Float(32),
    "double": ir.Float(64),
    "quadruple": ir.Quadruple(),
}


@pytest.mark.parametrize("word", BUILTIN_TYPES)
def test_builtin_types(word: str) -> None:
    assert load_field_type(f"{word} x") == BUILTIN_TYPES[word]


@pytest.mark.parametrize(
    ("declaration", "expected"),
    [
        ("int x[3]", ir.FixedArray(INT, 3)),
        ("int x[0]", ir.FixedArray(INT, 0)),
        ("int x<>", ir.Array(INT, None)),
        ("int x<3>", ir.Array(INT, 3)),
        ("int x<4294967295>", ir.Array(INT, 4294967295)),
        ("int *x", ir.Optional(INT)),
        ("opaque x[3]", ir.FixedOpaque(3)),
        ("opaque x<>", ir.Opaque(None)),
        ("opaque x<3>", ir.Opaque(3)),
        ("string x<>", ir.String(None)),
        ("string x<3>", ir.String(3)),
        ("unsigned x<N>", ir.Array(unsigned_int(32), 5)),
        ("unsigned char x[N + 1]", ir.FixedArray(unsigned_int(8), 6)),
        ("s x", ir.Ref("a", "s")),
        ("struct s x", ir.Ref("a", "s")),
        ("struct s *x", ir.Optional(ir.Ref("a", "s"))),
        ("struct s x<2>", ir.Array(ir.Ref("a", "s"), 2)),
        ("enum e x", ir.Ref("a", "e")),
        ("union u x", ir.Ref("a", "u")),
        ("t x", ir.Ref("a", "t")),
        # a definition takes precedence over a predefined type
        ("uint32_t x", ir.Ref("a", "uint32_t")),
        # names that some tools reserve
        ("int program", INT),
        ("int version", INT),
        ("int namespace", INT),
        ("int pragma", INT),
    ],
)
def test_declarations(declaration: str, expected: ir.Type) -> None:
    definitions = """
        const N = 5; struct s { int a; }; enum e { A }; typedef unsigned hyper uint32_t;
        union u switch (int a) { default: void; }; typedef s t;
    """
    assert load_field_type(declaration, definitions) == expected


@pytest.mark.parametrize(
    "text",
    [
        "typedef struct { int a; } s;",
        "typedef struct s { int a; } s;",
        "struct s { int a; }; typedef struct s s;",
        "typedef struct s s; struct s { int a; };",
        "struct s { void; int a; };",
    ],
)
def test_equivalent_structs(text: str) -> None:
    assert load_text(text).definitions == (ir.Struct("s", (ir.Field("a", INT),)),)


@pytest.mark.parametrize(
    "conflict",
    ["const s_f = 1;", "enum e { s_f };", "struct t { enum { s_f } g; };",
     "union u switch (enum { s_f } g) { case 0: int a; };"],
)  # fmt: skip
def test_generated_name_avoids_conflict(conflict: str) -> None:
    nested = "struct s { struct { int a; } f; };"
    for text in (f"{nested} {conflict}", f"{conflict} {nested}"):
        (outer,) = (part for part in load_text(text).definitions if part.name == "s")
        assert isinstance(outer, ir.Struct)
        assert [field.type for field in outer.fields] == [ir.Ref("a", "s_f_2")]


NAMESPACES = """
namespace one {
    typedef int number;
    struct same { number n; };
    namespace deep::er { struct user { same s; ::one::number n; two::same other; }; }
}
namespace two { struct same { one::same s; const_user c; }; struct const_user { int a<LIMIT>; }; }
namespace one { const LIMIT = 7; struct again { deep::er::user u; }; };
"""


def test_namespaces() -> None:
    module = load_text(NAMESPACES)
    names = [definition.name for definition in module.definitions]
    assert names == [
        "number", "one_same", "user", "two_same", "const_user", "LIMIT", "again",
    ]  # fmt: skip
    user = module.definitions[2]
    assert isinstance(user, ir.Struct)
    assert [field.type for field in user.fields] == [
        ir.Ref("a", "one_same"),
        ir.Ref("a", "number"),
        ir.Ref("a", "two_same"),
    ]


def test_pragmas_are_ignored() -> None:
    assert load_text("pragma header nfs4; pragma big_endian e; enum e { A };").definitions == (
        ir.Enum("e", (ir.EnumMember("A", 0),)),
    )


DEFINITIONS = """
#define ZERO 0
const FIVE = 5;
enum e { RED, GREEN, BLUE = 9 };
typedef e paint; typedef paint again; typedef unsigned int u32; typedef bool flag; typedef int i32;
"""


def union_cases(text: str) -> tuple[list[list[tuple[int, str]]], bool]:
    """Return the cases of each arm, and whether there is a default arm."""
    union = load_definition(DEFINITIONS + text, "u")
    assert isinstance(union, ir.Union)
    arms = [[(case.value, case.spelling) for case in arm.cases] for arm in union.arms]
    return arms, union.default is not None


@pytest.mark.parametrize(
    ("discriminant", "arms", "expected"),
    [
        ("int d", "case 0: void; case 1: int a;", ([[(0, "0")], [(1, "1")]], False)),
        ("int d", "default: void;", ([], True)),
        ("int d", "default: int a; case 3: void;", ([[(3, "3")]], True)),
        ("int d", "case 1: case 2: void;", ([[(1, "1"), (2, "2")]], False)),
        ("int d", "case 1: default: void; case 2: int a;", ([[(2, "2")]], True)),
        ("int d", "case FIVE: void; case -1: void;", ([[(5, "FIVE")], [(-1, "-1")]], False)),
        ("int d", "case 0x10: void; case 'a': void;", ([[(16, "0x10")], [(97, "a")]], False)),
        ("int d", "case ZERO: void; case FIVE + 1: void;",
         ([[(0, "ZERO")], [(6, "FIVE+1")]], False)),
        ("int d", "case RED: void; case 0xFFFFFFFF: void;",
         ([[(0, "RED")], [(-1, "0xFFFFFFFF")]], False)),
        ("i32 d", "case 4: void;", ([[(4, "4")]], False)),
        ("unsigned d", "case -1: void;", ([[(4294967295, "-1")]], False)),
        ("u32 d", "case 4294967295: void;", ([[(4294967295, "4294967295")]], False)),
        ("unsigned hyper d", "case 0x100000000: void;", ([[(2**32, "0x100000000")]], False)),
        ("u_char d", "case 255: void;", ([[(255, "255")]], False)),
        ("e d", "case RED: void; case BLUE: int a;", ([[(0, "RED")], [(9, "BLUE")]], False)),
        ("enum e d", "case 9: void;", ([[(9, "9")]], False)),
        ("again d", "case GREEN: void;", ([[(1, "GREEN")]], False)),
        ("bool d", "case TRUE: int a; case FALSE: void;", ([[(1, "TRUE")], [(0, "FALSE")]], False)),
        ("flag d", "case 1: void;", ([[(1, "1")]], False)),
    ],
)  # fmt: skip
def test_cases(discriminant: str, arms: str, expected: object) -> None:
    assert union_cases(f"union u switch ({discriminant}) {{ {arms} }};") == expected


def signature(text: str) -> tuple[tuple[ir.Parameter, ...], ir.Type]:
    """Return the parameters and the result of a procedure."""
    program = load_definition(
        f"struct s {{ int a; }}; program P {{ version V {{ {text} }} = 1; }} = 1;", "P"
    )
    assert isinstance(program, ir.Program)
    (procedure,) = program.versions[0].procedures
    return procedure.parameters, procedure.result


@pytest.mark.parametrize(
    ("text", "parameters", "result"),
    [
        ("void F(void) = 1;", [], ir.Void()),
        ("void F() = 1;", [], ir.Void()),
        ("void F(void nothing) = 1;", [], ir.Void()),
        ("int F(int) = 1;", [(None, INT)], INT),
        ("int F(int a) = 1;", [("a", INT)], INT),
        ("int F(int a, s, unsigned c) = 1;",
         [("a", INT), (None, ir.Ref("a", "s")), ("c", ir.Integer(32, signed=False))], INT),
        ("struct s F(struct s) = 1;", [(None, ir.Ref("a", "s"))], ir.Ref("a", "s")),
        ("string F(string) = 1;", [(None, ir.String(None))], ir.String(None)),
        ("string<8> F(string name<9>) = 1;", [("name", ir.String(9))], ir.String(8)),
        ("opaque<> F(opaque) = 1;", [(None, ir.Opaque(None))], ir.Opaque(None)),
        ("opaque[4] F(opaque x[5], opaque<6>) = 1;",
         [("x", ir.FixedOpaque(5)), (None, ir.Opaque(6))], ir.FixedOpaque(4)),
        ("s *F(s *, s *b) = 1;",
         [(None, ir.Optional(ir.Ref("a", "s"))), ("b", ir.Optional(ir.Ref("a", "s")))],
         ir.Optional(ir.Ref("a", "s"))),
        ("int<> F(int x<3>, int[2]) = 1;",
         [("x", ir.Array(INT, 3)), (None, ir.FixedArray(INT, 2))], ir.Array(INT, None)),
    ],
)  # fmt: skip
def test_procedures(
    text: str, parameters: list[tuple[str | None, ir.Type]], result: ir.Type
) -> None:
    assert signature(text) == (tuple(ir.Parameter(*parameter) for parameter in parameters), result)


CONSTANTS = """
#define MACRO 0x10
#define SUM (MACRO + 2)
#define TWICE(x) ((x) * 2)
#define QUOTED "text"
const FIVE = 5;
enum e { ZERO, ONE, TEN = 10, ELEVEN, MINUS = -3, ALSO_TEN = TEN, FROM_CONST = FIVE };
program P { version V { void PROC(void) = 77; } = 88; } = 99;
"""


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("0", 0),
        ("42", 42),
        ("-42", -42),
        ("+42", 42),
        ("0x1F", 31),
        ("0X1f", 31),
        ("-0x10", -16),
        ("017", 15),
        ("0xFFF000000000000000000", 0xFFF000000000000000000),
        ("18446744073709551615", 2**64 - 1),
        ("1'000'000", 1_000_000),
        ("0xABCD'EF'01", 0xABCDEF01),
        ("10UL", 10),
        ("0xFFull", 255),
        ("'a'", 97),
        (r"'\n'", 10),
        (r"'\\'", 92),
        ('"a string"', "a string"),
        (r'"say \"hi\"\n"', 'say "hi"\n'),
        ('"what??!"', "what??!"),
        ("FIVE", 5),
        ("LATER", 6),
        ("ELEVEN", 11),
        ("ALSO_TEN", 10),
        ("FROM_CONST", 5),
        ("TRUE", 1),
        ("FALSE", 0),
        ("PROC", 77),
        ("V", 88),
        ("P", 99),
        ("MACRO", 16),
        ("SUM", 18),
        ("TWICE(FIVE)", 10),
        ("QUOTED", "text"),
        ("(1 + 2) * 3", 9),
        ("1 + 2 * 3", 7),
        ("10 - 3 - 2", 5),
        ("1 << 4 | 1", 17),
        ("256 >> 4", 16),
        ("0xFF & ~0xF ^ 1", 0xF1),
        ("-7 / 2", -3),
        ("-7 % 2", -1),
        ("- -7", 7),
        ("~0", -1),
    ],
)
def test_constants(text: str, value: int | str) -> None:
    constant = load_definition(f"{CONSTANTS} const X = {text}; const LATER = FIVE + 1;", "X")
    assert constant == ir.Const("X", value)


def expressions() -> st.SearchStrategy[str]:
    numbers = st.integers(0, 2**40).flatmap(lambda n: st.sampled_from([str(n), hex(n), f"0{n:o}"]))

    def extend(inner: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
        operators = st.sampled_from(["+", "-", "*", "|", "^", "&"])
        shifts = st.builds(
            "( ( {} ) {} {} )".format, inner, st.sampled_from(["<<", ">>"]), st.integers(0, 40)
        )
        parts = st.tuples(inner, operators, inner).map(" ".join)
        return parts | shifts | inner.map("({})".format) | inner.map("- {}".format)

    return st.recursive(numbers, extend, max_leaves=6)


@given(expressions())
def test_expressions_match_python(text: str) -> None:
    # C and Python agree on these expressions, once octal literals have Python's 0o prefix.
    # Division is excluded, because it rounds differently.
    words = [
        f"0o{word[1:]}" if len(word) > 1 and word[0] == "0" and word[1].isdigit() else word
        for word in text.replace("(", "( ").replace(")", " )").split()
    ]
    assert load_definition(f"const X = {text};", "X") == ir.Const("X", eval(" ".join(words)))  # noqa: S307 (drawn above)


def members(text: str) -> list[tuple[str, int]]:
    enum = load_definition(text, "e")
    assert isinstance(enum, ir.Enum)
    return [(member.name, member.value) for member in enum.members]


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("A", [("A", 0)]),
        ("A, B, C", [("A", 0), ("B", 1), ("C", 2)]),
        ("A = 5, B, C = 1, D,", [("A", 5), ("B", 6), ("C", 1), ("D", 2)]),
        ("A = -2, B, C", [("A", -2), ("B", -1), ("C", 0)]),
        ("A = B, B = 3", [("A", 3), ("B", 3)]),
        ("A = 1 << 3, B = A | 1", [("A", 8), ("B", 9)]),
        ("A = 2147483647", [("A", 2147483647)]),
        ("A = -2147483648", [("A", -2147483648)]),
        # values above INT_MAX keep their bit pattern, as in C
        (
            "A = 0x80000000, B = 0xFFFFFFFF, C = 1 << 31",
            [("A", -(2**31)), ("B", -1), ("C", -(2**31))],
        ),
        ("A = other", [("A", 40)]),
    ],
)
def test_enums(body: str, expected: list[tuple[str, int]]) -> None:
    assert members(f"enum e {{ {body} }}; enum f {{ other = 40 }};") == expected


def test_defines_with_value_become_constants() -> None:
    text = """
        #ifndef GUARD_X
        #define GUARD_X
        #define NUMBER 5 /* how many */
        #define SUM NUMBER + LIMIT
        #define NAME "x"
        #define TYPE unsigned int
        #define CALL(x) x
        #define UNKNOWN_SUM (NUMBER + NOWHERE)
        #define GONE 1
        #undef GONE
        const LIMIT = 2;
        #endif
    """
    assert load_text(text).definitions == (
        ir.Const("NUMBER", 5, "how many"),
        ir.Const("SUM", 7),
        ir.Const("NAME", "x"),
        ir.Const("LIMIT", 2),
    )
