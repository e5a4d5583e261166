"""Files that are deleted or replaced while their node is running."""

import asyncio
import copy
import errno
import os
import shutil
import tempfile
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node import deleted_files
from kvstore.kvd.engine.cluster.node.node import Node
from kvstore.kvd.engine.cluster.replica.corruption import NO_CONTENT
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.raft.core import Raft
from kvstore.kvd.storage.directory import DirectoryLock, next_incarnation, read_identity
from kvstore.kvd.storage.snapshots import SnapshotStore
from kvstore.kvd.storage.vfs import OsVfs
from kvstore.kvd.storage.wal import Wal
from tests.kvstore.cluster import Kvd
from tests.kvstore.kvd.engine.cluster.node.single_node import serving, soon, wait_until
from tests.kvstore.kvd.engine.cluster.replica.group import put

KEY_COUNT = 300
SETTINGS = {"min_log_size": 1 << 18}
"""A small log size limit, so that the node takes a snapshot early."""


@pytest.fixture(autouse=True)
def _frequent_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deleted_files, "CHECK_INTERVAL_NS", 0)


def delete_oldest_segment(directory: Path) -> None:
    min(directory.glob("wal/*.wal")).unlink()


def delete_newest_segment(directory: Path) -> None:
    max(directory.glob("wal/*.wal")).unlink()


def replace_segment(directory: Path) -> None:
    path = max(directory.glob("wal/*.wal"))
    shutil.copy(path, directory / "copy")
    (directory / "copy").rename(path)


def delete_all_files(directory: Path) -> None:
    for path in directory.rglob("*"):
        if path.is_file():
            path.unlink(missing_ok=True)


def delete_directory(directory: Path) -> None:
    # The node may add files meanwhile, and a call that began before the rename even in `old`.
    old = Path(tempfile.mkdtemp(dir=directory.parent))
    shutil.rmtree(directory.rename(old), ignore_errors=True)


def delete_snapshots(directory: Path) -> None:
    delete_directory(directory / "snapshots")


def delete_log_record(directory: Path) -> None:
    """Delete the file that says how much of the log must exist."""
    (directory / "member").unlink()


def replace_by_symlink_to_copy(directory: Path) -> None:
    shutil.copytree(directory, directory.with_name("elsewhere"))
    link = directory.with_name("link")
    link.symlink_to("elsewhere")
    directory.rename(directory.with_name("old"))
    link.rename(directory)


async def fill(node: Node) -> None:
    for start in range(0, KEY_COUNT, 50):
        puts = [node.propose(put(b"%d" % n, bytes(2000)), soon()) for n in range(start, start + 50)]
        await asyncio.gather(*puts)


@pytest.mark.parametrize(
    "delete",
    [
        delete_oldest_segment,
        delete_newest_segment,
        replace_segment,
        delete_all_files,
        delete_snapshots,
        delete_log_record,
        replace_by_symlink_to_copy,
        delete_directory,
    ],
)
async def test_running_node_replaces_deleted_files(
    tmp_path: Path, delete: Callable[[Path], None], caplog: pytest.LogCaptureFixture
) -> None:
    directory = tmp_path / "node"
    directory.mkdir()
    identity = next_incarnation(OsVfs(), directory, lambda size: b"f" * size)
    # Hide the directory id, or the first start would object that all other files are missing.
    (directory / "directory-id").rename(tmp_path / "directory-id")
    async with serving(directory, **SETTINGS) as node:
        await fill(node)
        await wait_until(lambda: list(directory.glob("snapshots/*.snapshot")))
    (tmp_path / "directory-id").rename(directory / "directory-id")
    async with serving(directory, **SETTINGS) as node:
        await node.propose(put(b"last"), soon())
        for _ in range(20):  # several checks, so that the node knows its files, even after a stall
            await asyncio.sleep(0.01)
        delete(directory)
        await wait_until(lambda: "all data is on the disk again" in caplog.text)
        await node.propose(put(b"later"), soon())
        revision, term = node.state_machine.revision, node.term
    assert read_identity(OsVfs(), directory) == identity
    async with serving(directory, **SETTINGS) as node:
        assert node.state_machine.revision == revision == KEY_COUNT + 3
        assert node.term > term
        assert node.state_machine.keys == KEY_COUNT + 2


