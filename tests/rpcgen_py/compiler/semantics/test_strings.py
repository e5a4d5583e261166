"""The option `--strings`, for text that is not UTF-8. Every byte must survive a round trip."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pytest

from rpcgen_py.compiler.frontend import load
from rpcgen_py.dynamic.json_values import from_json, to_json
from rpcgen_py.dynamic.names import find_type
from rpcgen_py.runtime.errors import XdrError
from rpcgen_py.runtime.xdr.interpreter.codec import decode, encode

if TYPE_CHECKING:
    from pathlib import Path

    from tests.rpcgen_py.conftest import CompileText

pytestmark = pytest.mark.core

SOURCE = """
typedef char label[6];
struct dish { string name<8>; char code[6]; unsigned char note<>; };
"""

ENCODED = {
    "latin-1": ("café", "c3 a9"),
    "cp1252": ("5 €", "81 8d"),
    "koi8-r": ("борщ", "ff"),
    "shift_jis": ("寿司", "87 90 81"),
    "euc-jp": ("寿司", "8f 80 ff"),
    "gb18030": ("面条", "81 30 ff"),
    "cp037": ("SOUP", "ff"),
}
"""For each encoding: sample text, and bytes that are invalid or decode differently in UTF-8."""


@pytest.mark.parametrize("encoding", ENCODED)
def test_text_in_another_encoding(encoding: str, compile_text: CompileText, tmp_path: Path) -> None:
    text, special_bytes = ENCODED[encoding]
    data = text.encode(encoding)
    module = compile_text(SOURCE, strings=encoding)
    value = module.dish(text, text, text)
    assert (value.name, value.code, value.note) == (text, data.ljust(6, b"\0"), data)
    assert value.to_xdr().startswith(len(data).to_bytes(4) + data)
    assert module.dish.from_xdr(value.to_xdr()) == value
    assert module.pack_label(text) == module.pack_label(data)
    for name in (bytes.fromhex(special_bytes), b"a\0b"):
        # After the name, 24 zero bytes encode an empty `code`, and 4 more an empty `note`.
        encoded = len(name).to_bytes(4) + name + bytes(-len(name) % 4) + bytes(24 + 4)
        assert module.dish.from_xdr(encoded).to_xdr() == encoded

    (tmp_path / "dish.x").write_text(SOURCE)
    unit = load([tmp_path / "dish.x"], strings=encoding)
    dish = find_type(unit, "dish")
    json_value = to_json(unit, dish, decode(unit, dish, value.to_xdr()))
    assert json.loads(json.dumps(json_value)) == {"name": text, "code": text, "note": text}
    assert encode(unit, dish, from_json(unit, dish, json_value)) == value.to_xdr()


def test_text_outside_encoding_is_rejected(compile_text: CompileText) -> None:
    module = compile_text(SOURCE, strings="latin-1")
    with pytest.raises(XdrError, match=r"^name: latin-1 has no '€'$"):
        module.dish("5 €", "", "").to_xdr()
    with pytest.raises(XdrError, match=r"^code: latin-1 has no '€'$"):
        module.dish("", "5 €", "")
    with pytest.raises(XdrError, match=r"^latin-1 has no '€'$"):
        module.pack_label("5 €")
    greek = compile_text(SOURCE, strings="cp1253")
    with pytest.raises(XdrError, match=r"^name: cp1253 has no 'é'$"):
        greek.dish("café", "", "").to_xdr()
    with pytest.raises(XdrError, match=r"^name: 9 bytes, at most 8$"):
        module.dish("é" * 9, "", "").to_xdr()


@pytest.mark.parametrize(
    ("encoding", "message"),
    [
        ("latin-99", "not a text encoding"),
        ("base64", "not a text encoding"),
        ("cp932", "this encoding loses bytes, such as 87 90; use --strings=bytes"),
        ("iso2022_jp", "this encoding loses bytes, such as 1b;"),
        ("utf-16", "this encoding loses bytes"),
        ("utf-7", "this encoding loses bytes"),
        ("unicode_escape", "this encoding loses bytes"),
    ],
)
@pytest.mark.filterwarnings("ignore:invalid escape sequence")
def test_lossy_encoding_is_rejected(tmp_path: Path, encoding: str, message: str) -> None:
    (tmp_path / "dish.x").write_text(SOURCE)
    with pytest.raises(ValueError, match=message) as error:
        load([tmp_path / "dish.x"], strings=encoding)
    assert str(error.value).startswith(f"--strings={encoding}: ")
