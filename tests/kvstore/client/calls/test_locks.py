"""Locks and elections on a real node: permissions, and notifications of lost locks."""

import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kvstore import errors
from kvstore.kvctl.base.exit_codes import ExitCode
from tests.kvstore.cluster import Kvd, kvctl, started
from tests.support.environment.network_namespaces import command, first_line

Connect = Callable[..., Any]


def test_key_policy_covers_locks(tmp_path: Path, connect: Connect) -> None:
    policy = tmp_path / "policy"
    policy.write_text(
        """
        [[allow]]
        operations = ["read", "write", "lease"]
        prefixes = ["app/"]
        keys = ["single"]
        """
    )
    with (
        Kvd(tmp_path / "node", f"--initial-policy={policy}") as node,
        connect(node.server) as store,
    ):
        for name in ("app/x", "single"):
            with store.lock(name, wait=10.0) as lock:
                assert store.election(name).leader().key == lock.key
                assert store.get(lock.key).key == lock.key
        assert store.count(prefix="__lock/app/") == 0
        for name in ("app", "other", "single/x"):
            with pytest.raises(errors.PermissionDeniedError):
                store.lock(name).__enter__()
            with pytest.raises(errors.PermissionDeniedError):
                store.election(name).leader()
        for prefix in ("__lock/", "__lock/app", "__lock/app~"):
            with pytest.raises(errors.PermissionDeniedError):
                store.count(prefix=prefix)


TTL = 300.0
"""The TTL in seconds: long enough that a lease renewal cannot be what detects the loss."""

NOTIFICATION_TIMEOUT = 10.0
"""Seconds within which a holder must notice a lost lock. It usually takes milliseconds."""


def create_lock(store: Any, kind: str, name: str, **options: Any) -> Any:
    if kind == "lock":
        return store.lock(name, ttl=TTL, **options)
    return store.election(name).campaign("me", ttl=TTL, **options)


def revoke(node: Kvd, key: bytes) -> None:
    """Revoke the lease on a lock's key, as an operator would. The lease id is the key's suffix."""
    _, _, lease_id = key.decode().rpartition("~")
    process = kvctl("lease", "revoke", lease_id, server=node.server)
    assert process.returncode == 0, process.stderr


@pytest.mark.parametrize("kind", ["lock", "election"])
def test_holder_is_notified_when_key_is_deleted(kvd: Kvd, connect: Connect, kind: str) -> None:
    is_notified = threading.Event()
    name = f"lost-{kind}"
    with (
        connect(kvd.server) as store,
        create_lock(store, kind, name, on_lost=is_notified.set) as held_lock,
    ):
        assert not held_lock.lost
        revoke(kvd, held_lock.key)
        assert is_notified.wait(NOTIFICATION_TIMEOUT)
        assert held_lock.lost
        with pytest.raises(errors.LeaseNotFoundError):
            held_lock.check()
        with create_lock(store, kind, name, wait=NOTIFICATION_TIMEOUT) as next_lock:
            assert next_lock.revision > held_lock.revision


def test_block_raises_if_on_lost_had_no_time_to_run(
    store: Any, skip_time: Callable[[float], None]
) -> None:
    with pytest.raises(errors.LockLostError), store.lock("paused", ttl=TTL, on_lost=lambda: None):
        skip_time(TTL)


def test_released_lock_is_not_reported_as_lost(kvd: Kvd, connect: Connect) -> None:
    notifications: list[str] = []
    with connect(kvd.server) as store:
        for _ in range(5):
            with store.lock("returned", on_lost=lambda: notifications.append("lost")) as held_lock:
                assert not held_lock.lost
        time.sleep(0.2)  # give a late notification time to arrive
    assert notifications == []


@pytest.mark.parametrize(
    ("words", "code"), [(["lock"], ExitCode.FAILED), (["elect"], ExitCode.UNAVAILABLE)]
)
def test_kvctl_ends_when_lock_is_lost(kvd: Kvd, words: list[str], code: int) -> None:
    """`lock` can run another program, so it reports its own failures with a rare exit code."""
    proposal = ["me"] if words == ["elect"] else []
    words = [*words, f"--ttl={TTL}", "gone", *proposal]
    with started(command("kvctl"), f"--server={kvd.server}", *words) as process:
        revoke(kvd, first_line(process.stdout).strip().encode())
        message = process.communicate(timeout=NOTIFICATION_TIMEOUT)[1]
    assert process.returncode == code
    assert "was lost" in message
