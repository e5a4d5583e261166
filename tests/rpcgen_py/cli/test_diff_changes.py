"""The differences that `rpcgen-py diff` reports, compared with real encodings and calls.

For each pair of versions, a test sends values or calls between them. `diff` must report a
difference if, and only if, a value or call is misread or rejected.
"""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

import pytest

from rpcgen_py import Server, connect
from rpcgen_py.cli.comparison import Comparison
from rpcgen_py.compiler.frontend import load
from rpcgen_py.dynamic.names import find_type
from rpcgen_py.runtime.errors import (
    ProcedureUnavailableError,
    ProgramMismatchError,
    ProgramUnavailableError,
    XdrError,
)
from rpcgen_py.runtime.xdr.interpreter.codec import decode, encode

if TYPE_CHECKING:
    from pathlib import Path
    from types import ModuleType

    from rpcgen_py.compiler import ir
    from tests.rpcgen_py.conftest import CompileText


class LoadText(Protocol):
    def __call__(self, text: str, *, open_enums: bool = False) -> ir.Unit: ...


@pytest.fixture
def load_text(tmp_path: Path) -> LoadText:
    """Return a function that compiles its first text as old.x, and its second as new.x."""
    names = iter(["old.x", "new.x"])

    def load_next(text: str, *, open_enums: bool = False) -> ir.Unit:
        path = tmp_path / next(names)
        path.write_text(text)
        return load([path], open_enums=open_enums, c_defines=True)

    return load_next


REJECTED: Final = "rejected"


class Transfer(NamedTuple):
    """A value that one version encodes, and the value that the other version decodes."""

    value: Any
    decoded: Any
    is_compatible: bool


def passes(value: Any, decoded: Any = ...) -> Transfer:
    """Return a correct transfer. `decoded` is the same value in the other type, if that differs."""
    return Transfer(value, value if decoded is ... else decoded, is_compatible=True)


def misread(value: Any, decoded: Any) -> Transfer:
    return Transfer(value, decoded, is_compatible=False)


def rejected(value: Any) -> Transfer:
    return Transfer(value, REJECTED, is_compatible=False)


class TypeCase(NamedTuple):
    """Two versions of the type `t`, and the text of their differences.

    `old_to_new` is a transfer from the old version to the new one, and `new_to_old` the reverse.
    """

    differences: str
    old: str
    new: str
    old_to_new: Transfer
    new_to_old: Transfer


ENUM = "enum t { A = 0, B = 1 };"

PAIR = "struct t { int a; int b; };"

PAIR_VALUE = {"a": 1, "b": 2}

UNION = "union t switch (int kind) { case 0: int a; case 1: string b<>; };"

ONE_ARM_UNION = "union t switch (int kind) { case 0: int a; };"

FIRST_ARM = {"kind": 0, "a": 1}

