"""The permissions of a mapped database after it grows, checked with access(2)."""

import errno
import os
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from itertools import combinations, product
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import Mock

import pytest

from ipc_suite import MappedDatabase
from tests.support.environment.file_access import set_acl

pytestmark = pytest.mark.needs("other users")

WRITER, NAMED_USER, OTHER_USER = 1234, 1235, 1236
GROUPS = OLD_GROUP, WRITERS_GROUP, NAMED_GROUP = 2000, 2001, 2002
FILE = Path("data.db")


@pytest.fixture(autouse=True)
def _writers_directory() -> Iterator[None]:
    """Change to a directory that others can reach, unlike `tmp_path`."""
    with TemporaryDirectory(dir="/tmp") as directory, chdir(directory):
        os.chown(directory, WRITER, WRITERS_GROUP)
        Path(directory).chmod(0o755)
        yield


@contextmanager
def acting_as(user: int, group: int, *groups: int) -> Iterator[None]:
    own_group, own_groups = os.getegid(), os.getgroups()
    os.setgroups(groups)
    os.setegid(group)
    os.seteuid(user)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(own_group)
        os.setgroups(own_groups)


def find_readers() -> set[tuple[int, ...]]:
    """Return each combination of a user and groups that may read the file."""
    readers = set()
    for user, count in product((NAMED_USER, OTHER_USER), range(len(GROUPS) + 1)):
        for groups in combinations(GROUPS, count):
            with acting_as(user, user, *groups):
                if os.access(FILE, os.R_OK, effective_ids=True):
                    readers.add((user, *groups))
    return readers


@pytest.mark.parametrize("is_member", [False, True])
@pytest.mark.parametrize("has_acl", [False, True])
def test_growth_admits_no_new_readers(has_acl: bool, is_member: bool) -> None:
    for group, named_group, mask, other in product((0, 4), repeat=4):
        MappedDatabase(FILE).close()
        os.chown(FILE, WRITER, OLD_GROUP)
        FILE.chmod(0o600 | group << 3 | other)
        if has_acl:
            users = [(0x01, 6, -1), (0x02, 4, NAMED_USER)]
            groups = [(0x04, group, -1), (0x08, named_group, NAMED_GROUP)]
            set_acl(FILE, [*users, *groups, (0x10, mask, -1), (0x20, other, -1)])
        readers, size = find_readers(), FILE.stat().st_size
        second_group = OLD_GROUP if is_member else WRITERS_GROUP
        with acting_as(WRITER, WRITERS_GROUP, second_group), MappedDatabase(FILE) as database:
            database["key"] = bytes(size)
        assert FILE.stat().st_size > size
        if is_member or all((group, named_group, mask, other)):
            assert find_readers() == readers
        assert find_readers() <= readers
        if has_acl and mask:
            assert (NAMED_USER,) in find_readers()
        FILE.unlink()


def test_database_with_unmapped_group_grows(monkeypatch: pytest.MonkeyPatch) -> None:
    with MappedDatabase(FILE, mode=0o640) as database:
        os.chown(FILE, -1, OLD_GROUP)
        monkeypatch.setattr(os, "fchown", Mock(side_effect=OSError(errno.EINVAL, "")))
        database["key"] = bytes(FILE.stat().st_size)
    assert FILE.stat().st_mode & 0o777 == 0o600
