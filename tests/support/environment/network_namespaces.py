"""Private hosts for tests, with their own network and /run, with or without a real rpcbind.

A host can run only one rpcbind or embedded portmapper, so a test that registers services needs its
own host. A `PrivateHost` has its own Linux namespaces: a network with only the loopback interface,
no IPC objects, and an empty /run and /dev/shm. They vanish with the process that holds them.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import redirect_stderr, redirect_stdout
from io import BytesIO, TextIOWrapper
from pathlib import Path
from typing import IO, Any, Self
from unittest.mock import patch

import pytest

from tests.support.plugins.logged_tracebacks import scan_output
from tests.support.plugins.machine import require
from tests.support.processes import fork_server

NEEDS_RPCBIND = "needs rpcbind"

SETUP = "mount -t tmpfs tmpfs /run && mount -t tmpfs tmpfs /dev/shm && ip link set lo up && "
RPCBIND = "mkdir /run/rpcbind && chown _rpc /run/rpcbind && exec rpcbind -f"
NO_RPCBIND = "exec sleep infinity"

RPCBIND_LISTENS = ":006F 00000000:0000 0A"
"""A listener at port 111 in `/proc/net/tcp`. rpcbind opens its Unix and UDP sockets before it."""

ENVIRONMENT = os.environ | {"XDG_RUNTIME_DIR": "/run/user"}
"""The environment of commands on a private host. Their runtime directory is private, too."""

READY_WITHIN = 60.0
"""Timeout in seconds for a process to start or exit."""

COMMAND_TIMEOUT = 60.0
"""Timeout in seconds for a command that runs to completion."""


def command(name: str) -> str:
    """Return the path of one of the project's commands, which are installed next to this Python."""
    return str(Path(sys.executable).with_name(name))


def run_in_process(main: Callable[[], int], *words: str | Path) -> subprocess.CompletedProcess[str]:
    """Run a command's `main` in this process, for tests that do not need a separate one."""
    out, err = (TextIOWrapper(BytesIO(), "utf-8", write_through=True) for _ in range(2))
    arguments = ["command", *map(str, words)]
    with patch.object(sys, "argv", arguments), redirect_stdout(out), redirect_stderr(err):
        try:
            code = main()
        except SystemExit as error:
            code = int(error.code or 0)
    output = (stream.buffer.getvalue().decode() for stream in (out, err))
    return subprocess.CompletedProcess(arguments, code, *output)


def run_into_closed_pipe(*words: str | Path) -> tuple[int, str]:
    """Run a command whose reader has gone. Return its exit code and its standard error."""
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as closed:
        result = subprocess.run(
            words,
            stdout=closed,
            stderr=subprocess.PIPE,
            text=True,
            timeout=120,
            check=False,
            env=os.environ | {"PYTHONUNBUFFERED": "1"},
        )
    return result.returncode, result.stderr


def forbidden_path(directory: Path) -> str:
    """Return a PATH with which starting `nosuch-command` fails with "Permission denied".

    An unreadable directory would have the same effect, but root can read every directory.
    """
    (directory / "nosuch-command").mkdir()
    return f"{directory}:{os.environ['PATH']}"


