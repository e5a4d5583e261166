"""A C program that reads kvd's shared memory, based solely on docs/store/hotcache-layout.md."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

import kvstore
from kvstore.client._generated.store import Store
from tests.interop.c_programs import SOURCES
from tests.kvstore.cluster import Kvd, within

pytestmark = pytest.mark.needs("hot keys")

SHARED = Path("/dev/shm")  # noqa: S108 (where Linux keeps shared memory)

FOUND, ABSENT, MISS, UNUSABLE = range(4)
"""The exit codes of the C program."""


class ProgramResult(NamedTuple):
    exit_code: int
    output: bytes
    errors: str


RunProgram = Callable[..., ProgramResult]
"""A function that runs the C program.

It takes a key and a consistency. A serializable read can also take a maximum age, in seconds.
"""


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not shutil.which("cc"):
        pytest.skip("needs cc")
    program = tmp_path_factory.mktemp("c") / "hot_get"
    source = SOURCES / "hot_get.c"
    subprocess.run(["cc", "-O2", "-Wall", "-Wextra", "-Werror", source, "-o", program], check=True)
    return program


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Kvd]:
    with Kvd(tmp_path / "node") as node:
        yield node


@pytest.fixture
def store(node: Kvd) -> Iterator[Store]:
    with kvstore.connect(node.server) as store:
        yield store


@pytest.fixture
def segment(node: Kvd) -> str:
    return node.properties()["cache_segment"]


@pytest.fixture
def hot_get(program: Path, segment: str) -> RunProgram:
    def run(key: str, consistency: str, *options: str) -> ProgramResult:
        command = [str(program), segment, key, consistency, *options]
        process = subprocess.run(command, capture_output=True, timeout=30, check=False)
        return ProgramResult(process.returncode, process.stdout, process.stderr.decode())

    return run


def wait_for_hit(store: Store, hot_get: RunProgram, key: str, *options: str) -> tuple[int, bytes]:
    """Get a key until the C program finds it in shared memory. Return its exit code and output."""
    results: list[ProgramResult] = []

    def is_hit() -> bool:
        store.get(key)
        results.append(hot_get(key, *options))
        return results[-1].exit_code in {FOUND, ABSENT}

    assert within(60, is_hit), results[-1]
    return results[-1].exit_code, results[-1].output


@pytest.mark.parametrize("options", [("lease",), ("serializable",), ("serializable", "30")])
def test_c_program_finds_shared_keys(
    store: Store, hot_get: RunProgram, options: tuple[str, ...]
) -> None:
    for key, value in (("k", b"Hello World"), ("ké" * 30, bytes(range(256))), ("x" * 9, b"")):
        store.put(key, value)
        assert wait_for_hit(store, hot_get, key, *options) == (FOUND, value)
    assert wait_for_hit(store, hot_get, "absent", *options) == (ABSENT, b"")
    assert hot_get("never read", *options).exit_code == MISS


def test_c_program_sees_every_acknowledged_put(store: Store, hot_get: RunProgram) -> None:
    store.put("k", "0")
    wait_for_hit(store, hot_get, "k", "lease")
    hits = 0
    for number in range(50):
        store.put("k", f"{number}")
        code, value, _ = hot_get("k", "lease")
        hits += code == FOUND
        assert (code, value) in {(FOUND, b"%d" % number), (MISS, b"")}
    assert hits > 0


def test_value_must_fit_slot(store: Store, hot_get: RunProgram) -> None:
    # A slot has 512 bytes: 56 of header, 1 for the namespace's length, then the key and the value.
    full = b"v" * (512 - 56 - 1 - len("k"))
    store.put("k", full)
    assert wait_for_hit(store, hot_get, "k", "lease") == (FOUND, full)
    store.put("k", full + b"v")
    for _ in range(3):  # after a get, the node would share a key that fits
        store.get("k")
    assert hot_get("k", "lease").exit_code == MISS


def test_damaged_slot_is_repaired(store: Store, hot_get: RunProgram, segment: str) -> None:
    value = b"a value that occurs once"
    store.put("k", value)
    wait_for_hit(store, hot_get, "k", "lease")
    with (SHARED / segment.removeprefix("/")).open("r+b") as data_file:
        data_file.seek(data_file.read().index(value))
        data_file.write(b"A")
    assert hot_get("k", "lease") == (MISS, b"", "hot_get: the slot is damaged\n")
    assert wait_for_hit(store, hot_get, "k", "lease") == (FOUND, value)


@pytest.mark.slow
def test_segment_of_stopped_node_is_rejected(node: Kvd, store: Store, hot_get: RunProgram) -> None:
    def exit_codes() -> set[int]:
        return {hot_get("k", consistency).exit_code for consistency in ("lease", "serializable")}

    store.put("k", "v")
    wait_for_hit(store, hot_get, "k", "lease")
    with node.paused():
        assert within(60, lambda: exit_codes() == {MISS})
    assert wait_for_hit(store, hot_get, "k", "lease") == (FOUND, b"v")
    node.kill()
    # UNUSABLE if another test has removed the segments of dead processes.
    assert within(60, lambda: exit_codes() <= {MISS, UNUSABLE})
    node.start()
    assert hot_get("k", "lease").exit_code == UNUSABLE
