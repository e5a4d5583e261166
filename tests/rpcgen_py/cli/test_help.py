"""Behaviour common to all subcommands: help, advice about options, and closed standard streams."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

import rpcgen_py
from _sunrpc_stdlib.cmdline.command_group import CommandGroup
from ipc_suite.cli.main import PROGRAM as IPC_SUITE
from kvstore.kvctl.main import PROGRAM as KVCTL
from kvstore.kvd.server import options as kvd
from rpcgen_py.cli.main import PROGRAM as RPCGEN_PY
from rpcgen_py.cli.main import main
from sunrpc_calc import server_command as calc_server

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


@pytest.mark.parametrize("program", [RPCGEN_PY, IPC_SUITE, KVCTL], ids=lambda program: program.name)
def test_every_subcommand_has_help(
    program: CommandGroup, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in program.commands:
        with pytest.raises(SystemExit) as raised:
            program.run([name, "--help"])
        assert raised.value.code == 0
        assert capsys.readouterr().out.startswith(f"usage: {program.name} {name} ")


@pytest.mark.parametrize("program", [RPCGEN_PY, IPC_SUITE], ids=lambda program: program.name)
def test_help_and_version_commands(
    program: CommandGroup, capsys: pytest.CaptureFixture[str]
) -> None:
    assert program.run([]) == program.run(["help"]) == 0
    with pytest.raises(SystemExit, match=r"^0$"):
        program.run(["version"])
    overview = f"usage: {program.name} COMMAND"
    output = capsys.readouterr().out
    assert output.count(overview) == 2
    assert output.endswith(f"\n{program.name} {rpcgen_py.__version__}\n")
    with pytest.raises(SystemExit):
        program.run(["help", next(iter(program.commands))])
    assert capsys.readouterr().out.startswith(
        f"usage: {program.name} {next(iter(program.commands))}"
    )


@pytest.mark.parametrize(
    ("program", "line", "usage"),
    [
        (IPC_SUITE, "help supervise -- false", "ipc_suite supervise"),
        (IPC_SUITE, "help supervise false", "ipc_suite supervise"),
        (KVCTL, "help lock name -- false", "kvctl lock"),
        (KVCTL, "help member add -- host:1", "kvctl member add"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_help_never_runs_the_command(
    program: CommandGroup, line: str, usage: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match=r"^0$"):
        program.run(line.split())
    assert capsys.readouterr().out.startswith(f"usage: {usage} ")


def test_argument_is_not_taken_for_subcommand() -> None:
    assert list(IPC_SUITE.parser(["sysv-client", "blur", "--help"]).commands) == ["sysv-client"]


def test_help_separates_tools_from_demonstrations(capsys: pytest.CaptureFixture[str]) -> None:
    assert IPC_SUITE.run(["--help"]) == 0
    _, _, tools, demonstrations, *_ = (
        [line.split()[0] for line in paragraph.splitlines()]
        for paragraph in capsys.readouterr().out.split("\n\n")
    )
    assert tools == ["tools:", "list", "clean", "benchmark"]
    assert demonstrations == ["demonstrations:", *list(IPC_SUITE.commands)[3:]]


def test_kvctl_lists_commands_under_headings(capsys: pytest.CaptureFixture[str]) -> None:
    assert KVCTL.run(["--help"]) == 0
    text = capsys.readouterr().out
    _, _, *groups = text[: text.index("options:")].strip().split("\n\n")[:8]
    headings, lines = zip(*(group.split(":\n") for group in groups), strict=True)
    assert headings[:2] == ("keys", "leases and locks")
    assert [line.split()[0] for line in "\n".join(lines).splitlines()] == list(KVCTL.commands)
    with pytest.raises(SystemExit, match=r"^0$"):
        KVCTL.run(["--timeout=1", "--help"])
    assert capsys.readouterr().out == text


def test_unknown_option_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["call", "--host", "localhost", "ADD"])
    assert "call: unknown option --host; " in capsys.readouterr().err


@pytest.mark.parametrize(
    ("parse", "line", "message"),
    [
        (kvd.build_parser().parse_args, "--listen-client-urls x", "use --listen=ADDR; see kvd"),
        (kvd.build_parser().parse_args, "--cert-file=x", "use --tls-cert=FILE; see kvd"),
        (calc_server.build_parser().parse_args, "--unix /s", "use --listen=unix:///PATH; see calc"),
        (main, "call -d {} host calc.x ADD", "write the JSON after PROCEDURE; see"),
        (main, "call -plaintext host calc.x ADD", "omit it, as it is the default; see"),
        (main, "call --udp host calc.x ADD", "write HOST as udp://HOST; see"),
        (main, "describe --json calc.x", "use -o json; see"),
        (main, "compile --python_out=. calc.x", "use -o DIR; see"),
        (main, "compile -N calc.x", "omit it, as procedures can always have several arguments"),
        (main, "compile -n tcp calc.x", "omit it, as your server's own code chooses transports"),
        (main, "compile -M calc.x", "omit it, as only C code needs it"),
        (main, "compile -m calc.x", "omit it, as one module has"),
        (main, "compile --bogus calc.x", "see rpcgen-py compile --help"),
        (main, "ping -z localhost", "see rpcgen-py ping --help"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_options_of_similar_programs_get_advice(
    parse: Callable[[list[str]], object],
    line: str,
    message: str,
    capsys: pytest.CaptureFixture[str],
) -> None:
    with pytest.raises(SystemExit):
        parse(line.split())
    option = next(word.partition("=")[0] for word in line.split() if word.startswith("-"))
    assert f": unknown option {option}; {message}" in capsys.readouterr().err


def test_call_with_several_values_gets_advice(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match=r"^2$"):
        main(["call", "localhost", "calc.x", "ADD", "5", "3"])
    assert "3; give one JSON value in quotes" in capsys.readouterr().err


@pytest.mark.parametrize("words", [(), ("--help",), ("call", "--help")], ids=" ".join)
def test_closed_pipe_ends_command_silently(words: tuple[str, ...]) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    try:
        result = subprocess.run(
            [sys.executable, "-m", "rpcgen_py.cli.main", *words],
            stdout=writer,
            stderr=subprocess.PIPE,
            timeout=30,
            check=False,
        )
    finally:
        os.close(writer)
    assert result.stderr == b""


def test_command_starts_without_standard_streams() -> None:
    words = f"{shlex.quote(sys.executable)} -m rpcgen_py.cli.main --help"
    result = subprocess.run(
        ["sh", "-c", f"{words} <&- >&-"], stderr=subprocess.PIPE, timeout=30, check=False
    )
    assert (result.returncode, result.stderr) == (0, b"")


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Return a directory with two interfaces."""
    (tmp_path / "id.x").write_text("typedef int id;\n")
    (tmp_path / "b.x").write_text("struct b { hyper two; };\n")
    return tmp_path


def test_argument_after_two_dashes_can_be_negative(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments = ["encode", "--hex", str(directory / "b.x"), "b", '{"two": -1}']
    assert main(arguments) == 0
    assert main(["encode", "--hex", "--", str(directory / "id.x"), "id", "-1"]) == 0
    assert capsys.readouterr().out.split() == ["f" * 16, "f" * 8]
