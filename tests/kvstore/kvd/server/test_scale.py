"""Many leases, large ranges, and watches of quiet keys while many others change."""

import asyncio
import threading
import time
from pathlib import Path

import pytest

import kvstore
from kvstore._generated import kv
from kvstore.client.calls.changes import DELETE_STEP
from kvstore.errors import CompactedError, KvError
from rpcgen_py.runtime.transport.client.connect import connect
from tests.kvstore.changes import single
from tests.kvstore.cluster import Cluster, Kvd, kvctl
from tests.kvstore.kvd.service.calls import Calls, arguments

MANY = kv.KV_CHANGE_KEYS_MAX + 500
"""More keys than one change can delete, so kvctl and clients delete them in steps."""


def fill(store: kvstore.Store, prefix: str, count: int = MANY) -> None:
    for first in range(0, count, kv.KV_TXN_MAX):
        txn = store.txn()
        for number in range(first, min(first + kv.KV_TXN_MAX, count)):
            txn.then.put(f"{prefix}{number:06}", "")
        txn.commit()


@pytest.mark.deep
def test_large_prefix_is_deleted(cluster: Cluster, store: kvstore.Store) -> None:
    store.put("l", "")
    fill(store, "kept/", count=3)
    fill(store, "large/")
    for count in (MANY, 0, 0):
        result = kvctl("del", "--prefix", "large/", server=cluster.servers)
        assert (result.returncode, result.stdout, result.stderr) == (0, b"%d\n" % count, b"")
    assert store.count(prefix="") == 4
    assert store.txn().when("large/000000", create_revision=0).commit().succeeded


@pytest.mark.deep
def test_large_delete_skips_locks(store: kvstore.Store) -> None:
    fill(store, "A/")
    lease = store.lease_grant(600.0).lease
    lock_keys = [f"__lock/{number:04}~{lease:016x}" for number in range(2 * DELETE_STEP + 100)]
    for first in range(0, len(lock_keys), kv.KV_TXN_MAX):
        txn = store.txn()
        for lock_key in lock_keys[first : first + kv.KV_TXN_MAX]:
            txn.then.put(lock_key, "", lease=lease)
        txn.commit()
    assert store.delete(all=True).deleted >= MANY
    assert store.count(prefix="") == store.count(prefix="__lock/") == len(lock_keys)
    store.lease_revoke(lease)


@pytest.mark.deep
def test_interrupted_large_delete_can_be_repeated(cluster: Cluster, store: kvstore.Store) -> None:
    fill(store, "half/")
    progress: list[int] = []

    def lose_quorum(deleted: int) -> None:
        progress.append(deleted)
        if len(progress) == 3:
            cluster.nodes[1].kill()
            cluster.nodes[2].kill()

    with pytest.raises(
        KvError, match="keys were deleted before that; delete the range again"
    ) as error:
        store.delete(prefix="half/", progress=lose_quorum, timeout=15.0)
    assert error.value.may_have_executed
    cluster.nodes[1].start()
    cluster.nodes[2].start()
    remaining = store.count(prefix="half/")
    assert MANY - progress[-1] - DELETE_STEP <= remaining <= MANY - progress[-1]
    assert store.delete(prefix="half/").deleted == remaining
    assert store.count(prefix="half/") == 0


LEASES = 8_000
CLIENTS = 200


async def lease_many(servers: str, count: int, deadline: float) -> None:
    """Put `count` keys, each with its own lease, which expires at `deadline`."""
    numbers = iter(range(count))

    async def grant_leases(store: kvstore.AsyncStore) -> None:
        for number in numbers:
            lease = await store.lease_grant(deadline - time.monotonic())
            await store.put(f"leased/{number}", "", lease=lease.lease)

    async with kvstore.connect_async(servers, timeout=30.0) as store:
        await asyncio.gather(*(grant_leases(store) for _ in range(CLIENTS)))


def seconds_until_gone(servers: str, deadline: float) -> tuple[float, float]:
    """Return how late the last key expires, and the slowest put in the meantime."""
    slowest = 0.0
    with kvstore.connect(servers, timeout=30.0) as store:
        time.sleep(max(deadline - time.monotonic(), 0.0))
        while next(store.range(prefix="leased/", limit=1), None):
            start = time.monotonic()
            store.put("others", "")
            slowest = max(slowest, time.monotonic() - start)
            time.sleep(0.02)
    return time.monotonic() - deadline, slowest


@pytest.mark.deep
def test_many_leases_expire_together(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        start = time.monotonic()
        asyncio.run(lease_many(cluster.servers, 500, start + 3600))
        estimate = (time.monotonic() - start) * LEASES / 500
        # One command expires up to 1,024 leases. With only one command a second, the last lease
        # would be about 8 s late, so the test allows only 5 s. A machine that needs more than 10 s
        # to grant the leases gets proportionally more time.
        slowness = max(estimate / 10, 1.0)
        delays = []
        for factor in (1.5, 3.0, 6.0):  # other programs may slow the machine down
            deadline = time.monotonic() + factor * estimate + 2
            try:
                asyncio.run(lease_many(cluster.servers, LEASES, deadline))
            except KvError:  # the first leases expired before the last were granted
                continue
            late, slowest = seconds_until_gone(cluster.servers, deadline)
            if late < 5 * slowness and slowest < 3 * slowness:
                return
            delays.append((late, slowest))
        pytest.fail(f"late, and slowest put: {delays}, with {slowness=}")


def churn(store: kvstore.Store, times: int = 30) -> None:
    """Change other keys and compact to the newest revision."""
    for number in range(times):
        newest = store.put(f"busy/{number}", "x").revision
        store.delete(f"busy/{number}")
    store.compact(newest + 1)
    store.put("busy", "x")


@pytest.mark.deep
def test_blocking_watch_survives_compaction(kvd: Kvd) -> None:
    with kvstore.connect(kvd.server) as store, store.watch(prefix="quiet/") as watch:
        batches: list[tuple[bytes, ...]] = []
        poller = threading.Thread(
            target=lambda: batches.append(tuple(event.item.value for event in watch.poll(60)))
        )
        poller.start()
        for _ in range(5):
            churn(store)
        store.put("quiet/a", "1")
        poller.join(60)
        assert batches == [(b"1",)]
        # Another watch continues later from the same position.
        churn(store)
        assert watch.poll(0) == ()
        before = store.watch(prefix="quiet/", revision=watch.revision)
        churn(store)
        store.put("quiet/a", "2")
        assert [event.item.value for event in before.poll(60)] == [b"2"]


def test_watch_position_survives_compaction(kvd: Kvd) -> None:
    """Copy the position from each reply into the next call, as a C program does."""
    watched = single(b"calm")
    with (
        kvstore.connect(kvd.server) as store,
        connect(f"tcp://{kvd.server}", timeout=10.0) as connection,
    ):
        client = Calls(kv.KV_V1, connection)
        position = kv.kv_watch_position(revision=0, offset=0)
        for _ in range(3):
            call = arguments(
                "KV_WATCH", ranges=(watched,), position=position, flags=kv.KV_WATCH_NO_WAIT
            )
            result = client.KV_WATCH(call).result
            assert isinstance(result, kv.kv_watch_result_KV_OK), result
            position = result.ok.next
            churn(store)


def test_watch_reports_missed_events(kvd: Kvd) -> None:
    with kvstore.connect(kvd.server) as store:
        for change in (lambda: store.put("loud", "x"), lambda: store.delete("loud")):
            begin = store.put("begin", "x").revision
            change()
            churn(store)
            with pytest.raises(CompactedError):
                store.watch("loud", revision=begin).poll(0)
