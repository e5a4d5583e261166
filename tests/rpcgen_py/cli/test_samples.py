"""`rpcgen-py compile -a`, `-Ss` and `-Sc`: the sample server and client."""

import os
import re
import runpy
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.frontend import load
from tests.rpcgen_py.cli.conftest import Run, write
from tests.rpcgen_py.compiler.compiling import PROJECT
from tests.rpcgen_py.compiler.mapping_sources import AWKWARD, LISTS, PROGRAMS, TYPES
from tests.support.environment.network_namespaces import PrivateHost, first_line

pytestmark = pytest.mark.usefixtures("directory")

SHOP = """
enum size { SMALL = 1, LARGE = 2 };
struct item { string name<>; size size; opaque id[4]; int stock[3]; item *similar; };
union found switch (bool exists) { case TRUE: item item; default: void; };
program SHOP {
    version SHOP_V1 {
        void PING(void) = 0;
        found FIND(string name, size) = 1;
        item RESTOCK(item) = 2;
    } = 1;
} = 0x20000123;
"""

SERVER = '''\
"""A server for you to fill in."""

from rpcgen_py import Context, serve

import shop  # isort: skip


class SHOP_V1Handler(shop.SHOP_V1Server):
    def PING(self, context: Context) -> None:
        pass

    def FIND(self, name: str, arg2: shop.size, context: Context) -> shop.found:
        return shop.found_default()

    def RESTOCK(self, arg: shop.item, context: Context) -> shop.item:
        return shop.item(
            name="", size=shop.size.SMALL, id=b"\\0" * 4, stock=3 * (0,), similar=None
        )


if __name__ == "__main__":
    serve(SHOP_V1Handler())
'''

RUN_SAMPLES = """
import runpy, sys, rpcgen_py

def serve(*handlers):
    with rpcgen_py.Server() as server:
        for handler in handlers:
            server.add(handler)
        methods = [name for handler in handlers for name in vars(type(handler)) if name[:2] != "__"]
        sys.argv[1:] = [str(server.listen("tcp://127.0.0.1:0")), *methods]
        server.start()
        runpy.run_module(f"{name}_client", run_name="__main__")

rpcgen_py.serve = serve
for name in sys.argv[1:]:
    runpy.run_module(f"{name}_server", run_name="__main__")
"""
"""A script that lets each named module's client call all of its server, without rpcbind."""


