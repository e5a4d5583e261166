"""Snapshots between two nodes, with simulated threads, disks and connections."""

import errno
import threading
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node.received_snapshots import IDLE_TIMEOUT_NS
from kvstore.kvd.engine.cluster.node.sent_snapshots import MAX_ATTEMPTS, MAX_IN_FLIGHT, RETRY_NS
from kvstore.kvd.engine.cluster.node.snapshotter import DISK_FULL_RETRY_NS
from kvstore.kvd.raft.errors import InvariantError
from tests.kvstore.kvd.engine.cluster.node.simulated_snapshots import (
    DELIVERED,
    FAILED,
    POLICY,
    TERM,
    TICK_NS,
    NodePair,
    SimulatedNode,
    announcement,
)
from tests.kvstore.kvd.records import members
from tests.kvstore.kvd.storage.faulty_disk import Crash, FaultyDisk

MAX_STEPS = 20_000
"""Number of events after which a simulation should have ended."""


def create_world(
    seed: int = 1, loss: float = 0.0, *, entry_count: int = 0
) -> tuple[NodePair, SimulatedNode, SimulatedNode]:
    """Return a world, its leader with `entry_count` applied entries, and an empty follower."""
    world = NodePair(seed, loss)
    leader, follower = world.nodes[1], world.nodes[2]
    if entry_count:
        apply_entries(world, leader, entry_count)
    return world, leader, follower


def step(world: NodePair, times: int = 1) -> bool:
    """Run `times` events. Return False if the queue runs out first."""
    for _ in range(times):
        if not world.events:
            return False
        world.events.step()
    return True


def finish(world: NodePair) -> None:
    """Run events until none are left."""
    assert not step(world, MAX_STEPS), "the simulation does not end"


def wait_until(world: NodePair, is_done: Callable[[], object], *nodes: SimulatedNode) -> None:
    for _ in range(MAX_STEPS):
        if is_done():
            return
        if not step(world) or world.rng.random() < 0.05:
            for node in nodes:
                node.tick()
    raise AssertionError("the condition is never met")


def apply_entries(world: NodePair, node: SimulatedNode, count: int) -> None:
    for _ in range(count):
        node.apply(world.rng.randbytes(world.rng.randrange(400)))
        step(world, world.rng.randrange(4))
    finish(world)


def size_in_memory(node: SimulatedNode) -> int:
    return node.raft_log.size_in_memory()


def send(leader: SimulatedNode, to: int = 2) -> raft.snapshot_metadata:
    newest = leader.snapshots.newest
    assert newest is not None
    point = newest.point
    leader.snapshots.send(announcement(1, to, point))
    return point


def deliver(world: NodePair, leader: SimulatedNode, follower: SimulatedNode) -> None:
    """Send a snapshot, and check that the follower installs it."""
    leader.reports.clear()
    point = send(leader)
    wait_until(world, lambda: leader.reports, leader, follower)
    finish(world)
    assert leader.reports == [DELIVERED]
    assert follower.state_machine.values == leader.state_machine.values[: point.index]
    assert leader.failures == follower.failures == []


@pytest.mark.parametrize("loss", [0.0, 0.02, 0.2])
@pytest.mark.parametrize("seed", range(15))
def test_follower_gets_snapshot_despite_losses(seed: int, loss: float) -> None:
    world, leader, follower = create_world(seed, loss, entry_count=150)
    while follower.state_machine.applied_index == 0:
        leader.reports.clear()
        point = send(leader)
        wait_until(world, lambda: leader.reports, leader, follower)
        if loss < 0.1:
            assert leader.reports == [DELIVERED]
    assert follower.state_machine.values == leader.state_machine.values[: point.index]
    assert follower.raft_log.sendable == point
    assert follower.received_messages[-1].snapshot == point
    assert world.max_in_flight <= MAX_IN_FLIGHT
    assert leader.failures == follower.failures == []
    finish(world)
    assert leader.disk.open_files == follower.disk.open_files == 1, "a snapshot was left open"
    follower.disk.lose_power()
    restarted = SimulatedNode(world, 2, follower.disk)
    assert restarted.state_machine.values == follower.state_machine.values
    assert restarted.wal.snapshot_point.index == point.index


