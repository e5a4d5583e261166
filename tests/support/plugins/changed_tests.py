"""The tests of a file that differ from an earlier commit, for the option --since.

A test has changed if its own code has, or that of a helper, fixture or table that it uses in the
same file. Comments, layout and markers don't count, and neither does the code of other files.
"""

import ast
import subprocess
from collections import defaultdict
from functools import cache
from pathlib import Path

import pytest

_MARKER = "pytest.mark."


@cache
def changed_names(file: Path, commit: str) -> set[str]:
    """Return the top-level names whose definition, or one that it uses, differs from a commit."""
    old, new = _definitions(_read_old(file, commit)), _definitions(file.read_bytes())
    changed = {
        name for name in new if list(map(ast.dump, new[name])) != list(map(ast.dump, old[name]))
    }
    uses = {name: _used_names(statements) for name, statements in new.items()}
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
            statement.decorator_list = list(filter(_affects_test, statement.decorator_list))
            definitions[statement.name].append(statement)
            continue
        for node in ast.walk(statement):
            if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                definitions[node.id].append(statement)
    return definitions


def _affects_test(decorator: ast.expr) -> bool:
    text = ast.unparse(decorator)
    return not text.startswith(_MARKER) or text.startswith(f"{_MARKER}parametrize")


def _used_names(statements: list[ast.stmt]) -> set[str]:
    """Return the names that statements mention. An argument may name a fixture."""
    nodes = [node for statement in statements for node in ast.walk(statement)]
    variables = {node.id for node in nodes if isinstance(node, ast.Name)}
    return variables | {node.arg for node in nodes if isinstance(node, ast.arg)}