TYPE_CASES = [
    # ------------------------------------------------------------------ encodings
    TypeCase("t: int became hyper", "typedef int t;", "typedef hyper t;", rejected(1), rejected(1)),
    TypeCase(
        "t: float became int",
        "typedef float t;",
        "typedef int t;",
        misread(1.0, 0x3F800000),
        misread(0x40000000, 2.0),
    ),
    TypeCase(
        "t: int<3> became int[3]",
        "typedef int t<3>;",
        "typedef int t[3];",
        rejected([1]),
        rejected([1, 2, 3]),
    ),
    TypeCase(
        "t: int became unsigned int",
        "typedef int t;",
        "typedef unsigned int t;",
        misread(-1, 0xFFFFFFFF),
        misread(1 << 31, -(1 << 31)),
    ),
    TypeCase(
        "t: int became short", "typedef int t;", "typedef short t;", rejected(1 << 16), passes(-1)
    ),
    TypeCase(
        "t: int became bool", "typedef int t;", "typedef bool t;", rejected(2), passes(True, 1)
    ),
    TypeCase(
        "t.a: int became e",
        "struct t { int a; };",
        "enum e { A = 1 }; struct t { e a; };",
        rejected({"a": 2}),
        passes({"a": 1}),
    ),
    TypeCase(
        "t.kind: int became bool",
        "union t switch (int kind) { case 0: void; default: int a; };",
        "union t switch (bool kind) { case FALSE: void; default: int a; };",
        rejected({"kind": 2, "a": 5}),
        passes({"kind": True, "a": 5}, {"kind": 1, "a": 5}),
    ),
    TypeCase(
        "t: opaque[3] became opaque[4]",
        "typedef opaque t[3];",
        "typedef opaque t[4];",
        misread(b"abc", b"abc\0"),
        misread(b"abcd", b"abc"),
    ),
    TypeCase(
        "t: int[1] became int[2]",
        "typedef int t[1];",
        "typedef int t[2];",
        rejected([1]),
        rejected([1, 2]),
    ),
    TypeCase(
        "t: string<5> became string<3>",
        "typedef string t<5>;",
        "typedef string t<3>;",
        rejected("abcd"),
        passes("abc"),
    ),
    TypeCase(
        "t: int<> became int<2>",
        "typedef int t<>;",
        "typedef int t<2>;",
        rejected([1, 2, 3]),
        passes([1, 2]),
    ),
    TypeCase(
        "t: opaque<3> became opaque<>",
        "typedef opaque t<3>;",
        "typedef opaque t<>;",
        passes(b"abc"),
        rejected(b"abcd"),
    ),
    TypeCase(
        "t: string<3> became string<4>",
        "typedef string t<3>;",
        "typedef string t<4>;",
        passes("abc"),
        rejected("abcd"),
    ),
    # ------------------------------------------------------------------ structs
    TypeCase(
        "t: c added",
        PAIR,
        "struct t { int a; int b; int c; };",
        rejected(PAIR_VALUE),
        rejected({**PAIR_VALUE, "c": 3}),
    ),
    TypeCase(
        "t: a removed", PAIR, "struct t { int b; };", rejected(PAIR_VALUE), rejected({"b": 2})
    ),
    TypeCase(
        "t: order became b, a",
        PAIR,
        "struct t { int b; int a; };",
        misread(PAIR_VALUE, {"b": 1, "a": 2}),
        misread(PAIR_VALUE, {"a": 2, "b": 1}),
    ),
    # ------------------------------------------------------------------ enums
    TypeCase("t.C: value 2 added", ENUM, "enum t { A, B, C };", passes(1), rejected(2)),
    TypeCase("t: B removed", ENUM, "enum t { A };", rejected(1), passes(0)),
    TypeCase("t.B: value 1 became 2", ENUM, "enum t { A = 0, B = 2 };", rejected(1), rejected(2)),
    # ------------------------------------------------------------------ unions
    TypeCase(
        "t: case 2 added",
        UNION,
        "union t switch (int kind) { case 0: int a; case 1: string b<>; case 2: void; };",
        passes(FIRST_ARM),
        rejected({"kind": 2}),
    ),
    TypeCase(
        "t: case 1 removed", UNION, ONE_ARM_UNION, rejected({"kind": 1, "b": ""}), passes(FIRST_ARM)
    ),
    TypeCase(
        "t: default added",
        ONE_ARM_UNION,
        "union t switch (int kind) { case 0: int a; default: void; };",
        passes(FIRST_ARM),
        rejected({"kind": 9}),
    ),
    TypeCase(
        "t: default removed",
        "union t switch (int kind) { case 0: int a; default: void; };",
        ONE_ARM_UNION,
        rejected({"kind": 9}),
        passes(FIRST_ARM),
    ),
    TypeCase(
        "t.case 1: void became int",
        "union t switch (int kind) { case 0: int a; default: void; };",
        "union t switch (int kind) { case 0: int a; case 1: int b; default: void; };",
        rejected({"kind": 1}),
        rejected({"kind": 1, "b": 2}),
    ),
    # ------------------------------------------------------------------ the same bytes
    TypeCase(
        "",
        PAIR,
        "struct t { int a; int c; };",
        passes(PAIR_VALUE, {"a": 1, "c": 2}),
        passes({"a": 1, "c": 2}, PAIR_VALUE),
    ),
    TypeCase("", ENUM, "enum t { A = 0, C = 1 };", passes(1), passes(1)),
    TypeCase(
        "", "typedef opaque t[16];", "typedef quadruple t;", passes(bytes(16)), passes(bytes(16))
    ),
    TypeCase("", "typedef int t<1>;", "typedef int *t;", passes([1], 1), passes(None, [])),
    TypeCase(
        "",
        "union t switch (bool b) { case TRUE: int a; default: void; };",
        "union t switch (bool b) { case TRUE: int a; case FALSE: void; };",
        passes({"b": False}),
        passes({"b": False}),
    ),
    TypeCase(
        "",
        "enum e { A, B }; union t switch (e b) { case A: int a; default: void; };",
        "enum e { A, B }; union t switch (e b) { case A: int a; case B: void; };",
        passes({"b": 1}),
        passes({"b": 1}),
    ),
    TypeCase(
        "",
        "typedef string t<>;",
        "typedef opaque t<>;",
        passes("é", "é".encode()),
        passes(b"a\0\xff", "a\0\udcff"),
    ),
]


