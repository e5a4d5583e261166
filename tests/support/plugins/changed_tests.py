"""The tests of a file that differ from an earlier commit, for the option --since.

A test has changed if its own code has, or that of a helper, fixture, table or import that it uses
in the same file. Comments, layout and markers such as `deep` don't count, and neither does the code
of other files.
"""

import ast
import re
import subprocess
from collections import defaultdict
from functools import cache
from pathlib import Path

import pytest

_INERT_MARKER = re.compile(r"pytest\.mark\.(?!parametrize|usefixtures)")


@cache
def changed_names(file: Path, commit: str) -> set[str]:
    """Return the top-level names whose definition, or one that it uses, differs from a commit."""
    old, new = _definitions(_read_old(file, commit)), _definitions(file.read_bytes())
    changed = {
        name for name in new if list(map(ast.dump, new[name])) != list(map(ast.dump, old[name]))
    }
    used_by_all = {name for name in new if "autouse=True" in ast.unparse(new[name])}
    used_by_all |= _used_names(new.pop("pytestmark", []))
    uses = {name: _used_names(statements) | used_by_all for name, statements in new.items()}
    while users := {name for name in uses.keys() - changed if uses[name] & changed}:
        changed |= users
    return changed


def _read_old(file: Path, commit: str) -> bytes:
    """Return a file's content at a commit, or nothing if it didn't exist yet."""

    def git(*words: str) -> bytes:
        process = subprocess.run(["git", *words], cwd=file.parent, capture_output=True, check=False)
        if process.returncode:
            raise pytest.UsageError(f"--since={commit}: {process.stderr.decode().strip()}")
        return process.stdout

    return git("ls-tree", commit, "--", file.name) and git("show", f"{commit}:./{file.name}")


def _definitions(source: bytes) -> defaultdict[str, list[ast.stmt]]:
    """Return the top-level statements that define each name."""
    definitions = defaultdict(list)
    for statement in ast.parse(source).body:
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            decorators = statement.decorator_list
            decorators[:] = [d for d in decorators if not _INERT_MARKER.match(ast.unparse(d))]
            definitions[statement.name].append(statement)
            continue
        for node in ast.walk(statement):
            match node:
                case (
                    ast.Name(name, ast.Store())
                    | ast.Subscript(ast.Name(name), _, ast.Store())
                    | ast.Attribute(ast.Name(name), _, ast.Store())
                ):
                    definitions[name].append(statement)
                case ast.ImportFrom(module, aliases):  # each name apart from its neighbors
                    for alias in aliases:
                        definitions[alias.asname or alias.name].append(
                            ast.ImportFrom(module, [alias], 0)
                        )
    return definitions


def _used_names(statements: list[ast.stmt]) -> set[str]:
    """Return the names that statements mention. An argument or a string may name a fixture."""
    names = set()
    for node in (node for statement in statements for node in ast.walk(statement)):
        match node:
            case ast.Name(name) | ast.arg(name) | ast.Constant(str(name)):
                names.add(name)
    return names
