"""A file that one of our commands replaces keeps its mode, owner and ACL."""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ipc_suite.storage.mapped_database import MappedDatabase
from kvstore.cli.export import open_output
from kvstore.cli.synced_directory import Files, SyncedDirectory
from kvstore.errors import InvalidRequestError
from kvstore.local_cluster.cluster_file import CLUSTER_FILE, write_ports
from kvstore.repair.saved_snapshot import replace_file
from rpcgen_py.cli.main import main
from rpcgen_py.cmdline.atomic_write import atomic_write, check_replaceable
from tests.support.environment.file_access import DEFAULT_ACL, access_of, grant_read, restrict
from tests.support.environment.other_users import stranger
from tests.support.environment.source_tree import PROJECT
from tests.support.plugins.machine import NOBODY, has

CALC = str(PROJECT / "interfaces" / "calc.x")
EXPORT = b'{"format":"kvctl export 1"}\n'


@pytest.fixture(autouse=True)
def without_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip `sync`, which waits for the writes of all other tests."""
    monkeypatch.setattr(os, "sync", lambda: None)


def sync(
    directory: Path,
    files: Files,
    *,
    atomic: bool,
    mode: int | None = None,
    check: Callable[[Files], None] = lambda _: None,
) -> list[bytes]:
    """Do what `kvctl sync --overwrite --once` does, and return the names of the written files."""
    with SyncedDirectory(str(directory), mode, (-1, -1), overwrite=True) as synced:
        result = (synced.update_atomically if atomic else synced.update)(files, check)
        synced.save()
    assert not result.kept
    return result.written


def save_snapshot(path: Path) -> None:
    with replace_file(path) as file:
        file.write(b"new")


def export(path: Path) -> None:
    with open_output(str(path)) as write:
        write(b"new")


def grow_database(path: Path) -> None:
    with MappedDatabase(path) as database:
        database["key"] = bytes(2 << 20)


WRITERS: dict[str, Callable[[Path], object]] = {
    "synced": lambda path: sync(path.parent, {b"synced": b"new"}, atomic=False),
    "atomic": lambda path: sync(path.parent, {b"atomic": b"new"}, atomic=True),
    "snapshot": save_snapshot,
    "export": export,
    CLUSTER_FILE: lambda path: write_ports(path.parent, {1: 9001}),
    "compiled.py": lambda path: main(["compile", CALC, "-o", str(path)]),
    "dissector.lua": lambda path: main(["wireshark", CALC, "-o", str(path)]),
    "database": grow_database,
}
"""The function that replaces each file."""


def create_old_file(path: Path, mode: int) -> None:
    """Create a file that its writer replaces. Secrets keep nothing of an empty one."""
    path.touch()
    if path.name in {"snapshot", "export"}:
        path.write_bytes(EXPORT)
    path.chmod(mode)


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


@contextmanager
def without_root(directory: Path) -> Iterator[None]:
    """Act as an ordinary user who owns the directory."""
    user = os.geteuid()
    if has("other users"):
        shutil.chown(directory, NOBODY)
        os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(user)


@pytest.mark.parametrize("has_acl", [False, True])
@pytest.mark.parametrize("name", WRITERS)
def test_replaced_file_keeps_access(tmp_path: Path, name: str, has_acl: bool) -> None:
    path = tmp_path / name
    create_old_file(path, 0o750)
    if has_acl:
        restrict(path)
    grant_read(tmp_path, 1234, DEFAULT_ACL)  # which a new file inherits
    access = access_of(path)
    WRITERS[name](path)
    assert path.read_bytes() not in {b"", EXPORT}
    assert access_of(path) == access


@pytest.mark.parametrize("name", ["snapshot", "compiled.py"])
def test_draft_is_private_until_it_has_its_owner(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    modes = set()
    monkeypatch.setattr(os, "fchown", lambda file, *_: modes.add(os.fstat(file).st_mode & 0o077))
    create_old_file(tmp_path / name, 0o640)
    WRITERS[name](tmp_path / name)
    assert modes == {0}


@pytest.mark.parametrize("atomic", [False, True])
def test_sync_never_undoes_chmod(tmp_path: Path, atomic: bool) -> None:
    old, new = ({b"d/key": value, b"hook": value} for value in (b"old", b"new"))
    paths = [tmp_path / name for name in ("d", "d/key", "hook")]
    sync(tmp_path, old, atomic=atomic)
    paths[0].chmod(0o710)
    paths[1].chmod(0o600)
    assert sync(tmp_path, old, atomic=atomic) == []
    sync(tmp_path, new | {b"added": b""}, atomic=atomic, check=lambda _: paths[2].chmod(0o4700))
    modes = [access_of(path)[0] for path in (*paths, tmp_path / "added")]
    assert modes == ["drwx--x---", "-rw-------", "-rwx------", "-rw-r--r--"]
    sync(tmp_path, new, atomic=atomic, mode=0o640)
    assert access_of(paths[1])[0] == "-rw-r-----"


def test_atomic_sync_takes_over_file_with_its_mode(tmp_path: Path) -> None:
    sync(tmp_path, {b"key": b"1"}, atomic=True)
    (tmp_path / "key").unlink()
    (tmp_path / "key").touch(0o600)
    sync(tmp_path, {b"key": b"1"}, atomic=True)
    assert ((tmp_path / "key").read_text(), access_of(tmp_path / "key")[0]) == ("1", "-rw-------")


@pytest.mark.parametrize("atomic", [False, True])
def test_sync_needs_mode_to_replace_link(tmp_path: Path, atomic: bool) -> None:
    (tmp_path / "private").touch(0o600)
    (tmp_path / "key").symlink_to("private")
    with pytest.raises(InvalidRequestError, match=r"/key: .* --mode"):
        sync(tmp_path, {b"key": b"1"}, atomic=atomic)
    assert sync(tmp_path, {b"key": b"1"}, atomic=atomic, mode=0o600) == [b"key"]


@pytest.mark.needs("other users")
@pytest.mark.parametrize("name", ["synced", "atomic", "export"])
def test_file_whose_owner_cannot_be_kept_is_refused(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # the directories above it are private
    create_old_file(Path(name), 0o644)
    message = f"{name}: its owner must be 0:0 .*; delete it"
    with without_root(tmp_path), pytest.raises(InvalidRequestError, match=message):
        WRITERS[name](Path(name))
    assert Path(name).read_bytes() in {b"", EXPORT}
    assert {path.name for path in tmp_path.iterdir()} <= {name, ".kvctl-sync"}


@pytest.mark.needs("other users")
def test_planted_file_does_not_reveal_snapshot(tmp_path: Path) -> None:
    tmp_path.chmod(0o1777)
    (tmp_path / "snapshot").touch()
    shutil.chown(tmp_path / "snapshot", NOBODY)
    with pytest.raises(PermissionError, match="belongs to another user; delete it"):
        save_snapshot(tmp_path / "snapshot")


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [("snapshot", 0o644, 0o600), ("export", 0o644, 0o600), (CLUSTER_FILE, 0o666, 0o644)],
)
def test_loose_placeholder_is_tightened(tmp_path: Path, name: str, old: int, new: int) -> None:
    (tmp_path / name).touch()
    (tmp_path / name).chmod(old)
    WRITERS[name](tmp_path / name)
    assert mode_of(tmp_path / name) == new


@pytest.mark.needs("other users")
@pytest.mark.parametrize(
    ("group", "old", "new"), [(NOBODY, 0o664, 0o664), (4321, 0o664, 0o644), (4321, 0o604, 0o600)]
)
def test_generated_file_of_teammate_is_replaced(
    tmp_path: Path, group: int, old: int, new: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    os.chown(tmp_path, 0, NOBODY)
    tmp_path.chmod(0o2775)
    create_old_file(path := Path("compiled.py"), old)
    os.chown(path, 1234, group)
    access = access_of(path)
    atomic_write(path, b"by root")
    assert access_of(path) == access
    with stranger():
        atomic_write(path, b"by a member")
    assert (mode_of(path), path.stat().st_uid, path.stat().st_gid) == (new, NOBODY, NOBODY)


def test_unreadable_output_is_refused_with_advice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("compiled.py").touch(0o000)
    with without_root(tmp_path), pytest.raises(ValueError, match="cannot be read; delete it"):
        check_replaceable(Path("compiled.py"), "mark")


def plant(directory: Path, name: str) -> None:
    """Create a file and the directories above it, as any user can in /tmp."""
    directory.chmod(0o1777)
    (directory / name).parent.mkdir(exist_ok=True)
    create_old_file(directory / name, 0o666)
    for path in (name, *Path(name).parents[:-1]):
        os.chown(directory / path, 1234, 1234)


@pytest.mark.needs("other users")
@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("name", ["key", "sub/key"])
def test_sync_needs_mode_to_replace_planted_file(tmp_path: Path, name: str, atomic: bool) -> None:
    plant(tmp_path, name)
    files = {name.encode(): b"1"}
    with pytest.raises(InvalidRequestError, match=f"/{name}: .* --mode"):
        sync(tmp_path, files, atomic=atomic)
    if atomic:  # which replaces no directory
        shutil.rmtree(tmp_path / "sub", ignore_errors=True)
    sync(tmp_path, files, atomic=atomic, mode=0o600)
    assert access_of(tmp_path / name)[:2] == ("-rw-------", 0)
    assert sync(tmp_path, {name.encode(): b"2"}, atomic=atomic) == [*files]


@pytest.mark.needs("other users")
def test_sync_ignores_access_of_file_planted_during_check(tmp_path: Path) -> None:
    sync(tmp_path, {b"key": b"1"}, atomic=False, check=lambda _: plant(tmp_path, "key"))
    assert access_of(tmp_path / "key")[:2] == ("-rw-r--r--", 0)


@pytest.mark.needs("other users")
def test_atomic_sync_copies_no_planted_access(tmp_path: Path) -> None:
    (directory := tmp_path / "synced").mkdir()
    plant(directory, "sub/key")
    plant(tmp_path, "outside/key")
    tmp_path.chmod(0o755)
    (data := directory / ".kvctl-sync-data").symlink_to("../outside")
    (directory / "key").symlink_to(".kvctl-sync-data/key")
    with SyncedDirectory(str(directory), None, (-1, -1), overwrite=False) as synced:
        synced.update_atomically({b"key": b"1", b"sub/key": b"1"})
    assert {(data / name).stat().st_uid for name in ("", "key", "sub", "sub/key")} == {0}


@pytest.mark.parametrize("atomic", [False, True])
def test_sync_respects_umask(tmp_path: Path, atomic: bool) -> None:
    umask = os.umask(0o027)
    try:
        sync(tmp_path, {b"d/key": b"1"}, atomic=atomic)
    finally:
        os.umask(umask)
    assert (mode_of(tmp_path / "d"), mode_of(tmp_path / "d/key")) == (0o750, 0o640)


def test_atomic_sync_keeps_mode_behind_deleted_link(tmp_path: Path) -> None:
    sync(tmp_path, {b"key": b"1", b"d/key": b"1"}, atomic=True)
    for name in ("key", "d"):
        (tmp_path / name).chmod(0o700)
        (tmp_path / name).unlink()
    sync(tmp_path, {b"key": b"2", b"d/key": b"2"}, atomic=True)
    assert mode_of(tmp_path / "key") == mode_of(tmp_path / "d") == 0o700
    (tmp_path / "key").unlink()
    (tmp_path / "key").symlink_to("elsewhere")
    with SyncedDirectory(str(tmp_path), None, (-1, -1), overwrite=False) as synced:
        synced.update_atomically({b"key": b"3"})
    assert mode_of(tmp_path / ".kvctl-sync-data/key") == 0o700


def test_atomic_sync_deletes_read_only_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with without_root(tmp_path):
        sync(Path(), {b"d/key": b"1"}, atomic=True)
        Path("d").chmod(0o500)
        sync(Path(), {b"d/key": b"2"}, atomic=True)
    assert len(list(tmp_path.glob(".kvctl-sync-data-*"))) == 1


def test_directory_in_the_way_is_no_change(tmp_path: Path) -> None:
    (tmp_path / "d").mkdir()
    for is_first in (True, False):
        with SyncedDirectory(str(tmp_path), None, (-1, -1), overwrite=True) as synced:
            result = synced.update_atomically({b"d/key": b"1"})
            assert [*result.kept] == [b"d"]
            assert bool(result.written) == synced.state.command_due == is_first
            synced.state.command_due = False
            synced.save()


def test_atomic_sync_never_deletes_version_control(tmp_path: Path) -> None:
    files = {b"d/.sl": b"1"}
    sync(tmp_path, files, atomic=True)
    assert sync(tmp_path, files, atomic=True) == []
    (tmp_path / "d/CVS").mkdir()
    (tmp_path / "d/CVS/Root").touch()
    with pytest.raises(InvalidRequestError, match="d/CVS: is data of version control"):
        sync(tmp_path, files, atomic=True)
    assert (tmp_path / "d/CVS/Root").exists()
