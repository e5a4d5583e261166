"""The node's interface for services. It confirms only durable changes, and explains errors."""

import asyncio
import errno
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from kvstore._generated import kv
from kvstore.kvd._generated import raft
from kvstore.kvd.cache_writer import node_segment
from kvstore.kvd.engine.cluster.node.disk_manager import DiskManager
from kvstore.kvd.engine.cluster.node.large_reads import RangeScheduler
from kvstore.kvd.engine.cluster.node.node import Node
from kvstore.kvd.engine.cluster.node.recovery import InitialCluster
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.raft.messages import Message
from kvstore.kvd.storage.directory import read_last_led_term
from kvstore.kvd.storage.vfs import OsVfs
from tests.kvstore.kvd.engine.cluster.node.single_node import (
    change,
    error_codes,
    serving,
    soon,
    wait_until,
)
from tests.kvstore.kvd.engine.cluster.replica.group import put
from tests.kvstore.kvd.records import entry, message
from tests.kvstore.kvd.service.calls import read_call
from tests.kvstore.kvd.storage.faulty_disk import GatedVfs

pytestmark = pytest.mark.core


async def test_node_waits_for_old_cache_lease(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    memory_id = 1
    waits: list[float] = []
    monkeypatch.setattr(node_segment, "shared_memory_id", lambda: memory_id)
    monkeypatch.setattr("kvstore.kvd.engine.cluster.node.node.sleep", waits.append)
    # If the id has changed, the node waits for an election timeout of 1 s.
    for memory_id, expected in ((1, []), (1, []), (2, [1.0]), (2, [1.0])):  # noqa: B007 (read above)
        async with serving(tmp_path, cache_size=1 << 20):
            assert waits == expected

    def die(seconds: float) -> None:
        raise KeyboardInterrupt

    memory_id = 3
    with monkeypatch.context() as patched:
        patched.setattr("kvstore.kvd.engine.cluster.node.node.sleep", die)
        with pytest.raises(KeyboardInterrupt):
            async with serving(tmp_path, cache_size=1 << 20):
                pass
    async with serving(tmp_path, cache_size=0):  # other programs may still read the old memory
        assert waits == [1.0, 1.0]
    async with serving(tmp_path, cache_size=1 << 20):
        assert waits == [1.0, 1.0]


async def test_leader_records_its_term_if_it_stops_before_a_tick(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DiskManager, "tick", lambda *_: None)
    async with serving(tmp_path) as node:
        term = node.term
    assert read_last_led_term(OsVfs(), tmp_path) == term


async def test_failed_sync_stops_node(tmp_path: Path) -> None:
    vfs = GatedVfs()
    async with serving(tmp_path, vfs) as node:
        await change(node, b"before")
        vfs.gate.clear()
        pending_change = change(node, b"x")
        await wait_until(lambda: vfs.blocked_syncs)
        queued_change = change(node, b"y")
        await asyncio.sleep(0.1)
        vfs.sync_error = errno.EIO
        vfs.gate.set()
        assert await error_codes(pending_change) == (kv.KV_FAILED, kv.KV_EXECUTED_UNKNOWN)
        assert await error_codes(queued_change) == (kv.KV_FAILED, kv.KV_EXECUTED_NO)
        assert await node.failed()
        vfs.sync_error = 0
        assert await error_codes(change(node, b"z")) == (kv.KV_FAILED, kv.KV_EXECUTED_NO)
    async with serving(tmp_path) as node:
        assert node.get(b"", b"before", revision=0) is not None


async def test_full_disk_rejects_changes(tmp_path: Path) -> None:
    vfs = GatedVfs()
    async with serving(tmp_path, vfs) as node:
        await change(node, b"before")
        vfs.write_error = errno.ENOSPC
        # Other nodes may already have this entry, so the node keeps trying to write it.
        pending_change = change(node, b"caught")
        writer = node.log_writer  # the alarm comes much later
        await wait_until(lambda: writer.disk_full_reason)
        assert not pending_change.done()
        assert await error_codes(change(node, b"refused")) == (kv.KV_NO_SPACE, kv.KV_EXECUTED_NO)
        assert node.get(b"", b"before", revision=0) is not None
        vfs.write_error = 0
        await pending_change
        await change(node, b"after")
    async with serving(tmp_path) as node:
        keys = (b"before", b"caught", b"refused", b"after")
        items = [node.get(b"", key, revision=0) for key in keys]
        assert [item is not None for item in items] == [True, True, False, True]


async def test_stop_finishes_pending_changes(tmp_path: Path) -> None:
    async with serving(tmp_path) as node:
        changes = [change(node, b"%d" % number) for number in range(50)]
        await asyncio.sleep(0)
    await asyncio.gather(*changes)
    code, _ = await error_codes(change(node, b"late"))
    assert code == kv.KV_UNAVAILABLE
    async with serving(tmp_path) as node:
        assert node.state_machine.keys == 50


async def test_revision_that_no_node_has_is_rejected(tmp_path: Path) -> None:
    async with serving(tmp_path) as node:
        await change(node, b"key")
        await node.wait_until_current(read_call(soon()), 2)
        code, _ = await error_codes(node.wait_until_current(read_call(soon()), 3))
        assert code == kv.KV_FUTURE_REVISION


async def test_queued_read_that_is_cancelled_or_fails_does_not_affect_others() -> None:
    scheduler, call = RangeScheduler(max_keys=1), read_call(soon(60))
    abandoned, too_large = Mock(), Mock(side_effect=NodeError(kv.KV_TOO_LARGE, "too large"))
    first, cancelled, failing, last = (
        asyncio.create_task(scheduler.run(read, 1, call))
        for read in (lambda: "first", abandoned, too_large, lambda: "last")
    )
    await asyncio.sleep(0)  # the first read spends the budget, so the others wait
    cancelled.cancel()
    assert await error_codes(failing) == (kv.KV_TOO_LARGE, kv.KV_EXECUTED_NO)
    assert (await first, await last) == ("first", "last")
    abandoned.assert_not_called()


THREE_MEMBERS = InitialCluster(
    cluster_id=0x40DE,  # a node that starts removes the shared memory of any other with its ids
    initial_members=tuple(
        raft.member_info(node, address="", directory_id=bytes(raft.DIRECTORY_ID_SIZE))
        for node in (1, 2, 3)
    ),
)
"""The initial members of a cluster. The log begins with one entry per member."""


async def test_persisted_position_excludes_unwritten_entries(tmp_path: Path) -> None:
    """Replace entries on disk with new ones, which a crash could still lose.

    The position is the newest term, and the newest committed entry that is on disk.
    """

    def append(term: int, last: int, commit: int) -> Message:
        entries = tuple(entry(index, term=term) for index in range(4, last + 1))
        return message(
            raft.append,
            term=term,
            previous_term=1,
            previous_index=3,
            commit=commit,
            entries=entries,
        )

    vfs = GatedVfs()
    async with serving(tmp_path, vfs, THREE_MEMBERS) as node:
        node.replica.step(append(2, last=9, commit=3))
        await wait_until(lambda: node.persisted_position() == (2, 3) and vfs.syncs)
        await asyncio.sleep(0.1)
        vfs.gate.clear()
        node.replica.step(append(3, last=7, commit=7))
        assert node.persisted_position() == (2, 3)
        vfs.gate.set()
        await wait_until(lambda: node.persisted_position() == (3, 7))


async def test_follower_accepts_entry_larger_than_segment(tmp_path: Path) -> None:
    large = entry(4, put(b"key", bytes(1 << 20)).to_xdr())
    append = message(raft.append, previous_term=1, previous_index=3, commit=4, entries=(large,))
    async with serving(tmp_path, initial_cluster=THREE_MEMBERS) as node:
        failed = asyncio.ensure_future(node.failed())
        node.replica.step(append)
        await wait_until(lambda: failed.done() or node.persisted_position() == (1, 4))
        assert not failed.done(), failed.result()
        failed.cancel()


@pytest.mark.parametrize(
    ("is_leader", "to", "code"),
    [(False, 2, kv.KV_NOT_LEADER), (True, 4, kv.KV_INVALID), (True, 2, kv.KV_DEADLINE)],
)
async def test_failed_leadership_transfer_gives_reason(
    tmp_path: Path, to: int, code: int, *, is_leader: bool
) -> None:
    async with serving(tmp_path, initial_cluster=THREE_MEMBERS) as node:
        with patch.object(Node, "is_leader", is_leader):
            assert (await error_codes(node.transfer_leadership(to, soon(0))))[0] == code