def differences(old: ir.Unit, new: ir.Unit) -> list[str]:
    """Return the differences without the name of the directory."""
    return [line.rpartition("/")[2] for line in Comparison(old, new).differences()]


STRUCT_A = "struct a { int x; }; "

EQUAL_STRUCTS = STRUCT_A + "struct c { int x; }; "

DIFFERENT_STRUCTS = STRUCT_A + "struct c { hyper x; }; "


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (STRUCT_A + "struct b { a y; };", "struct c { int x; }; struct b { c y; };", []),
        (
            DIFFERENT_STRUCTS + "struct b { a y; };",
            DIFFERENT_STRUCTS + "struct b { c y; };",
            ["new.x:1:58: b.y.x: int became hyper"],
        ),
        (EQUAL_STRUCTS + "struct b { a y; };", EQUAL_STRUCTS + "struct b { c y; };", []),
        ("typedef int a; struct b { a y; };", "struct b { int y; };", []),
    ],
)
def test_renamed_types_are_compared_by_encoding(
    old: str, new: str, expected: list[str], load_text: LoadText
) -> None:
    assert differences(load_text(old), load_text(new)) == expected


@pytest.mark.parametrize(
    ("procedure", "expected"),
    [
        ("void A(void) = 0;", []),
        (
            "int A(void) = 0;",
            ["old.x:1:29: P.V.A: procedure 0 of version 1 of program 0x20000001 removed"],
        ),
    ],
)
def test_null_procedure_may_be_removed(
    procedure: str, expected: list[str], load_text: LoadText
) -> None:
    text = "program P {{ version V {{ {} void B(int) = 1; }} = 1; }} = 0x20000001;"
    old, new = load_text(text.format(procedure)), load_text(text.format(""))
    assert differences(old, new) == expected


CODES = "const OK = 0; const BUSY = 1;"

ENUM = "enum e {{ {}, {} }};"

SWAPPED = (
    "e.{}: has the value of OK; check that it means the same; "
    "e.{}: has the value of BUSY; check that it means the same"
)

TWO_PROCEDURES = "program P {{ version V {{ void {}(int) = 1; void {}(int) = 2; }} = 1; }} = 1;"

USES_A = STRUCT_A + "program P { version V { void F(a) = 1; } = 1; } = 1;"

TWO_PROGRAMS = """
program P {{ version V {{ void GET(int) = 1; }} = 1; }} = {};
program Q {{ version W {{ void DROP(int) = 1; }} = 1; }} = {};
"""

