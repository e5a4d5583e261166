"""`rpcgen-py list` and `describe`: text that other commands accept, and JSON as documented."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.rpcgen_py.cli.conftest import Run, write

pytestmark = pytest.mark.core

SOURCE = """
const MAX = 5;
enum color { RED, GREEN = 7 };
typedef color colors<MAX>;
struct point { unsigned hyper x; double *y; string label<>; opaque id[2]; char c[3]; };
union shape switch (color kind) { case RED: point at; case GREEN: void; default: bool flag; };
program DRAW {
    version DRAW_1 { void CLEAR(void) = 1; shape ADD(colors, point where) = 2; } = 1;
    version DRAW_2 { shape FIND(shape) = 2; } = 4;
} = 0x20000031;
"""
MOUNT = """
typedef struct entry *entries;
struct entry { string directory<>; entries next; };
program MOUNT { version MOUNT_1 { entries MOUNT_LIST(void) = 1; } = 1; } = 0x20000032;
"""


@pytest.fixture(autouse=True)
def sources(directory: Path) -> None:
    user = '#include "draw.x"\nstruct pair { point a; point b; };\n'
    write({"draw.x": SOURCE, "mount.x": MOUNT, "types.x": "typedef int id;\n", "user.x": user})


def test_list_prints_procedures_with_numbers(run: Run) -> None:
    assert run("list draw.x").out.splitlines() == [
        "DRAW.DRAW_1.CLEAR() -> void  # 536870961.1.1",
        "DRAW.DRAW_1.ADD(colors, point where) -> shape  # 536870961.1.2",
        "DRAW.DRAW_2.FIND(shape) -> shape  # 536870961.4.2",
    ]
    _, add, _ = json.loads(run("list draw.x -o json").out)
    assert add == {
        "program": {"name": "DRAW", "number": 0x20000031},
        "version": {"name": "DRAW_1", "number": 1},
        "procedure": {"name": "ADD", "number": 2},
        "parameters": [{"name": None, "type": "colors"}, {"name": "where", "type": "point"}],
        "result": "shape",
    }
    code, out, err = run("list types.x")
    assert (code, out) == (0, "")
    assert "use rpcgen-py describe types.x" in err
    assert run("list types.x -o json") == (0, "[]\n", "")


COLOR = """\
enum color {
    RED = 0,
    GREEN = 7
};
"""
TYPES = {
    "color": COLOR,
    "colors": f"typedef color colors<5>;\n{COLOR}",
    "point": """\
struct point {
    unsigned hyper x;
    double *y;
    string label<>;
    opaque id[2];
    char c[3];
};
""",
    "shape": """\
