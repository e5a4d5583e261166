"""Recorded files of `ipc_suite`, which every later version must be able to read and modify."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from ipc_suite import MappedDatabase, RecordFile
from tests.recorded.versions import for_each_version

pytestmark = pytest.mark.core

KINDS = {"records": RecordFile, "database": MappedDatabase}
CONTENT = {b"colour": b"blue", bytes(range(8)): bytes(range(16)), b"empty": b""}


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


def write_files(directory: Path) -> None:
    ipc = directory / "ipc"
    ipc.mkdir()
    with (
        RecordFile(ipc / "records", records=1, size=32) as records,
        MappedDatabase(ipc / "database", size=1) as database,
    ):
        for file in (records, database):
            file["removed"] = "x"
            for key, value in CONTENT.items():
                file[key] = b"replaced"
                file[key] = value
            del file["removed"]
