"""Helpers that compile `.x` files, and link tests to the table rows of docs/rpc/mapping.md."""

from __future__ import annotations

import importlib
import importlib.util
import itertools
import os
import re
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.codegen.generate_module import generate
from rpcgen_py.compiler.codegen.line_breaks import WIDTH
from rpcgen_py.compiler.diagnostics import CompileError, Diagnostic
from rpcgen_py.compiler.frontend import load
from tests.support.plugins.machine import require

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import ModuleType


PROJECT = Path(__file__).parents[3]

CHECKERS = ["mypy", *(["pyright"] if importlib.util.find_spec("pyright") else [])]
"""The type checkers to test with. Pyright is optional, since it needs Node.js."""

_package_numbers = itertools.count()


def check_types(directory: Path, checker: str, source: str, program: str) -> None:
    """Assert that `checker` rejects exactly those lines of `program` that say `# wrong`.

    The program can import the compiled `source` as `lab.source`.
    """
    (directory / "lab").mkdir()
    write_package(directory / "lab", {"source.x": source})
    (directory / "program.py").write_text(program)
    options = ["--strict", "--cache-dir=.cache"]
    if checker == "pyright":
        options = ["--pythonpath", sys.executable]
    process = subprocess.run(
        [sys.executable, "-m", checker, *options, "program.py"],
        cwd=directory, env={**os.environ, "MYPYPATH": str(PROJECT)},
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    errors = [line for line in process.stdout.splitlines() if " error: " in line]
    error_lines = {int(error.split(":")[1]) for error in errors}  # FILE:LINE: error: ...
    wrong_lines = {n for n, line in enumerate(program.splitlines(), 1) if "# wrong" in line}
    assert error_lines == wrong_lines, process.stdout + process.stderr


def assert_tidy(directory: Path) -> None:
    """Assert that the modules under `directory` have exact imports and the layout of ruff.

    Ruff may change up to 1 % of the lines, because we leave docstrings as the source has them.
    """
    require("dev extra")

    def run_ruff(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "ruff", *arguments, "--isolated", "--no-cache", "."]
        return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)

    linter = run_ruff("check", "--select=F401,F821")
    assert linter.returncode == 0, linter.stdout + linter.stderr
    formatter = run_ruff("format", "--diff", f"--line-length={WIDTH}")
    assert formatter.returncode in {0, 1}, formatter.stderr
    changed_lines = max(formatter.stdout.count("\n-"), formatter.stdout.count("\n+"))
    total_lines = sum(path.read_bytes().count(b"\n") for path in directory.rglob("*.py"))
    assert changed_lines < total_lines / 100, formatter.stdout


def write_package(
    directory: Path,
    sources: Mapping[str, str],
    *,
    strings: str = "str",
    externals: Mapping[str, str] | None = None,
    inline: bool = False,
    open_enums: bool = False,
) -> list[Path]:
    """Compile `sources` (file name to text) into `directory`. Return the modules' paths."""
    paths = []
    for name, text in sources.items():
        paths.append(directory / name)
        paths[-1].write_text(textwrap.dedent(text))
    unit = load(paths, externals=externals, inline=inline, open_enums=open_enums, strings=strings)
    (directory / "__init__.py").write_text("")
    modules = []
    for name, module in unit.modules.items():
        if not module.is_prebuilt:
            modules.append(directory / f"{name}.py")
            modules[-1].write_text(generate(unit, name))
    return modules


@contextmanager
def import_modules(directory: Path, names: list[str]) -> Iterator[list[ModuleType]]:
    """Import the modules of the package in `directory`, and unload them when the block ends."""
    sys.path.insert(0, str(directory.parent))
    try:
        importlib.invalidate_caches()
        yield [importlib.import_module(f"{directory.name}.{name}") for name in names]
    finally:
        sys.path.remove(str(directory.parent))
        for name in [name for name in sys.modules if name.partition(".")[0] == directory.name]:
            del sys.modules[name]


def new_package(root: Path) -> Path:
    """Create an empty directory with a unique name in `root`."""
    directory = root / f"compiled_{next(_package_numbers)}"
    directory.mkdir()
    return directory


def load_files(
    files: Mapping[str, str | bytes],
    inputs: Sequence[str] | None = None,
    *,
    include_dirs: Sequence[str] = (),
    defines: Mapping[str, str] | None = None,
    externals: Mapping[str, str] | None = None,
    inline: bool = False,
    scoped_enums: bool = False,
) -> ir.Unit:
    """Write `files` to a new directory and load `inputs`, by default all of them."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        for path, text in files.items():
            (directory / path).parent.mkdir(parents=True, exist_ok=True)
            (directory / path).write_bytes(text.encode() if isinstance(text, str) else text)
        try:
            unit = load(
                [directory / path for path in (files if inputs is None else inputs)],
                include_dirs=[directory / include_dir for include_dir in include_dirs],
                defines=defines,
                externals=externals,
                inline=inline,
                scoped_enums=scoped_enums,
            )
        except CompileError as errors:
            raise CompileError(
                tuple(_with_relative_paths(diagnostic, name) for diagnostic in errors.diagnostics)
            ) from None
    return replace(
        unit, warnings=tuple(_with_relative_paths(warning, name) for warning in unit.warnings)
    )


def _with_relative_paths(diagnostic: Diagnostic, directory: str) -> Diagnostic:
    """Return the diagnostic without the path of the temporary directory."""
    return replace(
        diagnostic,
        file=diagnostic.file.replace(directory + "/", ""),
        message=diagnostic.message.replace(directory + "/", ""),
    )


def load_text(text: str | bytes, **options: Any) -> ir.Module:
    """Compile `text` as a.x, and return its module."""
    return load_files({"a.x": text}, **options).modules["a"]


def load_definition(text: str | bytes, name: str, **options: Mapping[str, str]) -> ir.Definition:
    """Compile `text`, and return one of its definitions."""
    definitions = load_text(text, **options).definitions
    return next(definition for definition in definitions if definition.name == name)


def load_field_type(declaration: str, definitions: str = "") -> ir.Type:
    """Compile `declaration` as a struct field, and return its type."""
    struct = load_definition(f"{definitions} struct outer_ {{ {declaration}; }};", "outer_")
    assert isinstance(struct, ir.Struct)
    return struct.fields[0].type


PAGE = Path(__file__).parents[3] / "docs/rpc/mapping.md"

FIRST_COLUMN_HEADERS = {"in the `.x`", "in the header", "name"}
"""The header of the first column of each table in docs/rpc/mapping.md."""


def documented_rows() -> list[str]:
    """Return the first cell of each row of the page, or the second if the first is empty."""
    rows = []
    for line in PAGE.read_text().splitlines():
        cells = [cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]]
        if cells and set(cells[0]) != {"-"} and cells[0] not in FIRST_COLUMN_HEADERS:
            rows.append(cells[0] or cells[1])
    return rows


def covers_mapping_rows[Test: Callable[..., None]](*_rows: str) -> Callable[[Test], Test]:
    """Mark a test as the one that covers these rows of docs/rpc/mapping.md.

    `test_every_documented_row_has_a_test` reads the marks from the source.
    """
    return lambda test: test
