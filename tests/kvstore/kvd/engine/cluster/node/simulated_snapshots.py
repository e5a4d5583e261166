"""Simulated nodes that only make snapshots and send them to each other."""

from collections.abc import Callable, Iterator
from contextlib import nullcontext
from typing import Any, Self, cast

from msgspec import structs

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node.recovery import align_log
from kvstore.kvd.engine.cluster.node.snapshotter import SnapshotPolicy, Snapshotter
from kvstore.kvd.raft.core import Raft
from kvstore.kvd.raft.options import RaftOptions, SavedLog
from kvstore.kvd.storage.errors import StorageError
from kvstore.kvd.storage.recovery import read_log
from kvstore.kvd.storage.stored_log import SnapshotPoint
from kvstore.kvd.storage.wal import Wal
from tests.kvstore.kvd.raft.internals import state_of
from tests.kvstore.kvd.records import message
from tests.kvstore.kvd.storage.faulty_disk import FaultyDisk
from tests.kvstore.kvd.storage.reference_log import DIRECTORY, OWNER, entry, open_or_create
from tests.kvstore.kvd.storage.snapshot_stores import MEMBERS, open_store
from tests.simulation.disks import SimulatedWorker
from tests.simulation.scenario import Scenario
from tests.simulation.world import Process, World

TERM = 7
TICK_NS = 100_000_000
POLICY = SnapshotPolicy(
    min_log_size=20_000, short_log_size=3000, max_log_entries=60, kept_size=3000, chunk_size=500
)


DELIVERED, FAILED = (2, False), (2, True)
"""The leader's possible reports on a snapshot sent to node 2, as (node, failed)."""


class RecordingStateMachine:
    """A state machine whose state, and so each snapshot, is the data of all its entries."""

    def __init__(self, values: tuple[bytes, ...] = ()) -> None:
        self.values = values
        self.pinned = 0
        self.size = sum(map(len, values))

    @property
    def applied_index(self) -> int:
        return len(self.values)

    @property
    def snapshot_bytes(self) -> int:
        return self.size

    @property
    def written_bytes(self) -> int:
        return self.size

    def pin(self) -> RecordedState:
        self.pinned += 1
        return RecordedState(self)

    @classmethod
    def reader(cls) -> RecordedStateReader:
        return RecordedStateReader()

    @classmethod
    def read(cls, reader: RecordedStateReader) -> Self:
        return cls(tuple(reader.values))


class RecordedStateReader:
    def __init__(self) -> None:
        self.values: list[bytes] = []

    def feed(self, piece: bytes) -> None:
        self.values.append(piece[4:])  # strip the length prefix


class RecordedState:
    def __init__(self, state_machine: RecordingStateMachine) -> None:
        self._state_machine = state_machine
        self._values = state_machine.values
        self._is_held = True
        self.point = raft.snapshot_metadata(state_machine.applied_index, TERM, MEMBERS)

    def pieces(self) -> Iterator[bytes]:
        for data in self._values:
            assert self._is_held, "the state was released too early"
            yield len(data).to_bytes(4, "big") + data
            yield b""  # real state machines also yield empty pieces

    def release(self) -> None:
        self._state_machine.pinned -= self._is_held
        self._is_held = False


class NodePair(World):
    """Two nodes. The network loses some chunks and replies, or damages every chunk."""

    def __init__(self, seed: int, loss: float) -> None:
        self._seed = seed
        self.is_damaging = False
        self.in_flight = self.max_in_flight = 0
        super().__init__(seed, Scenario(loss=loss))

    def begin(self) -> None:
        for node in (1, 2):
            SimulatedNode(self, node, FaultyDisk(self._seed + node))


class PassiveCore(Raft):
    """A core that only holds the log. Its node changes that, and says what others need."""

    def __init__(self, node: SimulatedNode, log: SavedLog) -> None:
        options, state = RaftOptions(node_id=node.id), raft.hard_state(TERM, 0, 0)
        super().__init__(options, log, hard_state=state, members=MEMBERS, random_below=lambda _: 0)
        self._node = node

    @property
    def commit_index(self) -> int:
        return max(self._node.committed, self._node.state_machine.applied_index)

    def last_unneeded_index(self, max_silence: int) -> int:
        return self.last_index if self._node.unneeded_index is None else self._node.unneeded_index


