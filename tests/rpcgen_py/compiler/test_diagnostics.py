"""The compiler's exact messages for invalid files.

Each example in diagnostics/ has a title, one or more files, and the compiler's messages. A title
that ends with `(--scoped-enums)` sets this option. After an intended change, run the tests with
REWRITE_EXAMPLES=1 to update the expected messages. Review them before you commit.
"""

import os
import re
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from rpcgen_py.compiler.diagnostics import CompileError, Diagnostic
from tests.rpcgen_py.compiler.compiling import load_files

pytestmark = pytest.mark.core

DIRECTORY = Path(__file__).parent / "diagnostics"


@dataclass(frozen=True)
class Example:
    """One or more files and the `expected` messages. The first file is the compiler's input."""

    title: str
    files: dict[str, str]
    expected: str

    def __str__(self) -> str:
        parts = [f"--- {name}\n{text}" for name, text in self.files.items()]
        return f"=== {self.title}\n{''.join(parts)}--- output\n{self.expected}"


def read_examples(path: Path) -> list[Example]:
    """Return the examples in a file."""
    examples = []
    for chunk in re.split(r"^=== ", path.read_text(), flags=re.MULTILINE)[1:]:
        title, _, rest = chunk.partition("\n")
        parts = re.split(r"^--- (\S+)\n", rest, flags=re.MULTILINE)
        texts = dict(zip(parts[1::2], parts[2::2], strict=True))
        output = texts.pop("output", "").strip("\n")  # a blank line separates two examples
        examples.append(Example(title, texts, f"{output}\n" if output else ""))
    return examples


def compiler_output(example: Example) -> str:
    """Return the compiler's messages for an example."""
    try:
        scoped_enums = example.title.endswith("(--scoped-enums)")
        unit = load_files(example.files, list(example.files)[:1], scoped_enums=scoped_enums)
    except CompileError as errors:
        return f"{errors}\n"
    return "".join(f"{warning}\n" for warning in unit.warnings)


EXAMPLES = [
    pytest.param(example, id=f"{path.stem}: {example.title}")
    for path in sorted(DIRECTORY.glob("*.txt"))
    for example in read_examples(path)
]


@pytest.mark.skipif("REWRITE_EXAMPLES" in os.environ, reason="the examples are being rewritten")
@pytest.mark.parametrize("example", EXAMPLES)
def test_messages(example: Example) -> None:
    assert example.expected, "the example has neither an error nor a warning"
    assert compiler_output(example) == example.expected


if "REWRITE_EXAMPLES" in os.environ:

    def test_rewrite_examples() -> None:
        for path in DIRECTORY.glob("*.txt"):
            examples = [
                replace(example, expected=compiler_output(example))
                for example in read_examples(path)
            ]
            path.write_text("\n".join(map(str, examples)))


@pytest.mark.parametrize(
    ("diagnostic", "text"),
    [
        (Diagnostic("a.x", 3, 5, "wrong", "\tint x"), "a.x:3:5: wrong\n\tint x\n\t   ^"),
        (Diagnostic("a.x", 1, 1, "wrong"), "a.x:1:1: wrong"),
        (Diagnostic("a.x", 1, 2, "wrong", "\x1b[2J"), "a.x:1:2: wrong\n?[2J\n ^"),
    ],
)
def test_text_of_diagnostic(diagnostic: Diagnostic, text: str) -> None:
    assert str(diagnostic) == text


def test_number_of_errors_is_limited() -> None:
    with pytest.raises(CompileError) as error:
        load_files({"a.x": "int;\n" * 1000})
    assert len(error.value.diagnostics) == 101  # the last one counts the suppressed errors
    assert "900 further errors" in str(error.value)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("title", "text", "message"),
    [
        ("nested types", "struct a {\n" * 10_000, "a.x:41:1: expected at most 40 levels"),
        (
            "parentheses",
            f"const A = {'(' * 10_000}1;",
            "a.x:1:75: expected an expression of",
        ),
        (
            "a file that includes itself twice",
            '#include "a.x"\n' * 2,
            "a.x:1:1: files include each other more than 40",
        ),
        (
            "macros of macros",
            "#define m0 1\n" + "".join(f"#define m{n} {f'm{n - 1} ' * 9}\n" for n in range(1, 9)),
            "a.x:9:1: macros expand to more than 300000 tokens",
        ),
        (
            "a pasted name",
            f"#define p(a) a##a\n#define q(a) p(a)\nconst {'q(' * 60}x{')' * 60} = 1;\n",
            "a.x:2:1: a macro's arguments are too long",
        ),
        (
            "function-like macros",
            "#define f(a) a\n" + "const A = f(1);\n" * 9_000,
            "a.x:1:1: too many expansions of function-like macros",
        ),
        (
            "undefined names",
            "".join(f"struct s{n} {{ t{n} x; }};\n" for n in range(3_000)),
            "a.x:1:13: undefined type 't0': define it, or give",
        ),
        ("binary data", "§" * 200_000, "a.x:1:1: this is not a text file; give a .x file"),
        ("a large file", "/*" * 5_000_000, "a.x: the file cannot be read: the file is larger"),
        ("a long name", f"typedef {'x' * 1_000_000} y;", f"a.x:1:9: undefined type '{'x' * 234}…"),
    ],
)
def test_excessive_input_is_rejected(title: str, text: str, message: str) -> None:
    with pytest.raises(CompileError) as error:
        load_files({"a.x": text})
    assert str(error.value).startswith(message), title
    assert len(str(error.value)) < 100_000


def test_excessive_nesting_causes_only_one_error() -> None:
    def nested(name: str, depth: int) -> str:
        return f"struct {name} {{ {'struct { ' * (depth - 1)}int x; {'} x; ' * (depth - 1)}}};\n"

    with pytest.raises(CompileError) as error:
        load_files({"a.x": nested("a", 41) + nested("b", 40)})
    assert str(error.value).count("expected at most 40 levels") == 1
