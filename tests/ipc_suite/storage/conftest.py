"""The directory for the files of these tests."""

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """Yield a directory in memory, where fsync is fast. Files there survive a killed process."""
    with TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory)
