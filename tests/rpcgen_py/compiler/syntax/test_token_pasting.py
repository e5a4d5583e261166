"""`##` makes numbers of their parts, as in gcc."""

import pytest

from rpcgen_py.compiler.diagnostics import CompileError
from rpcgen_py.compiler.frontend import load

MACROS = """
#define JOIN(high, low) 0x##high##low
#define HEX(x) 0x ## x
#define PASTE(a, b) a##b
#define EXPANDED(a, b) PASTE(a, b)
"""


def value_of(tmp_path, expression, **defines):
    path = tmp_path / "a.x"
    path.write_text(f"{MACROS}const A = {expression};\n")
    return load([path], defines=defines).modules["a"].definitions[-1].value


@pytest.mark.parametrize(
    ("expression", "value"),
    [
        ("JOIN(1, 2)", 0x12),
        ("JOIN(1F, e0)", 0x1FE0),
        ("JOIN(1e, 08)", 0x1E08),
        ("JOIN(, 7)", 7),
        ("HEX(dead)", 0xDEAD),
        ("PASTE(0X, 9a)", 0x9A),
        ("PASTE(12, ULL)", 12),
        ("PASTE(0, 17)", 0o17),
        ("EXPANDED(PASTE(0, x), 1b)", 0x1B),
        ("EXPANDED(PREFIX, 1b)", 0x1B),
    ],
)
def test_pasted_number(tmp_path, expression, value):
    assert value_of(tmp_path, expression, PREFIX="0x") == value


@pytest.mark.parametrize(("expression", "text"), [("HEX(g)", "0xg"), ("12abc", "12abc")])
def test_invalid_number_is_quoted_whole(tmp_path, expression, text):
    with pytest.raises(CompileError, match=f"'{text}' is neither a number nor a name"):
        value_of(tmp_path, expression)


@pytest.mark.parametrize("text", ["1e6", "3f2a9c1", "0b101", "09", "1.5", "10i64"])
def test_macro_that_is_no_integer_is_no_constant(tmp_path, text):
    (tmp_path / "a.x").write_text(f"#define A {text}\n#define B 7\n")
    assert [const.name for const in load([tmp_path / "a.x"]).modules["a"].definitions] == ["B"]
