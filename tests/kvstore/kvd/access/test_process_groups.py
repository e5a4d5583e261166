"""Group membership that only a user's processes show, on a fake /proc."""

from itertools import count
from pathlib import PurePosixPath
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kvstore.kvd.access import local_users
from kvstore.kvd.access.policy import Operation
from kvstore.kvd.mvcc.command_results import RequestError
from rpcgen_py import Peer

ALICE, BOB, GROUP = 63201, 63202, 63301

_hours = count(-1, -1)
"""Times that no other test has used, because the results are cached for the whole process."""


class FakeHost:
    """A host whose user database is empty. Its clock stands still until you call `wait`."""

    def __init__(self) -> None:
        self.processes: dict[str, tuple[int, str]] = {}
        self.wait()

    def wait(self) -> None:
        self.now = next(_hours) * 3600.0

    def start(self, pid: int, uid: int, *, gid: int = 7, groups: str = "", name: str = "") -> None:
        status = f"Name:\t{name}\nUid:\t{uid}\nGid:\t{gid}\t{gid}\nGroups:\t{groups}\nNgid:\t0\n"
        self.processes[str(pid)] = uid, status

    def path(self, *parts: str) -> object:
        """Stand in for `Path`, for the directory of a process."""
        if (process := self.processes.get(PurePosixPath(*parts).name)) is None:
            raise FileNotFoundError
        uid, status = process
        directory = Mock(stat=lambda: SimpleNamespace(st_uid=uid), read_bytes=status.encode)
        directory.__truediv__ = lambda self, _: self
        return directory

    def is_admitted(self, uid: int) -> bool:
        users = local_users.LocalUsers(frozenset(), frozenset({GROUP}))
        try:
            users.check(Peer("tcp", tcp_owner=uid), [(Operation.WRITE, None)])
        except RequestError:
            return False
        return True


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> FakeHost:
    host = FakeHost()
    fake_os = SimpleNamespace(listdir=lambda _: ["self", *host.processes], geteuid=lambda: 0)
    monkeypatch.setattr("pwd.getpwuid", Mock(side_effect=KeyError))
    monkeypatch.setattr(local_users, "os", fake_os)
    monkeypatch.setattr(local_users, "Path", host.path)
    monkeypatch.setattr(local_users, "monotonic", lambda: host.now)
    return host


@pytest.mark.parametrize(("gid", "groups"), [(GROUP, ""), (7, f"8 {GROUP} 9")])
def test_group_of_a_process_admits_only_its_user(host: FakeHost, gid: int, groups: str) -> None:
    host.start(1, ALICE, gid=gid, groups=groups)
    host.start(2, BOB, groups=f"8 {GROUP}0")
    assert (host.is_admitted(ALICE), host.is_admitted(BOB)) == (True, False)


@pytest.mark.parametrize("name", [f"Groups: {GROUP}", f"Gid: {GROUP}"])
def test_name_of_a_process_gives_no_group(host: FakeHost, name: str) -> None:
    host.start(1, ALICE, name=name)
    assert not host.is_admitted(ALICE)


def test_reused_pid_gives_no_group(host: FakeHost) -> None:
    host.start(1, ALICE)
    assert not host.is_admitted(BOB)  # the node now remembers whose process it is
    host.start(1, BOB, gid=GROUP)
    assert not host.is_admitted(ALICE)


def test_login_that_began_as_root_counts(host: FakeHost) -> None:
    host.start(1, 0)
    assert not host.is_admitted(BOB)
    host.start(1, ALICE, gid=GROUP)
    assert host.is_admitted(ALICE)


def test_membership_expires_after_its_process(host: FakeHost) -> None:
    host.start(1, ALICE, gid=GROUP)
    assert host.is_admitted(ALICE)
    host.processes.clear()
    host.wait()
    assert not host.is_admitted(ALICE)
