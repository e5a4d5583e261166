"""`rpcgen-py diff`: output, options, exit codes, and git revisions."""

import errno
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from rpcgen_py.cli.main import PROGRAM
from tests.rpcgen_py.cli.conftest import Run, write
from tests.support.environment.file_access import failing_stat
from tests.support.environment.network_namespaces import run_in_process

OLD = """\
#include "common.x"
enum state { IDLE, BUSY };
program P {
    version V { void PUT(state) = 1; state GET(name) = 2; } = 1;
} = 0x20000001;
"""
STATES = "enum state { IDLE, BUSY };\n"
COMMON = "typedef string name<8>;\n"
SHORTER_COMMON = COMMON.replace("8", "4")
NEW_FILE = {"new.x": OLD.replace("BUSY", "BUSY, DONE")}


@pytest.fixture(autouse=True)
def _write_files(directory: Path) -> None:
    write({"api.x": OLD, "common.x": COMMON})


@pytest.fixture
def repository(_write_files: None) -> None:
    """Make the current directory a git repository whose only commit has api.x and common.x."""
    if shutil.which("git") is None:
        pytest.skip("needs git")
    git("init", "-q")
    commit()


def git(*words: str) -> None:
    subprocess.run(["git", *words], check=True)


def commit() -> None:
    git("add", ".")
    git("-c", "user.name=a", "-c", "user.email=a@b.c", "commit", "-qm", "one")


@pytest.mark.parametrize(
    ("files", "words", "code", "expected"),
    [
        ({}, "api.x api.x", 0, ""),
        (NEW_FILE, "api.x new.x", 1, "new.x:2:26: state.DONE: value 2 added\n"),
        (NEW_FILE, "api.x new.x --open-enums", 0, ""),
        (
            {"common.x": SHORTER_COMMON},
            "--against git:HEAD api.x",
            1,
            "common.x:1:16: name: string<8> became string<4>\n",
        ),
        (
            {"common.x": COMMON + STATES, "api.x": OLD.replace(STATES, "")},
            "--against git:HEAD api.x",
            0,
            "",
        ),
        (
            {"api.x": OLD.replace("state GET(name) = 2;", "")},
            "--against git:HEAD api.x",
            1,
            "HEAD:api.x:4:44: P.V.GET: procedure 2 of version 1 of program 0x20000001 removed\n",
        ),
        ({"new.x": "struct other { int a; };"}, "--against git:HEAD new.x api.x", 0, ""),
        (NEW_FILE, "--against git:HEAD new.x", 1, "new.x:2:26: state.DONE: value 2 added\n"),
        (
            {"api.x": NEW_FILE["new.x"]},
            "--against git:HEAD a*.x",
            1,
            "api.x:2:26: state.DONE: value 2 added\n",
        ),
    ],
)
def test_each_difference_is_one_line(
    run: Run,
    request: pytest.FixtureRequest,
    files: dict[str, str],
    words: str,
    code: int,
    expected: str,
) -> None:
    if "git:" in words:
        request.getfixturevalue("repository")
    write(files)
    result = run(f"diff {words}")
    assert (result.code, result.out) == (code, expected)


@pytest.mark.usefixtures("repository")
def test_include_directory_comes_from_revision(run: Run) -> None:
    Path("sub").mkdir()
    git("mv", "common.x", "sub")
    commit()
    write({"sub/common.x": SHORTER_COMMON})
    code, out, _ = run("diff --against git:HEAD -I sub api.x")
    assert code == 1
    assert out == "sub/common.x:1:16: name: string<8> became string<4>\n"


def test_define_in_percent_line_is_compared(run: Run) -> None:
    write({"old.x": "%#define FULL 1", "new.x": "%#define FULL 2"})
    assert run("diff old.x new.x")[:2] == (1, "new.x:1:1: FULL: value 1 became 2\n")


