"""A Linux kernel in an emulated machine, for testing against the real NFS client.

The guest reaches servers on this host's loopback interface at `HOST`. It takes half a minute to
start, so several tests share it. Each gets a shell of its own, over a connection from the guest.
"""

from __future__ import annotations

import re
import shlex
import shutil
import socket
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Self

import pytest

from tests.kvstore.cluster import started

if TYPE_CHECKING:
    from collections.abc import Iterator

HOST = "10.0.2.2"

LIFETIME = 1500
"""Seconds after which the machine stops by itself."""

BOOT_TIMEOUT = 300.0
COMMAND_TIMEOUT = 300.0
"""Maximum duration of a command in the guest, in seconds."""

BOOT_SCRIPT = """\
ip link set lo up; echo "127.0.0.1 localhost" >/etc/hosts; echo "10.0.2.2 node1" >>/etc/hosts
nc 10.0.2.2 {port} | sh
poweroff -nf
"""
"""Runs a control shell. When it closes, the guest powers off without waiting for NFS servers."""


class Shell:
    """A shell in the guest. It keeps its directory and its open files between commands."""

    def __init__(self, connection: socket.socket) -> None:
        connection.settimeout(COMMAND_TIMEOUT)
        self._connection = connection
        self._stream = connection.makefile("rw", encoding="utf-8", errors="surrogateescape")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stream.close()
        self._connection.close()

    def start_command(self, command: str) -> None:
        """Start a command. Call `wait_for_command` next."""
        self._stream.write(f'{{ {command}\n}} 2>&1 </dev/null; echo "\x04$?"\n')
        self._stream.flush()

    def wait_for_command(self) -> tuple[int, str]:
        """Wait for the command to end, and return its exit code and its output."""
        output = ""
        for line in self._stream:
            text, end, code = line.partition("\x04")
            output += text
            if end:
                return int(code), output
        raise AssertionError(f"the guest has ended: {output}")

    def run_with_status(self, command: str) -> tuple[int, str]:
        """Run a command, and return its exit code and its output."""
        self.start_command(command)
        return self.wait_for_command()

    def run(self, command: str) -> str:
        """Run a command that must succeed, and return its output."""
        code, output = self.run_with_status(command)
        assert code == 0, (command, code, output)
        return output


class Guest:
    """The emulated machine, as a context manager. Its files are in `linux_client`."""

    def __init__(self, linux_client: Path, directory: Path) -> None:
        self._linux_client = linux_client
        self._script = directory / "script"
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self._listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            self._listener.settimeout(BOOT_TIMEOUT)
            self._port = self._listener.getsockname()[1]
            self._script.write_text(BOOT_SCRIPT.format(port=self._port))
            words = (self._linux_client / "run", self._script, str(LIFETIME))
            self._process = stack.enter_context(started(*words, stdout=subprocess.DEVNULL))
            self._command_connection = stack.enter_context(self._listener.accept()[0])
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._command_connection.close()
        self._process.wait(COMMAND_TIMEOUT)
        self._stack.close()

    def _connect(self, command: str) -> socket.socket:
        """Run a command in the guest, and return a connection to it."""
        self._command_connection.sendall(f"nc {HOST} {self._port} {command} &\n".encode())
        return self._listener.accept()[0]

    def shell(self, user: int = 0) -> Shell:
        """Return a new shell that runs as the uid `user`."""
        become = f"/usr/bin/setpriv --reuid={user} --regid={user} --clear-groups " if user else ""
        return Shell(self._connect(f"-e {become}sh"))

    def install(self, *programs: str) -> None:
        """Copy programs from this host into the guest, with their libraries."""
        files = {"/etc/netconfig", "/etc/protocols", "/etc/services"}
        for program in programs:
            path = shutil.which(program)
            if path is None:
                pytest.skip(f"needs {program}")
            libraries = subprocess.run(["ldd", path], capture_output=True, text=True, check=True)
            files |= {path, *re.findall(r"(/\S+) \(0x", libraries.stdout)}
        existing_files = [file for file in files if Path(file).exists()]
        with self._connect("-e tar -xz -C /") as connection:
            tar_command = [
                "tar",
                "--create",
                "--gzip",
                "--dereference",
                "--absolute-names",
                *existing_files,
            ]
            subprocess.run(tar_command, stdout=connection.fileno(), check=True)
            connection.shutdown(socket.SHUT_WR)
            assert connection.recv(1) == b"", "the guest could not unpack them"


@contextmanager
def mount(shell: Shell, port: int, directory: str = "/mnt", *options: str) -> Iterator[str]:
    """Mount the files of the node at `port` in the guest, and change to that directory."""
    mount_options = f"vers=3,tcp,nolock,port={port},mountport={port},mountproto=tcp,addr={HOST}"
    words = [
        "mount",
        "-t",
        "nfs",
        "-o",
        ",".join((mount_options, *options)),
        f"{HOST}:/",
        directory,
    ]
    shell.run(f"mkdir -p {directory} && {shlex.join(words)} && cd {directory}")
    try:
        yield directory
    finally:
        shell.run(f"cd / && umount {directory}")
