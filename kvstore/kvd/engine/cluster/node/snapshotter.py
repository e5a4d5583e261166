"""The snapshots of one node, which replace old entries of the log.

All calls and callbacks run in the event loop's thread, and a `DiskExecutor` accesses the disk. The
time comes only from `tick`.

A snapshot is created while changes continue. To make this possible, the state is *pinned*: its
current version stays readable until it is released. In each iteration, the event loop encodes a few
pieces of it, which a thread writes to disk:

    loop's thread     pin ─ pieces ─┐       ┌─ pieces ─┐       ┌─ ... ─┐       ┌─ release, done
    worker                          └ write ┘          └ write ┘       └ write ┘

Only one batch of pieces is written at a time. This bounds memory use and gives backpressure when
the disk is slow.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from msgspec.structs import replace

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node.log_writer import LogQueue
from kvstore.kvd.engine.cluster.node.received_snapshots import ReceivedSnapshots
from kvstore.kvd.engine.cluster.node.recovery import KEPT_SIZE
from kvstore.kvd.engine.cluster.node.resource_monitor import ResourceMonitor
from kvstore.kvd.engine.cluster.node.sent_snapshots import SnapshotSender
from kvstore.kvd.engine.cluster.replica.interfaces import ChunkPort, DiskExecutor
from kvstore.kvd.engine.cluster.replica.replica import Replica
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.storage.errors import CorruptionError, DiskFullError
from kvstore.kvd.storage.snapshots import SnapshotFile, SnapshotStore, SnapshotWriter
from kvstore.kvd.storage.stored_log import SnapshotPoint

log = logging.getLogger(__name__)

DISK_FULL_RETRY_NS: Final = 10_000_000_000
"""Pause after a snapshot has failed because the disk was full."""
_DELETED_RETRY_NS: Final = 1_000_000_000
"""Pause after an unfinished snapshot was deleted. It is short, as the node may be stopping."""
_MAX_DROPPED: Final = 10_000
"""Maximum number of entries to evict from memory at a time."""
_SILENCE_TIMEOUTS: Final = 60
"""Number of election timeouts for which entries stay in memory for an unresponsive follower."""
_MAX_ROOM_FACTOR: Final = 4
"""Largest `_room_factor`. A follower that needs more cannot keep up with the cluster's writes."""


