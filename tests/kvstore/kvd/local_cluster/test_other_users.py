"""Other users of the host cannot steer `kvctl cluster` through its directory."""

import os
from pathlib import Path

import pytest

from kvstore.kvctl.main import PROGRAM
from kvstore.kvd.local_cluster.directory import ClusterDirectory
from tests.kvstore.cluster import kvctl, run
from tests.support.plugins.machine import NOBODY, require


def prepare(root: Path, script: str) -> Path:
    """Create a stopped cluster in `parent/dir`, run `script`, and return a link to the cluster."""
    if "OTHER" in script:
        require("other users")
    (root / "parent/dir").mkdir(parents=True)
    ClusterDirectory(root / "parent/dir").create([1])
    (root / "link").symlink_to("hop/dir")
    (root / "hop").symlink_to(root / "parent")
    assert run("sh", "-ec", script.replace("OTHER", str(NOBODY)), cwd=root).returncode == 0
    return root / "link"


@pytest.mark.parametrize(
    ("change", "name"),
    [
        *(("chown -h OTHER", name) for name in ("link", "hop", "parent", "parent/dir")),
        *(("chown OTHER", f"parent/dir/{name}") for name in ("cluster.json", "node-1")),
        *(("chmod 777", name) for name in ("parent", "parent/dir", "parent/dir/node-1")),
        ("chmod 1777", "parent/dir"),
        ("chmod 770 parent/dir; chgrp OTHER", "parent/dir"),
        ("ln -s ../../victim parent/dir/lock; chown -h OTHER", "parent/dir/lock"),
    ],
)
def test_every_command_refuses_unsafe_directory(
    tmp_path: Path, change: str, name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = prepare(tmp_path, f"{change} {name}")
    files = set(tmp_path.rglob("*"))
    for words in ("logs", "status", "stop", "wipe --yes", "start --no-rpcbind --timeout=1ms"):
        assert PROGRAM.run(["cluster", *words.split(), f"--dir={directory}"]) != 0
        output, error = capsys.readouterr()
        assert output == ""
        assert error.startswith(f"kvctl: {tmp_path / name}: ")
        assert error.endswith("another --dir\n")
    assert set(tmp_path.rglob("*")) == files


@pytest.mark.parametrize("script", ["true", "chmod -R g+w .", "chmod 1777 parent"])
def test_ordinary_directory_is_accepted(tmp_path: Path, script: str) -> None:
    assert PROGRAM.run(["cluster", "stop", f"--dir={prepare(tmp_path, script)}"]) == 0


@pytest.mark.parametrize("volume", ["parent", "parent/dir"])
@pytest.mark.parametrize("change", ["chmod 777", "chown -R OTHER"])
def test_volume_is_accepted(
    tmp_path: Path, change: str, volume: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory, is_mount = prepare(tmp_path, f"{change} {volume}"), os.path.ismount
    monkeypatch.setattr(
        os.path, "ismount", lambda path: path == tmp_path / volume or is_mount(path)
    )
    assert PROGRAM.run(["cluster", "stop", f"--dir={directory}"]) == 0


def test_loop_of_links_is_reported(tmp_path: Path) -> None:
    directory = prepare(tmp_path, "ln -sfn link hop")
    assert b"Too many levels" in kvctl("cluster", "stop", f"--dir={directory}").stderr


def test_owner_of_mount_is_not_trusted_in_shared_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a user namespace, root and all strangers have the same uid."""
    directory = prepare(tmp_path, "chown -R OTHER parent; chmod 1777 parent")
    monkeypatch.setattr(os.path, "ismount", lambda path: path == tmp_path / "parent")
    assert PROGRAM.run(["cluster", "stop", f"--dir={directory}"]) != 0


@pytest.mark.deep
@pytest.mark.needs("namespaces")
def test_pid_of_another_container_gets_no_signal(tmp_path: Path) -> None:
    (node,) = ClusterDirectory(tmp_path).create([1])
    node.launch(["sleep", "60"])
    stop = "kvctl", "cluster", "stop", f"--dir={tmp_path}"
    assert "another container" in run("unshare", "--pid", "--fork", "--mount-proc", *stop).stderr
    assert run("unshare", "--mount", *stop).returncode == 0
    assert node.pid() is None