class SimulatedNode(Process):
    """A node without consensus. Entries are applied as soon as they are written."""

    world: NodePair
    disk_that_may_fail = staticmethod(nullcontext)  # the worker's jobs run in this context

    def __init__(self, world: NodePair, node: int, disk: FaultyDisk) -> None:
        super().__init__(world, node)
        world.nodes[node] = self
        self.up = True
        self.disk = disk
        self.is_callback_delayed = False
        """True while the worker's results are withheld from the event loop."""
        self._worker = SimulatedWorker(self)
        self.received_messages: list[raft.install_snapshot] = []
        self.committed = 0
        """The commit index of the Raft core, if it is higher than the applied index."""
        self.reports: list[tuple[int, bool]] = []
        self.failures: list[str] = []
        self.compacted_points: list[SnapshotPoint] = []
        self.is_short = False
        """True while disk space is low."""
        self.free_bytes = self.spare_disk = self.spare_memory = 1 << 30
        open_or_create(disk).close()
        reader = read_log(disk, DIRECTORY, OWNER)
        self.wal = Wal(reader, segment_size=4096)
        store = open_store(disk)
        newest = store.newest()
        self.state_machine = RecordingStateMachine()
        if newest is not None:
            self.state_machine = RecordingStateMachine(
                tuple(piece[4:] for piece in newest.pieces())
            )
        log = reader.log
        point = None if newest is None else newest.point
        align_log(self.wal, log, point)
        self.raft = PassiveCore(self, SavedLog(log.first - 1, log.term_before, log.entries, point))
        self.raft_log = state_of(self.raft).log
        self.state_machine.values += tuple(
            entry.data for entry in log.entries if entry.index > self.state_machine.applied_index
        )
        self.raft_log.commit(self.state_machine.applied_index)
        self.raft_log.applied = self.state_machine.applied_index
        # The last entry that no other member needs, or None if no member needs the log.
        self.unneeded_index: int | None = None
        self.now = 0
        self.snapshots = Snapshotter(
            store,
            newest,
            POLICY,
            log_size=0,
            worker=self,
            chunks=self,
            space=cast("Any", self),
            log_queue=cast("Any", self),
        )
        self.snapshots.attach(cast("Any", self))

    # Stand-ins for the worker and the connections to other nodes.

    def run(
        self, job: Callable[[], Any], callback: Callable[[Any, Exception | None], None]
    ) -> None:
        def deliver_result(*result: Any) -> None:
            if self.is_callback_delayed:
                self._held_callbacks.append((callback, result))
            else:
                callback(*result)

        # The event loop gets the result a moment after the job is done.
        self._worker.run(job, lambda *result: self.later(0, deliver_result, *result))

    def stop(self) -> None:
        """Do nothing, because there is no thread."""

    def send(
        self,
        to: int,
        chunk: raft.snapshot_chunk,
        callback: Callable[[raft.snapshot_progress | None], None],
    ) -> None:
        world = self.world
        world.in_flight += 1
        world.max_in_flight = max(world.max_in_flight, world.in_flight)
        data = chunk.data
        if data and world.is_damaging:
            data = bytes([data[0] ^ 1]) + data[1:]
        sent_chunk = structs.replace(chunk, data=data)

        def on_reply(progress: raft.snapshot_progress | None) -> None:
            world.in_flight -= 1
            callback(progress)

        def receive(node: SimulatedNode, reply: Callable[[raft.snapshot_progress], None]) -> None:
            node.snapshots.received.receive(sent_chunk, reply)

        world.network.ask(self, to, receive, on_reply)

    # Stand-ins for `ResourceMonitor`, `LogQueue` and `Replica`.

    def has_room(self, size: int) -> bool:
        return size <= self.free_bytes

    def compact(self, point: SnapshotPoint, callback: Callable[[Exception | None], None]) -> None:
        self.compacted_points.append(point)
        try:
            self.wal.compact(point)
        except StorageError as error:
            callback(error)
        else:
            callback(None)

    def step(self, message: raft.install_snapshot) -> None:
        self.deliver(message)

    def report_snapshot(self, node: int, *, failed: bool) -> None:
        self.reports.append((node, failed))

    def fail(self, reason: str) -> None:
        self.failures.append(reason)

    def apply(self, data: bytes) -> None:
        index = self.state_machine.applied_index + 1
        entries, log = [entry(TERM, index, data)], self.raft_log
        log.extend(entries)
        self.wal.append(log.begin_write(), raft.hard_state(TERM, 1, index))
        log.end_write(None)
        log.commit(index)
        log.applied = index
        self.state_machine.values += (data,)
        self.state_machine.size += len(data)
        self.snapshots.on_applied()

    def deliver(self, message: raft.install_snapshot) -> None:
        """Install a snapshot, as the Raft core of a follower does."""
        self.received_messages.append(message)
        point = message.snapshot
        if point.index <= self.state_machine.applied_index:
            return
        state = raft.hard_state(TERM, 1, point.index)
        self.raft_log.replace_with(point)
        self.raft_log.begin_write()
        self.wal.append((), state, restored=SnapshotPoint(point.index, point.term))
        self.raft_log.end_write(point)
        self.snapshots.load(point, self._loaded)

    def _loaded(self, state_machine: Any) -> None:
        self.state_machine = state_machine
        self.snapshots.on_applied()

    def tick(self) -> None:
        self.now += TICK_NS
        self.snapshots.tick(self.now)
        self.snapshots.on_applied()  # as `Replica` does


def announcement(sender: int, to: int, point: raft.snapshot_metadata) -> raft.install_snapshot:
    return message(raft.install_snapshot, to, sender, term=TERM, snapshot=point)