@pytest.mark.parametrize("seed", range(10))
def test_snapshot_damaged_in_transit_is_rejected(seed: int) -> None:
    world, leader, follower = create_world(seed)
    apply_entries(world, leader, 150)
    finish(world)
    world.is_damaging = True
    send(leader)
    wait_until(world, lambda: leader.reports, leader, follower)
    finish(world)
    assert leader.reports == [FAILED]
    assert follower.received_messages == []
    world.is_damaging = False
    deliver(world, leader, follower)


def flip_bit(disk: FaultyDisk, path: Path) -> None:
    data = disk.files()[path]
    offset = len(data) // 2
    with closing(disk.open(path)) as file:
        file.write(offset, bytes([data[offset] ^ 1]))
        file.sync()


def truncate(disk: FaultyDisk, path: Path) -> None:
    disk.put(path, disk.files()[path][:-600])


DAMAGE_FUNCTIONS = [flip_bit, truncate, FaultyDisk.make_unreadable, FaultyDisk.forget]


@pytest.mark.parametrize("is_changed", [True, False])
@pytest.mark.parametrize("damage", DAMAGE_FUNCTIONS)
def test_snapshot_damaged_on_disk_is_replaced(
    damage: Callable[[FaultyDisk, Path], None], *, is_changed: bool
) -> None:
    world, leader, follower = create_world(entry_count=100)
    leader.snapshots.make()
    finish(world)
    (path,) = [path for path in leader.disk.files() if path.suffix == ".snapshot"]
    damage(leader.disk, path)
    if is_changed:
        leader.apply(b"another")
    send(leader)
    wait_until(world, lambda: leader.reports, leader, follower)
    assert leader.reports == [FAILED]
    assert follower.received_messages == []
    assert leader.snapshots.is_damaged
    assert leader.raft_log.sendable is None, "the Raft core would send it again"
    leader.snapshots.on_applied()
    finish(world)
    deliver(world, leader, follower)
    assert follower.state_machine.values == leader.state_machine.values
    assert leader.disk.open_files == 1
    leader.disk.lose_power()
    assert SimulatedNode(world, 1, leader.disk).state_machine.values == leader.state_machine.values


def test_deleted_snapshot_fails_for_each_follower() -> None:
    world, leader, _ = create_world(entry_count=100)
    newest = leader.snapshots.newest
    leader.disk.forget(newest.path)
    for to in (2, 3):  # the Raft core emits both messages before it learns of the damage
        leader.snapshots.send(announcement(1, to, newest.point))
    finish(world)
    assert sorted(leader.reports) == [FAILED, (3, True)]


def test_damage_in_replaced_snapshot_keeps_newest() -> None:
    world, leader, follower = create_world(entry_count=100)
    flip_bit(leader.disk, leader.snapshots.newest.path)
    with patch.object(leader, "send") as delayed_send:
        send(leader)
        leader.apply(b"another")
        leader.snapshots.make()
        finish(world)
    newest = leader.snapshots.newest
    leader.send(*delayed_send.call_args.args)
    finish(world)
    assert (leader.reports, leader.snapshots.is_damaged) == ([FAILED], True)
    assert leader.snapshots.newest is newest
    deliver(world, leader, follower)


def test_transfer_that_is_replaced_at_once_sends_nothing() -> None:
    world, leader, follower = create_world(entry_count=100)
    with patch.object(leader, "send", wraps=leader.send) as sent:
        send(leader)
        deliver(world, leader, follower)
    assert [call.args[1].data for call in sent.call_args_list].count(b"") == 1
    assert leader.disk.open_files == 1


