"""A Git repository for the tests of --since."""

import shutil
import subprocess
from pathlib import Path

import pytest


def commit_file(path: Path, text: str) -> None:
    """Write a file, and commit it to a new repository in its directory."""
    if not shutil.which("git"):
        pytest.skip("needs git")
    path.write_text(text)
    git = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.invalid"]
    for words in ["init"], ["add", path.name], ["commit", "--message=Add a file"]:
        subprocess.run([*git, *words], cwd=path.parent, capture_output=True, check=True)
