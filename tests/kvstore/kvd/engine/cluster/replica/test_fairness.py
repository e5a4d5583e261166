"""Fairness: neither large ranges nor expensive changes keep a node from serving others."""

import asyncio
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node.large_reads import (
    BYTES_PER_ITERATION,
    LargeReplies,
    RangeScheduler,
)
from kvstore.kvd.engine.cluster.replica.reads import ReadCoordinator
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.interface import future_callback
from kvstore.kvd.mvcc.versioned_store import VersionedStore
from tests.kvstore import changes
from tests.kvstore.changes import EVERYTHING, as_command, range_op, single
from tests.kvstore.cluster import eventually
from tests.kvstore.kvd.engine.cluster.node.single_node import change, error_codes, serving, soon
from tests.kvstore.kvd.engine.cluster.replica.group import delete, put
from tests.kvstore.kvd.limits.page import documented
from tests.kvstore.kvd.service.calls import FakeReadCall, arguments, read_call
from tests.kvstore.kvd.storage.faulty_disk import GatedVfs

pytestmark = pytest.mark.core

COUNT_ALL = range_op(EVERYTHING, want=kv.KV_WANT_COUNT, min_mod_revision=1)
"""A count with a filter, so that it has to read every key."""
KEYS_PER_ITERATION = 10
"""Number of keys that all ranges together may read in one turn of the event loop."""


def store_of(keys: int) -> VersionedStore:
    store = VersionedStore()
    for number in range(keys):
        store.apply(put(b"%04d" % number))
    return store


def delete_all() -> commands.command:
    return delete(b"", kind=kv.KV_PREFIX)


async def test_concurrent_ranges_share_one_step_per_iteration() -> None:
    store = store_of(95)
    range_scheduler = RangeScheduler(KEYS_PER_ITERATION)
    reads = [store.range(b"", COUNT_ALL) for _ in range(30)]
    tasks = [asyncio.create_task(range_scheduler.read(read, read_call(soon()))) for read in reads]
    keys_read = [0]
    while not all(task.done() for task in tasks):
        await asyncio.sleep(0)
        keys_read.append(sum(read.keys_read for read in reads))
    assert [task.result().count for task in tasks] == [95] * 30
    assert max(after - before for before, after in pairwise(keys_read)) <= KEYS_PER_ITERATION


async def test_short_ranges_overtake_those_of_another_connection() -> None:
    store, small_store = store_of(2000), store_of(3)
    range_scheduler = RangeScheduler(KEYS_PER_ITERATION)
    reads = [store.range(b"", COUNT_ALL) for _ in range(20)]
    long = [
        asyncio.create_task(range_scheduler.read(read, FakeReadCall(soon(60), peer="busy")))
        for read in reads
    ]
    await asyncio.sleep(0)
    for _ in range(20):
        result = await range_scheduler.read(small_store.range(b"", COUNT_ALL), read_call(soon()))
        assert result.count == 3
    assert sum(read.keys_read for read in reads) < 2000
    assert [result.count for result in await asyncio.gather(*long)] == [2000] * 20


@pytest.mark.parametrize(("seconds", "is_cancelled"), [(0.0, False), (10.0, True)])
async def test_unfinished_range_is_rejected(seconds: float, is_cancelled: bool) -> None:
    range_scheduler = RangeScheduler(KEYS_PER_ITERATION)
    call = FakeReadCall(soon(seconds), is_cancelled=is_cancelled)
    read = range_scheduler.read(store_of(50).range(b"", COUNT_ALL), call)
    assert await error_codes(read) == (kv.KV_DEADLINE, kv.KV_EXECUTED_NO)


async def test_event_loop_runs_between_changes_of_a_batch(tmp_path: Path) -> None:
    async with serving(tmp_path, apply_slice=0.0) as node:
        before = node.state_machine.applied_index
        changes = [change(node, b"%d" % number) for number in range(50)]
        applied = [before]
        while not all(task.done() for task in changes):
            await asyncio.sleep(0)
            applied.append(node.state_machine.applied_index)
        assert applied[-1] >= before + 50  # the node may add entries of its own
        steps = {after - before for before, after in pairwise(applied)}
        assert steps == {0, 1}


async def test_scanning_changes_do_not_block_others(tmp_path: Path) -> None:
    (limit,) = documented("range writes and lease revocations")
    vfs = GatedVfs()
    async with serving(tmp_path, vfs) as node:
        vfs.gate.clear()
        wide = [asyncio.create_task(node.propose(delete_all(), soon())) for _ in range(limit + 2)]
        await asyncio.sleep(0)
        narrow = change(node, b"key")
        await asyncio.sleep(0)
        vfs.gate.set()
        await narrow
        # The put has overtaken the waiting deletes, so the first of them finds its key.
        counts = [commit.result.deleted.count for commit in await asyncio.gather(*wide)]
        assert counts == [0] * limit + [1, 0]
        await node.propose(delete_all(), soon())  # the slots are free again