def test_own_snapshot_does_not_replace_newer_received_one() -> None:
    world, leader, follower = create_world(entry_count=100)
    follower.apply(leader.state_machine.values[0])
    with patch.object(follower, "run") as delayed_run:
        follower.snapshots.make()
        finish(world)
    deliver(world, leader, follower)
    received = follower.snapshots.newest
    for call in delayed_run.call_args_list:
        follower.run(*call.args)
    finish(world)
    assert follower.snapshots.newest is received
    assert follower.raft_log.sendable == received.point
    assert [path for path in follower.disk.files() if path.suffix == ".snapshot"] == [received.path]


@pytest.mark.parametrize("seed", range(10))
def test_snapshot_is_sent_while_newer_one_replaces_it(seed: int) -> None:
    world, leader, follower = create_world(seed, entry_count=150)
    leader.apply(b"another")
    leader.snapshots.make()
    step(world, 3 * seed)
    deliver(world, leader, follower)
    assert not leader.snapshots.is_damaged
    assert leader.disk.open_files == 1


def make_sendable(world: NodePair, leader: SimulatedNode) -> raft.snapshot_metadata:
    """Create a snapshot for a follower while changes continue. Return its point."""
    log = leader.raft_log
    log.wants_snapshot = log.sendable is None  # as the Raft core does
    while log.sendable is None:
        leader.apply(bytes(300))
        step(world, 3)
    assert not log.wants_snapshot
    return log.sendable


@pytest.mark.parametrize("seed", range(10))
def test_entries_after_sent_snapshot_are_kept(seed: int) -> None:
    """The follower needs these entries next, so they are kept until a snapshot would be smaller."""
    world, leader, _ = create_world(seed, entry_count=200)
    leader.unneeded_index = point = make_sendable(world, leader).index
    limit = max(leader.snapshots.newest.size, POLICY.waiting_size)
    leader.is_callback_delayed = True  # so that no newer snapshot raises the limit
    while leader.raft_log.base <= point:
        size = size_in_memory(leader)
        assert size <= limit
        leader.apply(world.rng.randbytes(400))
    assert size > limit - 500  # the leader kept as many entries as fit
    leader.apply(b"")
    assert size_in_memory(leader) < POLICY.kept_size * 2


@pytest.mark.parametrize("is_power_lost", [False, True])
@pytest.mark.parametrize("seed", range(12))
def test_follower_crashes_during_transfer(seed: int, *, is_power_lost: bool) -> None:
    world, leader, follower = create_world(seed, entry_count=100)
    point = send(leader)
    follower.disk.crash_in = 3 * seed
    with pytest.raises(Crash):
        finish(world)
    (follower.disk.lose_power if is_power_lost else follower.disk.kill)()
    follower.up = False
    finish(world)
    restarted = SimulatedNode(world, 2, follower.disk)
    assert restarted.state_machine.applied_index in (0, point.index)
    if restarted.state_machine.applied_index == 0:
        deliver(world, leader, restarted)
    assert restarted.state_machine.values == leader.state_machine.values[: point.index]
    assert restarted.raft_log.base == point.index
    assert not [
        path
        for path in restarted.disk.files()
        if path.suffix == ".tmp" and "spare" not in path.name
    ]


def test_snapshot_deleted_during_transfer_is_sent_again() -> None:
    world, leader, follower = create_world(entry_count=100)

    def unfinished_files() -> list[Path]:
        return [path for path in follower.disk.files() if "received" in path.name]

    send(leader)
    wait_until(world, unfinished_files)
    follower.disk.remove(*unfinished_files())
    wait_until(world, lambda: leader.reports, leader, follower)
    assert (leader.reports, follower.failures) == ([FAILED], [])
    deliver(world, leader, follower)


