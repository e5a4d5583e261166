"""docs/rpc/mapping.md, names and programs: metadata, and blocking and asyncio stubs."""

from __future__ import annotations

import asyncio
import inspect
import keyword
from typing import TYPE_CHECKING, Any

import pytest

from rpcgen_py.runtime.errors import ProcedureUnavailableError, XdrError
from rpcgen_py.runtime.programs.program import Procedure, Program, Version
from rpcgen_py.runtime.protocol.server_core import ServerCore
from tests.rpcgen_py.compiler.compiling import covers_mapping_rows
from tests.rpcgen_py.compiler.mapping_sources import AWKWARD, PROGRAMS

if TYPE_CHECKING:
    from types import ModuleType

    from tests.rpcgen_py.conftest import CompileText

pytestmark = pytest.mark.core


@pytest.mark.parametrize("base", ["VServer", "VAsyncServer"])
@pytest.mark.parametrize("name", ["add", "Add", "add_1", "add_1_svc"])
def test_misnamed_method_is_rejected(compile_text: CompileText, base: str, name: str) -> None:
    module = compile_text("program P { version V { int ADD(int) = 1; } = 1; } = 0x20000511;")
    misnamed = type("Adder", (getattr(module, base),), {name: lambda *_: 0})
    with pytest.raises(TypeError, match=rf"Adder\.{name}: no call reaches .* rename it to ADD"):
        ServerCore().add(misnamed())
    ServerCore().add(type("Adder", (misnamed,), {"ADD": lambda *_: 0})())
    ServerCore().add(type("Adder", (getattr(module, base),), {name: 0})())


@covers_mapping_rows("any name")
def test_names_are_preserved(compile_text: CompileText) -> None:
    module = compile_text("""
        enum Mixed_Case { Member_A = 1 };
        struct _private { int fooBar; };
        typedef int x_t;
        const kConst = 1;
    """)
    assert module.Mixed_Case.Member_A == 1
    assert module._private(fooBar=3).fooBar == 3
    assert (module.x_t, module.kConst) == (int, 1)


@covers_mapping_rows("a Python keyword")
def test_keywords_get_an_underscore(compile_text: CompileText) -> None:
    words = sorted(set(keyword.kwlist) - {"True", "False"})
    fields = " ".join(f"int {word};" for word in words)
    module = compile_text(f"""
        struct class {{ {fields} }};
        enum words {{ None = 1, True = 2, from = 3 }};
        union def switch (words lambda) {{ case from: int is; default: void; }};
    """)
    value = module.class_(*range(len(words)))
    assert value.__struct_fields__ == tuple(f"{word}_" for word in words)
    assert module.class_.from_xdr(value.to_xdr()) == value
    assert [member.name for member in module.words] == ["None_", "True_", "from_"]
    assert module.def_from(4).is_ == 4
    assert module.def_from.lambda_ is module.words.from_


# `int`, `bool` and `float` are keywords of the XDR language, so no field can have these names.
RESERVED_FIELDS = ["to_xdr", "from_xdr", "str", "bytes", "tuple", "classmethod", "typing"]


@covers_mapping_rows("a field named like a method of its class, or like a builtin of annotations")
def test_reserved_field_names_get_underscore(compile_text: CompileText) -> None:
    fields = " ".join(f"opaque {name}<>; string x_{name}<>;" for name in RESERVED_FIELDS)
    module = compile_text(f"struct s {{ {fields} hyper number; }};")
    names = [field for name in RESERVED_FIELDS for field in (f"{name}_", f"x_{name}")]
    assert list(module.s.__struct_fields__) == [*names, "number"]
    value = module.s(*[b"", ""] * len(RESERVED_FIELDS), 1)
    assert module.s.from_xdr(value.to_xdr()) == value


@covers_mapping_rows("an enum's member that `IntEnum` could not hold")
def test_reserved_member_names_get_underscore(compile_text: CompileText) -> None:
    names = ["name", "value", "real", "mro", "to_bytes", "_sunder_", "__dunder__", "plain"]
    names += ["_x", "__x", "_", "__"]
    members = ", ".join(f"{name} = {number}" for number, name in enumerate(names))
    module = compile_text(f"enum e {{ {members} }};")
    assert [member.value for member in module.e] == list(range(len(names)))
    assert [member.name for member in module.e] == [
        "name_",
        "value_",
        "real_",
        "mro_",
        "to_bytes_",
        "_sunder__",
        "_dunder___",
        "plain",
        "_x",
        "_x__",
        "__",
        "____",
    ]


