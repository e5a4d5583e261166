"""Running the commands with `python -m`, for hosts where their scripts are not on the PATH."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.parametrize(
    ("module", "command"),
    [
        ("rpcgen_py", "rpcgen-py"),
        ("kvstore", "kvctl"),
        ("ipc_suite", "ipc_suite"),
        ("sunrpc_calc.client_command", "calc-client"),
    ],
)
def test_help_shows_python_m_commands(module: str, command: str, tmp_path: Path) -> None:
    def run(*words: str) -> subprocess.CompletedProcess[str]:
        command_line = [sys.executable, "-m", module, *words]
        return subprocess.run(
            command_line, cwd=tmp_path, capture_output=True, text=True, check=False
        )

    shown_command = f"{Path(sys.executable).name} -m {module}"
    help_text = run("--help").stdout
    assert help_text.startswith(f"usage: {shown_command} ")
    assert f"\n  {shown_command} " in help_text  # an example
    assert f"\n  {command} " not in help_text
    assert f"'{command} " not in help_text
    result = run("--bogus")
    assert result.returncode == 2
    assert result.stderr.startswith(f"{command}: ")


@pytest.mark.parametrize(
    "line",
    ["kvstore member add", "rpcgen_py compile", "ipc_suite list", "sunrpc_calc.server_command"],
)
def test_coloured_usage_shows_python_m_command(line: str) -> None:
    environment = os.environ | {"PYTHON_COLORS": "1", "COLUMNS": "100"}
    command_line = [sys.executable, "-m", *line.split(), "--help"]
    help_text = subprocess.check_output(command_line, env=environment, text=True)
    plain_text, colour_count = re.subn(r"\x1b\[[\d;]*m", "", help_text)
    assert colour_count
    prefix = f"usage: {Path(sys.executable).name} -m {line} "
    first_line, *other_lines = plain_text.partition("\n\n")[0].splitlines()
    assert first_line.startswith(prefix)
    assert all(other.startswith(" " * len(prefix)) for other in other_lines)