def test_follower_without_space_rejects_snapshot() -> None:
    world, leader, follower = create_world(entry_count=100)
    follower.free_bytes = 100
    send(leader)
    finish(world)
    assert leader.reports == [FAILED]
    follower.free_bytes = 1 << 30
    follower.disk.capacity = follower.disk.used + 700  # room for a part of the snapshot
    send(leader)
    wait_until(world, lambda: len(leader.reports) == 2, leader, follower)
    assert leader.reports[-1] == FAILED
    assert follower.failures == []
    finish(world)
    follower.disk.capacity = None
    deliver(world, leader, follower)


def receive_whole(
    follower: SimulatedNode, leader: SimulatedNode, *, snapshot_id: int = 1
) -> list[int]:
    """Pass the leader's snapshot in one chunk. Return a list that gets the offset in the reply."""
    newest, offsets = leader.snapshots.newest, []
    data = leader.disk.files()[newest.path]
    message = announcement(1, 2, newest.point)
    chunk = raft.snapshot_chunk(1, message, snapshot_id, 0, len(data), data)
    follower.snapshots.received.receive(chunk, lambda progress: offsets.append(progress.offset))
    return offsets


def test_complete_transfer_is_not_replaced() -> None:
    world, leader, follower = create_world(entry_count=100)
    offsets = receive_whole(follower, leader)
    assert receive_whole(follower, leader, snapshot_id=2) == [0]
    finish(world)
    assert offsets == [leader.snapshots.newest.size]
    assert follower.snapshots.newest.point == leader.snapshots.newest.point


def test_snapshot_of_impossible_size_is_ignored() -> None:
    world, leader, follower = create_world(entry_count=100)
    total, replies = 2**64 - 1, []
    chunk = raft.snapshot_chunk(
        1, announcement(1, 2, leader.snapshots.newest.point), 1, 0, total, b"x"
    )
    follower.snapshots.received.receive(chunk, lambda progress: replies.append(progress.to_xdr()))
    finish(world)
    assert (len(replies), follower.received_messages) == (1, [])


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EIO], ids=errno.errorcode.get)
def test_file_for_snapshot_cannot_be_created(code: int) -> None:
    """Only a failing disk stops the follower."""
    world, leader, follower = create_world(entry_count=100)
    with patch.object(follower.disk, "create", side_effect=OSError(code, "on purpose")):
        offsets = receive_whole(follower, leader)
        finish(world)
    assert offsets == [leader.snapshots.newest.size + 1]
    if code == errno.EIO:
        assert follower.failures == ["could not receive a snapshot: [Errno 5] on purpose"]
    else:
        deliver(world, leader, follower)


def test_failure_of_replaced_transfer_does_not_abort_next_one() -> None:
    world, leader, follower = create_world(entry_count=100)
    newest = leader.snapshots.newest
    with patch.object(follower, "run") as delayed_run:
        chunk = raft.snapshot_chunk(1, announcement(1, 2, newest.point), 9, 0, newest.size, b"")
        follower.snapshots.received.receive(chunk, lambda _: None)
    offsets = receive_whole(follower, leader)
    _, on_opened = delayed_run.call_args.args
    on_opened(None, FileNotFoundError())
    finish(world)
    assert offsets == [newest.size]


def test_stopped_node_does_not_install_snapshot() -> None:
    world, leader, follower = create_world(entry_count=100)
    receive_whole(follower, leader)
    wait_until(world, lambda: any(path.suffix == ".snapshot" for path in follower.disk.files()))
    follower.snapshots.received.close()  # before the event loop gets the worker's result
    finish(world)
    assert follower.received_messages == follower.failures == []


def test_follower_confirms_snapshot_it_does_not_need() -> None:
    """This happens if replies to appends are lost and the leader has compacted its log."""
    world, leader, follower = create_world(entry_count=100)
    for data in leader.state_machine.values:
        follower.apply(data)
    finish(world)
    send(leader)
    finish(world)
    assert leader.reports == [DELIVERED]
    assert follower.received_messages == []


