"""Recorded files of `ipc_suite`, which every later version must be able to read and modify."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from ipc_suite import MappedDatabase, RecordFile
from tests.recorded.ipc_files import CONTENT
from tests.recorded.versions import for_each_version

pytestmark = pytest.mark.core

KINDS = {"records": RecordFile, "database": MappedDatabase}


@for_each_version
@pytest.mark.parametrize("name", KINDS)
def test_recorded_file_is_readable(files: Path, tmp_path: Path, name: str) -> None:
    path = shutil.copyfile(files / "ipc" / name, tmp_path / name)
    with KINDS[name](path) as file:
        assert dict(file.items()) == CONTENT
        file["colour"] = "green"
        file["new"] = b"x"
    with KINDS[name](path) as file:
        assert dict(file.items()) == CONTENT | {b"colour": b"green", b"new": b"x"}