@covers_mapping_rows("a name with two underscores before it")
def test_names_are_not_mangled(compile_text: CompileText) -> None:
    module = compile_text("struct __node { int __field; __node *__next; };")
    value = module._node(1, module._node(2, None))
    assert value._field == 1
    assert module._node.from_xdr(value.to_xdr()) == value


@covers_mapping_rows("a type and a constant, program, version or generated name that are equal")
def test_equal_names_of_different_kinds(compile_text: CompileText) -> None:
    module = compile_text("""
        struct pack_a { int x; };
        struct a { int y; };
        struct CClient { int z; };
        struct u_A { int w; };
        enum k { A = 1 };
        union u switch (k which) { case A: int v; };
        program P { version C { void PING(void) = 1; } = 2; } = 0x20000000;
    """)
    assert module.pack_a(1).to_xdr() == module.a(1).to_xdr() == module.pack_a_(module.a(1))
    assert module.CClient(3).z == 3
    assert module.CClient_.version is module.C
    assert module.u_A(4).w == 4
    assert module.pack_u(module.u_A_(5)) == bytes((0, 0, 0, 1, 0, 0, 0, 5))


@pytest.mark.parametrize("name", AWKWARD)
def test_unusual_names_of_types_and_fields(compile_text: CompileText, name: str) -> None:
    module = compile_text(f"""
        struct {name} {{ int {name}; string text<>; {name} *next; }};
        union holder switch (bool {name}) {{ case TRUE: {name} one<3>; default: void; }};
        struct users {{ {name} {name}; {name} others<>; opaque raw<>; int many<>; }};
    """)
    classes = {type_.__name__: type_ for type_ in vars(module).values() if isinstance(type_, type)}
    node = next(type_ for key, type_ in classes.items() if key.rstrip("_") == name.rstrip("_"))
    nodes = node(1, "text", node(2, "", None))
    for value in (
        nodes,
        module.holder_TRUE((nodes, nodes)),
        module.users(nodes, (nodes,), b"data", (1, 2)),
    ):
        assert type(value).from_xdr(value.to_xdr()) == value


@pytest.fixture(scope="module")
def module(compile_text: CompileText) -> ModuleType:
    return compile_text(PROGRAMS)


class Loopback:
    """A connection that calls a handler in the same process, with encoded arguments and results."""

    limit = 100

    def __init__(self, handler: Any) -> None:
        self.methods = {
            procedure.name: getattr(handler, name) for procedure, name in handler.procedure_methods
        }
        self.timeouts: list[float | None] = []
        self.closed = False

    def call(self, procedure: Procedure[..., Any], args: bytes, timeout: float | None) -> Any:
        self.timeouts.append(timeout)
        values, end = procedure.unpack_args(args, 0, len(args), self.limit)
        assert end == len(args)
        packed = procedure.pack_result(self.methods[procedure.name](*values, context=None))
        result, end = procedure.unpack_result(packed, 0, len(packed), self.limit)
        assert end == len(packed)
        return result

    def close(self) -> None:
        self.closed = True


class AsyncLoopback(Loopback):
    async def call(self, procedure: Procedure[..., Any], args: bytes, timeout: float | None) -> Any:  # type: ignore[override]  # noqa: ASYNC109 (required by the protocol)
        self.timeouts.append(timeout)
        values, _ = procedure.unpack_args(args, 0, len(args), self.limit)
        packed = procedure.pack_result(await self.methods[procedure.name](*values, context=None))
        result, _ = procedure.unpack_result(packed, 0, len(packed), self.limit)
        return result

    async def close(self) -> None:  # type: ignore[override]
        self.closed = True


@covers_mapping_rows(
    "`program P { ... } = n`", "`version V { ... } = n`", "a procedure", "procedure 0"
)
def test_programs_versions_and_procedures_are_data(module: ModuleType) -> None:
    assert isinstance(module.CALC, Program)
    assert (module.CALC.name, module.CALC.number) == ("CALC", 0x20000001)
    assert module.CALC.versions == (module.FIRST, module.SECOND)
    assert isinstance(module.SECOND, Version)
    assert (module.SECOND.name, module.SECOND.program, module.SECOND.number) == (
        "SECOND",
        0x20000001,
        7,
    )
    numbers = {
        version.name: {procedure.name: procedure.number for procedure in version.procedures}
        for version in (*module.CALC.versions, *module.OTHER.versions)
    }
    assert numbers == {
        "FIRST": {"ADD": 1, "PING": 2, "NEGATE": 3},
        "SECOND": {"NULL": 0, "ADD": 1, "JOIN": 2, "SWAP": 3, "CLOSE": 4, "close": 5, "FIND": 6},
        "ONLY": {"PING": 9},
    }
    add = module.FIRST.ADD
    assert add is module.FIRST.procedures[0]
    assert (add.program, add.version, add.number) == (0x20000001, 1, 1)