DEFAULT = "%#ifndef N\n%#define N 8\n%#endif\n"
PROCEDURES = "program P {{ version V {{ void {}(int) = 1; void {}(int) = 2; {} }} = 1; }} = 9;"


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (
            PROCEDURES.format("GET", "DROP", ""),
            PROCEDURES.format("JOB_DROP", "JOB_GET", "void LIST(int) = 3;"),
            "P.V.GET: number 1 became 2",
        ),
        (
            PROCEDURES.format("GET", "DROP", ""),
            PROCEDURES.format("REMOVE", "FETCH", "void LIST(int) = 3;"),
            "P.V.REMOVE: has the number of GET; check that it means the same",
        ),
        (
            PROCEDURES.format("GET", "DROP", "").replace("void GET", "int GET"),
            PROCEDURES.format("FETCH", "REMOVE", "").replace("void FETCH", "int FETCH"),
            "",
        ),
        ("%enum { OK, BUSY };", "%enum { BUSY, OK };", "OK: value 0 became 1"),
        (
            "%enum code {\n% OK = 1, /* fine, */\n% BUSY = 2\n%};",
            "%enum code {\n% OK = 2, /* fine, */\n% BUSY = 1\n%};",
            "new.x:3:1: BUSY: value 2 became 1",
        ),
        ("%enum { A = (int) 1, B, C };", "%enum { A = (int) 1, C, B };", "B: value '(int) 1 + 1'"),
        ("%enum { OK, BUSY };", "%enum { OK };", "BUSY: removed"),
        ("%enum { OK, BUSY };", "%enum { OK, BUSY, FULL };", ""),
        (DEFAULT, f"%#include <stdio.h>\n{DEFAULT}", ""),
        (DEFAULT, f"%#include <stdio.h>\n{DEFAULT.replace('8', '9')}", "N: value 8 became 9"),
        (DEFAULT, f'%#include "config.h"\n{DEFAULT}', "N: cannot tell whether value 8 has changed"),
        (f'%#include "config.h"\n{DEFAULT}', f'%#include "config.h"\n{DEFAULT}const A = 1;', ""),
    ],
)
def test_exit_code_says_whether_a_code_has_changed(
    run: Run, old: str, new: str, expected: str
) -> None:
    write({"old.x": old, "new.x": new})
    code, out, _ = run("diff old.x new.x")
    assert code == (1 if expected else 0)
    assert expected in out


@pytest.mark.usefixtures("repository")
def test_moved_files_are_compared(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("api.x").unlink()
    Path("common.x").unlink()
    moved = OLD.replace("common", "types")
    write({"sub/jobs.x": moved, "sub/types.x": COMMON, "sub/new.x": "const NEW = 1;"})
    monkeypatch.chdir("sub")
    command = "diff --against git:HEAD jobs.x types.x new.x"
    assert run(command)[:2] == (0, "")
    write({"types.x": SHORTER_COMMON})
    assert run(command)[:2] == (1, "types.x:1:16: name: string<8> became string<4>\n")
    write({"types.x": COMMON, "jobs.x": "program Q { version W { int F(int) = 1; } = 1; } = 9;"})
    code, out, _ = run(command)
    assert code == 1
    assert "HEAD:api.x:4:22: P.V.PUT: procedure 1 of version 1 of program 0x20000001 removed" in out


@pytest.mark.usefixtures("repository")
def test_unknown_old_version_is_not_passed(run: Run) -> None:
    write({"calc.x": '#include "missing.x"', "jobs.xdr": STATES})
    commit()
    write({"jobs.xdr": STATES.replace("IDLE, ", "")})
    assert run("diff --against git:HEAD jobs.xdr").code == 1
    Path("calc.x").unlink()
    assert run("diff --against git:HEAD calc.x").code == 2  # although the package has a calc.x
    assert run("diff --against git:HEAD misspelled.x").code == 2
    write({"new.x": STATES})
    code, _, err = run("diff --against git:HEAD new.x")
    assert code == 2
    assert "HEAD:calc.x:1:1: missing.x was not found" in err


@pytest.mark.parametrize(
    ("included", "change"),
    [
        ("const OK = 1;", "OK: value 1 became 2"),
        ("typedef int saved[1];", "saved: int[1] became int[2]"),
        ("program Q { version W { void F(void) = 1; } = 3; } = 9;", "Q.W.F: number 1 became 2"),
    ],
)
def test_included_definitions_are_compared(run: Run, included: str, change: str) -> None:
    write({"common.x": COMMON + included, "new/common.x": COMMON + included.replace("1", "2")})
    write({"new/api.x": OLD})
    code, out, _ = run("diff api.x new/api.x")
    assert (code, out.partition(": ")[2]) == (1, f"{change}\n")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("api.x", "expected the old FILE.x and the new one, or --against git:REVISION"),
        ("--against git:nope api.x", "git: fatal: Not a valid object name nope"),
        ("--against git:--all api.x", "git: error: unknown option"),
        ("--against git:HEAD no/file.x", "[Errno 2] No such file or directory: "),
    ],
)
def test_wrong_usage(run: Run, request: pytest.FixtureRequest, words: str, message: str) -> None:
    if words.startswith("--against git:"):
        request.getfixturevalue("repository")
    write(NEW_FILE)
    code, _, err = run(f"diff {words}")
    assert code == 2
    assert err.startswith(f"rpcgen-py diff: {message}")


