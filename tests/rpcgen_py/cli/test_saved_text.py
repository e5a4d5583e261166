"""Input of `rpcgen-py` as editors and shells save it, and input that is far too large."""

import json
from pathlib import Path

import pytest

from _sunrpc_stdlib import text_files
from rpcgen_py.dynamic.json_values import loads
from rpcgen_py.runtime.auth.dh.keys import DhKeys, add_new_key
from tests.support.saved_text import for_each_way_to_save, with_stray_byte

pytestmark = pytest.mark.usefixtures("directory")

SOURCE = """\
/* Größen ¤ */
%/* ¤ */
%#define SIZE 3 /* ¤ */
#if 0
¤
#endif
const NAME = "Grüße"; // ¤
struct pair { int a; int b; /* ¤ */ };
program P { version V { /* ¤ */ pair SWAP(pair) = 1; } = 1; } = 0x20000001;
"""

CALL = "00000001 00000000 00000002 20000001 00000001 00000001" + " 00000000" * 4
STRAY = "this is not valid UTF-8 or UTF-16"


@pytest.fixture
def source(directory):
    Path("a.x").write_text(SOURCE)


@for_each_way_to_save
def test_source_compiles_to_the_same_module(run, source, save):
    clean = run("compile a.x -o -")
    Path("a.x").write_bytes(save(SOURCE))
    assert run("compile a.x -o -") == clean
    assert "Größen" in clean.out
    assert "It needs the package sunrpc-kv" in "".join(clean.out.splitlines()[:3])


@pytest.mark.parametrize(
    "command", ["compile a.x -o -", "describe a.x", "describe a.x -o json", "wireshark a.x -o -"]
)
def test_stray_byte_in_comment_changes_nothing_else(run, command):
    Path("a.x").write_text(SOURCE.replace("¤", "\ufffd"))
    clean = run(command)
    Path("a.x").write_bytes(with_stray_byte(SOURCE))
    assert run(command) == clean
    assert clean.code == 0


@pytest.mark.parametrize(
    "line", ['const A = "¤";', "const A = '¤';", "const A¤ = 1;", '#define A "¤"']
)
def test_stray_byte_in_source_is_reported(run, line):
    Path("a.x").write_bytes(with_stray_byte(f"\n{line}\n"))
    result = run("compile a.x")
    assert result.code
    assert result.err.startswith("a.x:2:")
    assert STRAY in result.err.partition("\n")[0]


@for_each_way_to_save
@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("encode a.x pair --hex", '{"a": 1,\n "b": 2}\n'),
        ("decode a.x pair", "0000000100000002\n0000000300000004\n"),
        ("decode a.x pair --multiple", "AAAAAQAAAAI=\n"),
        ("decode a.x pair --base64", "AAAAAQAAAAI=\n"),
        ("decode a.x", f"{CALL} 00000001 00000002\n"),
    ],
)
def test_input_gives_the_same_result(run, source, save, command, text):
    clean = run(command, stdin=text.encode())
    assert clean.code == 0
    assert run(command, stdin=save(text)) == clean


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("encode a.x pair", '{"a": 1,\n "¤": 2}\n'),
        ("call 127.0.0.1:9 a.x SWAP -", '{"a": 1,\n "¤": 2}\n'),
        ("decode a.x pair", "0000000100000002\n000000¤300000004\n"),
    ],
)
def test_stray_byte_in_input_is_reported(run, source, command, text):
    assert f"standard input: line 2: {STRAY}" in run(command, stdin=with_stray_byte(text)).err


def test_stray_byte_spoils_only_its_line(run, source):
    text = "0000000100000002\n000000¤300000004\n"
    result = run("decode a.x pair --hex -o json", stdin=with_stray_byte(text))
    assert (result.out, result.code) == ('{"a": 1, "b": 2}\n', 1)
    assert "line 2: not hex" in result.err
    assert f"line 1: {STRAY}" in run("decode a.x", stdin=with_stray_byte('{"client": "¤"}')).err


def test_truncated_raw_data_is_not_taken_for_text(run, source):
    result = run("decode a.x pair --multiple -o json", stdin=b"DATAFILE\0\0\0\xe9")
    assert result.out.count("\n") == 1
    assert "the data ends inside" in result.err


@pytest.mark.parametrize("data", ["0000003100000032", "0031003200330034", "3100320033003400"])
def test_raw_numbers_are_not_taken_for_wide_text(run, source, data):
    result = run("decode a.x pair", stdin=bytes.fromhex(data))
    assert json.loads(result.out) == {"a": int(data[:8], 16), "b": int(data[8:], 16)}


@for_each_way_to_save
def test_key_file_gives_the_same_keys(save):
    path = Path("keys")
    add_new_key(path, "unix.1@example.com")
    keys = DhKeys.read(path)
    path.write_bytes(save(f"# Schlüssel\n{path.read_text()}"))
    assert DhKeys.read(path) == keys
    if b"\0" in path.read_bytes():
        with pytest.raises(ValueError, match="save the file as UTF-8"):
            add_new_key(path, "unix.2@example.com")
        assert DhKeys.read(path) == keys
    else:
        add_new_key(path, "unix.2@example.com")
        assert len(DhKeys.read(path).public) == 2


@pytest.mark.parametrize(
    "command",
    ["decode a.x", "encode a.x pair", "call 127.0.0.1:9 a.x SWAP -", "decode a.x /dev/zero"],
)
def test_stream_is_limited(run, source, monkeypatch, command):
    monkeypatch.setattr(text_files.read_limited, "__defaults__", (100,))
    result = run(command, stdin=b" " * 101)
    assert result.code == 2
    assert "the input is longer than 100 bytes" in result.err


HUGE_TYPES = [
    "typedef int row[100000]; struct huge { row rows[100000]; };",
    "struct huge { opaque data[2000000000]; };",
    "struct none { opaque data[0]; }; struct huge { none nones[2000000000]; };",
    "struct s0 { int a; };"
    + "".join(f"struct s{n + 1} {{ s{n} a; s{n} b; }};" for n in range(40))
    + "struct huge { s40 a; };",
]


@pytest.mark.parametrize("types", HUGE_TYPES)
def test_huge_type_has_no_zero_value(run, types):
    Path("a.x").write_text(types + "program P { version V { void F(huge) = 1; } = 1; } = 9;")
    described = run("describe a.x huge")
    assert (described.code, described.out.splitlines()[-1][:11]) == (0, "(no example")
    assert "too large to fill with zeros" in run("encode a.x huge {} --fill").err
    assert "needs arguments as JSON" in run("call 127.0.0.1:9 a.x F").err


def test_large_type_is_filled(run):
    Path("a.x").write_text("struct large { int n; opaque data[8000000]; };")
    assert len(run("encode a.x large {} --fill --base64").out) > 8_000_000


def test_repeated_member_is_found_among_many():
    members = "".join(f'"{n}": 0, ' for n in range(200_000))  # takes minutes if that is quadratic
    with pytest.raises(ValueError, match='"199999" occurs twice'):
        loads(f'{{{members} "199999": 1}}')