ARMS = "union t switch (int kind) {{ case {}: int meters; case {}: int feet; }};"


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (CODES, "const OK = 1; const BUSY = 0;", "OK: value 0 became 1; BUSY: value 1 became 0"),
        (CODES, "const FINE = 0; const BUSY = 1; const DENIED = 2;", "OK: removed"),
        (CODES, "const JOB_BUSY = 0; const JOB_OK = 1;", "OK: removed; BUSY: removed"),
        (CODES, "const BUSY = 1;\n%#define OK 0", ""),
        ("%#define FULL 1", "%#define FULL 2", "FULL: value 1 became 2"),
        ("%#define FULL 1", "%#define FULL (2 - 1)", ""),
        ("%#define FULL 1", "", "FULL: removed"),
        (
            TWO_PROGRAMS.format(1, 1),
            TWO_PROGRAMS.format(1, 1).replace("GET(int)", "GET(hyper)"),
            "P.V.GET.argument 1: int became hyper",
        ),
        (
            "%#define FULL (int) 1",
            "%#define FULL (int) 2",
            "FULL: value '(int) 1' became '(int) 2'",
        ),
        (f"{CODES}\n%#define FULL BUSY", f"{CODES}\n%#define FULL OK", "FULL: value 1 became 0"),
        (ENUM.format("OK", "BUSY"), ENUM.format("JOB_OK", "JOB_BUSY"), ""),
        (ENUM.format("OK", "BUSY"), ENUM.format("FINE", "BUSY"), ""),
        (
            ENUM.format("OK", "BUSY"),
            ENUM.format("JOB_BUSY", "JOB_OK"),
            SWAPPED.format("JOB_BUSY", "JOB_OK"),
        ),
        (ENUM.format("OK", "BUSY"), ENUM.format("LATER", "FINE"), SWAPPED.format("LATER", "FINE")),
        (TWO_PROCEDURES.format("GET", "DROP"), TWO_PROCEDURES.format("JOB_GET", "JOB_DROP"), ""),
        (
            TWO_PROCEDURES.format("GET", "DROP"),
            TWO_PROCEDURES.format("JOB_DROP", "JOB_GET"),
            "P.V.GET: number 1 became 2; P.V.DROP: number 2 became 1",
        ),
        (CODES, "const FINE = 2; const BUSY = 1;", "OK: removed"),
        ("const A = 0; const B = 0;", "const C = 0; const D = 1;", "A: removed; B: removed"),
        ("#define OK 0", "#define OK 1", "OK: value 0 became 1"),
        (STRUCT_A + "struct b { a y; };", "struct d { c y; }; struct c { int x; };", ""),
        (STRUCT_A, "struct c { hyper x; };", "a: removed"),
        (EQUAL_STRUCTS, "struct b { int x; }; struct d { hyper x; };", "c: removed"),
        (
            USES_A + "struct c { int x; };",
            USES_A.replace("struct a", "struct b").replace("(a)", "(b)") + "struct d { bool x; };",
            "c: removed",
        ),
        (
            ARMS.format(0, 1),
            ARMS.format(1, 0),
            "t.case 1: feet became meters; t.case 0: meters became feet",
        ),
        (
            TWO_PROGRAMS.format(1, 2),
            TWO_PROGRAMS.format(2, 1),
            (
                "P.V.GET: replaces Q.W.DROP as procedure 1 of version 1 of program 0x2; "
                "Q.W.DROP: replaces P.V.GET as procedure 1 of version 1 of program 0x1"
            ),
        ),
        (
            "program P { version V { void PING(void) = 0; } = 1; } = 1;",
            "program P { version V { void PING(void) = 0; } = 1; } = 2;",
            "P.V.PING: procedure 0 of version 1 of program 0x1 removed",
        ),
    ],
)
def test_names_may_change_but_not_their_meaning(
    old: str, new: str, expected: str, load_text: LoadText
) -> None:
    assert without_positions(differences(load_text(old), load_text(new))) == expected


