"""The text of generated modules, which is reproducible and passes the project's own checks."""

from __future__ import annotations

import ast
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from rpcgen_py.compiler.codegen import line_breaks
from rpcgen_py.compiler.codegen.generate_module import API_VERSION, generate
from rpcgen_py.compiler.frontend import load
from rpcgen_py.runtime.generated import require_api
from tests.rpcgen_py.compiler.compiling import assert_tidy, write_package
from tests.rpcgen_py.compiler.mapping_sources import (
    AWKWARD,
    CIRCULAR_INCLUDES,
    LISTS,
    PROGRAMS,
    TYPES,
)

if TYPE_CHECKING:
    from tests.rpcgen_py.conftest import CompileText

PROJECT = Path(__file__).parents[4]
ISORT_OPTIONS = ["--config", "lint.isort.known-first-party = ['rpcgen_py']"]


def source_with_long_names(long: str) -> str:
    """Return a `.x` file with names that contain `long`, which need long lines."""
    return f"""
        enum {long}_enum {{ {long}_MEMBER = 1, {long}_OTHER = 2 }};
        struct {long} {{ int {long}_x; hyper {long}_y; string {long}_s<>; {long} *{long}_next; }};
        struct s_{long} {{
            hyper {long}_1; int {long}_2<>; short {long}_3; opaque {long}_4<9>; int {long}_5[3];
        }};
        union u_{long} switch ({long}_enum {long}_d) {{
        case {long}_MEMBER: {long} {long}_a;
        case {long}_OTHER: void;
        default: s_{long} {long}_b<>;
        }};
        program P_{long} {{ version V_{long} {{
            {long} R_{long}(s_{long} {long}_p, u_{long} {long}_q, int {long}_r) = 1;
        }} = 1; }} = 0x20000099;
    """


def test_module_for_other_runtime_is_rejected() -> None:
    require_api(API_VERSION)
    with pytest.raises(ImportError, match=r"compile its \.x file again"):
        require_api(API_VERSION + 1)


BUILTINS = """
struct holder { filter *maybe; struct filter some<>; set kind; map other; enum hash h; };
struct filter { filter *next; object thing; };
struct object { int id; };
union set switch (hash which) { case ODD: filter one; default: object *other; };
typedef object map<3>;
enum hash { ODD, EVEN };
program INPUT { version RANGE { filter ZIP(object, set) = 1; map ITER(hash) = 2; } = 1; } = 7;
"""

IMPORTED = "enum.IntEnum struct.Struct msgspec.Struct (_stubs.GeneratedClient) _Future[int]"
"""Text that would need imports if it were code."""

SOURCES = {
    "builtin_names.x": BUILTINS,
    "imports_in_comments.x": f'/* {IMPORTED} */\nconst TEXT = "{IMPORTED}";\n%{IMPORTED}\n',
    "imports_in_names.x": "struct my_enum { int my_Future[2]; }; struct my_msgspec { int a; };",
    "types.x": TYPES,
    "lists.x": LISTS,
    "programs.x": PROGRAMS,
    "wide.x": source_with_long_names("sixteen_letters_"),
    "widest.x": source_with_long_names(
        "a_name_that_is_so_long_that_hardly_two_go_together_on_a_line"
    ),
    **{f"awkward_{name.strip('_')}.x": f"struct {name} {{ int {name}; }};" for name in AWKWARD},
}


def run(*command: str | Path, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        cwd=PROJECT,
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.fixture(scope="module")
def generated_modules(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory with packages of generated modules.

    It is named `_generated`, so that the linter's rules for generated code apply.
    """
    project = tmp_path_factory.mktemp("text")
    shutil.copy(PROJECT / "pyproject.toml", project)
    root = project / "_generated"
    root.mkdir()
    (root / "__init__.py").write_text("")
    for name, text in SOURCES.items():
        directory = root / f"only_{name.removesuffix('.x')}"
        directory.mkdir()
        write_package(directory, {name: text})
    directory = root / "circle"
    directory.mkdir()
    write_package(directory, CIRCULAR_INCLUDES)
    directory = root / "open_enums"
    directory.mkdir()
    write_package(directory, {"types.x": TYPES, "builtin_names.x": BUILTINS}, open_enums=True)
    return root


def test_comments_with_any_characters(compile_text: CompileText) -> None:
    text = "".join(chr(code) for code in range(256) if chr(code) not in "\n\r") + '\u2028\\""" \\"'
    module = compile_text(
        f"/* {text} */\n\nconst A = 1;\n%{text}\n/** {text} */\nstruct s {{ int x; }};\n"
    )
    assert module.s(1).to_xdr() == b"\0\0\0\1"
    assert "ABCDEFG" in module.s.__doc__


@pytest.mark.deep
@pytest.mark.needs("dev extra")
def test_generated_modules_pass_mypy(generated_modules: Path, tmp_path: Path) -> None:
    packages = sorted(path for path in generated_modules.iterdir() if path.is_dir())
    mypy = run(
        sys.executable, "-m", "mypy", "--strict", f"--cache-dir={tmp_path}", *map(str, packages)
    )
    assert mypy.returncode == 0, mypy.stdout + mypy.stderr


@pytest.mark.needs("dev extra")
def test_generated_modules_pass_linter(generated_modules: Path) -> None:
    command = ["ruff", "check", *ISORT_OPTIONS, "--no-cache", generated_modules]
    ruff = run(sys.executable, "-m", *command)
    assert ruff.returncode == 0, ruff.stdout + ruff.stderr


def test_generated_modules_are_tidy(generated_modules: Path) -> None:
    assert_tidy(generated_modules)


@pytest.mark.parametrize("name", ["types.x", "lists.x", "programs.x", "widest.x"])
def test_line_breaks_keep_the_syntax_tree(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / name).write_text(SOURCES[name] + 'const TEXT = "a = (b, \'c or [d # e";')
    unit = load([tmp_path / name])
    trees = set()
    for width in (20, 60, 100, sys.maxsize):
        monkeypatch.setattr(line_breaks, "WIDTH", width)
        text = generate(unit, unit.inputs[0])
        assert "\\\n" not in text
        trees.add(ast.dump(ast.parse(text)))
    assert len(trees) == 1


def test_long_signature_keeps_its_result_on_one_line() -> None:
    parameters = "data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT"
    lines = line_breaks.break_statement(f"def _unpack_int({parameters}) -> tuple[int, int]:", "")
    assert lines == ["def _unpack_int(", f"    {parameters}", ") -> tuple[int, int]:"]


def test_deep_nesting_is_broken_only_within_the_width() -> None:
    lines = line_breaks.break_statement("f(" * 2000 + ")" * 2000, "")
    assert max(len(line) - len(line.lstrip()) for line in lines) == line_breaks.WIDTH


@pytest.mark.deep
def test_output_is_reproducible(tmp_path: Path) -> None:
    """Compile the same files in two processes, with different directories and hash seeds."""
    outputs = []
    for seed in ("1", "2"):
        directory = tmp_path / seed
        directory.mkdir()
        for name, text in {**SOURCES, **CIRCULAR_INCLUDES}.items():
            (directory / name).write_text(text)
        sources = sorted(directory.glob("*.x"))
        command = [sys.executable, "-m", "rpcgen_py.cli.main", "compile", "-o", directory, *sources]
        compiler = run(*command, PYTHONHASHSEED=seed)
        assert compiler.returncode == 0, compiler.stderr
        outputs.append({path.name: path.read_bytes() for path in directory.glob("*.py")})
    assert outputs[0] == outputs[1]
    assert len(outputs[0]) == len(SOURCES) + len(CIRCULAR_INCLUDES)