@covers_mapping_rows("a program number chosen at run time")
def test_version_with_another_program_number(module: ModuleType) -> None:
    version = module.FIRST.with_program(0x40000001)
    assert {part.program for part in (version, version.ADD, *version.procedures)} == {0x40000001}
    assert version.ADD.pack_args(module.pair(1, 2)) == module.FIRST.ADD.pack_args(module.pair(1, 2))


def test_procedure_does_not_hide_attribute_of_version(compile_text: CompileText) -> None:
    module = compile_text(
        "program P { version V { int number(void) = 1; int from(void) = 2; } = 3; } = 7;"
    )
    assert module.V == module.V.number == 3
    assert hash(module.V) == hash(3)
    assert getattr(module.V, "from") == 2


MAX_LENGTH = 99
"""The length limit for arguments that are declared without one."""

ARGUMENTS = [
    ("FIRST", "PING", (), ""),
    ("FIRST", "NEGATE", (5,), "00000005"),
    ("SECOND", "ADD", (1, 2), "00000001 00000002"),
    ("SECOND", "JOIN", ("ab", b"c", "d"), "00000002 61620000 00000001 63000000 00000001 64000000"),
    ("SECOND", "CLOSE", ("x", 1), "00000001 78000000 0000000000000001"),
]


@covers_mapping_rows("`R NAME(void)`", "one argument", "several arguments")
@pytest.mark.parametrize(("version", "name", "values", "expected"), ARGUMENTS)
def test_encoding_of_arguments(
    module: ModuleType, version: str, name: str, values: tuple[object, ...], expected: str
) -> None:
    procedures = getattr(module, version).procedures
    procedure = next(procedure for procedure in procedures if procedure.name == name)
    data = procedure.pack_args(*values)
    assert data.hex() == expected.replace(" ", "")
    end = 4 + len(data)
    assert procedure.unpack_args(b"head" + data, 4, end, MAX_LENGTH) == (values, end)
    for end in range(len(data)):
        with pytest.raises(XdrError):
            procedure.unpack_args(data, 0, end, MAX_LENGTH)


def test_error_names_invalid_argument(module: ModuleType) -> None:
    join = module.SECOND.JOIN
    with pytest.raises(XdrError, match=r"^first: 9 bytes, at most 8$"):
        join.pack_args("", b"", "nine long")
    with pytest.raises(XdrError, match=r"^arg1: 4 bytes, at most 3 \(raise max_length\)$"):
        join.unpack_args(join.pack_args("four", b"", ""), 0, 16, limit=3)
    with pytest.raises(XdrError, match=r"^a: expected an int"):
        module.FIRST.ADD.pack_args(module.pair("x", 1))


def _parameters(function: Any) -> list[str]:
    return [
        parameter.name + ("*" if parameter.kind is inspect.Parameter.KEYWORD_ONLY else "")
        for parameter in inspect.signature(function).parameters.values()
    ]


@covers_mapping_rows("`VClient(caller)`, `VAsyncClient(caller)`", "`VServer`, `VAsyncServer`")
def test_stubs_have_method_for_each_procedure(module: ModuleType) -> None:
    parameters_by_method = {
        "NULL": [],
        "ADD": ["arg1", "arg2"],
        "JOIN": ["arg1", "arg2", "first"],
        "SWAP": ["arg"],
        "CLOSE": ["len", "timeout_"],
        "close_": ["from_"],
        "FIND": ["arg"],
    }
    for name, parameters in parameters_by_method.items():
        for prefix in ("", "Async"):
            client = getattr(module, f"SECOND{prefix}Client")
            server = getattr(module, f"SECOND{prefix}Server")
            assert _parameters(getattr(client, name)) == ["self", *parameters, "timeout*"]
            assert _parameters(getattr(server, name)) == ["self", *parameters, "context"]
            assert client.version is server.version is module.SECOND
            is_async = inspect.iscoroutinefunction
            assert (
                is_async(getattr(client, name)) == is_async(getattr(server, name)) == bool(prefix)
            )


