"""The real file system: the system calls that make data durable, and those that fall short."""

import errno
import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from runpy import run_path
from types import SimpleNamespace

import pytest

from kvstore.kvd.storage import vfs
from kvstore.kvd.storage.vfs import OsFile, OsVfs

pytestmark = pytest.mark.core


def test_file_sync_reaches_kernel() -> None:
    """Only the kernel knows that a pipe cannot be synced."""
    reader, writer = os.pipe()
    os.close(reader)
    with closing(OsFile(writer)) as file, pytest.raises(OSError, match=os.strerror(errno.EINVAL)):
        file.sync()


def test_names_of_new_directories_are_synced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced_names: list[list[str]] = []
    monkeypatch.setattr(os, "fsync", lambda fd: synced_names.append(os.listdir(fd)))  # noqa: PTH208 (not a path)
    OsVfs().make_directory(tmp_path / "a" / "b")
    assert synced_names == [["a"], ["b"]]


def test_existing_file_and_symbolic_link_are_rejected(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("file")
    with pytest.raises(FileExistsError):
        OsVfs().create(tmp_path / "file")
    with pytest.raises(OSError, match=os.strerror(errno.ELOOP)):
        OsVfs().open(tmp_path / "link")


@pytest.mark.parametrize(
    "call", [OsVfs.create, OsVfs.open, OsVfs.remove, lambda disk, path: disk.rename(path, path)]
)
def test_failed_check_prevents_access(tmp_path: Path, call: Callable[[OsVfs, Path], None]) -> None:
    def check() -> None:
        raise OSError("locked by another process")

    with pytest.raises(OSError, match="locked by another process"):
        call(OsVfs(check), tmp_path / "file")


def test_short_reads_and_writes_are_continued(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pread, pwrite = os.pread, os.pwrite
    monkeypatch.setattr(os, "pread", lambda fd, length, offset: pread(fd, min(length, 3), offset))
    monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: pwrite(fd, data[:3], offset))
    module = run_path(vfs.__file__)  # it binds these functions when it is imported
    with closing(module["OsVfs"]().create(tmp_path / "file")) as file:
        file.write(2, b"0123456789")
        assert file.read(1, 10) == b"\x00012345678"
        assert file.read(5, 99) == b"3456789"


def test_second_close_spares_reused_descriptor(tmp_path: Path) -> None:
    first = OsVfs().create(tmp_path / "first")
    first.close()
    with closing(OsVfs().create(tmp_path / "second")) as second:
        first.close()
        second.write(0, b"data")


def test_calls_that_windows_lacks_are_avoided(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(OsVfs().create(tmp_path / "file")) as file:
        monkeypatch.setattr(vfs, "sys", SimpleNamespace(platform="win32", maxsize=1 << 62))
        for name in ("posix_fadvise", "statvfs"):
            monkeypatch.delattr(os, name, raising=False)
        file.start_sync(0, 1)
        assert OsVfs().free_files(tmp_path) == 1 << 62
