"""Fixtures for names and memory, and a helper that kills a child at each step of `ipc_suite`.

Write `for step in killed_at_each_step(work):`, and check the state after each kill.
"""

import mmap
import os
import signal
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

import ipc_suite
from ipc_suite.base.named_object import DIRECTORY, clean
from tests.support.environment.network_namespaces import command
from tests.support.processes import breakpoints, fork_server

CODE = str(Path(ipc_suite.__file__).parent)
killed_at_each_step = partial(breakpoints.killed_at_each_step, code=CODE)

EACH_STEP = pytest.mark.parametrize(
    "kind", ["line", pytest.param("opcode", marks=pytest.mark.deep)]
)
"""Kill at each line in the gate, and also at each instruction in the deep run."""


class AlarmError(Exception):
    """The exception that a test's signal handler raises."""


def run(*words: str | Path) -> subprocess.CompletedProcess[str]:
    """Run `ipc_suite` and wait for it to exit."""
    return fork_server.run([command("ipc_suite"), *words], text=True)


@pytest.fixture
def name() -> Iterator[str]:
    """Yield a unique name. After the test, check that no object with this name is left."""
    name = f"{os.getpid()}-{os.urandom(4).hex()}"
    yield name
    assert not list(DIRECTORY.glob(f"*.{name}*"))


@pytest.fixture
def discard(name: str) -> Iterator[None]:
    """After the test, remove the objects called `name` that are kept for their content."""
    yield
    clean(name, persistent=True)


@pytest.fixture(autouse=True)
def ctrl_c() -> Iterator[None]:
    """Make SIGINT raise KeyboardInterrupt, even if a script runs the tests in the background."""
    old_handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, old_handler)


@pytest.fixture
def shared_data() -> Iterator[memoryview]:
    """Yield memory that forked children share."""
    with mmap.mmap(-1, 4096) as memory, memoryview(memory) as view:
        yield view
