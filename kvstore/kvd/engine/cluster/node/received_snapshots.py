"""Snapshots received from other members and held until the Raft core installs them.

Chunks are accepted only in order. The reply to any other chunk contains the offset at which to
continue, so a transfer survives a lost connection. An offset of `total` means that this node has
the whole snapshot, and `total + 1` that it rejects the snapshot.

One snapshot is received at a time. While one thread writes it to disk, another one checks and loads
it. When the file is complete and durable, it gets its final name, and the Raft core is notified.

A snapshot's `point` is its position in the log: the index and term of its last entry, and the
members at that entry.
"""

import logging
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Final, NamedTuple

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node.resource_monitor import ResourceMonitor
from kvstore.kvd.engine.cluster.replica.interfaces import DiskExecutor
from kvstore.kvd.engine.cluster.replica.replica import Replica
from kvstore.kvd.mvcc.snapshot_reader import SnapshotReader
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.raft.errors import InvariantError
from kvstore.kvd.storage.errors import CorruptionError, StorageError
from kvstore.kvd.storage.snapshots import ReceivedSnapshotFile, SnapshotFile, SnapshotStore

log = logging.getLogger(__name__)

MAX_PENDING: Final = 128
"""Maximum number of chunks awaiting a reply. The sender must resend any beyond that."""

_MAX_UNCHECKED: Final = 32
"""Maximum number of chunks written but not yet verified and loaded."""

IDLE_TIMEOUT_NS: Final = 60_000_000_000
"""Time without a chunk after which a transfer is aborted."""

_MAX_TOTAL: Final = (1 << 63) - 1
"""Maximum snapshot size in bytes. Only a faulty sender announces a larger one."""


class ReceivedSnapshots:
    """The snapshot that is ready to be installed, and the one that is being received.

    Times are in nanoseconds of the boot clock.
    """

    def __init__(
        self, store: SnapshotStore, worker: DiskExecutor, space: ResourceMonitor, replica: Replica
    ) -> None:
        self._store = store
        self._worker = worker
        self._space = space
        self._replica = replica
        self._state_machine_type = type(replica.state_machine)
        self._loaded: tuple[SnapshotFile, StateMachine] | None = None
        self._transfer: _Transfer | None = None
        self._now = 0

    def receive(
        self, chunk: raft.snapshot_chunk, callback: Callable[[raft.snapshot_progress], None]
    ) -> None:
        """Process a chunk from an authenticated member. `callback` gets the reply, maybe later."""

        def reply(offset: int) -> None:
            callback(raft.snapshot_progress(chunk.snapshot_id, offset))

        announced, point = chunk.announced, chunk.announced.snapshot
        pending = self.pending
        if pending is not None and point == pending:
            # The snapshot is complete, but its first sender lost leadership before this node
            # installed it. The new leader sends the same one, so install it now.
            self._replica.step(announced)
            reply(chunk.total)
            return
        if pending is not None:
            if pending.index <= self._replica.raft.commit_index:
                reply(0)  # it is being installed, so the sender has to try again later
                return
            # The Raft core has ignored the pending snapshot, because its sender was no longer the
            # leader. Drop it, since a new leader may never send the same one.
            self._loaded = None
        if chunk.total > _MAX_TOTAL:
            reply(chunk.total)  # the sender is faulty, and `total` + 1 may not fit into 64 bits
            return
        if point.index <= self._replica.state_machine.applied_index:
            # This node already has the content. Reply as if it had just arrived, or a leader that
            # does not know this node's progress would send it again and again.
            reply(chunk.total)
            return
        key = _TransferId(chunk.from_, chunk.snapshot_id, (point.index, point.term), chunk.total)
        transfer = self._transfer
        if transfer is None or transfer.key != key:
            transfer = self._start_transfer(key, announced, reply)
            if transfer is None:
                return
        transfer.last_active = self._now
        self._accept_chunk(transfer, chunk, reply)

    @property
    def pending(self) -> raft.snapshot_metadata | None:
        """The point of the snapshot that is ready to be installed, or None."""
        return None if self._loaded is None else self._loaded[0].point

    def take(self, point: raft.snapshot_metadata) -> tuple[SnapshotFile, StateMachine]:
        """Return the received snapshot for `point`, and its state. Raises `InvariantError`."""
        pending, loaded, self._loaded = self.pending, self._loaded, None
        if loaded is None or pending != point:
            raise InvariantError(f"no snapshot was received for entry {point.index}")
        return loaded

    def tick(self, now: int) -> None:
        """Abort a stalled transfer, and drop a snapshot that is no longer needed."""
        self._now = now
        pending = self.pending
        if pending is not None and pending.index <= self._replica.state_machine.applied_index:
            self._loaded = None
        transfer = self._transfer
        if (
            transfer is not None
            and not transfer.is_finishing
            and now > transfer.last_active + IDLE_TIMEOUT_NS
        ):
            self._abort(transfer)

    def close(self) -> None:
        """Delete an unfinished snapshot. Call this after the worker has stopped. Blocks."""
        transfer, self._transfer = self._transfer, None
        if transfer is not None:
            with suppress(OSError):  # the file is deleted at the next startup
                transfer.abort()

    def _start_transfer(
        self, key: _TransferId, announced: raft.install_snapshot, reply: Callable[[int], None]
    ) -> _Transfer | None:
        """Start receiving a new snapshot, unless the transfer in progress takes priority."""
        previous = self._transfer
        if previous is not None and previous.is_finishing:
            reply(0)  # the sender has to try again later
            return None
        if previous is not None and announced.term < previous.announced.term:
            reply(key.total + 1)  # a newer leader is sending the previous one
            return None
        if previous is not None:
            self._abort(previous)
        if not self._space.has_room(key.total):
            log.warning("no space for a snapshot of %d bytes from node %d", key.total, key.sender)
            reply(key.total + 1)
            return None
        reader = self._state_machine_type.reader()
        transfer = self._transfer = _Transfer(key, announced, self._now, reader)
        self._worker.run(
            lambda: transfer.open(self._store),
            lambda _, error: None if error is None else self._on_failed(transfer, error),
        )
        return transfer

    def _accept_chunk(
        self, transfer: _Transfer, chunk: raft.snapshot_chunk, reply: Callable[[int], None]
    ) -> None:
        end = chunk.offset + len(chunk.data)
        if transfer.is_finishing and len(transfer.pending_replies) < MAX_PENDING:
            transfer.pending_replies.append(reply)
        elif (
            chunk.offset != transfer.accepted
            or not chunk.data
            or end > chunk.total
            or len(transfer.pending_replies) >= MAX_PENDING
        ):
            # Never return `total`, which would mean that the snapshot was accepted.
            reply(min(transfer.accepted, chunk.total - 1) if chunk.total else 0)
        else:
            transfer.accepted = end
            transfer.pending_replies.append(reply)
            transfer.is_finishing = end == chunk.total
            offset, data = chunk.offset, chunk.data
            self._worker.run(
                lambda: transfer.write(offset, data),
                lambda _, error: self._on_written(transfer, end, error),
            )

    def _on_written(self, transfer: _Transfer, end: int, error: Exception | None) -> None:
        if self._transfer is not transfer:
            return
        if error is not None:
            self._on_failed(transfer, error)
        elif end < transfer.key.total:
            transfer.pending_replies.pop(0)(end)
        else:
            self._worker.run(
                lambda: self._finish(transfer),
                lambda loaded, error: self._on_finished(transfer, loaded, error),
            )

    def _finish(self, transfer: _Transfer) -> tuple[SnapshotFile, StateMachine]:
        file = transfer.file()
        transfer.finish_loading()
        state_machine = self._state_machine_type.read(transfer.reader)
        file.finish()
        return self._store.get(file.point), state_machine

    def _on_finished(
        self,
        transfer: _Transfer,
        loaded: tuple[SnapshotFile, StateMachine] | None,
        error: Exception | None,
    ) -> None:
        if self._transfer is not transfer:
            return
        if error is not None:
            self._on_failed(transfer, error)
        else:
            log.info("received a snapshot of %d bytes", transfer.key.total)
            self._transfer, self._loaded = None, loaded
            self._replica.step(transfer.announced)
            for reply in transfer.pending_replies:
                reply(transfer.key.total)

    def _on_failed(self, transfer: _Transfer, error: Exception) -> None:
        """Abort the transfer. Stop the node only if its disk is failing."""
        sender = transfer.key.sender
        if isinstance(error, CorruptionError):
            log.error(
                "node %d sent a damaged snapshot: %s; check the disk of node %d",
                sender,
                error.problem,
                sender,
            )
        else:
            log.error("cannot use the snapshot from node %d: %s", sender, error)
        if self._transfer is transfer:
            self._abort(transfer)
        # A deleted file is no sign of a failing disk: the leader sends the snapshot again.
        if isinstance(error, OSError) and not isinstance(error, FileNotFoundError):
            self._replica.fail(f"could not receive a snapshot: {error}")

    def _abort(self, transfer: _Transfer) -> None:
        self._transfer = None
        self._worker.run(transfer.abort, lambda *_: None)
        replies, transfer.pending_replies = transfer.pending_replies, []
        for reply in replies:
            reply(transfer.key.total + 1)


