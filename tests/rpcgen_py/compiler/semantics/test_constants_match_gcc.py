"""A constant from `%` lines or headers has the value that gcc gives it, or using it is an error."""

import platform
import random
import re
import shutil
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path

import pytest

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.diagnostics import CompileError
from rpcgen_py.compiler.frontend import load
from tests.rpcgen_py.compiler.compiling import load_files

TIRPC = Path("/usr/include/tirpc")

pytestmark = pytest.mark.skipif(
    not (shutil.which("gcc") and shutil.which("rpcgen") and TIRPC.exists()),
    reason="needs rpcgen and libtirpc-dev",
)

OWN = '%#include "own.h"'
CHOICE = "#define N 32\n#else\n#define N 8\n#endif"
DEFAULT = "#ifndef N\n#define N 8\n#endif"


def percent(code: str) -> str:
    return re.sub("(?m)^", "%", code)


def write(directory: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(f"{text}\n")


def our_values(directory: Path, names: Iterable[str]) -> dict[str, int | str]:
    """Return the values of those names that a.x can use without an error."""
    source, path, names = (directory / "a.x").read_text(), directory / "ours/a.x", list(names)
    path.parent.mkdir()
    while True:
        path.write_text(source + "".join(f"const OUR_{name} = {name};\n" for name in names))
        try:
            definitions = load([path], include_dirs=[directory]).modules["a"].definitions
        except CompileError as error:
            rejected = re.findall(r"const OUR_(\w+)", str(error))
            if not rejected:
                return {}
            names = [name for name in names if name not in rejected]
        else:
            return {
                constant.name.removeprefix("OUR_"): constant.value
                for constant in definitions
                if isinstance(constant, ir.Const) and constant.name.startswith("OUR_")
            }


def run_rpcgen(directory: Path) -> None:
    for source in directory.glob("[ab].x"):
        for option, output in (("-h", f"{source.stem}.h"), ("-c", f"{source.stem}_xdr.c")):
            subprocess.run(["rpcgen", option, "-o", output, source.name], cwd=directory, check=True)


def assert_gcc_agrees(directory: Path, values: Mapping[str, int | str]) -> None:
    """Compare values with those in rpcgen's codecs. Only gcc finds the headers in `hidden`."""
    run_rpcgen(directory)
    checks = (
        f'_Static_assert(({name}) + 0ULL == {int(value) % 2**64}ULL, "{name} is not {value}");'
        for name, value in values.items()
    )
    write(directory, {"check.c": "\n".join(['#include "a_xdr.c"', *checks])})
    words = ["gcc", "-w", "-fsyntax-only", "-Ihidden", f"-I{TIRPC}", "check.c"]
    result = subprocess.run(words, cwd=directory, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")


@pytest.mark.parametrize(
    ("source", "header", "value"),
    [
        (percent(DEFAULT), "", 8),
        (percent(f'#include "own.h"\n{DEFAULT}'), "#define N 32", 32),
        (percent(f'#include "config.h"\n{DEFAULT}'), "", None),
        ('%#define N 8\n%#include "own.h"', "#undef N\n#define N 32", 32),
        ("%#define N 8\n%#undef N", "", None),
        ("const N = 8;\n%#undef N\n%#define N 32", "", None),
        (f"{OWN}\nconst N = NAME_MAX;", "#undef NAME_MAX\n#define NAME_MAX 32", 32),
        ("%#if 0\n%#define N 8\n%#endif", "", None),
        ("%#define N 8\n%#undef N\n%#define N (char) 288", "", None),
        ("%#define SUM 1 + 2\n%#define N SUM * 2", "", 5),
        ("const TWO = 2;\n%#define SUM 1 + TWO\n%#define N SUM * 2", "", 5),
        ("const TWO = 2;\n%#define N (~0U >> 30) * TWO", "", 6),
        (f"const TWO = 2;\n%#if TWO > 1\n{percent(CHOICE)}", "", None),
        (OWN, f"#ifdef __GNUC__\n{CHOICE}", 32),
        (OWN, f"#if __GNUC__ >= 4\n{CHOICE}", None),
        (OWN, f"#if defined __GNUC__ || __GNUC__ >= 4\n{CHOICE}", 32),
        ("#define SUM 1 + 2\n%#define N SUM * 2", "", 5),
        (OWN, f"#define EITHER 0 || __PIC__\n#if 0 && EITHER\n{CHOICE}", None),
        (f"%#if BYTE_ORDER == BIG_ENDIAN\n{percent(CHOICE)}", "", None),
        (percent("#ifndef NGROUPS\n#define NGROUPS 8\n#endif\n#define N NGROUPS"), "", None),
        (f'%#include "b.h"\n%#ifdef LARGE\n{percent(CHOICE)}', "", 32),
        (f'#include "b.x"\n%#ifdef LARGE\n{percent(CHOICE)}', "", 32),
        ("%#define N 32\n#ifdef RPC_SVC\n%#undef N\n%#define N 8\n#endif", "", 32),
        ("#ifdef __GNUC__\nconst N = 32;\n#else\nconst N = 8;\n#endif", "", 32),
        ("#if __linux__\nconst N = 32;\n#else\nconst N = 8;\n#endif", "", 32),
        ("#if __GNUC__ >= 4\nconst N = 32;\n#else\nconst N = 8;\n#endif", "", None),
        (percent(f"#include <stdio.h>\n{DEFAULT}"), "", 8),
        (percent(f"#include <math.h>\n{DEFAULT}"), "", None),
        (percent(f"#ifdef _A_H_RPCGEN\n{CHOICE}"), "", 32),
        (percent(f'#include "b.h"\n#ifdef _B_H_RPCGEN\n{CHOICE}'), "", None),
        (percent(f"#if 0\n#elifdef TRUE\n{CHOICE}"), "", None),
        (percent(f"#if 0\n#elifndef SMALL\n{CHOICE}"), "", None),
        (percent(f"#if 0\n#elifdef LARGE\n{CHOICE}"), "", 8),
        ("#if 0\n#elifndef SMALL\nconst N = 32;\n#else\nconst N = 8;\n#endif", "", None),
        ("#if -7 % 2 == -1\nconst N = 32;\n#else\nconst N = 8;\n#endif", "", 32),
        (percent(f"#if 1 / 0\n{CHOICE}"), "", None),
        (percent(f"#if 1 << 9999999999\n{CHOICE}"), "", None),
        (percent(f"#if 'ab' == 24930\n{CHOICE}"), "", None),
        ("enum e { N = 8 };\n%#define N N", "", 8),
        ("const N = 8;\n%#define N 8", "", 8),
        (f"const N = 32;\n{percent(DEFAULT)}", "", 32),
        (f"const N = 32;\n{OWN}", DEFAULT, 32),
        ("const N = 32;\n%#ifdef _KERNEL\n%#define N 8\n%#endif", "", 32),
        (f"{OWN}\nconst N = 32;", "#ifndef OWN_H\n#define OWN_H\n#define N 8\n#endif", 32),
        (f"const N = 8;\n{OWN}", "#define N 8", 8),
        (f"const N = 8;\n{OWN}", "#undef N\n#define N 32", None),
        ("const N = 8;\n%#ifdef N\n%#undef N\n%#define N 32\n%#endif", "", None),
        ("const N = 8;\n%#define N (char) 288", "", None),
        (
            OWN,
            '#include "config.h"\n#ifndef MAX_H\n#define MAX_H 1\n#endif\n#define N MAX_H',
            None,
        ),
        (
            OWN,
            '#include "config.h"\n#ifndef HAVE_N\n#define HAVE_N\n#define N 8\n#endif',
            None,
        ),
    ],
)
def test_constant_has_value_of_gcc_or_none(
    tmp_path: Path, source: str, header: str, value: int | None
) -> None:
    write(tmp_path, {"a.x": source, "b.x": "%#define LARGE", "own.h": header})
    values = our_values(tmp_path, ["N"])
    assert values.get("N") == value
    if values:
        assert_gcc_agrees(tmp_path, values)


USE = "typedef opaque id[N];"
REDEFINE = "%#undef N\n%#define N 32"

PRINT_SIZES = """\
#include "a_xdr.c"
int main(void) {
    static id value[10];
    printf("%zu %lu", sizeof(id), xdr_sizeof((xdrproc_t) xdr_id, value));
}"""


def sizes_in_c(directory: Path) -> list[int]:
    """Return the size of the type `id` in C's memory, and on the wire."""
    run_rpcgen(directory)
    write(directory, {"main.c": PRINT_SIZES})
    subprocess.run(["gcc", "-w", f"-I{TIRPC}", "main.c", "-ltirpc"], cwd=directory, check=True)
    return [*map(int, subprocess.check_output([directory / "a.out"]).split())]


@pytest.mark.parametrize(
    ("source", "sizes"),
    [
        (f"%#define N 8\n{USE}\n{REDEFINE}", [8, 8]),
        (f"#ifdef RPC_HDR\n%#define N 8\n#endif\n{USE}\n{REDEFINE}", [8, 32]),
        (f"%#define M 8\n%#define N M\n{USE}\n%#undef M\n%#define M 32", [8, 8]),
        (f'%#define N 8\n{USE}\n%#include "own.h"', [8, 8]),
        (f"%#ifdef LARGE\n{percent(CHOICE)}\n%#define LARGE\n{USE}", [8, 32]),
        (f"enum e {{ N = 8 }};\n{USE}\n#ifdef RPC_HDR\n%#define N 32\n#endif", [8, 32]),
        (f"#ifdef RPC_HDR\n%enum {{ N = 8 }};\n#endif\n{USE}\n%#define N 32", [8, 32]),
        (
            f'%#define N 8\n%#pragma push_macro("N")\n{REDEFINE}\n%#pragma pop_macro("N")\n{USE}',
            [8, 8],
        ),
    ],
)
def test_redefined_macro_is_rejected(tmp_path: Path, source: str, sizes: list[int]) -> None:
    write(tmp_path, {"a.x": source, "own.h": "#undef N\n#define N 32"})
    assert sizes_in_c(tmp_path) == sizes
    with pytest.raises(CompileError, match=r"C may redefine it|but 32 in a %#define"):
        load([tmp_path / "a.x"])


@pytest.mark.parametrize(
    "source",
    [
        f"%#define N 8\n{REDEFINE}\n{USE}",
        f"%#define N 32\n{USE}\n{REDEFINE}",
        f"typedef int first;\n%#define N 32\n{USE}",
    ],
)
def test_macro_with_one_value_at_all_uses_is_accepted(tmp_path: Path, source: str) -> None:
    write(tmp_path, {"a.x": source})
    assert sizes_in_c(tmp_path) == [32, 32]
    assert load([tmp_path / "a.x"]).lookup(ir.Ref("a", "id")) == ir.Typedef(
        "id", ir.FixedOpaque(32)
    )


OPERANDS = r"0 1 2 -7 63 010 3U -1U 5L 0x80000000 0xffffffffffffffff 'a' '\n' '\0' '\377' '\x80'"
OPERATORS = "+ - * & | ^ && || == != < <= > >="


def random_condition(rng: random.Random, depth: int) -> str:
    """Return an expression whose result C defines: it has no zero divisor and no large shift."""
    if not depth:
        return rng.choice(OPERANDS.split())
    a, b, c = (random_condition(rng, rng.randrange(depth)) for _ in range(3))
    return rng.choice(
        [
            f"{a} {rng.choice(OPERATORS.split())} {b}",
            f"({a} {rng.choice(OPERATORS.split())} {b})",
            f"({a} {rng.choice('/%')} {rng.choice(['2', '-3', '5U'])})",
            f"(({a}) {rng.choice(['<<', '>>'])} {rng.choice(['1', '31U', '63'])})",
            f"{rng.choice('-+!~')} {a}",
            f"{a} ? {b} : {c}",
        ]
    )


def test_conditions_are_computed_as_by_gcc(tmp_path: Path) -> None:
    rng = random.Random(1)  # noqa: S311 (no secret)
    conditions = [
        "-7%2 == -1",
        "-7/2 == -3",
        "-1 < 0U",
        "-1 >> 1U < 0",
        r"'\377' < 0",
        "L'a' == 97",
    ]
    for _ in range(100):
        number = random_condition(rng, 3)
        conditions += [number, f"({number}) < 0", f"({number}) & 2"]
    names = {f"N{i}": condition for i, condition in enumerate(conditions)}
    blocks = (f"#if {condition}\n{CHOICE.replace('N', name)}" for name, condition in names.items())
    write(tmp_path, {"a.x": percent("\n".join(blocks))})
    values = our_values(tmp_path, names)
    assert values.keys() == names.keys()
    assert_gcc_agrees(tmp_path, values)


@pytest.mark.deep
def test_macros_of_gcc_are_never_taken_for_undefined(tmp_path: Path) -> None:
    output = subprocess.check_output(["gcc", "-dM", "-E", "-"], input="", text=True)
    macros = re.findall(r"(?m)^#define (\w+)", output)
    if platform.machine() != "x86_64":  # the constants are those of x86-64
        macros = [macro for macro in macros if macro.startswith(("__GNUC", "__SIZEOF"))]
    code = (f"#ifndef {macro}\n#define NO{macro} 1\n#endif" for macro in macros)
    write(tmp_path, {"a.x": OWN, "own.h": "\n".join(code)})
    assert our_values(tmp_path, (f"NO{macro}" for macro in macros)) == {}


class RandomCode:
    """C code that defines, tests and redefines a few macros."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)  # noqa: S311 (no secret)
        self.names = [f"M{seed}_{index}" for index in range(4)]

    def expression(self, names: list[str], operators: str, depth: int = 2) -> str:
        choice = self._random.choice
        if not depth or self._random.random() < 0.3:
            return choice([*names, *names, "0", "1", "7", "3U", "-2", "~0U", "0x80000000", "5L"])
        left, right = (self.expression(names, operators, depth - 1) for _ in range(2))
        return choice(["{}", "({})"]).format(f"{left} {choice(operators.split())} {right}")

    def lines(self, depth: int = 2) -> list[str]:
        choice, lines = self._random.choice, []
        for _ in range(self._random.randint(1, 3)):
            name = choice(self.names)
            if not depth or self._random.random() < 0.5:
                value = self.expression(self.names[: self.names.index(name)], "+ - * & | ^")
                lines += [f"#undef {name}", *choice([[], *3 * [[f"#define {name} {value}"]]])]
                continue
            macros = [*self.names, choice(["__GNUC__", "__linux__", "_WIN32", "__PIC__", "HZ"])]
            tests = [*macros, *(f"defined({macro})" for macro in macros)]
            first, second = (self.expression(tests, "&& || && || == < +") for _ in range(2))
            lines += [choice([f"#ifdef {choice(macros)}", f"#ifndef {name}", f"#if {first}"])]
            lines += self.lines(depth - 1)
            for directive in (f"#elif {second}", "#else"):
                lines += choice([[], [directive, *self.lines(depth - 1)]])
            lines += ["#endif"]
        return lines


@pytest.mark.deep
@pytest.mark.parametrize("header", ["own.h", "hidden/config.h"])
def test_random_constants_have_value_of_gcc_or_none(tmp_path: Path, header: str) -> None:
    programs = [RandomCode(seed) for seed in range(60)]
    first, second = ("\n".join(line for code in programs for line in code.lines()) for _ in "12")
    names = [name for code in programs for name in code.names[:3]]
    second = "".join(f"#undef {name}\n#define {name} 2 + 1\n" for name in names[::2]) + second
    second = re.sub(r"__\w+", "HZ", second)  # rpcgen would expand gcc's macros, even after #ifdef
    write(tmp_path, {header: first, "a.x": percent(f'#include "{Path(header).name}"\n{second}')})
    values = {
        constant.name: constant.value
        for constant in load([tmp_path / "a.x"], c_defines=True).index.values()
        if isinstance(constant, ir.Const) and isinstance(constant.value, int)
    }
    assert len(values) > 10
    assert_gcc_agrees(tmp_path, values)


def test_type_comes_from_the_branch_that_gcc_takes() -> None:
    code = "#ifdef __GNUC__\ntypedef long long size;\n#else\ntypedef int size;\n#endif"
    unit = load_files({"a.x": f"{percent(code)}\ntypedef size t;"})
    assert unit.lookup(ir.Ref("a", "t")) == ir.Typedef("t", ir.Integer(64, signed=True))