async def test_scanning_changes_of_connections_take_turns(tmp_path: Path) -> None:
    peers: list[str] = []
    async with serving(tmp_path, max_scanning_changes=1) as node:
        for peer in "aaaaab":
            callback = partial(lambda peer, _commit: peers.append(peer), peer)
            caller = FakeReadCall(soon(), peer=peer)
            node.start_change(delete_all(), soon(), kv.KV_WAIT_QUORUM, callback, caller)
        await eventually(lambda: len(peers) == 6)
    assert "".join(peers) == "aabaaa"


async def test_waiting_scanning_changes_end_at_deadline_or_stop(tmp_path: Path) -> None:
    vfs = GatedVfs()
    async with serving(tmp_path, vfs, max_scanning_changes=1, quick_sync=0.0) as node:
        vfs.gate.clear()
        first, second = (
            asyncio.create_task(node.propose(delete_all(), soon(60))) for _ in range(2)
        )
        await asyncio.sleep(0)
        try:
            async with asyncio.timeout(30):
                late = await error_codes(node.propose(delete_all(), soon(0.05)))
        finally:
            asyncio.get_running_loop().call_soon(vfs.gate.set)  # once the node is stopping
        assert late == (kv.KV_DEADLINE, kv.KV_EXECUTED_NO)
    await first
    assert await error_codes(second) == (kv.KV_UNAVAILABLE, kv.KV_EXECUTED_NO)


@pytest.mark.logs_traceback("ZeroDivisionError")
async def test_failing_change_stops_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Make a change fail while it is applied. If the node continued, it would diverge."""

    def broken(entry: raft.entry, command: commands.command | None) -> None:
        raise ZeroDivisionError

    async with serving(tmp_path) as node:
        await change(node, b"before")
        monkeypatch.setattr(node.state_machine, "apply", broken)
        changes = [change(node, b"x") for _ in range(3)]
        assert "ZeroDivisionError" in await node.failed()
        for task in changes:
            assert await error_codes(task) == (kv.KV_FAILED, kv.KV_EXECUTED_UNKNOWN)


async def test_read_is_cancelled_on_disconnect(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Without this, a single node would permit the read at once.
    monkeypatch.setattr(ReadCoordinator, "permit_now", lambda *_: None)

    async with serving(tmp_path) as node:
        call = read_call(soon())
        read = asyncio.create_task(node.wait_until_current(call, revision=9))
        await asyncio.sleep(0)
        call.leave()
        with pytest.raises(NodeError):
            await read
        await node.wait_until_current(read_call(soon()))


@pytest.mark.parametrize("kind", ["get", "later get", "range", "txn", "lease keys", "leases"])
async def test_large_replies_are_spread_over_turns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """Start calls that could all finish together. Each one uses up a turn."""
    monkeypatch.setattr("kvstore.kvd.engine.cluster.node.large_reads.BYTES_PER_ITERATION", 20_000)
    loop, key_range = asyncio.get_running_loop(), range_op(single(b"k"))
    async with serving(tmp_path, scan_step=KEYS_PER_ITERATION) as node:
        leased = changes.txn(
            *(changes.put_op(b"%d" % i, lease=1) for i in range(KEYS_PER_ITERATION))
        )
        for setup in changes.put(b"k", bytes(30_000)), changes.grant(1, 600_000), leased:
            await node.propose(as_command(setup), soon(60))

        async def get(call: FakeReadCall) -> object:
            future: asyncio.Future[Any] = loop.create_future()
            node.start_get(call, b"k", 0, future_callback(future))
            return await future

        ttl_args = arguments("KV_LEASE_TTL", lease=1, keys=True)
        functions: dict[str, Any] = {
            "get": get,
            "later get": lambda call: node.get_later(call, b"k", 0),
            "range": lambda call: node.range(call, key_range),
            "txn": lambda _: node.propose(as_command(changes.txn(key_range)), soon(60)),
            "lease keys": lambda call: node.lease_ttl(call, ttl_args, None),
            "leases": lambda call: node.lease_list(call, 0, None),
        }
        tasks = [asyncio.create_task(functions[kind](read_call(soon(60)))) for _ in range(20)]
        done_counts = [0]
        while done_counts[-1] < len(tasks):
            await asyncio.sleep(0)
            done_counts.append(sum(task.done() for task in tasks))
        await asyncio.gather(*tasks)
    assert max(after - before for before, after in pairwise(done_counts)) <= 3


async def test_large_reply_overtakes_those_of_another_connection() -> None:
    replies = LargeReplies()
    order: list[str] = []
    for peer in ["busy"] * 10 + ["other"]:
        replies.add(peer, BYTES_PER_ITERATION, partial(order.append, peer))
    await eventually(lambda: len(order) == 11)
    assert order.index("other") == 2
