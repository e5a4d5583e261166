"""Tests for modules and warnings in docs/rpc/mapping.md, and a check that every row has a test."""

from __future__ import annotations

import ast
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from rpcgen_py.runtime.errors import XdrError
from rpcgen_py.runtime.protocol.client_core import ClientCore
from rpcgen_py.runtime.wire.record_marking import SplitPoint, SplitRecord
from tests.rpcgen_py.compiler.compiling import (
    covers_mapping_rows,
    documented_rows,
    import_modules,
    new_package,
    write_package,
)
from tests.rpcgen_py.compiler.mapping_sources import CIRCULAR_INCLUDES

if TYPE_CHECKING:
    from tests.rpcgen_py.conftest import CompileText

pytestmark = pytest.mark.core


@covers_mapping_rows("`File-Name.x`", "a type of an included `.x`")
def test_include_becomes_import(tmp_path: Path) -> None:
    directory = new_package(tmp_path)
    sources = {
        "Base-Types.x": """
            struct base { int x; string name<4>; };
            enum kind { ONE = 1, TWO = 2 };
            typedef base bases<2>;
            const SIZE = 2;
        """,
        "user.x": """
            #include "Base-Types.x"
            struct user { base b; kind k; bases more; kind kinds[SIZE]; base *maybe; };
            union choice switch (kind k) { case ONE: base b; default: void; };
            typedef base mine;
        """,
    }
    paths = write_package(directory, sources)
    assert sorted(path.name for path in paths) == ["base_types.py", "user.py"]
    with import_modules(directory, ["user", "base_types"]) as (user, base):
        item = base.base(1, "one")
        value = user.user(item, base.kind.TWO, (item, item), (base.kind.ONE, base.kind.TWO), item)
        assert user.user.from_xdr(value.to_xdr()) == value
        assert user.mine is base.base
        arm = user.choice_ONE(item)
        assert user.choice_ONE.from_xdr(arm.to_xdr()) == arm
        assert user.choice_ONE.k is base.kind.ONE
        with pytest.raises(XdrError, match=r"^more\[1\]\.name: 5 bytes, at most 4$"):
            user.pack_user(
                user.user(item, base.kind.TWO, (item, base.base(1, "12345")), (1, 2), None)
            )


@covers_mapping_rows("a type that only C knows, with `--external NAME=module.Type`")
def test_external_type_uses_codecs_of_its_module(tmp_path: Path) -> None:
    directory = new_package(tmp_path)
    externals = {"stamp": f"{directory.name}.c_only.Stamp"}
    write_package(
        directory, {"user.x": "struct user { stamp when; stamp all<2>; };"}, externals=externals
    )
    (directory / "c_only.py").write_text(
        "from rpcgen_py.runtime.errors import XdrError\n"
        "class Stamp(int): pass\n"
        "def pack_Stamp(value, limit=0):\n"
        "    if not 0 <= value < 256: raise XdrError('too late', ('second',))\n"
        "    return bytes((0, 0, 0, value))\n"
        "def unpack_Stamp(data, offset, end, limit=0):\n"
        "    if offset + 4 > end: raise XdrError('cut')\n"
        "    return Stamp(data[offset + 3]), offset + 4\n"
    )
    with import_modules(directory, ["user", "c_only"]) as (user, c_only):
        stamp = c_only.Stamp
        value = user.user(stamp(3), (stamp(4), stamp(5)))
        assert value.to_xdr() == bytes.fromhex("00000003000000020000000400000005")
        assert user.user.from_xdr(value.to_xdr()) == value
        with pytest.raises(XdrError, match=r"^all\[1\]\.second: too late$"):
            user.user(stamp(3), (stamp(4), stamp(256))).to_xdr()


@pytest.mark.parametrize("result", ["blob", "picture", "opaque<>"])
def test_only_generated_code_gets_a_split_record(tmp_path: Path, result: str) -> None:
    directory = new_package(tmp_path)
    sources = {"service.x": f"program P {{ version V {{ {result} GET(void) = 1; }} = 1; }} = 1;"}
    is_external = result != "opaque<>"
    if is_external:
        sources["types.x"] = "struct picture { blob pixels; };"
    externals = {"blob": f"{directory.name}.c_only.Blob"} if is_external else {}
    write_package(directory, sources, externals=externals)
    (directory / "c_only.py").write_text(
        "Blob = bytes\n"
        "def pack_Blob(value, limit=0): return value\n"
        "def unpack_Blob(data, offset, end, limit=0):\n"
        "    return bytes(memoryview(data)[offset + 4 : end]), end\n"
    )
    with import_modules(directory, ["service"]) as (service,):
        rest = b"all of it..."
        record = SplitRecord(len(rest).to_bytes(4), rest, SplitPoint())
        value = ClientCore().unpack(service.V.GET, record, 0, 4 + len(rest))
        assert getattr(value, "pixels", value) == rest
        assert is_external or value is rest  # no copy


