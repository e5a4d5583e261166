"""The commands that measure and use shared memory, as a user runs them."""

import json
import os
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest
from PIL import Image, ImageFilter

from ipc_suite.base.named_object import DIRECTORY
from tests.ipc_suite.conftest import run
from tests.support.environment.ipc_packages import needs_sysv_ipc
from tests.support.environment.network_namespaces import command


def leftovers(name: str) -> list[Path]:
    return list(DIRECTORY.glob(f"ipc_suite.*.ipc_suite-{name}-*"))


@pytest.mark.deep
def test_ring_command_loses_no_message() -> None:
    process = run("ring", "--buffer-size=64KiB", "--iterations=9k", "-o", "json")
    rows = json.loads(process.stdout)
    assert [row["mechanism"] for row in rows] == ["ring", "pipe", "unix socket"]
    assert {(row["messages"], row["wrong"]) for row in rows} == {(9000, 0)}
    # A few very slow messages can raise the average above the 99th percentile.
    assert all(0 < row["latency_average"] <= row["latency_p99"] * 100 for row in rows)
    too_large = run("ring", "--buffer-size=64", "--msg-size=64")
    assert too_large.returncode == 2


def test_ring_command_prints_table() -> None:
    process = run("ring", "--iterations=1000", "--msg-size=1000")
    assert (process.stderr, process.returncode) == ("", 0)
    titles, *rows = (re.split(r"  +", line.strip()) for line in process.stdout.splitlines())
    assert titles[:5] == ["MECHANISM", "MESSAGES", "WRONG", "MESSAGES/S", "MB/S"]
    assert [row[0] for row in rows] == ["ring", "pipe", "unix socket"]
    assert rows[0][1:3] == ["1,000", "0"]
    for row in rows:
        rate, megabytes, latency, p99 = (float(cell.replace(",", "")) for cell in row[3:])
        assert megabytes == pytest.approx(rate / 1000, abs=0.06)
        assert min(latency, p99) > 0


def test_spsc_command_loses_no_item() -> None:
    process = run("spsc", "--iterations=70k", "-o", "json")  # more than a lock-based queue can hold
    rows = json.loads(process.stdout)
    assert [row["queue"] for row in rows] == ["lock-free", "mutex", "semaphores"]
    assert rows[0]["items"] == 70_000
    assert not any(row["wrong"] for row in rows)


@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGKILL])
def test_interrupted_spsc_leaves_no_objects(signal_number: signal.Signals) -> None:
    """Interrupt a run. After `kill -9`, the next run cleans up."""
    argv = [command("ipc_suite"), "spsc", "--iterations=1G"]
    process = subprocess.Popen(argv, stderr=subprocess.PIPE, text=True)
    pattern = f"ipc_suite.*.ipc_suite-spsc-{process.pid}"
    deadline = time.monotonic() + 30
    while not list(DIRECTORY.glob(pattern)):
        assert time.monotonic() < deadline
        time.sleep(0.01)
    process.send_signal(signal_number)
    _, errors = process.communicate(timeout=30)
    assert errors == ""
    if signal_number == signal.SIGKILL:
        run("spsc", "--iterations=1")
    assert not list(DIRECTORY.glob(pattern))


@needs_sysv_ipc
@pytest.mark.parametrize(("mode", "workers"), [("RGB", 3), ("L", 1), ("P", 2)])
def test_parallel_blur_matches_pillow(tmp_path: Path, mode: str, workers: int) -> None:
    source, target = tmp_path / "in.png", tmp_path / "out.png"
    noise = Image.frombytes("RGB", (70, 200), os.urandom(3 * 70 * 200))
    picture = noise.convert(mode)
    picture.save(source)
    process = run("blur", source, target, f"--workers={workers}", "--radius=4", "-o", "json")
    assert json.loads(process.stdout)["identical"]
    expected = picture.convert("RGBA" if mode == "P" else mode)
    with Image.open(target) as blurred:
        assert blurred.tobytes() == expected.filter(ImageFilter.GaussianBlur(4)).tobytes()
    assert not leftovers("blur")


def test_invalid_blur_files_are_reported(tmp_path: Path) -> None:
    for source, target, problem in (
        ("missing.png", "out.png", "No such file"),
        (__file__, "out.png", "not a picture"),
        (__file__, "out", "unsupported image format"),
    ):
        process = run("blur", source, tmp_path / target)
        assert process.returncode == 2
        assert problem in process.stderr
        assert process.stderr.count("\n") == 1
