"""A file that one of our commands replaces keeps its mode, owner and ACL."""

import fcntl
import os
import shutil
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from _sunrpc_stdlib.cmdline.atomic_write import atomic_write, check_replaceable
from ipc_suite.storage.mapped_database import MappedDatabase
from kvstore.errors import InvalidRequestError
from kvstore.kvctl.commands.export import open_output
from kvstore.kvd.local_cluster.cluster_file import CLUSTER_FILE, write_ports
from kvstore.kvd.repair.saved_snapshot import SavedState, replace_file
from rpcgen_py.cli.main import main
from tests.support.environment.file_access import DEFAULT_ACL, access_of, grant_read, restrict
from tests.support.environment.other_users import stranger
from tests.support.environment.source_tree import PROJECT
from tests.support.plugins.machine import NOBODY, has

CALC = str(PROJECT / "interfaces" / "calc.x")
EXPORT = b'{"format":"kvctl export 1"}\n'


def save_snapshot(path: Path) -> None:
    with replace_file(path, lambda _: SavedState({1}, 1), print) as file:
        file.write(b"new")


def export(path: Path) -> None:
    with open_output(str(path)) as write:
        write(b"new")


def grow_database(path: Path) -> None:
    with MappedDatabase(path) as database:
        database["key"] = bytes(2 << 20)


WRITERS: dict[str, Callable[[Path], object]] = {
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


@pytest.mark.needs("other users")
def test_file_whose_owner_cannot_be_kept_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # the directories above it are private
    create_old_file(path := Path("export"), 0o644)
    message = "export: its owner must be 0:0 .*; delete it"
    with without_root(tmp_path), pytest.raises(InvalidRequestError, match=message):
        export(path)
    assert path.read_bytes() == EXPORT
    assert [*Path().iterdir()] == [path]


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


_BEGIN_DRAFTS = """
import sys
from pathlib import Path
from _sunrpc_stdlib.cmdline.atomic_write import draft_directory, replace_atomically

directory = Path(sys.argv[1])
with replace_atomically(directory / "monday"), draft_directory(directory) as draft:
    (draft / "log").touch()
    print(flush=True)
    input()
"""


@pytest.mark.parametrize("name", ["snapshot", "export"])
def test_only_abandoned_drafts_are_deleted(tmp_path: Path, name: str) -> None:
    (users_file := tmp_path / f".{name}.20270109").touch()
    command = [sys.executable, "-c", _BEGIN_DRAFTS, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout.readline()
        before = set(tmp_path.rglob("*"))
        WRITERS[name](tmp_path / name)
        assert set(tmp_path.rglob("*")) == {*before, tmp_path / name}
        other.kill()
    (tmp_path / name).unlink()
    WRITERS[name](tmp_path / name)
    assert not before & set(tmp_path.rglob("*")) - {users_file}
    assert users_file.exists()


@pytest.mark.parametrize(("module", "step"), [(fcntl, "flock"), (os, "replace")])
def test_draft_survives_another_writer(tmp_path: Path, module: object, step: str) -> None:
    """The other one comes before the draft is locked, or after it is closed."""

    def write_first(*arguments: object) -> None:
        patch.undo()
        atomic_write(tmp_path / "other", b"other")
        getattr(module, step)(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, step, write_first)
        atomic_write(tmp_path / "own", b"own")
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {
        "own": "own",
        "other": "other",
    }