@covers_mapping_rows("`struct T` with `--external T=module.Class`")
def test_struct_with_user_class(tmp_path: Path) -> None:
    directory = new_package(tmp_path)
    (directory / "shapes.py").write_text(
        "from dataclasses import dataclass\n"
        "@dataclass(frozen=True)\n"
        "class Point:\n"
        "    x: int\n"
        "    y: int\n"
        "    def mirrored(self): return Point(self.y, self.x)\n"
    )
    sources = {
        "line.x": "struct point { int x; int y; }; struct line { point ends<2>; point *next; };",
        "wrong.x": "struct point { int y; int x; };",
    }
    write_package(directory, sources, externals={"point": f"{directory.name}.shapes.Point"})
    with import_modules(directory, ["line", "shapes"]) as (line, shapes):
        value = line.line([shapes.Point(1, 2)], shapes.Point(3, 4))
        decoded = line.line.from_xdr(value.to_xdr())
        assert decoded == value
        assert decoded.ends[0].mirrored() == shapes.Point(2, 1)
        assert line.unpack_point(line.pack_point(value.next), 0, 8) == (value.next, 8)
        with pytest.raises(XdrError, match=r"^ends\[0\]\.y: expected an int, not 'b'$"):
            line.line([shapes.Point(1, "b")], None).to_xdr()
        with pytest.raises(TypeError, match=r"shapes\.Point must have these fields .*: y, x$"):
            import_module(f"{directory.name}.wrong")


@pytest.mark.parametrize("first", ["left", "right"])
def test_modules_that_include_each_other(tmp_path: Path, first: str) -> None:
    directory = new_package(tmp_path)
    write_package(directory, CIRCULAR_INCLUDES)
    names = [first, "left", "right"]
    with import_modules(directory, names) as (_, left, right):
        inner = right.rnode("deep", left.lnode(2, None))
        values: list[Any] = [
            left.lnode(1, inner),
            inner,
            left.luse(right.rside.UP, inner),
            right.ruse(left.side.RIGHT, left.lnode(3, inner), inner, (inner, inner)),
            left.lu_UP(inner),
        ]
        for value in values:
            assert type(value).from_xdr(value.to_xdr()) == value
        assert left.lu_UP(inner).which is right.rside.UP
        procedure = left.LV.procedures[0]
        data = procedure.pack_args(values[0], right.rside.DOWN)
        assert procedure.unpack_args(data, 0, len(data), limit=99) == (
            (values[0], right.rside.DOWN),
            len(data),
        )


def test_deep_recursion_through_modules_is_rejected(tmp_path: Path) -> None:
    """Recurse across two modules. Building the error again at every level would take too long."""
    directory = new_package(tmp_path)
    write_package(directory, CIRCULAR_INCLUDES)
    two_nodes = bytes.fromhex("00000007 00000001 00000000 00000001")
    with import_modules(directory, ["left"]) as (left,):
        for cut in (0, 4, 8, 12):
            data = two_nodes * 40 + two_nodes[:cut]
            with pytest.raises(XdrError, match=r"other\.other.*: the data ends inside this value"):
                left.unpack_lnode(data, 0, len(data))
        data = two_nodes * 5000
        with pytest.raises(XdrError, match=r"nested too deeply for Python's recursion limit$"):
            left.unpack_lnode(data, 0, len(data))


@covers_mapping_rows("a `%` line")
def test_percent_lines_become_comments(tmp_path: Path) -> None:
    directory = new_package(tmp_path)
    source = (
        "%#include <first.h>\nstruct a { int x; };\n%second\n%third\nstruct b { int y; };\n%end\n"
    )
    (path,) = write_package(directory, {"source.x": source})
    lines = path.read_text().splitlines()
    indices = [
        lines.index(line)
        for line in (
            "# %#include <first.h>",
            "class a(msgspec.Struct, frozen=True, gc=False):",
            "# %second",
            "# %third",
            "class b(msgspec.Struct, frozen=True, gc=False):",
            "# %end",
        )
    ]
    assert indices == sorted(indices)


