"""Recorded logs and snapshots, which every later version must read.

`storage/log` is a log, `storage/batches.txt` has a batch for each kind of record, and
`storage/snapshot.txt` has the name and contents of a snapshot file. `storage/directory.txt` has the
small files of a data directory.
"""

import shutil
from pathlib import Path

import pytest

from kvstore.kvd.storage.recovery import read_log, stored_identity
from kvstore.kvd.storage.segment_format import (
    SPACED,
    RecordKind,
    read_batch,
)
from kvstore.kvd.storage.snapshots import SnapshotStore, snapshot_name
from kvstore.kvd.storage.stored_log import SnapshotPoint
from kvstore.kvd.storage.vfs import OsVfs
from kvstore.kvd.storage.wal import Wal
from tests.kvstore.kvd.storage.reference_log import LogContent, content_of
from tests.recorded.storage import (
    BATCHES,
    LAST_STATE,
    OWNER,
    SALT,
    SEQUENCE,
    SNAPSHOT_PIECES,
    SNAPSHOT_POINT,
    SPACED_PAYLOAD,
    entry,
    pack_batches,
    write_log,
    write_small_files,
    write_snapshot,
)
from tests.recorded.versions import VERSIONS, for_each_version

pytestmark = pytest.mark.core


LOG_CONTENT = LogContent(
    SnapshotPoint(index=101, term=8),
    (
        entry(8, 102, b"y" * 1000),
        entry(8, 103, b""),
        entry(9, 104, bytes(range(256)) * 4),
        entry(9, 105, b"z" * 1000),
        entry(9, 106, b"w" * 900),
        entry(9, 107, b"end"),
    ),
    LAST_STATE,
)


def read_recorded_batches(files: Path) -> dict[str, bytes]:
    lines = (files / "storage/batches.txt").read_text().splitlines()
    return {name: bytes.fromhex(data) for name, data in (line.split(":") for line in lines)}


@for_each_version
def test_recorded_log_is_readable(files: Path, tmp_path: Path) -> None:
    directory = tmp_path / "wal"
    shutil.copytree(files / "storage/log", directory)
    assert stored_identity(OsVfs(), directory) == OWNER
    reader = read_log(OsVfs(), directory, OWNER)
    assert content_of(reader) == LOG_CONTENT
    with Wal(reader) as wal:
        wal.append([entry(9, 108, b"more")])
    assert read_log(OsVfs(), directory, OWNER).log.last_index == 108


def test_written_log_is_unchanged(tmp_path: Path) -> None:
    write_log(tmp_path / "wal")
    recorded = VERSIONS[-1] / "storage/log"
    expected = {path.name: path.read_bytes() for path in recorded.iterdir()}
    assert {path.name: path.read_bytes() for path in (tmp_path / "wal").iterdir()} == expected


def test_written_small_files_are_unchanged(tmp_path: Path) -> None:
    assert write_small_files(tmp_path) == (VERSIONS[-1] / "storage/directory.txt").read_text()


def test_written_batches_are_unchanged() -> None:
    assert pack_batches() == read_recorded_batches(VERSIONS[-1])


@for_each_version
@pytest.mark.parametrize("name", RecordKind.__members__)
def test_recorded_batch_is_readable(files: Path, name: str) -> None:
    name = name.lower().replace("_", "-")
    data, (kind, index, payload) = read_recorded_batches(files)[name], BATCHES[name]
    batch = read_batch(data, offset=0, sequence=SEQUENCE, salt=SALT)
    (batch_record,) = batch.records
    assert (batch_record.kind, batch_record.index) == (kind, index)
    assert data[batch_record.start : batch_record.end] == payload


@for_each_version
def test_recorded_spaced_batch_is_readable(files: Path) -> None:
    data = read_recorded_batches(files)["spaced-entry"]
    (batch_record,) = read_batch(data, offset=0, sequence=SEQUENCE, salt=SALT).records
    assert (batch_record.kind, batch_record.index) == (RecordKind.ENTRY | SPACED, 7)
    assert batch_record.payload(data) == SPACED_PAYLOAD


def read_recorded_snapshot(files: Path) -> bytes:
    name, data = (files / "storage/snapshot.txt").read_text().split(":")
    assert name == snapshot_name(SNAPSHOT_POINT)
    return bytes.fromhex(data)


@for_each_version
def test_recorded_snapshot_is_readable(files: Path, tmp_path: Path) -> None:
    (tmp_path / snapshot_name(SNAPSHOT_POINT)).write_bytes(read_recorded_snapshot(files))
    snapshot = SnapshotStore(OsVfs(), tmp_path, OWNER).newest()
    assert snapshot.point == SNAPSHOT_POINT
    assert tuple(snapshot.pieces()) == SNAPSHOT_PIECES


def test_written_snapshot_is_unchanged(tmp_path: Path) -> None:
    assert write_snapshot(tmp_path) == read_recorded_snapshot(VERSIONS[-1])