class PrivateHost:
    """A host that exists during a `with PrivateHost(rpcbind=True) as host:` block.

    Its processes are killed at the end.
    """

    def __init__(self, *, rpcbind: bool) -> None:
        require("namespaces")
        if not shutil.which("ip"):
            pytest.skip("needs ip (iproute2)")
        if rpcbind and not shutil.which("rpcbind"):
            pytest.skip(NEEDS_RPCBIND)
        self.has_rpcbind = rpcbind
        self._processes: list[subprocess.Popen[str]] = []

    def __enter__(self) -> Self:
        script = SETUP + (RPCBIND if self.has_rpcbind else NO_RPCBIND)
        self._holder = subprocess.Popen(
            ["unshare", "--net", "--mount", "--ipc", "sh", "-c", script]
        )
        try:
            self._wait_until_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in reversed(self._processes):
            stop(process)
        for pid in self.process_ids():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self._holder.communicate()

    def process_ids(self) -> list[int]:
        """Return the ids of all processes on this host, including those in the background."""

        def network_of(pid: int | str) -> str:
            try:
                return str(Path(f"/proc/{pid}/ns/net").readlink())
            except OSError:  # the process has ended meanwhile
                return ""

        network = network_of(self._holder.pid)
        if network in ("", network_of("self")):  # the holder has no network of its own yet
            return [self._holder.pid]
        numbers = (path.name for path in Path("/proc").iterdir() if path.name.isdecimal())
        return [int(number) for number in numbers if network_of(number) == network]

    def _wait_until_ready(self) -> None:
        name = "rpcbind" if self.has_rpcbind else "sleep"
        comm = Path(f"/proc/{self._holder.pid}/comm")
        sockets = Path(f"/proc/{self._holder.pid}/net/tcp")
        end = time.monotonic() + READY_WITHIN
        while time.monotonic() < end:
            if self._holder.poll() is not None:
                break
            if comm.read_text().strip() == name and (
                not self.has_rpcbind or RPCBIND_LISTENS in sockets.read_text()
            ):
                return
            time.sleep(0.01)
        pytest.fail("the private host did not start")

    @property
    def pid(self) -> int:
        """The id of the process that holds the namespaces."""
        return self._holder.pid

    @property
    def network(self) -> Path:
        """The path of the host's network namespace."""
        return Path(f"/proc/{self._holder.pid}/ns/net")

    @property
    def namespaces(self) -> list[Path]:
        """The paths of all the host's namespaces, for commands of the fork server."""
        return [self.network.with_name(name) for name in ("net", "ipc", "mnt")]

    @property
    def root(self) -> Path:
        """The path of the host's root directory, as seen from outside."""
        return Path(f"/proc/{self._holder.pid}/root")

    def inside(self, *arguments: str | Path) -> list[str]:
        """Return the command line to run a command on this host."""
        enter = ["nsenter", f"--target={self._holder.pid}", "--net", "--mount", "--ipc", "--"]
        return enter + [str(argument) for argument in arguments]

    def run(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        """Run a command on this host, wait for it to exit, and capture its output as text."""
        words, options = self._command(arguments)
        result = fork_server.run(words, timeout=COMMAND_TIMEOUT, **options)
        scan_output(result.stderr)
        return result

    def start(self, *arguments: str | Path) -> subprocess.Popen[str]:
        """Start a command on this host, with pipes for all its streams. It stops with the host."""
        words, options = self._command(arguments)
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        process = fork_server.start(words, **pipes, **options)
        self._processes.append(process)
        return process

    def _command(self, words: Sequence[str | Path]) -> tuple[Sequence[str | Path], dict[str, Any]]:
        """Return a command line and options for the fork server, to run `words` on this host."""
        options = {"text": True, "env": ENVIRONMENT}
        if words[0] not in fork_server.COMMANDS:
            return self.inside(*words), options
        return words, options | {"namespaces": self.namespaces, "cwd": "/"}  # as with nsenter

    def wait_for_service(self, program: int, version: int) -> None:
        """Wait until a program replies over TCP. Many servers do not report that they are ready.

        Also wait until this version is registered. A server registers its versions one at a
        time, and in the meantime rpcbind may return the address of a different version.
        """
        end = time.monotonic() + READY_WITHIN
        registered = re.compile(rf"^ *{program} +{version} +tcp ", re.MULTILINE)
        ping = ("rpcinfo", "-T", "tcp", "127.0.0.1", str(program), str(version))
        while not registered.search(self.run("rpcinfo", "-p").stdout) or self.run(*ping).returncode:
            if time.monotonic() > end:
                pytest.fail(f"program {program} version {version} does not reply")
            time.sleep(0.01)


def stop(process: subprocess.Popen[str]) -> None:
    """Terminate a process that a test started, with SIGKILL if necessary, and close its pipes."""
    if process.poll() is None:
        process.terminate()
    try:
        _, errors = process.communicate(timeout=READY_WITHIN)
    except subprocess.TimeoutExpired:
        process.kill()
        _, errors = process.communicate()
    scan_output(errors)


def first_line(stream: IO[str] | None) -> str:
    """Return the next line that a command prints, or an empty string if it has ended."""
    assert stream is not None
    return stream.readline().rstrip("\n")