async def test_stopping_node_replaces_deleted_files(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with serving(tmp_path, **SETTINGS) as node:
        await fill(node)
        delete_all_files(tmp_path)
        await wait_until(lambda: "rewriting the data" in caplog.text)
    async with serving(tmp_path, **SETTINGS) as node:
        assert node.state_machine.keys == KEY_COUNT


@pytest.mark.parametrize("delete", [delete_newest_segment, delete_snapshots, delete_directory])
async def test_stop_finds_deleted_files(
    tmp_path: Path, delete: Callable[[Path], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deleted_files, "CHECK_INTERVAL_NS", 1 << 62)  # no regular check
    directory = tmp_path / "node"
    async with serving(directory, **SETTINGS) as node:
        await fill(node)
        await wait_until(lambda: list(directory.glob("snapshots/*.snapshot")))
        delete(directory)
    async with serving(directory, **SETTINGS) as node:
        assert node.state_machine.keys == KEY_COUNT


async def test_directory_is_deleted_while_old_snapshots_are_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deleted_files, "CHECK_INTERVAL_NS", 1 << 62)  # no regular check
    directory, remove_old, deletions = tmp_path / "node", SnapshotStore.remove_old, []
    is_filled = threading.Event()

    def delete_meanwhile(store: SnapshotStore, points: Any) -> None:
        remove_old(store, points)
        if not deletions:
            is_filled.wait(60)
            delete_directory(directory)
            deletions.append(points)
            OsVfs().sync_directory(directory / "snapshots")  # the last step of `remove_old`

    async with serving(directory, **SETTINGS) as node:
        monkeypatch.setattr(SnapshotStore, "remove_old", delete_meanwhile)
        await fill(node)
        is_filled.set()
        await wait_until(lambda: deletions)
    async with serving(directory, **SETTINGS) as node:
        assert node.state_machine.keys == KEY_COUNT


def delete_before(
    monkeypatch: pytest.MonkeyPatch, directory: Path, operation: str, name: str, thread: str = ""
) -> threading.Event:
    """Delete `directory` just before the next `OsVfs.operation` on a file called `name`.

    If `thread` is given, only that thread counts. The returned event is set after the deletion.
    """
    original, is_deleted, first = getattr(OsVfs, operation), threading.Event(), threading.Lock()

    def interrupted(vfs: OsVfs, path: Path, *others: Path) -> object:
        is_due = path.name == name and thread in {"", threading.current_thread().name}
        if is_due and first.acquire(blocking=False):
            delete_directory(directory)
            is_deleted.set()
        return original(vfs, path, *others)

    monkeypatch.setattr(OsVfs, operation, interrupted)
    return is_deleted


@pytest.mark.parametrize(
    "step",
    [("create", "spare.tmp", "log-preparer"), ("rename", "spare.tmp"), ("sync_directory", "wal")],
    ids=" ".join,
)
async def test_directory_is_deleted_while_segment_is_created(
    tmp_path: Path, step: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deleted_files, "CHECK_INTERVAL_NS", 1 << 62)  # no regular check
    directory = tmp_path / "node"
    async with serving(directory, **SETTINGS) as node:
        is_deleted = delete_before(monkeypatch, directory, *step)
        await fill(node)
        await wait_until(is_deleted.is_set)
    async with serving(directory, **SETTINGS) as node:
        assert node.state_machine.keys == KEY_COUNT


@pytest.mark.parametrize(
    "step",
    [
        ("sync_directory", "parent"),  # the last check has just created the directory again
        ("create", "member.new"),
        ("rename", "member.new"),
    ],
    ids=" ".join,
)
async def test_directory_is_deleted_again_while_stopping_node_replaces_it(
    tmp_path: Path, step: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deleted_files, "CHECK_INTERVAL_NS", 1 << 62)  # no regular check
    directory = tmp_path / "parent" / "node"
    async with serving(directory, **SETTINGS) as node:
        await fill(node)
        is_deleted = delete_before(monkeypatch, directory, *step)
        delete_directory(directory)
    assert is_deleted.is_set()
    async with serving(directory, **SETTINGS) as node:
        assert node.state_machine.keys == KEY_COUNT


def test_kvd_saves_deleted_data_at_sigterm(tmp_path: Path) -> None:
    with Kvd(tmp_path / "node") as node:
        node.ctl("put", "k", "precious")
        delete_directory(node.directory)
        assert "all data is on the disk again" in node.stop()
        node.start()
        assert node.ctl("get", "k") == b"precious\n"


async def test_foreign_temporary_file_is_kept(tmp_path: Path) -> None:
    (tmp_path / "snapshots").mkdir()
    (file := tmp_path / "snapshots" / "mine.tmp").write_text("mine")
    async with serving(tmp_path):
        assert file.exists()


async def test_deleted_lock_does_not_delay_changes(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with serving(tmp_path) as node:
        (tmp_path / "lock").unlink()
        await wait_until((tmp_path / "lock").exists)
        await wait_until(lambda: "replaced: lock" in caplog.text)
        await node.propose(put(b"k"), soon())
        assert node.maintenance.health_check(NO_CONTENT).state == raft.HASH_NOT_ASKED_DISK_DAMAGED
    assert "rewriting the data" not in caplog.text


@pytest.mark.parametrize("step", ["relock", "read_identity", "read_shared_memory_id"])
async def test_directory_of_another_node_is_not_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """The other node takes over just before one step of a check."""
    directory, other = tmp_path / "node", tmp_path / "other"
    other.mkdir()
    owner = DirectoryLock if step == "relock" else deleted_files
    run_step = getattr(owner, step)

    def take_over(*arguments: Any) -> Any:
        monkeypatch.setattr(owner, step, run_step)
        delete_directory(directory)
        other.rename(directory)
        return run_step(*arguments)

    next_incarnation(OsVfs(), tmp_path, lambda size: b"f" * size)
    async with serving(directory):
        pass
    (tmp_path / "directory-id").rename(directory / "directory-id")
    async with serving(directory) as node:
        await node.propose(put(b"k"), soon())
        with DirectoryLock(other):
            monkeypatch.setattr(owner, step, take_over)
            assert "in use" in await node.failed()
            assert [path.name for path in directory.iterdir()] == ["lock"]


@pytest.mark.parametrize("is_copy", [False, True], ids=["other node", "copy of this node"])
async def test_node_fails_if_another_has_run_in_its_directory(
    tmp_path: Path, *, is_copy: bool
) -> None:
    """The other process has exited, so only the directory id shows that it was there."""
    directory = tmp_path / "node"
    async with serving(directory):
        pass
    next_incarnation(OsVfs(), tmp_path, lambda size: b"f" * size)
    shutil.copy(tmp_path / "directory-id", directory)
    if not is_copy:
        (tmp_path / "directory-id").unlink()
    other_identity = next_incarnation(OsVfs(), tmp_path, lambda size: b"g" * size)
    async with serving(directory) as node:
        (tmp_path / "directory-id").rename(directory / "directory-id")
        assert "in use" in await node.failed()
    assert read_identity(OsVfs(), directory) == other_identity


async def test_log_is_not_rewritten_while_snapshot_is_installed(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    status = Raft.status

    def installing(core: Raft) -> object:
        return copy.replace(status(core), is_installing_snapshot=True)

    async with serving(tmp_path, tick=0.01) as node:
        await node.propose(put(b"k"), soon())
        with (
            patch.object(Raft, "status", installing),
            patch.object(
                Wal, "missing_files", autospec=True, side_effect=Wal.missing_files
            ) as check,
        ):
            delete_newest_segment(tmp_path)
            await wait_until(lambda: check.call_count > 3)
            assert "rewriting the data" not in caplog.text
        await wait_until(lambda: "all data is on the disk again" in caplog.text)


def fail_to_record_log(monkeypatch: pytest.MonkeyPatch, code: int) -> threading.Event:
    """Fail the last step of each rewrite with the error `code`, until the returned event is set."""
    rename, is_repaired = OsVfs.rename, threading.Event()

    def rename_or_fail(vfs: OsVfs, old: Path, new: Path) -> None:
        if new.name == "member" and not is_repaired.is_set():
            raise OSError(code, os.strerror(code))
        rename(vfs, old, new)

    monkeypatch.setattr(OsVfs, "rename", rename_or_fail)
    return is_repaired


async def test_rewrite_waits_for_disk_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with serving(tmp_path, tick=0.01) as node:
        await node.propose(put(b"k"), soon())
        has_space = fail_to_record_log(monkeypatch, errno.ENOSPC)
        delete_newest_segment(tmp_path)
        await wait_until(lambda: "no space to rewrite the data" in node.disk_manager.no_space())
        has_space.set()
        await wait_until(lambda: "all data is on the disk again" in caplog.text)
    async with serving(tmp_path) as node:
        assert node.state_machine.keys == 1


async def test_disk_error_during_rewrite_stops_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(tmp_path, tick=0.01) as node:
        fail_to_record_log(monkeypatch, errno.EIO)
        delete_newest_segment(tmp_path)
        failure = await node.failed()
    assert failure.startswith("cannot rewrite the data: ")
    assert os.strerror(errno.EIO) in failure


async def test_node_fails_if_deletions_never_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rename = OsVfs.rename

    def rename_deleted(vfs: OsVfs, old: Path, new: Path) -> None:
        old.unlink()
        rename(vfs, old, new)

    async with serving(tmp_path) as node:
        monkeypatch.setattr(OsVfs, "rename", rename_deleted)
        with pytest.raises(RequestError):
            await fill(node)
        assert "could not begin a segment" in await node.failed()
