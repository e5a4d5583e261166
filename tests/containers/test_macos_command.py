"""The command that `make demo` prints on macOS, run on Linux."""

import secrets
from pathlib import Path

import pytest

from tests.containers.containers import BASE_IMAGE, docker, missing_requirement
from tests.docs.pages import PROJECT, make_on_macos, run

# The full image may be out of reach, so the slim one with make stands in for it.
DOCKERFILE = f"FROM {BASE_IMAGE}\nRUN apt-get update && apt-get install -y make\n"


@pytest.mark.deep("needs Docker")
def test_printed_command_runs_demo(tmp_path: Path) -> None:
    if reason := missing_requirement():
        pytest.skip(reason)
    image = f"sunrpc-kv-test-{secrets.token_hex(4)}"
    command = make_on_macos(tmp_path, "-C", PROJECT, "demo").stdout
    command = command.replace(" python:3.14 ", f" --network=host {image} ")
    build = run("docker", "build", "--network=host", f"--tag={image}", "-", input=DOCKERFILE)
    assert build.returncode == 0, build
    try:
        result = run("sh", "-c", command)
    finally:
        docker("image", "rm", image)
    assert result.returncode == 0, result
    assert "Creating .venv" in result.stdout
    assert "== What to try next" in result.stdout
