"""A file that cannot be examined is reported, and never taken for a missing one."""

import errno
import os
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from kvstore.kvctl.main import PROGRAM
from kvstore.kvd.local_cluster.directory import ClusterDirectory
from kvstore.kvd.server.data_dir import open_directory
from kvstore.kvd.server.options import parse
from kvstore.kvd.storage.directory import DirectoryLock
from kvstore.kvd.storage.layout import IDENTITY
from tests.kvstore.cluster import KEY_FILE, Kvd, run
from tests.support.environment.file_access import failing_stat
from tests.support.environment.network_namespaces import command, run_in_process
from tests.support.environment.other_users import stranger
from tests.support.environment.ports import free_ports


def read_files() -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("snapshot save notes", "notes"),
        ("export --output=notes", "notes"),
        ("snapshot restore backup --dir=old --members=2@localhost:1", "old/cluster.json"),
        ("repair backup --dir=new --yes", "backup"),
        ("cluster wipe --yes --dir=old", "old/cluster.json"),
        ("cluster wipe --yes --dir=old", "old/node-1/data"),
        ("cluster wipe --yes --dir=old", f"old/node-1/{IDENTITY}"),
        ("cluster start --no-rpcbind --timeout=1ms --dir=old", "old/cluster.json"),
        ("cluster start --no-rpcbind --timeout=1ms --dir=old", "old/tls"),
        ("cluster start --no-rpcbind --timeout=1ms --dir=old", f"old/node-1/{IDENTITY}"),
    ],
)
def test_command_names_the_file_and_changes_nothing(
    kvd: Kvd, line: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    options = f"--server={kvd.server}", f"--cluster-key-file={KEY_FILE}", "--timeout=60"
    assert run_in_process(PROGRAM.run, *options, "snapshot", "save", "backup").returncode == 0
    Path("notes").write_text("precious")
    with (directory := ClusterDirectory(Path("old"))).locked(print):
        directory.create(free_ports(1))
    files = read_files()
    with failing_stat(Path(name)):
        result = run_in_process(PROGRAM.run, *options, *line.split())
    assert result.returncode != 0
    assert f"{name}: {os.strerror(errno.EIO)}" in result.stderr
    assert read_files() == files


@pytest.mark.parametrize("name", [".", f"node-1/{IDENTITY}"])
def test_node_does_not_start_empty(tmp_path: Path, name: str) -> None:
    (tmp_path / "node-1").mkdir()
    config = parse([f"--data-dir={tmp_path}"]).config
    with failing_stat(tmp_path / name), pytest.raises(OSError, match=os.strerror(errno.EIO)):
        open_directory(config).lock.close()


def test_check_tells_missing_key_from_unreachable_one(tmp_path: Path) -> None:
    words = command("kvd"), "--check", f"--cluster-key-file={tmp_path}/directory/key"
    assert run(*words).returncode == 0
    (tmp_path / "directory").symlink_to("directory")
    assert f"the cluster key {tmp_path}/directory/key: Too many levels" in run(*words).stderr


@pytest.mark.needs("other users")
def test_unreadable_directory_is_not_reported_as_locked() -> None:
    with TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o333)
        with stranger(), pytest.raises(PermissionError):
            DirectoryLock(Path(name))