def python(*words: str | Path) -> str:
    """Run Python, which must succeed without a warning. Return its output."""
    process = subprocess.run(
        [sys.executable, *words],
        env={**os.environ, "MYPYPATH": str(PROJECT)},
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert (process.returncode, process.stderr) == (0, ""), process.stdout + process.stderr
    return process.stdout


def assert_clean() -> None:
    """Assert that all samples in the current directory pass the default ruff and strict mypy."""
    samples = [*Path().rglob("*_server.py"), *Path().rglob("*_client.py")]
    assert samples
    python("-m", "ruff", "check", "--isolated", *samples)
    python("-m", "ruff", "format", "--isolated", "--diff", "--quiet", *samples)
    python("-m", "mypy", "--strict", "--config-file=", *samples)


def program(*procedures: str) -> str:
    """Return a program with these procedures, such as `int GET(void)`."""
    body = "".join(f"{text} = {number};\n" for number, text in enumerate(procedures, 1))
    return f"program P {{ version V {{\n{body}}} = 1; }} = 0x20000124;\n"


def echo_program(source: Path) -> str:
    """Return a program with a procedure that takes and returns each type of a file."""
    unit = load([source])
    definitions = unit.modules[unit.inputs[0]].definitions
    names = [d.name for d in definitions if not isinstance(d, ir.Const | ir.Program)]
    return program(*(f"{name} ECHO{number}({name})" for number, name in enumerate(names)))


def python_files() -> set[str]:
    return {path.as_posix() for path in Path().rglob("*.py")}


@pytest.mark.core
def test_options_agree(run: Run) -> None:
    write({"shop.x": SHOP})
    assert run("compile -Ss shop.x") == run("compile shop.x --sample-server") == (0, SERVER, "")
    client = run("compile -Sc shop.x").out
    assert run("compile --sample-client shop.x -o -") == (0, client, "")
    assert not python_files()
    assert run("compile -a shop.x") == run("compile --samples shop.x -o api") == (0, "", "")
    for directory in Path(), Path("api"):
        assert (directory / "shop_server.py").read_text() == SERVER
        assert (directory / "shop_client.py").read_text() == client
    assert run("compile shop.x -o -").out == Path("shop.py").read_text()


@pytest.mark.deep
@pytest.mark.parametrize("rpcbind", [False, True])
def test_samples_run_as_they_are(run: Run, directory: Path, rpcbind: bool) -> None:
    write({"shop.x": SHOP})
    run("compile -a shop.x")
    with PrivateHost(rpcbind=rpcbind) as host:
        server = host.start(sys.executable, directory / "shop_server.py")
        assert first_line(server.stdout).startswith("Serving SHOP_V1 at")
        client = host.run(
            sys.executable, directory / "shop_client.py", "localhost", "FIND", "RESTOCK"
        )
        assert (client.returncode, client.stderr) == (0, "")
        assert client.stdout.startswith("FIND: found_default()\nRESTOCK: item(name=''")


def test_client_needs_host_and_says_what_it_does(run: Run) -> None:
    write({"shop.x": SHOP})
    run("compile -a shop.x")
    assert "made-up values, which can change" in " ".join(
        python("shop_client.py", "--help").split()
    )
    process = subprocess.run([sys.executable, "shop_client.py"], capture_output=True, check=False)
    assert process.returncode == 2
    assert process.stderr.split()[:4] == b"usage: shop_client.py [-h] host".split()


@pytest.mark.parametrize(
    ("procedures", "words", "calls"),
    [
        ("int GET(void) = 1; void WIPE(void) = 2;", "GET", "GET"),
        ("int GET(void) = 1; void WIPE(void) = 2;", "GET WIPE", "GET WIPE"),
        ("int GET(void) = 1; void WIPE(void) = 2;", "", None),
        ("int GET(void) = 1; void WIPE(void) = 2;", "GET TYPO", None),
        ("int GET(void) = 0; void WIPE(void) = 1;", "", None),
        ("int GET(void) = 1;", "", "GET"),
        ("void PING(void) = 0;", "", "PING"),
        ("void PING(void) = 0; int GET(void) = 1;", "", "GET"),
        ("void PING(void) = 0; int GET(void) = 1;", "PING", "PING"),
    ],
)
def test_client_calls_named_procedures_or_the_only_one(
    run: Run, monkeypatch: pytest.MonkeyPatch, procedures: str, words: str, calls: str | None
) -> None:
    write({"shop.x": f"program P {{ version V {{ {procedures} }} = 1; }} = 0x20000124;"})
    run("compile -Sc -o client.py shop.x")
    monkeypatch.setitem(sys.modules, "shop", shop := MagicMock())
    monkeypatch.setattr(sys, "argv", ["client.py", "localhost", *words.split()])
    with pytest.raises(SystemExit, match="2") if calls is None else nullcontext():
        runpy.run_path("client.py")
    client = shop.VClient.return_value.__enter__.return_value
    assert [call[0] for call in client.method_calls] == (calls or "").split()


@pytest.mark.core
def test_existing_samples_are_kept(run: Run) -> None:
    write({"shop.x": SHOP})
    run("compile -a shop.x")
    write({"shop.x": SHOP.replace("RESTOCK", "REFILL"), "shop_server.py": ""})
    Path("shop_client.py").unlink()
    Path("shop_client.py").symlink_to("nowhere")
    result = run("compile -a shop.x")
    assert result.code == 0
    assert re.findall(r"kept (\S+),", result.err) == ["shop_server.py", "shop_client.py"]
    assert "REFILL" in Path("shop.py").read_text()
    assert not Path("shop_server.py").read_text()
    assert not Path("nowhere").exists()


def test_samples_in_a_plain_directory_are_scripts_despite_includes(run: Run) -> None:
    write({"types.x": "struct part { int id; };"})
    write({"shop.x": '#include "types.x"\n' + program("part GET(part)")})
    assert run("compile -a -o gen shop.x") == (0, "", "")
    words = [sys.executable, "gen/shop_client.py", "--help"]
    assert subprocess.run(words, capture_output=True, check=False).returncode == 0


def test_sample_that_does_not_fit_on_the_disk_is_removed() -> None:
    write({"shop.x": SHOP})
    script = 'ulimit -f 0; exec "$0" -B -m rpcgen_py compile -Ss -o main.py shop.x'
    result = subprocess.run(["sh", "-c", script, sys.executable], capture_output=True, check=False)
    assert b"File too large" in result.stderr
    assert python_files() == set()


def test_output_file_names_the_only_sample_or_else_the_module(run: Run) -> None:
    write({"shop.x": SHOP})
    assert run("compile -Ss -o main.py shop.x") == (0, "", "")
    assert python_files() == {"main.py"}
    error = "rpcgen-py compile: main.py: exists; delete it, or write to another file\n"
    assert run("compile -Sc -o main.py shop.x") == (2, "", error)
    assert Path("main.py").read_text() == SERVER
    assert run("compile -a -o api.py shop.x") == (0, "", "")
    assert python_files() == {"main.py", "api.py", "api_server.py", "api_client.py"}
    assert Path("api_server.py").read_text().count("api.") == SERVER.count("shop.")


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("-a shop.x shop_server.x", "shop_server.py: would be both a module and a sample"),
        ("-a shop.x -o -", "-o -: samples cannot import that"),
        ("-a shop.x -o my-shop.py", "-o my-shop.py: samples cannot import that"),
        ("-a shop.x -o class.py", "-o class.py: samples cannot import that"),
        ("-Ss shop.x -o server.c", "-o server.c: give the sample a name that ends in .py"),
        ("-Ss -Sc shop.x", "not allowed with"),
        ("-Ss shop.x other.x", "name one .x file"),
        ("-Ss shop_server.x", "no sample"),
        ("-Ss shop.x --stub AsyncServer", "no sample"),
    ],
)
def test_nothing_is_written_after_error(run: Run, arguments: str, error: str) -> None:
    write({"shop.x": SHOP, "shop_server.x": "const A = 1;", "other.x": program("int GET(void)")})
    code, out, err = run(f"compile {arguments}")
    assert (code, out, python_files()) == (2, "", set())
    assert error in err


