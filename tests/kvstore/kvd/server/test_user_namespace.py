"""A node in a rootless container, where the kernel reports all unmapped users as nobody."""

import os
import secrets
from pathlib import Path

import pytest

from kvstore.kvd.access.policy import is_own_uid
from tests.kvstore.cluster import KEY_FILE, Kvd, kvctl, run
from tests.support.plugins.machine import NOBODY

pytestmark = pytest.mark.needs("namespaces")

POLICY = f"""
[[allow]]
operations = ["write"]
users = [{NOBODY}]
groups = [{NOBODY}, 1000]
"""


@pytest.mark.deep
@pytest.mark.parametrize(("user", "group"), [(NOBODY, NOBODY), (NOBODY, 1000), (1000, NOBODY)])
def test_only_unambiguous_ids_have_rights(tmp_path: Path, user: int, group: int) -> None:
    unshare = ["unshare", f"--map-user={user}", f"--map-group={group}"]
    if run(*unshare, "true").returncode:
        pytest.skip("needs user namespaces")
    address, policy = f"unix://@{secrets.token_hex(8)}", tmp_path / "policy.toml"
    policy.write_text(POLICY)
    node = Kvd(tmp_path / "node", f"--listen={address}", "--listen=localhost", f"--policy={policy}")
    node.program = [*unshare, "kvd"]
    with node:
        put = kvctl("--timeout=60", "put", "k", "v", server=address)
        assert put.returncode == (4 if user == group == NOBODY else 0), put
        assert (b"user namespace" in put.stderr) == bool(put.returncode)
        members = kvctl("--timeout=60", "member", "list", server=address)
        assert members.returncode == (4 if user == NOBODY else 0), members
        assert (b"--cluster-key-file" in members.stderr) == bool(members.returncode)
        assert b"socket" not in members.stderr
        key = f"--cluster-key-file={KEY_FILE}"
        assert kvctl("--timeout=60", key, "member", "list", server=address).returncode == 0


def test_nobody_is_an_ordinary_user_on_a_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: NOBODY)
    is_host = Path("/proc/self/uid_map").read_text().split() == ["0", "0", "4294967295"]
    assert is_own_uid(NOBODY) == is_host


def test_node_that_may_not_read_its_uid_map_serves(tmp_path: Path) -> None:
    (denied := tmp_path / "denied").touch(mode=0)
    script = 'mount --bind "$0" /proc/$$/uid_map && exec setpriv --bounding-set=-all kvd "$@"'
    address = f"unix://@{secrets.token_hex(8)}"
    node = Kvd(tmp_path / "node", f"--listen={address}", "--listen=localhost")
    node.program = ["unshare", "--mount", "sh", "-c", script, str(denied)]
    with node:
        assert kvctl("--timeout=60", "member", "list", server=address).returncode == 0


def test_nobody_is_no_operator_without_proc() -> None:
    program = (
        "import os; from kvstore.kvd.access.policy import is_own_uid; "
        f"os.geteuid = lambda: {NOBODY}; "
        f"os.system('mount -t tmpfs none /proc'); print(is_own_uid({NOBODY}), is_own_uid(0))"
    )
    assert run("unshare", "--mount", "python", "-c", program).stdout == "False True\n"