class Snapshotter:
    """The snapshots of one node. `received` takes those that other members send."""

    def __init__(
        self,
        store: SnapshotStore,
        newest: SnapshotFile | None,
        policy: SnapshotPolicy,
        *,
        log_size: int,
        worker: DiskExecutor,
        chunks: ChunkPort,
        space: ResourceMonitor,
        log_queue: LogQueue,
    ) -> None:
        """Start from the `newest` snapshot, followed on disk by `log_size` bytes of entries.

        Call `attach` next.
        """
        self._store = store
        self.newest = newest
        """The newest snapshot that is durable."""
        self._worker = worker
        self._chunks = chunks
        self._space = space
        self._log_queue = log_queue
        self._policy = policy
        self._peak_size = log_size + (0 if newest is None else newest.size)
        """The state's largest size since the newest snapshot. At first, only the files tell."""
        self._log_size_at_snapshot = -log_size
        """The log's `total_size` at the newest snapshot. Until `attach`, it counts from the end."""
        self._pinned_index = 0
        """The index of the snapshot that is being written, 0 if there is none."""
        self._room_factor = 1
        """Multiple of `_usual_room` to keep for a lagging follower. It grows when exceeded."""
        self._was_space_short = False
        self._drops_log = False
        """True if the next snapshot is made to free space, even if the shortage ends meanwhile."""
        self._pending_removals = 0
        """The number of jobs that have yet to delete the files that a snapshot replaces."""
        self._now = 0
        self._not_before = 0
        """The earliest time to retry after a failed snapshot."""
        self.is_damaged = False
        """True if damaged or missing files were found on the disk since the node started."""
        self._senders: dict[int, SnapshotSender] = {}

    def attach(self, replica: Replica) -> None:
        """Work for `replica`, which has this object as its `SnapshotPort`."""
        self._replica, self._core = replica, replica.raft
        self._log_size_at_snapshot += self._core.status().total_size
        self.received = ReceivedSnapshots(self._store, self._worker, self._space, replica)

    # ------------------------------------------------------------------ new snapshots

    def on_applied(self) -> None:
        """Start a snapshot if one is due. Called at each tick, as an idle state may shrink, too."""
        self._compact_memory()
        state_machine, newest = self._replica.state_machine, self.newest
        index, size = (newest.point.index, newest.size) if newest is not None else (0, 0)
        status = self._core.status()
        # Replace a damaged snapshot at once. A follower may also need a newer one.
        is_needed = status.wants_snapshot or (newest is None and self.is_damaged)
        log_size = status.total_size - self._log_size_at_snapshot
        state_size = state_machine.snapshot_bytes
        # The estimate may include compacted versions, which the newest snapshot has left out.
        self._peak_size = min(max(self._peak_size, state_size), size + log_size)
        is_needed = is_needed or self._policy.has_shrunk(self._peak_size, state_size)
        # On a small disk, drop the log before changes have to wait for that.
        is_short = self._space.is_short or log_size > self._space.spare_disk
        if is_needed or self._policy.is_due(
            state_machine.applied_index - index,
            log_size,
            size,
            max(self._peak_size - state_size, 0),
            # The reserve has room for one snapshot, so let the last one free its space first.
            is_space_short=is_short and not self._pending_removals,
        ):
            self._drops_log |= is_short
            self.make()

    def make(self) -> None:
        """Start a snapshot, unless one is being written or nothing has changed."""
        state_machine, newest = self._replica.state_machine, self.newest
        index = state_machine.applied_index
        if self._pinned_index or self._now < self._not_before:
            return
        if index > (0 if newest is None else newest.point.index):
            log.info("making a snapshot at entry %d", index)
            self._pinned_index = index
            log_size = self._core.status().total_size
            callback = partial(self._on_made, state_machine.snapshot_bytes, log_size)
            # The task starts itself, and calls `callback` when done.
            SnapshotWriteTask(state_machine, self._store, self._worker, callback)

    def _on_made(
        self, state_size: int, log_size: int, file: SnapshotFile | None, error: Exception | None
    ) -> None:
        self._pinned_index = 0
        if file is not None:
            log.info("made a snapshot of %d bytes at entry %d", file.size, file.point.index)
            self._replace(file, state_size, log_size)
        elif isinstance(error, DiskFullError | FileNotFoundError):  # the file may have been deleted
            log.warning("%s", error)
            is_full = isinstance(error, DiskFullError)
            self._not_before = self._now + (DISK_FULL_RETRY_NS if is_full else _DELETED_RETRY_NS)
        else:
            self._replica.fail(f"could not write a snapshot: {error}")

    def _replace(self, file: SnapshotFile, state_size: int, log_size: int) -> None:
        """Remove older snapshots, and the part of the log that a durable snapshot replaces.

        `state_size` and `log_size` are the sizes of the state and of the log at that point.
        """
        newest = self.newest
        if newest is None or newest.point.index < file.point.index:
            newest = self.newest = file
            self._drops_log |= self._policy.has_shrunk(self._peak_size, state_size)
            self._peak_size, self._log_size_at_snapshot = state_size, log_size
            self._core.offer_snapshot(file.point)
            self._compact_disk(file.point, drop_all=self._drops_log or self._space.is_short)
            self._drops_log = False
        pending = self.received.pending
        kept_points = (newest.point,) if pending is None else (newest.point, pending)

        def remove_old() -> None:
            with suppress(FileNotFoundError):  # `DeletedFileDetector` restores the directory
                self._store.remove_old(kept_points)

        self._pending_removals += 1
        self._worker.run(remove_old, lambda _, error: self._on_removed(error))

    # ------------------------------------------------------------------ the log

    def _compact_memory(self) -> None:
        """Evict the oldest entries from memory, except those that a follower still needs."""
        core, policy, status = self._core, self._policy, self._core.status()
        size = status.size_in_memory
        if size <= policy.kept_size * 9 // 8:
            return  # eviction shifts all remaining entries, so do it rarely
        last = min(status.applied, status.base + 1 + _MAX_DROPPED)
        last_unneeded = core.last_unneeded_index(
            _SILENCE_TIMEOUTS if size <= policy.waiting_size else 1
        )
        # The follower that waits for this snapshot will then need the entries after it.
        if self._pinned_index and status.wants_snapshot:
            last_unneeded = min(last_unneeded, self._pinned_index)
        if last_unneeded < last:
            # A follower that is behind must not take the memory that changes need.
            spare = max(self._space.spare_memory, policy.waiting_size)
            if size <= min(self._room_factor * self._usual_room, spare):
                last = last_unneeded
            else:
                log.warning("a follower is %d bytes behind, and needs a new snapshot", size)
                self._room_factor = min(2 * self._room_factor, _MAX_ROOM_FACTOR)
        if last > status.base:
            old = core.entries(status.base, last, max_size=size - policy.kept_size)
            core.compact(old[-1].index)

    @property
    def _usual_room(self) -> int:
        """Bytes of entries to keep in memory for a lagging but responsive follower.

        This is the size of the snapshot that the follower would need otherwise. If the cluster
        writes more than this while it sends the snapshot, the follower can never catch up.
        """
        return max(self._policy.waiting_size, 0 if self.newest is None else self.newest.size)

    def _compact_disk(self, newest: raft.snapshot_metadata, *, drop_all: bool) -> None:
        """Remove from disk the entries that the newest snapshot covers.

        Entries that are in memory also stay on disk, unless `drop_all`. So a restarted node has
        them for followers that are a little behind.
        """
        status, point = self._core.status(), SnapshotPoint(newest.index, newest.term)
        if status.base < newest.index and not drop_all:
            point = SnapshotPoint(status.base, status.base_term)
        self._pending_removals += 1
        self._log_queue.compact(point, self._on_removed)

    def _on_removed(self, error: Exception | None) -> None:
        self._pending_removals -= 1
        if error is not None:
            self._replica.fail(str(error))

    # ------------------------------------------------------------------ transfers

    def send(self, message: raft.install_snapshot) -> None:
        """Send the message with the content of the newest snapshot.

        The result is reported to the replica later, never within this call.
        """
        to, newest = message.to, self.newest
        if to in self._senders:
            self._senders.pop(to).stop()
        if newest is not None:
            try:
                file = newest.open()
            except OSError as error:
                self._on_unreadable(newest, error)
            else:
                log.info("sending node %d a snapshot of %d bytes", to, newest.size)
                self._senders[to] = SnapshotSender(
                    replace(message, snapshot=newest.point),
                    file,
                    newest.size,
                    self._policy.chunk_size,
                    self._worker,
                    self._chunks,
                    partial(self._on_sent, to, newest),
                )
                return
        self._worker.call_soon(partial(self._replica.report_snapshot, to, failed=True))

    def _on_sent(
        self, to: int, file: SnapshotFile, has_snapshot: bool, error: Exception | None
    ) -> None:
        del self._senders[to]
        if error is not None:
            self._on_unreadable(file, error)
        log.info("node %d %s the snapshot", to, "has" if has_snapshot else "did not accept")
        self._replica.report_snapshot(to, failed=not has_snapshot)

    def _on_unreadable(self, file: SnapshotFile, error: Exception) -> None:
        """Drop a snapshot that cannot be read. The next call to `on_applied` starts a new one."""
        reason = error.problem if isinstance(error, CorruptionError) else error
        log.error("%s: %s; this node makes a new snapshot; check the disk", file.path, reason)
        self.is_damaged = True
        if file is self.newest:
            self.forget_newest()

    def forget_newest(self) -> None:
        """Forget the newest snapshot, so that a new one is created soon."""
        self.newest = None
        self._core.offer_snapshot(None)

    def load(self, point: raft.snapshot_metadata, callback: Callable[[StateMachine], None]) -> None:
        """Install the received snapshot for `point`. `callback` gets its state later.

        Raises `InvariantError` if there is none.
        """
        file, state_machine = self.received.take(point)

        def install() -> None:
            self._replace(file, state_machine.snapshot_bytes, self._core.status().total_size)
            callback(state_machine)

        self._worker.call_soon(install)

    # ------------------------------------------------------------------ time

    def tick(self, now: int) -> None:
        """Advance time, and retry failed operations. `now` is in nanoseconds of the boot clock."""
        self._now = now
        for sender in tuple(self._senders.values()):
            sender.tick(now)
        self.received.tick(now)
        is_short = self._space.is_short
        if is_short and not self._was_space_short and self.newest is not None:
            # First drop the entries that are kept for followers, since this needs no new snapshot.
            self._compact_disk(self.newest.point, drop_all=True)
        self._was_space_short = is_short

    def stop(self) -> None:
        """Stop all transfers."""
        for sender in self._senders.values():
            sender.stop()
        self._senders.clear()


