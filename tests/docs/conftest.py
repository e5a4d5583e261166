"""Fixtures for the tests of the documentation."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docs.pages import (
    PATH,
    run,
)
from tests.support.plugins.logged_tracebacks import scan_output


@pytest.fixture
def user(tmp_path: Path) -> Iterator[dict[str, str]]:
    """Yield the environment of a new user, whose home directory is empty."""
    (home := tmp_path / "home").mkdir()
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("KVCTL_", "XDG_"))
    }
    # The machine may be busy.
    yield environment | {
        "HOME": str(home),
        "TMPDIR": str(home),
        "PATH": PATH,
        "KVCTL_TIMEOUT": "60",
    }
    for log in home.rglob("*.log"):
        scan_output(log.read_bytes())
    wipe = ("kvctl", "cluster", "wipe", "--yes", f"--dir={home}/.local/state/sunrpc-kv/cluster")
    run(*wipe, env=environment | {"HOME": str(home), "PATH": PATH})