def test_missing_method_raises_procedure_unavailable(module: ModuleType) -> None:
    with pytest.raises(ProcedureUnavailableError):
        module.FIRSTServer().PING(None)
    with pytest.raises(ProcedureUnavailableError):
        asyncio.run(module.FIRSTAsyncServer().PING(None))


@covers_mapping_rows("`string`, `opaque`, arrays and pointers as arguments and results")
def test_client_calls_server(module: ModuleType) -> None:
    class Service(module.SECONDServer):  # type: ignore[name-defined, misc]  # created at run time
        def NULL(self, context: Any) -> None: ...

        def JOIN(self, arg1: str, arg2: bytes, first: str, context: Any) -> str:
            return arg1 + arg2.decode() + first

        def SWAP(self, arg: Any, context: Any) -> Any:
            return tuple(module.pair(pair.b, pair.a) for pair in arg)

        def CLOSE(self, len: str, timeout_: int, context: Any) -> bytes:  # noqa: A002 (as in the .x)
            return len.encode() * timeout_

        def close_(self, from_: str, context: Any) -> str:
            return from_.upper()

        def FIND(self, arg: str, context: Any) -> Any:
            return module.pair(1, 2) if arg else None

    caller = Loopback(Service())
    with module.SECONDClient(caller) as client:
        assert client.NULL() is None
        assert client.JOIN("a", b"b", "\udcff", timeout=2.5) == "ab\udcff"
        assert client.SWAP((module.pair(1, 2),)) == (module.pair(2, 1),)
        assert client.CLOSE("ab", 3) == b"ababab"
        assert client.close_("x") == "X"
        assert (client.FIND("x"), client.FIND("")) == (module.pair(1, 2), None)
        with pytest.raises(XdrError, match="101 bytes, at most 100"):
            client.JOIN("x" * 101, b"", "")
    assert caller.timeouts[:2] == [None, 2.5]
    assert caller.closed


def test_asyncio_client_calls_asyncio_server(module: ModuleType) -> None:
    class Service(module.FIRSTAsyncServer):  # type: ignore[name-defined, misc]  # created at run time
        async def ADD(self, arg: Any, context: Any) -> int:
            return int(arg.a + arg.b)

        async def NEGATE(self, amount: int, context: Any) -> int:
            return -amount

    async def main() -> AsyncLoopback:
        caller = AsyncLoopback(Service())
        async with module.FIRSTAsyncClient(caller) as client:
            assert await client.ADD(module.pair(1, 2)) == 3
            assert await client.NEGATE(5, timeout=1) == -5
        return caller

    caller = asyncio.run(main())
    assert caller.timeouts == [None, 1]
    assert caller.closed


def test_names_with_only_underscores(compile_text: CompileText) -> None:
    module = compile_text(
        "program P { version __ { int __F(int _) = 1; int _(int _, int __[2]) = 2; } = 1; } = 7;"
    )
    assert [procedure.name for procedure in module._.procedures] == ["__F", "_"]
    first, second = module._.procedures
    assert first.unpack_args(first.pack_args(3), 0, 4, MAX_LENGTH) == ((3,), 4)
    data = second.pack_args(3, (4, 5))
    assert second.unpack_args(data, 0, 12, MAX_LENGTH) == ((3, (4, 5)), 12)
    assert vars(module)["_Server"].procedure_methods == ((first, "_F"), (second, "_"))


def test_char_and_int8_arguments_have_separate_codecs(compile_text: CompileText) -> None:
    """Both have eight bits, but only `char` accepts text."""
    module = compile_text("""
        program P { version V { void NUMBER(int8_t) = 1; void LETTER(char) = 2; } = 1; } = 400;
    """)
    assert module.V.LETTER.pack_args("a") == b"\0\0\0a"


@pytest.mark.parametrize(
    "methods",
    [
        {"del": "del_", "close": "close_", "__wipe": "_wipe"},
        {"get": "get", "get_": "get_"},
        {"del": "del__", "del_": "del_"},
    ],
)
def test_procedure_equals_only_its_own_method(
    compile_text: CompileText, methods: dict[str, str]
) -> None:
    lines = "".join(f"int {name}(int) = {number};" for number, name in enumerate(methods, 1))
    module = compile_text(f"program P {{ version V {{ {lines} }} = 1; }} = 0x20000001;")
    procedures = module.V.with_program(7).procedures
    for name, method in methods.items():
        for key in (name, method, getattr(module.VServer, method)):
            assert [procedure.name for procedure in procedures if procedure == key] == [name]
