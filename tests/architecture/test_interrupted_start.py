"""Signals to a command that is still importing. Ctrl-C must not print a traceback."""

import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

PROJECT = Path(__file__).parents[2] / "pyproject.toml"
SCRIPTS: dict[str, str] = tomllib.loads(PROJECT.read_text())["project"]["scripts"]
COMMANDS = ["calc-server", "calc-client", "kvd", "kvctl"]

# Sends a signal as soon as the command imports argparse.
PROGRAM = """
import os, signal, sys

class Interrupt:
    def find_spec(self, name, path=None, target=None):
        if name == "argparse":
            os.kill(os.getpid(), signal.{signal})

sys.meta_path.insert(0, Interrupt())
from {module} import {function}
sys.exit({function}())
"""


@pytest.mark.parametrize("command", COMMANDS)
def test_interrupted_start_prints_nothing(command: str) -> None:
    module, _, function = SCRIPTS[command].partition(":")
    program = PROGRAM.format(module=module, function=function, signal="SIGINT")
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False, timeout=20
    )
    assert (result.stderr, result.returncode) == ("", -signal.SIGINT)  # a shell reports 130


@pytest.mark.parametrize("name", ["SIGHUP", "SIGUSR1", "SIGUSR2"])
def test_starting_node_ignores_signals(name: str) -> None:
    module, _, function = SCRIPTS["kvd"].partition(":")
    program = PROGRAM.format(module=module, function=function, signal=name)
    result = subprocess.run(
        [sys.executable, "-c", program, "--version"],
        capture_output=True,
        text=True,
        check=False,
        timeout=20,
    )
    assert (result.stderr, result.returncode) == ("", 0)