class _TransferId(NamedTuple):
    """The fields that identify a snapshot transfer. They are the same in all its chunks."""

    sender: int
    snapshot_id: int
    index_and_term: tuple[int, int]
    total: int


class _Transfer:
    """A snapshot that is being received."""

    def __init__(
        self, key: _TransferId, announced: raft.install_snapshot, now: int, reader: SnapshotReader
    ) -> None:
        self.key = key
        self.reader = reader
        self.announced = announced
        self.last_active = now
        self.accepted = 0
        """The number of bytes accepted so far. Some of them may not be written yet."""
        self.pending_replies: list[Callable[[int], None]] = []
        self.is_finishing = False
        """True once the last chunk was accepted."""
        self._file: ReceivedSnapshotFile | None = None
        self._loader = ThreadPoolExecutor(1, thread_name_prefix="snapshot-loader")
        self._checks: deque[Future[None]] = deque()
        """The chunks that the loader has not checked yet. Their errors are raised in order."""

    # The following methods run in the worker's thread, one at a time.

    def open(self, store: SnapshotStore) -> None:
        # The file passes each piece to the reader once `check` has found it intact.
        self._file = store.receive(self.announced.snapshot, self.key.total, self.reader.feed)

    def file(self) -> ReceivedSnapshotFile:
        if self._file is None:  # not an OSError, which would stop the node
            raise StorageError("the transfer of the snapshot was aborted")
        return self._file

    def write(self, offset: int, data: bytes) -> None:
        file = self.file()
        file.write(offset, data)
        self._checks.append(self._loader.submit(file.check, data))
        if len(self._checks) > _MAX_UNCHECKED:
            self._checks.popleft().result()

    def finish_loading(self) -> None:
        for check in self._checks:
            check.result()
        self._loader.shutdown()

    def abort(self) -> None:
        self._loader.shutdown(cancel_futures=True)
        if self._file is not None:
            self._file.abort()
            self._file = None
