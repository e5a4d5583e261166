"""A `kv_store` of the C library, in a process of c/store_driver.c that runs under sanitizers."""

import os
import subprocess
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.interop.c_library import CLibrary
from tests.interop.c_programs import SOURCES

KV_CONFLICT, KV_BAD_REPLY, KV_LOCK_TIMEOUT, KV_LOCK_LOST = -1, -3, -4, -5
KV_STORE_PREFIX = 1

TIME_LIMIT = 120.0
"""Seconds after which a driver that does not answer is killed."""


class Result(NamedTuple):
    output: str = ""
    code: int = 0
    may_have_happened: bool = False
    error: str = ""

    @property
    def items(self) -> list[tuple[bytes, bytes | None, int]]:
        """The keys, values and revisions of a read, a list or a watch."""
        fields = (item.split(",") for item in self.output.split())
        return [
            (bytes.fromhex(key), None if value == "-" else bytes.fromhex(value), int(revision))
            for key, value, revision, _ in fields
        ]

    @property
    def create_revisions(self) -> list[int]:
        return [int(item.rpartition(",")[2]) for item in self.output.split()]


class CStore:
    """The driver's process. It takes one command at a time."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def send(self, command: str, *words: bytes | int) -> None:
        texts = (word.hex() if isinstance(word, bytes) else word for word in words)
        print(command, *texts, file=self.process.stdin, flush=True)

    def read_line(self) -> str:
        assert self.process.stdout is not None
        assert self.process.stderr is not None
        timer = threading.Timer(TIME_LIMIT, self.process.kill)
        timer.start()
        line: str = self.process.stdout.readline()
        timer.cancel()
        assert line, f"{self.process.stderr.read()}exit code {self.process.wait()}"
        return line.removesuffix("\n")

    def receive(self) -> Result:
        output, code, may_have_happened, text = self.read_line().split("\t", 3)
        return Result(output, int(code), may_have_happened == "1", text)

    def call(self, command: str, *words: bytes | int) -> Result:
        self.send(command, *words)
        return self.receive()


def build_driver(library: CLibrary) -> Path:
    source = SOURCES / "store_driver.c"
    return library.link(
        "store_driver", source, "-pthread", "-Wl,--wrap=getaddrinfo,--wrap=clock_gettime"
    )


@contextmanager
def connect(
    driver: Path, servers: object, variables: Mapping[str, str] = {}, /, **options: object
) -> Iterator[CStore]:
    """Open a store with these fields of `kv_store_options`, by default with a minute for a call.

    In the end, the process must have printed nothing of its own, and leaked nothing.
    """
    fields = {"timeout_ms": 60_000, "servers": servers} | options
    words = [
        str(driver),
        *(f"{name}={value}" for name, value in fields.items() if value is not None),
    ]
    inherited = {k: v for k, v in os.environ.copy().items() if not k.startswith("KVCTL_")}
    pipe, environment = subprocess.PIPE, inherited | dict(variables)
    with subprocess.Popen(
        words, stdin=pipe, stdout=pipe, stderr=pipe, env=environment, text=True, errors="replace"
    ) as process:
        try:
            yield CStore(process)
            output, errors = process.communicate(timeout=TIME_LIMIT)
            assert (output, errors, process.returncode) == ("", "", 0), errors
        finally:
            process.kill()