@pytest.mark.parametrize(
    ("old", "new", "moved"),
    [
        ("GET DROP", "JOB_DROP JOB_GET LIST", "GET DROP"),
        ("GET DROP", "DROP_JOB GET_JOB LIST", "GET DROP"),
        ("GET DROP", "drop get LIST", "GET DROP"),
        ("JOB_GET JOB_DROP PING", "TASK_DROP TASK_GET TASK_PING LIST", "JOB_GET JOB_DROP"),
        ("GET GET_ALL", "JOB_GET_ALL JOB_GET LIST", "GET GET_ALL"),
        ("A_TO_B B_TO_A", "X_B_TO_A X_A_TO_B LIST", "A_TO_B B_TO_A"),
        ("GET", "LIST JOB_GET", "GET"),
        ("GET DROP", "JOB_GET JOB_DROP LIST", ""),
        ("GET DROP", "JOB_GET JOB_DROP QUEUE_GET QUEUE_DROP", ""),
        ("GET", "JOB_GET QUEUE_GET", ""),
        ("JOB_GET JOB_DROP", "JOB_REMOVE JOB_FETCH JOB_LIST", "JOB_REMOVE JOB_FETCH"),
        ("GET DROP", "FETCH DROP LIST", ""),
    ],
)
def test_added_procedure_does_not_hide_a_swap(
    old: str, new: str, moved: str, load_text: LoadText
) -> None:
    def load_names(names: str) -> ir.Unit:
        lines = (f"void {name}(int) = {number};" for number, name in enumerate(names.split(), 1))
        return load_text(program(" ".join(lines)))

    text = without_positions(differences(load_names(old), load_names(new)))
    assert re.findall(r"(\w+): ", text) == moved.split()


def test_removed_type_has_old_position(load_text: LoadText) -> None:
    old, new = load_text("\n\nstruct a { int x; };"), load_text("const C = 1;")
    assert differences(old, new) == ["old.x:3:8: a: removed"]


def ring(size: int) -> str:
    """Return `size` structs, each of which refers to the next, and the last to the first."""
    return "".join(f"struct s{n} {{ s{(n + 1) % size} *x; }};" for n in range(size))


def test_many_recursive_types_take_little_time(load_text: LoadText) -> None:
    # The sizes are coprime, so every struct in one ring is compared with all in the other.
    old = load_text(ring(30) + "struct t { s0 *x; };")
    new = load_text(ring(29) + "struct t { t *x; };")
    start_time = time.monotonic()
    assert differences(old, new) == []
    assert time.monotonic() - start_time < 20


def test_interface_has_no_difference_from_itself(corpus: Path) -> None:
    for file in ("pynfs/nfs4.x", "stellar/Stellar-SCP.x", "goxdr/testxdr.x", "linux/nlm4.x"):
        assert differences(load([corpus / file]), load([corpus / file])) == []


def without_positions(lines: list[str]) -> str:
    return "; ".join(line.partition(": ")[2] for line in lines)


class ProgramCase(NamedTuple):
    """Two versions of a program, the text of their differences, and the result of calling `V.GET`.

    `old_to_new` is the result for an old client and a new server, and `new_to_old` the reverse. The
    result is None if the client lacks this procedure.
    """

    differences: str
    old: str
    new: str
    old_to_new: Any = "GET"
    new_to_old: Any = "GET"


def program(
    procedures: str = "string GET(void) = 1;",
    version: int = 1,
    number: int = 7,
    other_versions: str = "",
) -> str:
    body = f"version V {{ {procedures} }} = {version}; {other_versions}"
    return f"program P {{ {body} }} = {0x20000000 + number};"


TWO_PROCEDURES = "string GET(void) = 1; string PUT(void) = 2;"

VERSION_2 = "version W { string GET(void) = 1; } = 2;"

UNRELATED_PROGRAM = "program Q { version W { void PING(void) = 1; } = 1; } = 0x20000008;"

