"""Secrets derived from the cluster key, and the permissions of its file."""

import hmac
import os
from itertools import product
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from kvstore._generated import admin
from kvstore.cluster_key import ClusterKeyError, admin_proof, default_password, make_key, read_key

KEYS = bytes(32), bytes(range(32))


@pytest.mark.parametrize("key", KEYS, ids=["zeros", "counting"])
def test_default_password_is_derived_from_the_key(key: bytes) -> None:
    """Clients keep the password across upgrades, so the formula must not change."""
    expected = hmac.digest(key, b"sunrpc-kv password", "sha256")[:16].hex()
    assert default_password("auto", key) == expected
    assert default_password("my own password", key) == "my own password"


def test_admin_proof_depends_on_each_input() -> None:
    nonces = b"a" * 32, b"b" * 32
    challenges = [admin.admin_challenge(*fields) for fields in product([1, 2], [1, 2], nonces)]
    inputs = list(product(KEYS, challenges, nonces, ["tcp", "tls", "unix"]))
    assert len({admin_proof(*arguments) for arguments in inputs}) == len(inputs)


def is_accepted(path: Path, *, mode: int, owner: int, group: int = 0) -> bool:
    """Return whether `read_key` accepts a file if it has this status, which needs root to set."""
    with patch("os.fstat", return_value=SimpleNamespace(st_mode=mode, st_uid=owner, st_gid=group)):
        try:
            read_key(path)
        except ClusterKeyError:
            return False
    return True


def test_key_of_another_user_is_only_for_root(tmp_path: Path) -> None:
    make_key(path := tmp_path / "key")
    for user, owner in product([0, 1000, 1001], repeat=2):
        with patch("os.geteuid", return_value=user):
            expected = user in {0, owner} or owner == 0
            assert is_accepted(path, mode=0o600, owner=owner) == expected, (user, owner)


@pytest.mark.parametrize("mode", [0o660, 0o640, 0o664, 0o666, 0o604])
def test_shared_key_must_look_like_that_of_an_fs_group(tmp_path: Path, mode: int) -> None:
    make_key(path := tmp_path / "key")
    os.chown(tmp_path, -1, directory_group := os.getegid())
    for has_setgid, has_same_group, is_member in product([False, True], repeat=3):
        tmp_path.chmod(0o2770 if has_setgid else 0o770)
        group = directory_group if has_same_group else directory_group + 1
        with (
            patch("os.getegid", return_value=directory_group + 2),
            patch("os.getgroups", return_value=[group] * is_member),
        ):
            expected = mode == 0o660 and has_setgid and has_same_group and is_member
            assert is_accepted(path, mode=mode, owner=0, group=group) == expected
