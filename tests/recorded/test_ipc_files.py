"""Recorded files of `ipc_suite`, which every later version must be able to read and modify."""

import shutil
from pathlib import Path

import pytest

from ipc_suite import MappedDatabase, RecordFile
from tests.recorded.ipc_files import CONTENT
from tests.recorded.versions import RELEASED_COMMIT, VERSIONS

pytestmark = pytest.mark.core

KINDS = {"records": RecordFile, "database": MappedDatabase}

BEFORE_LOG = RELEASED_COMMIT
"""Files with an "ipcmapd2" database, which does not mark deletes."""


@pytest.mark.parametrize("files", [BEFORE_LOG, *VERSIONS], ids=lambda path: path.name)
@pytest.mark.parametrize("name", KINDS)
def test_recorded_file_is_readable(files: Path, tmp_path: Path, name: str) -> None:
    path = shutil.copyfile(files / "ipc" / name, tmp_path / name)
    with KINDS[name](path) as file:
        assert dict(file.items()) == CONTENT
        file["colour"] = "green"
        file["new"] = b"x"
    with KINDS[name](path) as file:
        assert dict(file.items()) == CONTENT | {b"colour": b"green", b"new": b"x"}


def test_first_write_converts_database_without_log(tmp_path: Path) -> None:
    """The sample has a deleted key, which a replay of its records would bring back."""
    path = shutil.copyfile(BEFORE_LOG / "ipc" / "database", tmp_path / "database")
    with MappedDatabase(path) as reader, MappedDatabase(path) as writer:
        assert path.read_bytes().startswith(b"ipcmapd2")
        writer["new"] = b"x"
        assert path.read_bytes().startswith(b"ipcmapd3")
        assert reader["new"] == b"x"
    with path.open("r+b") as file:  # another boot, and a lost link
        file.seek(40)
        file.write(bytes(8))
        file.seek(4096)
        file.write(bytes(64))
    with MappedDatabase(path) as database:
        assert dict(database.items()) == CONTENT | {b"new": b"x"}
