"""The smoke test for Windows and macOS also runs here, so that it keeps up with the API."""

import subprocess
import sys
from pathlib import Path


def test_smoke_test_passes() -> None:
    command = [sys.executable, "-W", "error", Path(__file__).with_name("smoke.py")]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout.count("ok: ") == 8
