"""The files of `ipc_suite` that `make record` writes."""

from pathlib import Path
from unittest.mock import patch

from ipc_suite import MappedDatabase, RecordFile

CONTENT = {b"colour": b"blue", bytes(range(8)): bytes(range(16)), b"empty": b""}


def write_files(directory: Path) -> None:
    ipc = directory / "ipc"
    ipc.mkdir()
    with (
        # A fixed boot id makes the file the same on every host.
        patch("ipc_suite.storage.mapped_database.boot_id", return_value=1),
        patch("ipc_suite.storage.record_file.boot_id", return_value=1),
        RecordFile(ipc / "records", records=1, size=32) as records,
        MappedDatabase(ipc / "database", size=1) as database,
    ):
        for file in (records, database):
            file["removed"] = "x"
            for key, value in CONTENT.items():
                file[key] = b"replaced"
                file[key] = value
            del file["removed"]