union shape switch (color kind) {
    case RED: point at;
    case GREEN: void;
    default: bool flag;
};
""",
}


@pytest.mark.parametrize(("name", "definitions"), TYPES.items(), ids=TYPES)
def test_described_value_can_be_encoded(run: Run, name: str, definitions: str) -> None:
    code, out, _ = run(f"describe draw.x {name}")
    assert code == 0
    assert out.startswith(definitions)
    code, out, _ = run("encode --hex draw.x", name, out.removeprefix(definitions))
    assert (code, set(out.strip())) == (0, {"0"})


def test_described_procedure_has_types_and_arguments(run: Run) -> None:
    out = run("describe draw.x DRAW_1.ADD").out
    prefix = "DRAW.DRAW_1.ADD(colors, point where) -> shape\ntypedef color colors<5>;\n"
    assert out.startswith(prefix)
    assert "\nunion shape switch" in out
    assert json.loads(out[out.index("\n{") :])["arg1"] == []
    assert run("describe mount.x MOUNT_LIST").out == (
        "MOUNT.MOUNT_1.MOUNT_LIST() -> entries\ntypedef entry *entries;\n"
        "struct entry {\n    string directory<>;\n    entries next;\n};\n"
    )
    assert run("describe user.x color").out.startswith(COLOR)


def test_describe_without_name_prints_everything(run: Run) -> None:
    out = run("describe draw.x").out
    assert out.startswith(COLOR)
    assert out.endswith("\nDRAW.DRAW_2.FIND(shape) -> shape\n")
    write({"types.x": out[: out.index("DRAW.")]})
    assert run("check types.x").code == 0


ADDRESS_ERROR = (
    "no such file; give a .x file. To list the programs of a server, use rpcgen-py services"
)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("describe draw.x MAX", "MAX: neither a type nor a procedure; the types are color, col"),
        ("describe draw.x pont", "pont: neither a type nor a procedure (did you mean point?); the"),
        ("describe draw.x Clear", "Clear: neither a type nor a procedure (did you mean CLEAR?); "),
        ("describe draw.x DRAW_1.AD",
         "DRAW_1.AD: neither a type nor a procedure (did you mean DRAW_1.ADD?); "),
        ("describe draw.x a.b.c.d", "a.b.c.d: expected PROC, VERS.PROC or PROG.VERS.PROC"),
        ("describe mount.x LIST", "LIST: neither a type nor a procedure (did you mean MOUNT_LIST?"),
        ("describe nas.example.com", f"nas.example.com: {ADDRESS_ERROR} HOST\n"),
        ("list localhost:4000", f"localhost:4000: {ADDRESS_ERROR} HOST\n"),
        ("list [::1]:4000", f"[::1]:4000: {ADDRESS_ERROR} HOST\n"),
        ("list tcp://localhost:4000", f"localhost:4000: {ADDRESS_ERROR} HOST\n"),
    ],
)  # fmt: skip
def test_unknown_name_gets_suggestions(run: Run, words: str, message: str) -> None:
    code, _, err = run(words)
    assert code == 2
    assert err.startswith(f"rpcgen-py {words.split(maxsplit=1)[0]}: {message}")
    assert err.count("\n") == 1


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        ("calc.x", "command 'calc.x'"),
        ("-C -N calc.x", "option -C"),
        ("compile.x", "command 'compile.x' (did you mean compile?)"),
    ],
)
def test_rpcgen_arguments_get_advice(run: Run, words: str, problem: str) -> None:
    advice = f"use rpcgen-py compile {words.rpartition(' ')[2]}; see rpcgen-py --help"
    assert run(words) == (2, "", f"rpcgen-py: unknown {problem}; {advice}\n")


def test_advice_keeps_the_options_for_samples(run: Run) -> None:
    assert "use rpcgen-py compile -a calc.x;" in run("-a -N calc.x").err


def test_misspelled_command_gets_suggestion(run: Run) -> None:
    assert "'cal' (did you mean call?); use compile, check" in run("cal localhost calc.x ADD").err


PROJECT = Path(__file__).resolve().parents[3]


@pytest.fixture
def describe_json(run: Run) -> Any:
    return lambda file, *words: json.loads(
        run("describe", PROJECT / "interfaces" / file, *words).out
    )


def test_json_matches_documented_examples(describe_json: Any) -> None:
    everything = describe_json("calc.x", "-o", "json")
    assert everything["format"] == 1
    structs = [
        definition["name"]
        for module in everything["modules"]
        for definition in module["definitions"]
        if definition["kind"] == "struct"
    ]
    assert structs == ["operands"]
    operands = describe_json("calc.x", "operands", "-o", "json")
    fields = [
        [field["name"], field["type"]["kind"], field["type"]["bits"]]
        for field in operands["fields"]
    ]
    assert fields == [["a", "integer", 32], ["b", "integer", 32]]
    assert describe_json("calc.x", "CALC_V2.ADD", "-o", "json")["result"]["name"] == "answer"


def test_json_contains_included_files(describe_json: Any) -> None:
    description = describe_json("snapshot.x", "-o", "json")
    modules = {module["name"]: module for module in description["modules"]}
    assert modules["snapshot"]["imports"]
    assert set(modules["snapshot"]["imports"]) <= set(modules)