@dataclass(frozen=True, slots=True)
class SnapshotPolicy:
    """Limits on the log's growth since the newest snapshot. Sizes are in bytes.

    A snapshot is due when the log after the last snapshot has become as large as that snapshot.
    More snapshots would slow down changes while they are written. Fewer would make a restart take
    longer, because it loads the newest snapshot, and then applies the log after it. A snapshot is
    also due when the state has shrunk, because the files still hold what was removed.
    """

    min_log_size: int
    """Smallest size of the log at which a snapshot may be due."""
    short_log_size: int = 16 << 20
    """The least that an early snapshot must free. Dropping less would not free a segment."""
    max_log_entries: int = 1_000_000
    """Number of entries at which a snapshot is due, whatever their size."""
    kept_size: int = KEPT_SIZE
    """Size of the newest entries that always stay in memory."""
    chunk_size: int = 192 << 10
    """Size of the chunks that followers receive. With 1 MB, the leader uses more CPU time."""

    def is_due(
        self,
        entries: int,
        log_size: int,
        snapshot_size: int,
        saved_bytes: int,
        *,
        is_space_short: bool,
    ) -> bool:
        """Return True if a snapshot is due.

        `entries` is the number of log entries since the last snapshot, and `log_size` their size.
        The state is `saved_bytes` below its peak since that snapshot. If `is_space_short`, a
        snapshot is already due if it frees more than `short_log_size`, and more than an eighth of
        the last one's size.
        """
        if is_space_short and log_size + saved_bytes > max(snapshot_size // 8, self.short_log_size):
            return True
        return entries >= self.max_log_entries or log_size >= max(self.min_log_size, snapshot_size)

    def has_shrunk(self, peak_size: int, state_size: int) -> bool:
        """Return True if the state has lost more than half of its size, and enough to matter."""
        return peak_size - state_size > max(state_size, self.short_log_size)

    @property
    def waiting_size(self) -> int:
        """Bytes of entries to keep in memory for a follower that is disconnected or slow."""
        return 4 * self.kept_size


PIECES_PER_ITERATION: Final = 2
"""Pieces to encode per loop iteration. Each blocks the event loop for up to a millisecond."""

BATCH_SIZE: Final = 1 << 20
"""Number of bytes that are passed to the worker at once, unless the snapshot has to catch up."""

MAX_BATCH_SIZE: Final = 4 << 20

_PACE: Final = 2
"""Bytes of the snapshot to encode for each byte that changes write meanwhile.

No old version is removed while a snapshot is written. At a fixed rate, enough writers would fill
the memory before it ends. At this pace, they add at most half of its size.
"""


class SnapshotWriteTask:
    """Writes one snapshot. `callback` is called once, with the file or an error.

    After an error, the incomplete file is removed. Unless the error is `DiskFullError`, the node
    must stop.
    """

    def __init__(
        self,
        state_machine: StateMachine,
        store: SnapshotStore,
        worker: DiskExecutor,
        callback: Callable[[SnapshotFile | None, Exception | None], None],
    ) -> None:
        """Pin the state, and start in the next iteration of the event loop."""
        self._state_machine = state_machine
        self._pin = state_machine.pin()
        self._written_bytes = state_machine.written_bytes
        """The state machine's `written_bytes` that the pieces so far keep pace with."""
        self._store = store
        self._worker = worker
        self._callback = callback
        self._pieces = self._pin.pieces()
        self._batch: list[bytes] = []
        self._writer: SnapshotWriter | None = None
        worker.call_soon(self._gather)

    def _gather(self) -> None:
        """Encode a few pieces. Write them if they fill a batch, otherwise continue later."""
        size = sum(map(len, self._batch))
        is_last = False
        for count, piece in enumerate(self._pieces, 1):
            if piece:
                self._batch.append(piece)
                size += len(piece)
                self._written_bytes += len(piece) // _PACE
            is_behind = self._written_bytes < self._state_machine.written_bytes
            if count >= PIECES_PER_ITERATION and not (is_behind and size < MAX_BATCH_SIZE):
                break
        else:
            is_last = True
        if is_last or size >= BATCH_SIZE:
            batch, self._batch = self._batch, []
            self._worker.run(lambda: self._write(batch, is_last=is_last), self._on_written)
        else:
            self._worker.call_soon(self._gather)

    def _write(self, batch: Sequence[bytes], *, is_last: bool) -> SnapshotFile | None:
        """Write a batch in the worker's thread. Return the file after the last batch."""
        point = self._pin.point
        writer = self._writer = self._writer or self._store.create(point)
        try:
            for piece in batch:
                writer.write(piece)
            if not is_last:
                return None
            writer.finish()
        except BaseException:
            writer.abort()
            raise
        return self._store.get(point)

    def _on_written(self, file: SnapshotFile | None, error: Exception | None) -> None:
        if file is None and error is None:
            self._gather()
        else:
            self._pin.release()
            self._callback(file, error)
