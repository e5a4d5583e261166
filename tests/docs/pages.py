"""Pages of the documentation, and shells that run their commands unchanged."""

import os
import re
import shlex
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Self

from tests.support.environment.ports import free_ports
from tests.support.plugins.logged_tracebacks import scan_output

PROJECT = Path(__file__).resolve().parents[2]

PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
"""The PATH for documented commands. This project's executables come first."""

TIMEOUT = 300.0
"""The timeout of a command, in seconds."""

AWAITED_SERVER = re.compile(r"^(.*) & +# wait for its output$", re.MULTILINE)
"""A command after which the page tells the reader to wait, so a test may wait too."""

AWKWARD_KEYS = (b"~ann", b"\xff\0 '", b"x" * (8192 - len("jobs/")))
"""Legal keys, even below `jobs/`, that are no lock names, not text, or as long as possible."""


def page(name: str) -> str:
    """Return the text of a page in docs/ or one of its folders."""
    (path,) = (PROJECT / "docs").rglob(f"{name}.md")
    return path.read_text()


README = (PROJECT / "README.md").read_text()


def section(text: str, heading: str) -> str:
    """Return a section of a page, without its heading."""
    level = heading.partition(" ")[0]
    before, separator, after = text.partition(f"\n{heading}\n")
    assert separator, (heading, before[:80])
    # Code blocks match, too, so that a comment in one is not taken for a heading.
    code_or_heading = rf"^ *```.*?^ *```|^(#{{1,{len(level)}}}) "
    matches = re.finditer(code_or_heading, after, re.MULTILINE | re.DOTALL)
    return after[: next((match.start() for match in matches if match[1]), None)]


def blocks(text: str, language: str = "console") -> list[str]:
    """Return the code blocks of a language. "" stands for blocks without one."""
    code_blocks = re.findall(r"^ *```(\w*)\n(.*?)^ *```", text, re.MULTILINE | re.DOTALL)
    return [code for block_language, code in code_blocks if block_language == language]


def typed_commands(transcript: str) -> str:
    """Return the commands of a transcript, one per line."""
    return "\n".join(re.findall(r"^ *\$ (.*)$", transcript, re.MULTILINE))


def expected_output(transcript: str) -> str:
    """Return a transcript without its commands."""
    return re.sub(r"^ *\$ .*\n", "", transcript, flags=re.MULTILINE)


def command_outputs(transcript: str) -> list[tuple[str, str]]:
    """Return the commands of a transcript, each with its output."""
    return re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", transcript, re.MULTILINE)


def run(*words: str | Path, **options: Any) -> subprocess.CompletedProcess[str]:
    """Run a command as someone following the documentation would."""
    defaults: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    defaults |= {"env": os.environ | {"PATH": PATH}, "timeout": TIMEOUT}
    result = subprocess.run(words, check=False, **(defaults | options))
    scan_output(result.stdout if result.stderr is None else result.stderr)
    return result


def make_on_macos(tools: Path, *words: str | Path) -> subprocess.CompletedProcess[str]:
    """Run make with a `uname` that names macOS, which is created in the directory `tools`."""
    (tools / "uname").write_text("#!/bin/sh\necho Darwin\n")
    (tools / "uname").chmod(0o755)
    return run("make", "--no-print-directory", *words, env={"PATH": f"{tools}:{PATH}"})


def python(directory: Path, *words: str | Path) -> str:
    """Run Python, which must succeed. Return all its output."""
    result = run(sys.executable, *words, cwd=directory, stderr=subprocess.STDOUT, timeout=None)
    assert result.returncode == 0, result.stdout
    return result.stdout


_BLOCK = re.compile(r"^ *```console\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
_HOST = re.compile(r"\b[Oo]n (each host|host\d)\b(?!.*\b[Oo]n (?:each host|host\d)\b)", re.DOTALL)


class Step(NamedTuple):
    """A command of a page, the host to run it on, and the output that the page shows."""

    host: str
    command: str
    expected_output: list[str]


def steps(text: str) -> Iterator[Step]:
    """Yield the commands of a page.

    The host is the last `on host1` or `on each host` in the preceding paragraph, or "" if it names
    none.
    """
    for block in _BLOCK.finditer(text):
        paragraph = text[: block.start()].rstrip().rpartition("\n\n")[2]
        host = _HOST.search(" ".join(paragraph.split()))
        for transcript in re.split(r"^ *\$ ", block[1], flags=re.MULTILINE)[1:]:
            lines = transcript.splitlines()
            length = 1
            while not _is_complete("\n".join(lines[:length])):
                length += 1
            yield Step(host[1] if host else "", "\n".join(lines[:length]), lines[length:])


def _is_complete(command: str) -> bool:
    """Return True unless the command continues on the next line."""
    try:
        shlex.split(command)
    except ValueError:
        return False
    return True


class Terminal:
    """A shell that stays open, so that commands share variables and the working directory."""

    def __init__(self, shell: Sequence[str], environment: dict[str, str]) -> None:
        self._shell = subprocess.Popen(
            shell,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Kill the shell. The test itself must stop any background processes."""
        self._shell.kill()
        self._shell.wait()
        for stream in (self._shell.stdin, self._shell.stdout):
            assert stream is not None
            stream.close()  # `communicate` would wait for background processes

    def type(self, command: str) -> tuple[int, list[str]]:
        """Run a command. Return its exit code and the lines of its output."""
        assert self._shell.stdin is not None
        assert self._shell.stdout is not None
        # The control character marks the end of the output.
        self._shell.stdin.write(f'{command}\necho "\x04$?"\n')
        self._shell.stdin.flush()
        timer = threading.Timer(TIMEOUT, self._shell.kill)
        timer.start()
        output = ""
        try:
            for line in self._shell.stdout:
                text, end, code = line.partition("\x04")
                output += text
                if end:
                    scan_output(output)
                    return int(code), output.splitlines()
        finally:
            timer.cancel()
        raise AssertionError(f"the shell ended: {command}: {output}")

    def follow(self, step: Step) -> None:
        """Run a command of a page, which must succeed and print the documented output."""
        code, output = self.type(step.command)
        assert code == 0, "\n".join((step.command, *output))
        if step.expected_output:
            assert output == step.expected_output, step.command


def on_free_ports(script: str, *documented: int) -> str:
    """Return a script with free ports instead of the documented ones."""
    for port, free_port in zip(documented, free_ports(len(documented)), strict=True):
        script = script.replace(str(port), str(free_port))
    return script
