"""Power failures, staged by mixing the versions that each block of a file has had since a sync."""

import errno
import os
from collections.abc import Callable
from itertools import count
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from ipc_suite import CorruptObjectError, MappedDatabase, RecordFile
from ipc_suite.storage import mapped_database, record_file
from tests.ipc_suite.conftest import EACH_STEP
from tests.support.processes.breakpoints import killed_at_each_step

pytestmark = pytest.mark.core

File = MappedDatabase | RecordFile
Reboot = Callable[[], None]
KEYS = [b"key %d" % number for number in range(60)]


@pytest.fixture
def reboot(monkeypatch: pytest.MonkeyPatch) -> Reboot:
    """Return a function that changes the id of the boot."""
    boots = count(1)

    def change_id() -> None:
        boot = next(boots)
        for module in (mapped_database, record_file):
            monkeypatch.setattr(module, "boot_id", lambda: boot)

    return change_id


def open_read_only(kind: type[File], path: Path) -> File:
    """Open a file as on a read-only mount."""
    with patch.object(record_file, "open_file", side_effect=OSError(errno.EROFS, "read-only")):
        return kind(path)


class Disk:
    """The possible contents of a file on disk, and the values that each key may therefore have."""

    def __init__(self, file: File) -> None:
        self._file = file
        self.content = dict(file.items())
        self.forget_history()

    def forget_history(self) -> None:
        """Note that the file is synced."""
        self._inode = self._file.path.stat().st_ino
        self._files = [[self._file.path.read_bytes()]]
        self.values = {key: {self.content.get(key)} for key in KEYS}

    def change(self, key: bytes, value: bytes | None) -> None:
        if value is None:
            assert self._file.pop(key, None) == self.content.pop(key, None)
        else:
            self._file[key] = self.content[key] = value
        self.values[key].add(value)
        if (inode := self._file.path.stat().st_ino) != self._inode:
            self._inode = inode
            self._files.append([])
        self._files[-1].append(self._file.path.read_bytes())

    def after_power_failure(self, rng: Random, block_size: int) -> bytes:
        """Pick one of the files that had the name, and a version of each of its blocks."""
        versions = rng.choice(self._files)
        if rng.random() < 0.5:  # few blocks are missing, which is harder to notice
            versions = versions + versions[-1:] * 10 * len(versions)
        starts = range(0, len(versions[0]), block_size)
        return b"".join(rng.choice(versions)[start : start + block_size] for start in starts)


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.deep)])
@pytest.mark.parametrize(
    ("kind", "block_size"), [(MappedDatabase, 512), (MappedDatabase, 4096), (RecordFile, 4096)]
)
def test_synced_keys_survive(
    tmp_path: Path, reboot: Reboot, kind: type[File], block_size: int, seed: int
) -> None:
    """Use the same file through many failures, since what one leaves may surface in a later one."""
    path, rng = tmp_path / "data", Random(seed)  # noqa: S311 (no secret)
    file = MappedDatabase(path, size=1) if kind is MappedDatabase else RecordFile(path, records=20)
    for _ in range(600 if seed else 100):
        disk = Disk(file)
        for _ in range(rng.randrange(30)):
            key = rng.choice(KEYS[: rng.choice([3, len(KEYS)])])
            disk.change(key, rng.choice([None, *(rng.randbytes(size) for size in (9, 700))]))
            if rng.random() < 0.1:
                if isinstance(file, MappedDatabase):
                    file.sync()
                disk.forget_history()
        assert sorted(file.items()) == sorted(disk.content.items())
        file.close()
        path.write_bytes(disk.after_power_failure(rng, block_size))
        reboot()
        with open_read_only(kind, path) as reader:
            found = {key: reader.get(key) for key in KEYS}
            assert [key for key in KEYS if found[key] not in disk.values[key]] == []
            file = kind(path)
            assert sorted(file.items()) == sorted(item for item in found.items() if item[1])
            file[KEYS[-1]] = value = rng.randbytes(9)
            assert reader[KEYS[-1]] == value
    file.close()


def lose_links(path: Path) -> None:
    """Clear the first page of buckets, so that the next boot has to replay the log."""
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes(4096), 4096)


