"""Code that tests share must be in a helper module, because only pytest may import a test file."""

import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.core

PROJECT = Path(__file__).parents[2]
SUPPORT_LAYERS = ["environment", "processes", "plugins"]

TEST_IMPORT = re.compile(
    r"""
    (?<![\w.])tests(\.\w+)*\.test_  # also in a string, for `import_module` or `python -m`
    | ^\ *(from|import)\ [.\w]*\btest_
    | ^\ *from\ [.\w]+\ import\ (\([^)]*|.*)\btest_
    """,
    re.MULTILINE | re.VERBOSE,
)


@pytest.mark.parametrize(
    "statement",
    [
        "from tests.calc.{} import a",
        "from tests.calc import a, {}",
        "from tests.calc import (\n    a,\n    {},\n)",
        "from .{} import a",
        "import {}",
        "import_module('tests.calc.{}')",
    ],
)
def test_import_is_recognized(statement: str) -> None:
    assert TEST_IMPORT.search(statement.format("test_server"))
    assert not TEST_IMPORT.search(statement.format("latest_server"))


def test_no_file_imports_a_test_file() -> None:
    paths = [path for name in ("benchmarks", "tests") for path in (PROJECT / name).rglob("*.py")]
    texts = {str(path.relative_to(PROJECT)): path.read_text() for path in paths}
    assert [name for name, text in texts.items() if TEST_IMPORT.search(text)] == []


@pytest.mark.parametrize("layer", SUPPORT_LAYERS)
def test_support_imports_only_its_lower_layers(layer: str) -> None:
    allowed = tuple(f"support.{name}" for name in SUPPORT_LAYERS[SUPPORT_LAYERS.index(layer) :])
    for path in (PROJECT / "tests/support" / layer).rglob("*.py"):
        modules = re.findall(r"^ *(?:from|import) tests\b\.?(\S*)", path.read_text(), re.MULTILINE)
        assert all(module.startswith(allowed) for module in modules), path
