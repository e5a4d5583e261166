"""Processes that read or change hot keys for a given time."""

import subprocess
import sys
from contextlib import ExitStack
from typing import NamedTuple, Self


class WorkResult(NamedTuple):
    """The result of one process. `fallbacks` counts the gets that went to the node."""

    operations: int
    seconds: float
    cpu: float
    fallbacks: int

    @property
    def rate(self) -> float:
        """The number of operations per second."""
        return self.operations / self.seconds


class Worker:
    """A process that runs `work`. Its `kind` is "read" or "change"."""

    def __init__(self, stack: ExitStack, kind: str, address: str, keys: int, pause: float) -> None:
        """Start the process. It ends when the stack is closed."""
        self._process = subprocess.Popen(
            [
                *(sys.executable, "-m", "benchmarks.cache.work"),
                *(kind, address, str(keys), str(pause)),
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        stack.callback(self._stop)

    def wait_until_ready(self) -> Self:
        """Wait until the process can begin."""
        self._read_line()
        return self

    def start(self, seconds: float) -> None:
        """Make the process work for some time."""
        assert self._process.stdin is not None
        print(seconds, file=self._process.stdin, flush=True)

    def result(self) -> WorkResult:
        """Wait until the process has finished. Return its result."""
        operations, seconds, cpu, fallbacks = self._read_line().split()
        return WorkResult(int(operations), float(seconds), float(cpu), int(fallbacks))

    def _read_line(self) -> str:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise RuntimeError("a process of the benchmark ended early")
        return line

    def _stop(self) -> None:
        self._process.communicate()