@EACH_STEP
def test_sync_settles_change_of_killed_writer(tmp_path: Path, reboot: Reboot, kind: str) -> None:
    """The data that readers saw at a `sync` must stay, although the log may say otherwise."""
    path = tmp_path / "data"

    def create() -> MappedDatabase:
        path.unlink(missing_ok=True)
        database = MappedDatabase(path, size=1 << 16)
        database["changed"] = database["deleted"] = "old"
        return database

    def change() -> None:
        database["changed"] = "new"
        del database["deleted"]

    database = create()
    for step in killed_at_each_step(change, code=mapped_database.__file__, kind=kind):
        with database:
            seen = dict(database.items())
            database.sync()
        lose_links(path)
        reboot()
        with MappedDatabase(path) as database:
            assert dict(database.items()) == seen, step
        database = create()
    database.close()


def test_record_behind_gap_never_joins_log(tmp_path: Path, reboot: Reboot) -> None:
    """Lose all but the last record. A synced write of the right size then fills the gap."""
    path = tmp_path / "data"
    with MappedDatabase(path) as database:
        synced = path.read_bytes()
        database["key"] = "first"
        database["key"] = "stale"
    content = path.read_bytes()
    start = content.index(b"keystale") - mapped_database.RECORD_SIZE
    path.write_bytes(synced[:start] + content[start:])
    reboot()
    with MappedDatabase(path) as database:
        database["key"] = "fresh"
        database.sync()
    reboot()
    with MappedDatabase(path) as database:
        assert database["key"] == b"fresh"


def test_second_record_of_key_does_not_undo_delete(
    tmp_path: Path, reboot: Reboot, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Move a key to an earlier page, and lose the page on which it was deleted."""
    monkeypatch.setattr("ipc_suite.storage.record_file.zlib.crc32", lambda _: 0)
    path = tmp_path / "records"
    with RecordFile(path, records=1, size=2000) as file:  # one record per page
        file["other"] = file["key"] = "old"
        synced = path.read_bytes()
        del file["other"], file["key"]
        file["key"] = "new"
    path.write_bytes(path.read_bytes()[:8192] + synced[8192:])
    reboot()
    with RecordFile(path) as file:
        assert file.pop("key") == b"new"
        assert "key" not in file


def test_intact_database_is_not_rewritten(tmp_path: Path, reboot: Reboot) -> None:
    path = tmp_path / "data"
    with MappedDatabase(path) as database:
        database["a"] = database["a"] = database["b"] = "1"
        del database["b"]
    inode = path.stat().st_ino
    reboot()
    with MappedDatabase(path) as database:
        database["c"] = "2"
        database.sync()
    assert path.stat().st_ino == inode


@pytest.mark.parametrize("damaged", [b"replaced", b"current"])
def test_damage_to_synced_record_loses_no_key_silently(
    tmp_path: Path, reboot: Reboot, damaged: bytes
) -> None:
    path = tmp_path / "data"
    with MappedDatabase(path) as database:
        database["a"] = "replaced"
        database["a"] = "current"
        database["b"] = "later"
        database.sync()
    path.write_bytes(content := path.read_bytes().replace(damaged, damaged.upper()))
    reboot()
    if damaged == b"current":
        with pytest.raises(CorruptObjectError, match="damaged; restore a backup"):
            MappedDatabase(path)
        assert path.read_bytes() == content
    else:
        with MappedDatabase(path) as database:
            assert dict(database.items()) == {b"a": b"current", b"b": b"later"}


def test_damaged_record_leaves_others_readable(tmp_path: Path, reboot: Reboot) -> None:
    path = tmp_path / "records"
    with RecordFile(path, records=1) as file:
        file["kept"] = "1"
        file["torn"] = file["torn"] = "both copies"
    path.write_bytes(path.read_bytes().replace(b"both", b"BOTH"))
    reboot()
    with RecordFile(path) as file:
        assert file["kept"] == b"1"
        with pytest.raises(CorruptObjectError):
            file.get("torn")


def test_first_open_after_a_boot_skips_unused_records(tmp_path, monkeypatch) -> None:
    path = tmp_path / "sparse"
    with RecordFile(path, records=200_000) as records:
        records["key"] = "value"
    if path.stat().st_blocks * 512 > path.stat().st_size // 100:
        pytest.skip("needs a file system with sparse files")
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes(8), 20)  # the id of the boot
    reads, pread = [], os.pread
    monkeypatch.setattr(os, "pread", lambda *arguments: reads.append(1) or pread(*arguments))
    with RecordFile(path) as records:
        assert records["key"] == b"value"
    assert len(reads) < 20_000
