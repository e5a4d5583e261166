"""Enums with members of the same name, which `--scoped-enums` allows."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

import pytest

from rpcgen_py.cli.main import main
from tests.rpcgen_py.compiler.compiling import import_modules, new_package

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.core

SOURCE = """
enum color { NONE, RED, BLUE = RED + 4 };
enum shape { CIRCLE = 5, NONE = 3, SAME = NONE, point = 8 };
struct point { int x; };
const CIRCLE = 7;
const SHAPELESS = shape::NONE;
union by_shape switch (shape s) { case CIRCLE: point at; case NONE: void; default: int n; };
union by_color switch (color c) { case NONE: void; case BLUE: opaque data[CIRCLE]; };
union by_number switch (int n) { case color::NONE: int a; case shape::NONE: void; };
program DRAW { version V1 { by_shape LOOK(color) = 1; } = 1; } = 0x20000001;
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """Write `SOURCE` to a new package, and return the file's path."""
    path = new_package(tmp_path) / "draw.x"
    path.write_text(SOURCE)
    path.with_name("__init__.py").touch()
    return path


def test_enums_with_equal_member_names(file: Path) -> None:
    assert main(["compile", "--scoped-enums", str(file), "-o", str(file.parent)]) == 0
    with import_modules(file.parent, ["draw"]) as (draw,):
        assert [member.value for member in draw.color] == [0, 1, 5]
        assert dict(draw.shape.__members__) == {"CIRCLE": 5, "NONE": 3, "SAME": 3, "point": 8}
        assert (draw.CIRCLE, draw.SHAPELESS) == (7, 3)
        assert draw.by_shape_CIRCLE(draw.point(1)).to_xdr() == b"\0\0\0\5\0\0\0\1"
        assert draw.by_shape_NONE().to_xdr() == b"\0\0\0\3"
        assert draw.by_color_NONE().to_xdr() == b"\0\0\0\0"
        assert draw.by_color_BLUE(b"1234567").to_xdr() == b"\0\0\0\0051234567\0"
        assert draw.by_number_color__NONE(2).to_xdr() == b"\0\0\0\0\0\0\0\2"


@pytest.mark.parametrize(
    ("command", "output"),
    [
        ("check FILE", ""),
        ("diff FILE FILE", ""),
        ("describe FILE", "DRAW.V1.LOOK(color) -> by_shape\n"),
        ("describe FILE shape", "    NONE = 3,\n"),
        ("wireshark FILE -o -", "NONE"),
        ("""encode --hex FILE by_shape '{"s": "NONE"}'""", "00000003\n"),
        ("""encode --hex FILE color '"NONE"'""", "00000000\n"),
    ],
)
def test_every_command_has_the_option(
    file: Path, command: str, output: str, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments = shlex.split(command.replace("FILE", str(file)))
    assert main(arguments) != 0
    assert "--scoped-enums" in capsys.readouterr().err
    main([*arguments, "--scoped-enums"])
    out, err = capsys.readouterr()
    assert output in out
    assert err == ""


def test_call_checks_file_before_connecting(file: Path) -> None:
    call = ["call", "localhost:1", str(file), "LOOK", '"NONE"']
    assert main(call) == 2
    assert main([*call, "--scoped-enums"]) == 3  # no server is listening there
