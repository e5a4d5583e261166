"""Constants and numeric types that are defined only in C, in headers or in `%` lines."""

import re
import shutil
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path

import pytest

import rpcgen_py
from rpcgen_py.cli.main import main
from rpcgen_py.compiler import ir
from rpcgen_py.compiler.diagnostics import CompileError
from rpcgen_py.compiler.frontend import load
from tests.rpcgen_py.compiler.compiling import PAGE, covers_mapping_rows, load_files

pytestmark = pytest.mark.core

SYSTEM = Path("/usr/include")
TIRPC = SYSTEM / "tirpc"

LIBVIRT = ("libvirt/libvirt.h", "libvirt/libvirt-qemu.h", "libvirt/virterror.h")

HEADER = """
#include <stddef.h>
#include "more.h"
#ifndef __STDC__
# error "not a C compiler"
#endif
#if defined(WITH_MORE) && WITH_MORE > 1
# define LIMIT 99
#else
# define LIMIT (MORE * 2 /* each */ + 4)
#endif
#define FLAG(n) (1U << (n))
#define TOP_BIT FLAG(31)
#define MINUS_ONE ~0
#define WIDE 0xFFFFFFFFFFULL
#define NEGATIVE_DIVISION (-7 / 2 * 10 + -7 % 2)
#if defined(__LP64__) && defined(__x86_64__) && defined(__linux__)
# define LONG_BITS 64
#else
# define LONG_BITS 32
#endif
#define TEXT "text"
#define LETTER 'a'
#define ALL_BITS ~0U
#define CAST ((unsigned char) 0x1FF)
#define SIZE sizeof(long)
#define WORDS (4 * sizeof(uint32_t) + sizeof(unsigned short))
#define ROUNDED (((33 + sizeof(unsigned) - 1) & ~(sizeof(int) - 1)) / sizeof(short int))
#define HALF (~0U / 2)
#define TOO_FAR (1 << 32)
#define SIGN (1 << 31)
#define CHOICE (MORE > 10 ? 1 : 2)
#define UNKNOWN_CALL some_function(3)
#define ITSELF (ITSELF + 1)
typedef struct opaque_thing *thing;
enum color { RED, GREEN = 5, BLUE, LAST = FLAG(3) | 1, AFTER, };
typedef enum __attribute__((packed)) { EIGHT = 010, NINE } letters;
static inline enum color mix(enum color one, enum color other) { return one | other; }
extern int frobnicate(thing it, enum color in);
"""

MORE = "#define MORE 20\nenum { IN_MORE = MORE + 1 };\n"

VALUES = {
    "MORE": 20,
    "LIMIT": 44,
    "TOP_BIT": 1 << 31,
    "MINUS_ONE": -1,
    "WIDE": 0xFFFFFFFFFF,
    "NEGATIVE_DIVISION": -31,
    "LONG_BITS": 64,
    "WORDS": 18,
    "ROUNDED": 18,
    "ALL_BITS": 0xFFFFFFFF,
    "HALF": 0x7FFFFFFF,
    "SIGN": -(1 << 31),
    "RED": 0,
    "BLUE": 6,
    "LAST": 9,
    "AFTER": 10,
    "NINE": 9,
    "IN_MORE": 21,
}


def constants(unit: ir.Unit) -> dict[str, int | str]:
    """Return the constants of module `a`, keyed by name without the `X_` prefix."""
    return {
        definition.name.removeprefix("X_"): definition.value
        for definition in unit.modules["a"].definitions
        if isinstance(definition, ir.Const)
    }


def source_with_constants(names: Iterable[str], *includes: str) -> str:
    """Return a `.x` file that defines `X_name` for each C constant `name`."""
    return "\n".join([*includes, *(f"const X_{name} = {name};" for name in names)])


@covers_mapping_rows(
    "a constant that only a C header defines",
    "`#define NAME expression` with an integer value",
    "a member of an `enum`, with or without a value",
    "`sizeof` of `int`, `uint32_t` and the like",
    "`#if`, `#include`, macros with arguments",
)
@pytest.mark.parametrize("include", ['%#include "sub/c.h"', "%#include <c.h>"])
def test_headers_define_constants(include: str) -> None:
    files = {"a.x": source_with_constants(VALUES, include), "sub/c.h": HEADER, "sub/more.h": MORE}
    assert constants(load_files(files, ["a.x"], include_dirs=["sub"])) == VALUES


def test_constants_match_gcc(tmp_path: Path) -> None:
    (tmp_path / "more.h").write_text(MORE)
    (tmp_path / "c.h").write_text(f"#include <stdint.h>\n{HEADER}")
    assert values_from_gcc(VALUES, ['"c.h"'], tmp_path) == VALUES


