"""Cluster keys that Docker and Kubernetes mount as secrets: owned by root, and read-only."""

import os
from pathlib import Path

import pytest

from tests.kvstore.cluster import run
from tests.support.environment.network_namespaces import command

pytestmark = pytest.mark.needs("other users")

WARNING = "can be read by every user"
ERROR = "is open to other users"


def secret(directory: Path, mode: int) -> Path:
    """Return a key behind the two symbolic links with which Kubernetes mounts a secret."""
    version = directory / "..2025_01_01"
    version.mkdir()
    (version / "key").write_text("ab" * 32)
    (version / "key").chmod(mode)
    (directory / "..data").symlink_to(version.name)
    (directory / "key").symlink_to("..data/key")
    return directory / "key"


@pytest.mark.parametrize(
    ("mode", "owner", "code", "message"),
    [(0o440, 0, 0, ""), (0o444, 0, 0, WARNING), (0o644, 0, 1, ERROR), (0o444, 4242, 1, ERROR)],
)
def test_only_read_only_key_of_root_may_be_shared(
    tmp_path: Path, mode: int, owner: int, code: int, message: str
) -> None:
    key = secret(tmp_path, mode)
    os.chown(key, owner, 4242)
    result = run(command("kvd"), "--check", f"--cluster-key-file={key}")
    assert (result.returncode, len(result.stderr.splitlines())) == (code, bool(message)), result
    assert message in result.stderr


@pytest.mark.needs("namespaces")
def test_default_mode_of_kubernetes_is_accepted_on_read_only_mount(tmp_path: Path) -> None:
    key = secret(tmp_path, 0o644)
    script = 'mount --bind --read-only "$1" "$1" && kvd --check --cluster-key-file="$2"'
    result = run("unshare", "--mount", "sh", "-c", script, "sh", tmp_path, key)
    assert (result.returncode, WARNING in result.stderr) == (0, True), result


@pytest.mark.parametrize(
    ("directory_mode", "mode", "group", "code"),
    [(0o2770, 0o660, 0, 0), (0o770, 0o660, 0, 1), (0o2770, 0o664, 0, 1), (0o2770, 0o660, 4242, 1)],
)
def test_key_may_be_open_to_fs_group_only(
    tmp_path: Path, directory_mode: int, mode: int, group: int, code: int
) -> None:
    key = tmp_path / "key"
    key.write_text("ab" * 32)
    for path, path_mode in (tmp_path, directory_mode), (key, mode):
        os.chown(path, 0, group)
        path.chmod(path_mode)
    result = run(command("kvd"), "--check", f"--cluster-key-file={key}")
    assert (result.returncode, ERROR in result.stderr) == (code, bool(code)), result