def test_transfer_without_replies_fails() -> None:
    world, leader, follower = create_world(1, loss=1.0, entry_count=100)
    send(leader)
    wait_until(world, lambda: leader.reports, leader, follower)
    assert leader.reports == [FAILED]
    assert leader.now >= MAX_ATTEMPTS * RETRY_NS
    finish(world)
    assert leader.disk.open_files == 1


def test_stalled_transfer_is_removed() -> None:
    world, leader, follower = create_world(entry_count=100)
    send(leader)
    wait_until(world, lambda: any("received" in path.name for path in follower.disk.files()))
    leader.snapshots.stop()
    finish(world)
    follower.snapshots.tick(IDLE_TIMEOUT_NS + 1)
    finish(world)
    assert not any("received" in path.name for path in follower.disk.files())
    assert follower.disk.open_files == leader.disk.open_files == 1


def test_stopped_node_deletes_unfinished_snapshot() -> None:
    world, leader, follower = create_world(entry_count=100)
    old_threads = set(threading.enumerate())
    send(leader)
    wait_until(world, lambda: set(threading.enumerate()) - old_threads)
    follower.snapshots.stop()
    follower.snapshots.received.close()
    assert not set(threading.enumerate()) - old_threads
    assert not any("received" in path.name for path in follower.disk.files())
    assert follower.disk.open_files == 1


def test_ignored_snapshot_is_announced_again() -> None:
    """Ignore the snapshot at first, as if its sender were no longer the leader."""
    world, leader, follower = create_world(entry_count=100)
    deliver = follower.deliver
    messages = []
    follower.deliver = messages.append
    point = send(leader)
    finish(world)
    assert len(messages) == 1
    follower.deliver = deliver
    send(leader)
    finish(world)
    assert leader.reports == [DELIVERED, DELIVERED]
    assert follower.raft_log.sendable == point


def test_newer_snapshot_waits_for_installation() -> None:
    world, leader, follower = create_world(entry_count=100)
    accepted: list[raft.install_snapshot] = []

    def accept(message: raft.install_snapshot) -> None:
        assert message.snapshot is not None
        accepted.append(message)
        follower.committed = message.snapshot.index

    follower.deliver = accept
    first = send(leader)
    finish(world)
    apply_entries(world, leader, 100)
    second = send(leader)
    finish(world)
    assert [message.snapshot for message in accepted] == [first], (
        "the second snapshot did not wait for the first"
    )
    loaded: list[int] = []
    follower.snapshots.load(first, lambda state_machine: loaded.append(state_machine.applied_index))
    wait_until(world, lambda: len(accepted) == 2, leader, follower)
    follower.snapshots.load(
        second, lambda state_machine: loaded.append(state_machine.applied_index)
    )
    finish(world)
    assert loaded == [first.index, second.index]


def test_new_snapshot_replaces_ignored_ones() -> None:
    world, leader, follower = create_world()
    deliver = follower.deliver
    messages: list[raft.install_snapshot] = []
    follower.deliver = messages.append
    for _ in range(3):
        apply_entries(world, leader, 100)
        send(leader)
        finish(world)
    assert len(messages) == 3
    assert len({message.snapshot.index for message in messages if message.snapshot}) == 3
    follower.deliver = deliver
    apply_entries(world, leader, 100)
    point = send(leader)
    finish(world)
    assert follower.raft_log.sendable == point


def test_ignored_snapshot_is_dropped_once_log_has_caught_up() -> None:
    world, leader, follower = create_world(entry_count=100)
    follower.deliver = lambda message: None
    point = send(leader)
    finish(world)
    for data in leader.state_machine.values[: point.index]:
        follower.tick()
        assert follower.snapshots.received.pending == point
        follower.apply(data)
    follower.tick()
    assert follower.snapshots.received.pending is None
    finish(world)


