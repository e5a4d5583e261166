"""A writer of one key, and its readers in Python and C. The test of three hosts uses them too."""

import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import kvstore
from benchmarks.c_library.build import link_with_library

HERE = Path(__file__).parent
PYTHON_READER = (sys.executable, str(HERE / "reader.py"))

KEY = "config"
VALUE_BYTES = 2000
MAX_AGE = 1
WRITES_PER_SECOND = 10


class Batch(NamedTuple):
    """Consecutive gets, timed by the monotonic clock. `value` is what the last one returned."""

    start: float
    end: float
    hits: int
    value: int


def build_c_reader(directory: Path) -> Path:
    """Build `reader.c` with the C library, and return the program."""
    return link_with_library(HERE / "reader.c", directory)


@contextmanager
def reading(
    program: Sequence[str], servers: str, output: Path, *, reads: int, pause: float
) -> Iterator[None]:
    """Run a reader that pauses after each batch of `reads` gets, and logs them to `output`."""
    numbers = (MAX_AGE * 1000, reads, round(pause * 1e6))
    command = [*program, servers, KEY, *map(str, numbers)]
    with output.open("w") as file, subprocess.Popen(command, stdout=file) as process:
        try:
            yield
            if process.poll() is not None:
                raise subprocess.CalledProcessError(process.returncode, command)
        finally:
            process.kill()


def read_batches(output: Path, since: float = 0.0) -> list[Batch]:
    """Return the batches that a reader has started after `since`, the newest first."""
    *lines, _incomplete = output.read_text().split("\n")
    batches = []
    for start, end, hits, value in map(str.split, reversed(lines)):
        if float(start) <= since:
            break
        batches.append(Batch(float(start), float(end), int(hits), int(value)))
    return batches


@contextmanager
def writing(servers: str) -> Iterator[list[float]]:
    """Write the values 0, 1, 2... in a thread. Yield the times at which they were acknowledged."""
    ack_times: list[float] = []
    stopped = threading.Event()

    def write() -> None:
        store.put(KEY, str(len(ack_times)).ljust(VALUE_BYTES))
        ack_times.append(time.monotonic())

    def keep_writing() -> None:
        while not stopped.wait(-time.monotonic() % (1 / WRITES_PER_SECOND)):
            write()

    with kvstore.connect(servers, timeout=60) as store, ThreadPoolExecutor(1) as pool:
        write()
        writer = pool.submit(keep_writing)
        try:
            yield ack_times
        finally:
            stopped.set()
        writer.result()
