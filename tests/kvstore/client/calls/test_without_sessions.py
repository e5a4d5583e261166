"""Locks of clients that use no sessions."""

from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from kvstore import Item, errors
from kvstore.client.calls.leases import LeaseKeeper
from kvstore.client.calls.locks import Candidate
from tests.kvstore.client.fake_cluster import Cluster

Connect = Callable[..., Any]


@pytest.mark.parametrize("kind", ["lock", "election"])
def test_lock_keeps_its_place_after_lost_reply(
    cluster: Cluster, connect: Connect, kind: str
) -> None:
    with connect(cluster.servers, timeout=4.0, exactly_once=False) as store:
        store.put("k", "1")
        cluster.nodes[0].faults += ["pass", "unknown_result"]  # for the grant and the lock key
        lock = store.lock("name") if kind == "lock" else store.election("name").campaign("me")
        with lock as held_lock:
            assert not cluster.nodes[0].faults
            assert len(cluster.headers("KV_TXN")) > 1
            (item,) = store.range(prefix="__lock/name~")
            assert (item.key, item.create_revision) == (held_lock.key, held_lock.revision)
            assert item.key_version == 1


@pytest.mark.parametrize(("lease", "value"), [(7, b"other"), (8, b"me")])
def test_lock_key_of_another_client_is_rejected(lease: int, value: bytes) -> None:
    """Simulate a lock key that already exists with a different value, or a lease other than 7."""
    item = Item(
        b"__lock/name~0000000000000007",
        value,
        create_revision=3,
        mod_revision=3,
        key_version=1,
        lease=lease,
    )
    txn_result = SimpleNamespace(succeeded=False, results=[SimpleNamespace(items=(item,))])

    def run(*_: object) -> Iterator[Any]:
        yield from ()
        return txn_result

    runner: Any = SimpleNamespace(run=run)
    candidate = Candidate("name", "me", LeaseKeeper(60.0, requested_id=7))
    with pytest.raises(errors.LeaseNotFoundError, match="another client"):
        next(candidate.acquire(runner, timeout=1.0, deadline=0.0))