def test_c_type_is_defined_only_for_python(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (example,) = re.findall(r"^```c\n(#ifdef .*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    file = tmp_path / "event.x"
    file.write_text(example)
    assert main(["check", "-D", "PYTHON", str(file)]) == 0
    assert main(["check", str(file)]) != 0
    assert "undefined type 'timeval'" in capsys.readouterr().err


@covers_mapping_rows("casts, `?:`, anything else")
@pytest.mark.parametrize(
    "name",
    [
        "TEXT",
        "LETTER",
        "TOO_FAR",
        "CAST",
        "SIZE",
        "CHOICE",
        "UNKNOWN_CALL",
        "ITSELF",
        "color",
    ],
)
def test_constant_without_value_is_rejected(name: str) -> None:
    source = f'%#include "c.h"\n%#include <gone/away.h>\ntypedef int t[{name}];'
    with pytest.raises(CompileError) as error:
        load_files({"a.x": source, "c.h": HEADER, "more.h": MORE}, ["a.x"])
    (diagnostic,) = error.value.diagnostics
    assert diagnostic.message == (
        f"undefined constant '{name}': no number in c.h; gone/away.h not found: name the directory "
        f"with -I DIR, or define it, or if only a C header defines it, set its value with -D "
        f"{name}=VALUE"
    )


def test_integers_wrap_as_in_c() -> None:
    values = {
        "-1 / sizeof(int)": (1 << 62) - 1,
        "0xFF & ~0U >> 28": 15,
        "0xFFFFFFFF & ~0U / 2": 0x7FFFFFFF,
        "(0U - 1) / 2": 0x7FFFFFFF,
        "0xFFFFFFFF + 2": 1,
        "4294967295 + 2": (1 << 32) + 1,
        "(1 << 31) >> 28": -8,
        "1L + (0U - 1)": 1 << 32,
    }
    header = "".join(f"#define N{i} ({text})\n" for i, text in enumerate(values))
    expected = {f"N{i}": value for i, value in enumerate(values.values())}
    files = {"a.x": source_with_constants(expected, '%#include "c.h"'), "c.h": header}
    assert constants(load_files(files, ["a.x"])) == expected


AFTER_MISSING_HEADER = """
#ifndef _C_H
#define _C_H 1
#define PLAIN 1
#define REPLACED 1
#if WORD == 64
# define BITS 64
# undef REPLACED
# define REPLACED 2
enum { INSIDE };
#else
# define BITS 32
#endif
#define BYTES (BITS / 8)
#ifndef DEFAULT
# define DEFAULT 1
#endif
#ifndef __cplusplus
enum { FIRST = 2,
# ifdef MORE
    MIDDLE,
# endif
    LAST };
#endif
enum { START,
#include "members.h"
    END };
enum { BEFORE, MEMBERS(x) BEHIND, COUNT };
#endif
"""


@covers_mapping_rows("a value that a missing header could change")
def test_value_that_depends_on_missing_header_is_rejected() -> None:
    files = {"outer.h": '#include <bits/word.h>\n#include "c.h"', "c.h": AFTER_MISSING_HEADER}
    lines = ['%#include "outer.h"', "%#if WORD\n%#define OWN 1\n%#else\n%#define OWN 2\n%#endif"]
    files["a.x"] = source_with_constants(["PLAIN", "FIRST"], *lines)
    assert constants(load_files(files, ["a.x"])) == {"PLAIN": 1, "FIRST": 2}
    names = ["BITS", "BYTES", "REPLACED", "INSIDE", "DEFAULT", "LAST", "END", "COUNT", "OWN"]
    files["a.x"] = source_with_constants(names, *lines)
    with pytest.raises(CompileError) as error:
        load_files(files, ["a.x"])
    assert re.findall(r"constant '(\w+)'.*; bits/word\.h .*not found", str(error.value)) == names


@pytest.mark.parametrize(
    "start",
    [
        "#ifndef C_INCLUDED\n#define C_INCLUDED 1",
        "#ifndef _c_h\n#define _c_h 1",
        "#ifndef C_H\n#define C_H C_H",
        "#if defined(linux) || defined(__FreeBSD__)",
        "#if defined(_LP64) && !defined(_MSC_VER)",
    ],
)
def test_guard_and_platform_do_not_depend_on_missing_header(start: str) -> None:
    source = source_with_constants(["A"], "%#include <stdio.h>", '%#include "c.h"')
    files = {"a.x": source, "c.h": f"{start}\n#define A 32\n#endif\n"}
    assert constants(load_files(files, ["a.x"])) == {"A": 32}


@pytest.mark.parametrize(
    "start",
    [
        "#if __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__",
        "#if __LONG_MAX__ > 0x7fffffff",
        "#ifdef __SIZEOF_POINTER__",
        "#if __has_include(<a.h>)",
        "#if VERSION_AT_LEAST(2)",
        "#include_next <c.h>\n#ifdef LARGE",
    ],
)
def test_value_that_depends_on_compiler_is_rejected(start: str) -> None:
    header = f"{start}\n#define A 1\n#else\n#define A 2\n#endif\n"
    with pytest.raises(CompileError, match=r"constant 'A': no number in c\.h"):
        load_files({"a.x": '%#include "c.h"\ntypedef int t[A];', "c.h": header}, ["a.x"])


def test_percent_lines_keep_their_order() -> None:
    source = source_with_constants(["LIMIT"], "%#define WITH_MORE 2", '%#include "c.h"')
    files = {"a.x": source, "c.h": HEADER, "more.h": MORE}
    assert constants(load_files(files, ["a.x"])) == {"LIMIT": 99}


@pytest.mark.parametrize(
    "header",
    [
        "enum { A = " + "(" * 5000 + "1" + ")" * 5000 + " };",
        "enum { A = " + "1 + " * 5000 + "1 };",
        "enum { A = " + "9" * 5000 + " };",
        "enum { A = 1 / 0, B = 1 << 99, C",
        '#include "c.h"\n',
        "#if\n#else x\n#endif\n#endif\n} ) enum enum { , = 3, } \x00 \xff",
    ],
)
def test_invalid_headers_are_skipped(header: str) -> None:
    files = {"a.x": '%#include "c.h"\ntypedef int t[A];', "c.h": header}
    with pytest.raises(CompileError, match=r"constant 'A': no number in c\.h; define it"):
        load_files(files, ["a.x"])


def values_from_gcc(
    names: Iterable[str], headers: Iterable[str], directory: Path
) -> Mapping[str, int]:
    """Return the values of C constants, as printed by a C program."""
    if shutil.which("gcc") is None:
        pytest.skip("needs gcc")
    lines = [
        "#include <stdio.h>",
        *(f"#include {header}" for header in headers),
        "int main(void) {",
        *(f'printf("%s %lld\\n", "{name}", (long long) ({name}));' for name in names),
        "}",
    ]
    (directory / "print.c").write_text("\n".join(lines))
    subprocess.run(["gcc", "-w", "-I", TIRPC, "-o", "print", "print.c"], cwd=directory, check=True)
    output = subprocess.run(
        [directory / "print"], capture_output=True, text=True, check=True, timeout=30
    ).stdout
    return {name: int(value) for name, value in map(str.split, output.splitlines())}


def libvirt_names(directory: Path) -> list[str]:
    """Return the enum members and constants that gcc's preprocessor finds in libvirt's headers."""
    (directory / "all.c").write_text("".join(f"#include <{header}>\n" for header in LIBVIRT))
    text, macros = (
        subprocess.run(
            ["gcc", "-E", *options, "all.c"],
            cwd=directory,
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for options in (["-P"], ["-dM"])
    )
    bodies = re.findall(r"\benum\b[^;{}]*\{([^}]*)\}", text)
    members = [name for body in bodies for name in re.findall(r"(?:^|,)\s*(VIR_\w+)", body)]
    return members + re.findall(r"^#define (VIR_\w+) [(\d]", macros, re.MULTILINE)


@pytest.mark.deep
def test_libvirt_constants_match_gcc(tmp_path: Path) -> None:
    if not (SYSTEM / LIBVIRT[0]).exists():
        pytest.skip("needs libvirt-dev")
    names = libvirt_names(tmp_path)
    assert len(names) > 900
    includes = [f"%#include <{header}>" for header in LIBVIRT]
    (tmp_path / "a.x").write_text(source_with_constants(names, *includes))
    values = constants(load([tmp_path / "a.x"], include_dirs=[SYSTEM]))
    assert values == values_from_gcc(names, [f"<{header}>" for header in LIBVIRT], tmp_path)


@pytest.mark.deep
def test_system_constants_match_gcc(tmp_path: Path) -> None:
    headers = ["sys/param.h", "netinet/in.h", "limits.h", "stdint.h", "errno.h", "fcntl.h"]
    names = ["MAXPATHLEN", "MAXHOSTNAMELEN", "SOCK_DGRAM", "IPPROTO_UDP", "LONG_MAX", "INTPTR_MAX"]
    names += ["ESTALE", "O_CREAT", "BYTE_ORDER"]
    includes = [f"%#include <{header}>" for header in headers]
    (tmp_path / "a.x").write_text(source_with_constants(names, *includes))
    values = constants(load([tmp_path / "a.x"], include_dirs=[SYSTEM]))
    assert values == values_from_gcc(names, [f"<{header}>" for header in headers], tmp_path)


@pytest.mark.deep
def test_documented_example_compiles(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if not (SYSTEM / LIBVIRT[0]).exists():
        pytest.skip("needs libvirt-dev")
    section = PAGE.read_text().partition("## C headers")[2].partition("\n### ")[0]
    source, command = re.findall(r"```(?:c|console)\n(.*?)```", section, re.DOTALL)
    monkeypatch.chdir(tmp_path)
    Path("remote.x").write_text(source)
    _prompt, _program, *arguments = command.split()
    assert main(arguments) == 0
    # The value of VIR_UUID_BUFLEN is 16.
    assert "FixedOpaque(16)" in Path("remote.py").read_text()


def load_field_type(line: str, definitions: str = "") -> ir.Type:
    """Return the resolved type of a field declared as `c_type`, which `line` defines."""
    unit = load_files({"a.x": f"{line}\n{definitions}\nstruct s {{ c_type field; }};\n"})
    struct = unit.lookup(ir.Ref("a", "s"))
    assert isinstance(struct, ir.Struct)
    return struct.fields[0].type


def test_typedef_that_c_skips_is_not_used() -> None:
    source = "%#if {}\n%typedef long long wide;\n%#endif\nstruct s {{ wide w; }};"
    load_files({"a.x": source.format(1)}, ["a.x"])
    with pytest.raises(CompileError, match="'wide'"):
        load_files({"a.x": source.format(0)}, ["a.x"])


@covers_mapping_rows("a type that only a `%typedef` or `%#define` names")
@pytest.mark.parametrize(
    ("line", "type_"),
    [
        ("%#define c_type unsigned long long", ir.Integer(64, signed=False)),
        ("%#define c_type long long int /* 64 bits */", ir.Integer(64, signed=True)),
        ("%#define c_type unsigned", ir.Integer(32, signed=False)),
        ("%typedef unsigned long c_type;", ir.Integer(32, signed=False)),
        ("% typedef short int c_type ; // 16 bits", ir.Integer(16, signed=True)),
        ("%typedef unsigned char c_type;", ir.Integer(8, signed=False)),
        ("%typedef double c_type;", ir.Float(64)),
        ("%#define c_type float", ir.Float(32)),
        ("%typedef uint64_t c_type;", ir.Integer(64, signed=False)),
        ("%#define c_type u_int", ir.Integer(32, signed=False)),
        ("%typedef bool_t c_type;", ir.Bool()),
        ("%#define other u_quad_t\n%typedef other c_type;", ir.Integer(64, signed=False)),
        ("%typedef struct point c_type;\nstruct point { int x; };", ir.Ref("a", "point")),
    ],
)
def test_percent_type_has_lowest_priority(line: str, type_: ir.Type) -> None:
    assert load_field_type(line) == type_
    assert load_field_type(line, "typedef hyper c_type;") == ir.Ref("a", "c_type")


@pytest.mark.parametrize(
    "line",
    [
        "%typedef struct x c_type;",
        "%typedef char *c_type;",
        "%typedef int c_type[4];",
        "%#define c_type",
        "%#define c_type 4",
        "%#define c_type(x) int",
        "%typedef void c_type;",
        "%typedef time_t c_type;",
        "%#define c_type other\n%typedef c_type other;",
    ],
)
def test_other_c_types_are_undefined(line: str) -> None:
    with pytest.raises(CompileError, match="'c_type'"):
        load_field_type(line)


@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("check {}", 0),
        ("describe {} s", 0),
        ("compile {} -o -", 0),
        ("call localhost:1 {} F 3", 3),
    ],
)
def test_every_command_accepts_type_definition(
    command: str, code: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "a.x"
    file.write_text(
        "struct s { uint_t x; };\nprogram P { version V { s F(uint_t) = 1; } = 1; } = 0x20000001;\n"
    )
    arguments = command.format(file).split()
    assert main(arguments) not in {0, 3}  # 3: the file is valid, but no server is listening
    assert "with -D uint_t=int" in "".join(capsys.readouterr())
    assert main([*arguments, "-D", "uint_t=u_int"]) == code


def test_error_names_file_that_defines_type(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, types = tmp_path / "a.x", tmp_path / "Job-Types.x"
    file.write_text("struct s { job x; };\n")
    types.write_text("struct job { int n; };\n")
    (tmp_path / "A.b.x").write_text("struct other { job x; };\n")
    assert main(["check", str(file)]) == 1
    message = capsys.readouterr().err
    assert "undefined type 'job': Job-Types.x defines it; " in message
    assert "or compile both files in one command" in message
    assert main(["check", str(file), str(types)]) == 0
    (line,) = re.findall(r"add the line '(.*?)'", message)
    file.write_text(f"{line}\n{file.read_text()}")
    assert main(["describe", str(file), "s"]) == 0
    assert rpcgen_py.load(file).job(1).to_xdr() == b"\0\0\0\1"


SIZES = """
enum color { RED, BLUE };
const THREE = 3;
struct small { char c; };
struct mixed { char c; hyper h; short s; opaque o[5]; bool b; };
struct nested { small a[THREE]; mixed m; double d; color c; float f; };
union choice switch (int k) { case 1: mixed m; case 2: opaque o[27]; default: void; };
typedef opaque id[9];
typedef id ids[2];
struct all { choice c; ids i; unsigned short s; u_quad_t q; };
%typedef uint32_t number;
"""


EXPRESSIONS = {
    "sizeof(struct small)": 1,
    "sizeof(mixed)": 32,
    "sizeof( struct nested )": 56,
    "sizeof(choice)": 40,
    "sizeof (ids)": 18,
    "sizeof(all)": 72,
    "sizeof(enum color)": 4,
    "sizeof(unsigned long long)": 8,
    "sizeof(number)": 4,
    "(3 + sizeof(int64_t) / 4 * sizeof(u_short))": 7,
}


@covers_mapping_rows("`%#define NAME expression`, also with `sizeof`")
def test_sizeof_matches_gcc(tmp_path: Path) -> None:
    defines = "".join(f"%#define N{n} {text}\n" for n, text in enumerate(EXPRESSIONS))
    fields = " ".join(f"opaque f{n}[N{n}];" for n in range(len(EXPRESSIONS)))
    source = f"{SIZES}{defines}struct s {{ {fields} }};\n"
    struct = load_files({"a.x": source}).lookup(ir.Ref("a", "s"))
    assert isinstance(struct, ir.Struct)
    assert [field.type for field in struct.fields] == [*map(ir.FixedOpaque, EXPRESSIONS.values())]
    if shutil.which("rpcgen") is None or not TIRPC.exists():
        pytest.skip("needs rpcgen and libtirpc-dev")
    (tmp_path / "a.x").write_text(source)
    subprocess.run(["rpcgen", "-h", "-o", "a.h", "a.x"], cwd=tmp_path, check=True)
    values = {f"N{n}": value for n, value in enumerate(EXPRESSIONS.values())}
    assert values_from_gcc(values, ['"a.h"'], tmp_path) == values


@pytest.mark.parametrize(
    "type_", ["u_long", "struct list", "text", "long", "struct it", "nowhere", "struct timeval"]
)
def test_machine_dependent_size_can_be_set(type_: str) -> None:
    source = f"""
    struct list {{ int x; list *next; }};
    struct text {{ string x<>; }};
    %#define LENGTH (sizeof({type_}) / 2)
    struct it {{ opaque x[LENGTH]; }};
    """
    with pytest.raises(CompileError, match=r"is unknown: .*; set it with -D LENGTH=VALUE"):
        load_files({"a.x": source})
    unit = load_files({"a.x": source}, defines={"LENGTH": "4"})
    assert unit.lookup(ir.Ref("a", "it")) == ir.Struct("it", (ir.Field("x", ir.FixedOpaque(4)),))


IN_PERCENT_LINES = """
%#define KIB(n) ((n) * 1024)
%#define MACRO KIB(4)
%enum { MEMBER = 7, NEXT };
%#if defined(__LP64__)
%#define WORD 8
%#else
%#define WORD 4
%#endif
%#ifndef GUARDED
%#define GUARDED 9
%#endif
"""


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("MACRO", 4096),
        ("NEXT", 8),
        ("WORD", 8),
        ("GUARDED", 9),
    ],
)
def test_percent_lines_are_preprocessed(name: str, value: int) -> None:
    unit = load_files({"a.x": f"{IN_PERCENT_LINES}typedef opaque t[{name}];"})
    assert unit.lookup(ir.Ref("a", "t")) == ir.Typedef("t", ir.FixedOpaque(value))
