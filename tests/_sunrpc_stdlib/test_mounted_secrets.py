"""The owners and modes with which a file counts as a secret that Docker or Kubernetes mounted."""

import os
from itertools import product
from unittest.mock import Mock, patch

import pytest

from _sunrpc_stdlib.mounted_secrets import is_mounted_secret


@pytest.mark.parametrize(
    ("mount_flags", "modes"),
    [(0, {0o440, 0o444}), (os.ST_RDONLY, {0o440, 0o444, 0o644})],
    ids=["writable mount", "read-only mount"],
)
def test_mounted_secret_is_roots_and_read_only(mount_flags: int, modes: set[int]) -> None:
    file = Mock()
    with patch("os.statvfs", return_value=Mock(f_flag=mount_flags)):
        for owner, mode in product([0, 1000], [0o440, 0o444, 0o644, 0o464, 0o446]):
            file.stat.return_value = Mock(st_uid=owner, st_mode=mode)
            assert is_mounted_secret(file) == (owner == 0 and mode in modes), (owner, oct(mode))
