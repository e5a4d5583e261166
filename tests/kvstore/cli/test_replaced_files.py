"""A file that one of our commands replaces keeps its mode, owner and ACL."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from ipc_suite.mapped_database import MappedDatabase
from kvstore.cli.export import open_output
from kvstore.cli.synced_directory import Files, SyncedDirectory
from kvstore.errors import InvalidRequestError
from kvstore.local_cluster.cluster_file import CLUSTER_FILE, write_ports
from kvstore.repair.saved_snapshot import replace_file
from rpcgen_py.cli.main import main
from tests.file_access import DEFAULT_ACL, access_of, grant_read, restrict
from tests.machine import NOBODY
from tests.source_tree import PROJECT

CALC = str(PROJECT / "interfaces" / "calc.x")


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


@pytest.mark.parametrize("has_acl", [False, True])
@pytest.mark.parametrize("name", WRITERS)
def test_replaced_file_keeps_access(tmp_path: Path, name: str, has_acl: bool) -> None:
    path = tmp_path / name
    path.touch()
    path.chmod(0o750)
    if has_acl:
        restrict(path)
    grant_read(tmp_path, 1234, DEFAULT_ACL)  # which a new file inherits
    access = access_of(path)
    WRITERS[name](path)
    assert path.stat().st_size
    assert access_of(path) == access


@pytest.mark.parametrize("name", ["snapshot", "compiled.py"])
def test_draft_is_private_until_it_has_its_owner(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    modes = set()
    monkeypatch.setattr(os, "fchown", lambda file, *_: modes.add(os.fstat(file).st_mode & 0o077))
    (tmp_path / name).touch(0o640)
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
    shutil.chown(tmp_path, NOBODY)
    Path(name).touch()
    Path(name).chmod(0o644)
    os.seteuid(NOBODY)
    try:
        with pytest.raises(InvalidRequestError, match=f"{name}: its owner must be 0:0"):
            WRITERS[name](Path(name))
    finally:
        os.seteuid(0)
    assert Path(name).read_text() == ""
    assert {path.name for path in tmp_path.iterdir()} <= {name, ".kvctl-sync"}


@pytest.mark.needs("other users")
def test_planted_file_does_not_reveal_snapshot(tmp_path: Path) -> None:
    tmp_path.chmod(0o1777)
    (tmp_path / "snapshot").touch()
    shutil.chown(tmp_path / "snapshot", NOBODY)
    with pytest.raises(PermissionError, match="belongs to another user"):
        save_snapshot(tmp_path / "snapshot")