@pytest.mark.parametrize(
    ("arguments", "samples"),
    [
        ("shop.x plain.x", "shop_client.py shop_server.py"),
        ("shop.x other.x --stub Client", "other_client.py shop_client.py"),
        ("shop.x other.x --only P", "other_client.py other_server.py"),
        ("shop.x --only item", ""),
        ("plain.x", ""),
        ("hollow.x", ""),
    ],
)
def test_samples_need_procedures_and_stubs(run: Run, arguments: str, samples: str) -> None:
    write({"shop.x": SHOP, "plain.x": "const A = 1;", "other.x": program("int GET(void)")})
    write({"hollow.x": program()})
    code, _, err = run(f"compile -a {arguments}")
    assert code == 0
    assert sorted(name for name in python_files() if "_" in name) == samples.split()
    assert ("warning: no sample" in err) == (not samples)


def test_huge_and_external_values_are_left_to_the_user(run: Run) -> None:
    nested = "".join(f"struct t{n} {{ t{n - 1} a; t{n - 1} b; }};" for n in range(1, 40))
    types = f"typedef int t0; {nested} typedef int row[100000]; typedef opaque blob[4000000000];"
    procedures = (f"{name} {name.upper()}({name})" for name in ("t15", "t39", "blob", "own", "row"))
    write({"big.x": types + program(*procedures)})
    server, client = (run(f"compile -S{kind} --external own=mine.Own big.x").out for kind in "sc")
    assert server.count("raise NotImplementedError") == client.count("needs arguments") == 4
    assert "return 100000 * (0,)" in server
    assert len(server + client) < 2000


@pytest.mark.deep
@pytest.mark.needs("dev extra")
def test_every_kind_of_type_and_name(run: Run) -> None:
    structs = "".join(f"struct {name} {{ int {name}; int from; }};" for name in AWKWARD)
    write({"kinds.x": TYPES + LISTS, "awkward.x": structs, "several.x": PROGRAMS})
    for name in "kinds.x", "awkward.x":
        write({name: Path(name).read_text() + echo_program(Path(name))})
    hiding = "struct s { opaque id[2]; des_block key; };" + program(
        "s Context(s bytes)", "s ping(s tirpc, s serve)", "s class(s self)", "s timeout(s ping)"
    )
    names = ["ping", "client", "args", "parser", "serve", "print", "context", "self"]
    write({f"{name}.x": hiding for name in names})
    write({"outer.x": '#include "shop.x"\n' + program("item GET(found)"), "shop.x": SHOP})
    write({"api/__init__.py": "", "wordy.x": SHOP.replace("SHOP_V1", "VERY_" * 9 + "LONG")})
    write({"mine.py": "from typing import NamedTuple\nclass Pair(NamedTuple):\n a: int\n b: int"})
    names += ["kinds", "awkward", "several", "outer", "wordy"]
    commands = {name: f"{name}.x" for name in names} | {
        "raw": "kinds.x -o raw.py --strings bytes --open-enums",
        "own": "several.x -o own.py --only CALC --external pair=mine.Pair",
        "api.outer": "outer.x -o api",
    }
    for arguments in commands.values():
        assert run(f"compile -a {arguments}").code == 0
    assert "needs arguments" not in python("-c", RUN_SAMPLES, *commands)
    assert "python -m" in Path("api/outer_server.py").read_text()
    assert_clean()


def check_real_files(run: Run, sources: list[Path]) -> None:
    """Run and check the samples of all valid files, for their own procedures and for each type."""
    names = []
    for number, source in enumerate(sources):
        if run(f"compile -a -o real{number}.py", source).code == 0:
            write({"every_type.x": f'#include "{source}"\n{echo_program(source)}'})
            assert run(f"compile -a -o echo{number}.py every_type.x").code == 0
            names += [f"real{number}", f"echo{number}"]
    assert len(names) > len(sources)
    python("-c", RUN_SAMPLES, *(name for name in names if Path(f"{name}_server.py").exists()))
    assert_clean()


@pytest.mark.deep
@pytest.mark.needs("dev extra")
def test_installed_interfaces(run: Run) -> None:
    directories = PROJECT / "interfaces", Path("/usr/include/rpcsvc"), Path("/usr/include/tirpc")
    check_real_files(run, sorted(path for top in directories for path in top.rglob("*.x")))


@pytest.mark.deep
@pytest.mark.needs("dev extra")
def test_corpus(run: Run, corpus: Path) -> None:
    check_real_files(run, sorted(corpus.rglob("*.x")))