@pytest.mark.usefixtures("repository")
def test_new_file_has_no_differences(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    write({"other/api.x": COMMON})
    monkeypatch.chdir("other")
    git("init", "-q")  # a repository without commits
    assert run("diff --against git:HEAD api.x") == (
        0, "", "rpcgen-py diff: api.x: not in HEAD; looking for it under other names\n"
    )  # fmt: skip


@pytest.mark.usefixtures("repository")
def test_unreadable_revision_is_reported(
    run: Run, tmp_path_factory: pytest.TempPathFactory
) -> None:
    other = tmp_path_factory.mktemp("plain") / "api.x"
    other.write_text(COMMON)
    assert "not a git repository" in run("diff --against git:HEAD", other).err
    blob_command = ["git", "rev-parse", "HEAD:common.x"]
    object_id = subprocess.run(
        blob_command, check=True, capture_output=True, text=True
    ).stdout.strip()
    Path(".git/objects", object_id[:2], object_id[2:]).unlink()
    message = "rpcgen-py diff: git: error: unable to read sha1 file of common.x"
    assert run("diff --against git:HEAD api.x").err.startswith(message)
    git("rm", "-q", "--cached", "common.x")
    git("-c", "user.name=a", "-c", "user.email=a@b.c", "commit", "-qm", "two")
    assert run("diff --against git:HEAD api.x").err.startswith(
        "HEAD:api.x:1:1: common.x was not found"
    )


@pytest.mark.usefixtures("repository")
@pytest.mark.parametrize("other", ["count", "record"])
def test_moved_file_is_not_mistaken_for_another(run: Run, other: str) -> None:
    write({"r.x": "struct record { int a; };", "other.x": f"struct {other} {{ int a; }};"})
    commit()
    Path("r.x").unlink()
    write({"r2.x": "struct record { hyper a; };"})
    code, out, _ = run("diff --against git:HEAD *.x")
    assert (code, out.partition(": ")[2]) == (1, "record.a: int became hyper\n")


@pytest.mark.usefixtures("repository")
def test_deleted_or_merged_file_is_compared(run: Run) -> None:
    program = "program Q { version W { int F(int) = 1; } = 1; } = 9;"
    write({"b.x": program})
    commit()
    Path("b.x").unlink()
    removed = "HEAD:b.x:1:29: Q.W.F: procedure 1 of version 1 of program 0x9 removed\n"
    assert run("diff --against git:HEAD *.x")[:2] == (1, removed)
    write({"elsewhere/c.x": program})
    assert run("diff --against git:HEAD *.x").code == 0  # moved to a file that is not named
    Path("elsewhere/c.x").unlink()
    write({"api.x": OLD + program})
    assert run("diff --against git:HEAD api.x").code == 0
    write({"api.x": OLD + program.replace("int F", "hyper F")})
    code, out, _ = run("diff --against git:HEAD api.x")
    assert (code, out.partition(": ")[2]) == (1, "Q.W.F.result: int became hyper\n")


@pytest.mark.usefixtures("repository")
@pytest.mark.parametrize("include", ['"n.inc"', "<n.inc>", '"sub/outer.def"'])
def test_header_with_any_suffix_comes_from_revision(run: Run, include: str) -> None:
    write({"n.x": f"%#include {include}\ntypedef opaque id<N>;", "n.inc": "#define N 4\n"})
    write({"sub/outer.def": "#include <n.inc>\n"})
    commit()
    write({"n.inc": "#define N 5\n"})
    expected = "n.x:2:16: id: opaque<4> became opaque<5>\n"
    assert run("diff --against git:HEAD n.x")[:2] == (1, expected)


@pytest.mark.usefixtures("repository")
@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("diff --against=HEAD common.x", "api.x"),
        ("compile common.x -o notes.py", "notes.py"),
        ("wireshark api.x -o notes.lua", "notes.lua"),
    ],
)
def test_file_that_cannot_be_examined_is_not_missing(line: str, name: str) -> None:
    write({name: OLD})
    with failing_stat(Path(name)):
        result = run_in_process(PROGRAM.run, *line.split())
    assert result.returncode != 0
    assert os.strerror(errno.EIO) in result.stderr
    assert Path(name).read_text() == OLD
