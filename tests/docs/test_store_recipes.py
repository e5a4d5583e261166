"""The shell recipes of the store's pages."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from tests.docs.pages import PATH, blocks, expected_output, page, run, section, typed_commands
from tests.kvstore.cluster import ENVIRONMENT, Kvd

needs_jq = pytest.mark.skipif(not shutil.which("jq"), reason="needs jq")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    with Kvd(tmp_path_factory.mktemp("node")) as kvd:
        yield kvd


def run_script(
    script: str, directory: Path, server: str, *words: str, timeout: int = 60
) -> subprocess.CompletedProcess[str]:
    """Run a script with `words` as its arguments."""
    variables = {"PATH": PATH, "KVCTL_SERVER": server, "KVCTL_TIMEOUT": str(timeout)}
    return run("sh", "-c", script, "sh", *words, cwd=directory, env=ENVIRONMENT | variables)


@needs_jq
def test_bulk_loading(node: Kvd, tmp_path: Path) -> None:
    (transcript,) = blocks(section(page("kvctl"), "### Bulk loading"))
    result = run_script(typed_commands(transcript), tmp_path, node.server)
    assert (result.stdout, result.stderr) == (expected_output(transcript), "")
    assert node.ctl("get", "users/9999") == b"new\n"


def test_seed_data_keeps_later_writes(node: Kvd, tmp_path: Path) -> None:
    text = section(page("cluster"), "### Seed data")
    (seed,), (transcript,) = blocks(text, "json"), blocks(text)
    (tmp_path / "seed.jsonl").write_text(seed)
    script = typed_commands(transcript)
    assert run_script(script, tmp_path, node.server).stdout == expected_output(transcript)
    with kvstore.connect(node.server, timeout=60) as store:
        store.put("config/colour", "red")
        assert run_script(script, tmp_path, node.server).returncode == 0
        assert [item.text for item in store.range(prefix="config/")] == ["red", "8080"]


(EXPORT_SCRIPT,) = blocks(section(page("kvctl"), "### Keys as environment variables"), "sh")


def run_with_keys(
    node: Kvd, directory: Path, values: dict[bytes, bytes], *command: str
) -> subprocess.CompletedProcess[str]:
    """Replace the keys under env/, and run a command through the page's script."""
    with kvstore.connect(node.server, timeout=60) as store:
        store.delete(prefix="env/")
        for name, value in values.items():
            store.put(b"env/" + name, value)
    return run_script(EXPORT_SCRIPT, directory, node.server, *command)


@needs_jq
def test_exported_values_arrive_unchanged(node: Kvd, tmp_path: Path) -> None:
    values = {
        b"QUOTES": b"""it's "quoted" '; touch hacked; ' \\n \\""",
        b"COMMANDS": b"$(touch hacked) `touch hacked` $HOME *",
        b"LINES": b"one\n\ntouch hacked\n\n",
        b"EMPTY": b"",
        b"_text2": "grüße\t\x1b".encode(),
        b"PATH": b"/nowhere",
    }
    result = run_with_keys(node, tmp_path, values, "env", "-0")
    assert (result.returncode, result.stderr) == (0, "")
    environment = dict(entry.split("=", 1) for entry in result.stdout.split("\0") if entry)
    for name, value in values.items():
        assert environment[f"APP_{name.decode()}"] == os.fsdecode(value)
    assert environment["PATH"] == PATH
    assert list(tmp_path.iterdir()) == []


@needs_jq
@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        (b"X=$(touch hacked)", b"v", "not a shell identifier"),
        (b"X\n", b"v", "not a shell identifier"),
        (b"X\0;touch hacked", b"v", "not a shell identifier"),
        (b"\ntouch hacked\nenv/X", b"v", "not a shell identifier"),
        (b"\xff", b"v", "not a shell identifier"),
        (b"X", b"a\0b", "the value is binary"),
        (b"X", b"\xff", "the value is binary"),
    ],
)
def test_unsafe_key_stops_command(
    node: Kvd, tmp_path: Path, name: bytes, value: bytes, message: str
) -> None:
    # A valid key comes last, because jq's exit code may reflect only its last input.
    result = run_with_keys(node, tmp_path, {name: value, b"z": b"v"}, "touch", "ran")
    assert (result.returncode, message in result.stderr) == (5, True), result.stderr
    assert list(tmp_path.iterdir()) == []


def test_failed_kvctl_stops_command(tmp_path: Path) -> None:
    result = run_script(EXPORT_SCRIPT, tmp_path, "localhost:1", "touch", "ran", timeout=1)
    assert result.returncode == 3
    assert list(tmp_path.iterdir()) == []
