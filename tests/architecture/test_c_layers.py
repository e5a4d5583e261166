"""The rule that the C library's includes and calls run one way, so that it reads bottom-up."""

import re
from graphlib import CycleError, TopologicalSorter

import pytest

from tests.support.environment.source_tree import PROJECT

pytestmark = pytest.mark.core

SOURCES = {path: path.read_text() for path in sorted((PROJECT / "c" / "src").glob("*.[ch]"))}
COMMENT_OR_LITERAL = re.compile(
    r"""/\*.*?\*/|//[^\n]*|"(\\.|[^"\\])*"|'(\\.|[^'\\])*'""", re.DOTALL
)
CODE = {path: COMMENT_OR_LITERAL.sub("", text) for path, text in SOURCES.items()}


def find_functions(code: str) -> set[str]:
    """Return the functions that a file declares or defines, except for static ones."""
    return set(re.findall(r"(?m)^(?!static|typedef)\w[\w *]*\b(\w+)\(", code))


def test_modules_form_no_cycle() -> None:
    """Calls count too, because the public header lets any file call a function above it."""
    owners = {
        function: path.stem
        for path, code in CODE.items()
        if path.suffix == ".c"
        for function in find_functions(code)
    }
    assert "kv_store_get" in owners
    graph: TopologicalSorter[str] = TopologicalSorter()
    for path, code in CODE.items():
        included = set(re.findall(r'#include "(\w+)\.h"', SOURCES[path]))
        called = {owners[name] for name in re.findall(r"(\w+)\(", code) if name in owners}
        graph.add(path.stem, *(included | called) - {path.stem})
    try:
        graph.prepare()
    except CycleError as error:
        cycle = " -> ".join(reversed(error.args[1]))
        pytest.fail(f"c/src: {cycle} is a cycle; move what they share into a lower file")


def test_headers_declare_only_their_own_functions() -> None:
    for path, code in CODE.items():
        if path.suffix == ".h":
            defined = find_functions(CODE.get(path.with_suffix(".c"), ""))
            assert find_functions(code) <= defined, path.name