def test_ignored_snapshot_does_not_compact_log() -> None:
    world, leader, follower = create_world(entry_count=100)
    for data in leader.state_machine.values[:40]:
        follower.apply(data)
    follower.deliver = lambda message: None
    point = send(leader)
    finish(world)
    assert leader.reports == [DELIVERED]
    follower.snapshots.make()
    finish(world)
    assert point.index > follower.state_machine.applied_index == 40
    assert follower.snapshots.newest.point == follower.raft_log.sendable
    assert follower.raft_log.sendable.index == 40
    assert follower.wal.snapshot_point.index <= 40
    assert follower.failures == []
    assert (
        SimulatedNode(world, 2, follower.disk).state_machine.values
        == leader.state_machine.values[: point.index]
    )


@pytest.mark.parametrize("syncs_before_failure", range(6))
def test_failing_disk_stops_node(syncs_before_failure: int) -> None:
    world, leader, _ = create_world(syncs_before_failure)
    for _ in range(POLICY.max_log_entries - 1):
        leader.apply(b"x" * 300)
    leader.snapshots.make()
    leader.disk.sync_fails_in = syncs_before_failure
    for _ in range(MAX_STEPS):
        if not step(world):
            break
    if leader.disk.sync_fails_in is None:
        assert len(leader.failures) == 1
    assert leader.state_machine.pinned == 0


def test_full_disk_delays_snapshot() -> None:
    world, leader, _ = create_world()
    for _ in range(20):
        leader.apply(b"x" * 300)
    leader.disk.capacity = leader.disk.used + 1000
    leader.snapshots.make()
    finish(world)
    assert leader.snapshots.newest is None
    assert leader.disk.used <= leader.disk.capacity - 1000, "the incomplete file was left"
    leader.disk.capacity = None
    leader.snapshots.make()
    finish(world)
    assert leader.snapshots.newest is None, "the node tried again at once"
    for _ in range(DISK_FULL_RETRY_NS // TICK_NS + 1):
        leader.tick()
    leader.snapshots.make()
    finish(world)
    assert leader.snapshots.newest is not None


def test_low_space_drops_entries_kept_for_followers() -> None:
    world, leader, _ = create_world(entry_count=100)
    leader.snapshots.make()
    finish(world)
    newest = leader.snapshots.newest
    # Some entries before the snapshot are kept for followers that are slightly behind.
    assert leader.wal.snapshot_point.index < newest.point.index
    leader.is_short = True
    leader.tick()
    assert leader.wal.snapshot_point.index == newest.point.index


def test_low_space_replaces_larger_snapshot() -> None:
    world, leader, _ = create_world()
    for _ in range(20):
        leader.apply(bytes(200))
    leader.snapshots.make()
    finish(world)
    snapshot = leader.snapshots.newest
    assert snapshot is not None
    leader.is_short = True
    leader.apply(b"delete all")
    leader.tick()
    finish(world)
    assert leader.snapshots.newest is snapshot, "replaced a snapshot by one of the same size"
    leader.state_machine.size = 0  # as happens some time after a compaction, without new entries
    leader.tick()
    finish(world)
    newest = leader.snapshots.newest
    assert newest.point.index == 21
    leader.apply(b"another")
    leader.tick()
    finish(world)
    assert leader.snapshots.newest is newest, "replaced a snapshot without freeing space"


def test_one_compaction_causes_one_snapshot() -> None:
    """A snapshot omits all compacted versions, even those that are not collected yet."""
    world, leader, _ = create_world()
    leader.apply(b"compact")
    leader.state_machine.size = 100_000
    leader.snapshots.make()
    finish(world)
    snapshot = leader.snapshots.newest
    leader.state_machine.size = 0
    leader.apply(b"another")
    finish(world)
    assert leader.snapshots.newest is snapshot


def test_loading_missing_snapshot_fails() -> None:
    _, leader, _ = create_world()
    with pytest.raises(InvariantError):
        leader.snapshots.load(raft.snapshot_metadata(5, TERM, members()), lambda _: None)