@covers_mapping_rows("`/** ... */`, `///` and comments before a definition")
def test_comments_become_docstrings(tmp_path: Path) -> None:
    directory = new_package(tmp_path)
    source = """
        /** A point "in" the \\plane. */
        struct point { int x; };
        /// One line,
        /// and another.
        enum kind { A = 1 };
        program P { version V {
            /* Answers nothing. */
            void PING(void) = 1;
        } = 1; } = 0x20000000;
    """
    (path,) = write_package(directory, {"source.x": source})
    tree = ast.parse(path.read_text())
    docstrings = {
        node.name: ast.get_docstring(node)
        for node in ast.walk(tree)
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef)
    }
    assert docstrings["point"] == 'A point "in" the \\plane.'
    assert docstrings["kind"] == "One line,\nand another."
    assert docstrings["PING"] == "Answers nothing."


@covers_mapping_rows("the same `typedef` or `const` twice")
def test_equal_duplicate_definitions_are_accepted(compile_text: CompileText) -> None:
    module = compile_text("""
        typedef unsigned int id; typedef u_int id;
        const SIZE = 8; const SIZE = 4 + 4;
        struct s { id one[SIZE]; };
    """)
    assert module.SIZE == 8
    assert module.s(tuple(range(8))).to_xdr()[-4:] == b"\0\0\0\7"


@covers_mapping_rows("`case 5:` where the enum has no member with value 5")
def test_case_without_enum_member_has_arm(compile_text: CompileText) -> None:
    module = compile_text("""
        enum colour { RED };
        union u switch (colour c) { case RED: void; case 5: int x; case 6: case 7: hyper y; };
    """)
    data = b"\0\0\0\5\0\0\0\1"
    arm = module.u_5(1)
    assert (arm.c, arm.to_xdr(), module.u_5.from_xdr(data)) == (5, data, arm)
    assert module.unpack_u(b"\0\0\0\7" + bytes(8), 0, 12)[0] == module.u_6(module.colour(7), 0)


@covers_mapping_rows("`true` and `false`")
def test_lowercase_true_and_false(compile_text: CompileText) -> None:
    union = "union u switch (bool b) { case true: int x; case false: void; };"
    module = compile_text(union)
    assert module.u_true(3).to_xdr() == b"\0\0\0\1\0\0\0\3"
    assert (module.u_true.b, module.u_false.b) == (True, False)
    redefined = compile_text(f"const true = 0; const false = 1; {union}")
    assert redefined.u_true(3).to_xdr() == b"\0\0\0\0\0\0\0\3"


@covers_mapping_rows("`union u switch (...) { ... } reply;`")
def test_name_after_definition_is_ignored(compile_text: CompileText) -> None:
    module = compile_text("union body switch (int stat) { case 0: int x; default: void; } reply;")
    assert module.body_0(1).to_xdr() == b"\0\0\0\0\0\0\0\1"
    assert not hasattr(module, "reply")


def test_every_documented_row_has_a_test() -> None:
    texts = [path.read_text() for path in Path(__file__).parents[1].rglob("test_*.py")]
    rows = {
        ast.literal_eval(row)
        for text in texts
        if "@covers_mapping_rows" in text
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "covers_mapping_rows"
        for row in node.args
    }
    assert set(documented_rows()) == rows


def test_included_file_can_begin_with_an_underscore(tmp_path: Path) -> None:
    directory = new_package(tmp_path)
    sources = {"_base.x": "struct p { int x; };", "a.x": '#include "_base.x"\nstruct s { p at; };'}
    write_package(directory, sources)
    with import_modules(directory, ["a"]) as (module,):
        assert module.s.from_xdr(bytes(4)).to_xdr() == bytes(4)


@pytest.mark.parametrize("comment", ["type: 0 for a file", "type: ignore", "mypy: strict"])
def test_comment_is_no_directive(tmp_path: Path, comment: str) -> None:
    (path,) = write_package(tmp_path, {"a.x": f"struct s {{\nint a;\nint b; /* {comment} */\n}};"})
    assert f"# {comment.replace(':', ' :')}" in path.read_text()
    ast.parse(path.read_text(), type_comments=True)


@pytest.mark.parametrize("strings", ["str", "latin-1"])
def test_escapes_in_a_constant_are_bytes(tmp_path: Path, strings: str) -> None:
    directory = new_package(tmp_path)
    source = (
        r"""const A = "a\303\251\xff"; const B = '\351'; const C = "\x41"; typedef string t<>;"""
    )
    write_package(directory, {"a.x": source}, strings=strings)
    with import_modules(directory, ["a"]) as (module,):
        data = b"\0\0\0\4a\303\251\xff"
        assert module.pack_t(module.A) == data
        assert module.unpack_t(data, 0, 8) == (module.A, 8)
        assert (module.B, module.C) == (0o351, "A")