PROGRAM_CASES = [
    ProgramCase(
        "P.V.GET: procedure 1 of version 1 of program 0x20000007 removed",
        program(),
        UNRELATED_PROGRAM,
        ProgramUnavailableError,
        None,
    ),
    ProgramCase(
        "P.V.GET: procedure 1 of version 1 of program 0x20000007 removed",
        program(),
        program(number=9),
        ProgramUnavailableError,
        ProgramUnavailableError,
    ),
    ProgramCase(
        "P.V.GET: procedure 1 of version 1 of program 0x20000007 removed",
        program(other_versions=VERSION_2),
        f"program P {{ {VERSION_2} }} = 0x20000007;",
        ProgramMismatchError,
        None,
    ),
    ProgramCase(
        "P.V.GET: procedure 1 of version 1 of program 0x20000007 removed",
        program(),
        program(version=3),
        ProgramMismatchError,
        ProgramMismatchError,
    ),
    ProgramCase(
        "P.V.GET: procedure 1 of version 1 of program 0x20000007 removed",
        program(TWO_PROCEDURES),
        program("string PUT(void) = 2;"),
        ProcedureUnavailableError,
        None,
    ),
    ProgramCase(
        "P.V.GET: number 1 became 3",
        program(),
        program("string GET(void) = 3;"),
        ProcedureUnavailableError,
        ProcedureUnavailableError,
    ),
    ProgramCase(
        "P.V.GET: number 1 became 2; P.V.PUT: number 2 became 1",
        program(TWO_PROCEDURES),
        program("string GET(void) = 2; string PUT(void) = 1;"),
        "PUT",
        "PUT",
    ),
    ProgramCase("", program(), program() + UNRELATED_PROGRAM),
    ProgramCase("", program(), program(other_versions=VERSION_2)),
    ProgramCase("", program(), program(TWO_PROCEDURES)),
    ProgramCase("", program(), program().replace("program P", "program NEW")),
]


def call_get(client: ModuleType, server: ModuleType) -> Any:
    """Call `V.GET`. Return the name of the procedure that it reaches, or the type of the error."""
    methods = {name: lambda _self, _context, name=name: name for name in ("GET", "PUT", "PING")}
    with Server() as rpc_server:
        for name in ("VServer", "WServer"):
            if hasattr(server, name):
                base = getattr(server, name)
                handlers = {key: value for key, value in methods.items() if hasattr(base, key)}
                rpc_server.add(type("Service", (base,), handlers)())
        address = rpc_server.listen("tcp://127.0.0.1:0")
        rpc_server.start()
        with client.VClient(connect(str(address))) as rpc_client:
            try:
                return rpc_client.GET()
            except (
                ProgramUnavailableError,
                ProgramMismatchError,
                ProcedureUnavailableError,
            ) as error:
                return type(error)


@pytest.mark.parametrize("case", PROGRAM_CASES, ids=lambda case: f"{case.old} {case.new}")
def test_calls_fail_if_programs_differ(
    case: ProgramCase, load_text: LoadText, compile_text: CompileText
) -> None:
    old, new = compile_text(case.old), compile_text(case.new)
    assert call_get(old, new) == case.old_to_new
    if case.new_to_old is not None:
        assert call_get(new, old) == case.new_to_old
    lines = differences(load_text(case.old), load_text(case.new))
    assert without_positions(lines) == case.differences
    assert bool(lines) is (case.old_to_new != "GET" or case.new_to_old not in {"GET", None})


def transfer(
    sender: ir.Unit, sent_type: ir.Ref, value: Any, receiver: ir.Unit, received_type: ir.Ref
) -> Any:
    """Encode a value with one version of its type, and decode it with another."""
    data = encode(sender, sent_type, value)
    try:
        return decode(receiver, received_type, data)
    except XdrError:
        return REJECTED


@pytest.mark.parametrize("case", TYPE_CASES, ids=lambda case: f"{case.old} {case.new}")
def test_values_are_misread_if_types_differ(case: TypeCase, load_text: LoadText) -> None:
    old, new = load_text(case.old), load_text(case.new)
    old_type, new_type = find_type(old, "t"), find_type(new, "t")
    assert transfer(old, old_type, case.old_to_new.value, new, new_type) == case.old_to_new.decoded
    assert transfer(new, new_type, case.new_to_old.value, old, old_type) == case.new_to_old.decoded
    lines = differences(old, new)
    assert without_positions(lines) == case.differences
    is_compatible = case.old_to_new.is_compatible and case.new_to_old.is_compatible
    assert is_compatible == (not lines)
