"""Detection and replacement of files that are deleted while the node is running.

A running node never reads its files, so it does not need them. But it could not restart without
them, and other members rely on the entries and votes that it has acknowledged. So the node checks
its files regularly, and before it stops. If files were deleted or replaced:

    suspend the log ─► write a snapshot ─► write the log after it, with term and vote ─► resume

Meanwhile, the node acknowledges no entry and does not vote. All entries that it acknowledged before
are in the snapshot or in memory, since only applied entries are dropped from memory.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from kvstore.kvd._generated import raft
from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.cluster.node.log_writer import LogQueue
from kvstore.kvd.engine.cluster.node.recovery import Recovered, rewrite_log
from kvstore.kvd.engine.cluster.node.snapshotter import Snapshotter
from kvstore.kvd.engine.cluster.replica.interfaces import DiskExecutor
from kvstore.kvd.engine.cluster.replica.replica import Replica
from kvstore.kvd.storage.directory import (
    DirectoryLock,
    read_identity,
    read_shared_memory_id,
    was_started,
    write_identity,
    write_shared_memory_id,
)
from kvstore.kvd.storage.errors import CorruptionError, DirectoryLockedError, StorageError
from kvstore.kvd.storage.layout import IDENTITY, LOCK
from kvstore.kvd.storage.snapshots import SnapshotFile
from kvstore.kvd.storage.stored_log import SnapshotPoint
from kvstore.kvd.storage.vfs import Vfs

log = logging.getLogger(__name__)

CHECK_INTERVAL_NS: Final = 10_000_000_000
"""Time between checks. A file counts as deleted only if it is missing in two consecutive checks,
because the node itself replaces some files."""


class DeletedFileDetector:
    """Checks one node's data directory, and replaces deleted files."""

    def __init__(
        self,
        config: NodeConfig,
        vfs: Vfs,
        lock: DirectoryLock,
        recovered: Recovered,
        worker: DiskExecutor,
        queue: LogQueue,
        snapshots: Snapshotter,
        replica: Replica,
    ) -> None:
        """Record the identity of the directory's owner."""
        self._config = config
        self._directory = directory = config.data_dir
        self._vfs = vfs
        self._lock = lock
        self._wal = recovered.wal
        self._cluster_id = recovered.cluster_id
        self._store = recovered.snapshots
        self._worker = worker
        self._queue = queue
        self._snapshots = snapshots
        self._replica = replica
        self._identity = read_identity(vfs, directory) if was_started(vfs, directory) else None
        self._shared_memory = read_shared_memory_id(vfs, directory)
        self._checked_at = 0
        self._is_busy = False
        """True during a check, and until the missing files are rewritten."""
        self._is_stopping = False
        self.last_error: Exception | None = None
        """Why the last check after `finish` failed, if it did."""
        self.is_finished = False
        """True if a check after `finish` found all files, or could not look for them."""
        self._missing_files: set[Path] = set()
        """The files missing in the last check. One that is missing again was deleted."""
        self._first_index = 0
        self._written_entries: Sequence[raft.entry] = ()
        """The written entries that were still in memory when files were found to be missing.

        They begin at `_first_index`. The new log needs a snapshot with all earlier entries.
        """

    def tick(self, now: int) -> None:
        """Start or continue a check. `now` is in nanoseconds of the boot clock."""
        if self._queue.is_ready_for_rewrite:
            self._rewrite_log()
        elif not self._is_busy and (
            self._is_stopping or now - self._checked_at >= CHECK_INTERVAL_NS
        ):
            self._checked_at, self._is_busy = now, True
            newest = self._snapshots.newest
            self._worker.run(
                partial(self._check_files, newest),
                partial(self._on_last_checked, newest) if self._is_stopping else self._on_checked,
            )

    def finish(self, now: int) -> None:
        """Check now and at each tick, because the node is about to stop. See `is_finished`."""
        self._is_stopping = True
        self.tick(now)

    # ------------------------------------------------------------------ detection

    def _check_files(self, newest: SnapshotFile | None) -> set[Path]:
        """Return the missing log and snapshot files. Recreate any other missing file.

        Raises `DirectoryLockedError` if another process has used the directory, and `OSError`.
        """
        vfs, directory, identity = self._vfs, self._directory, self._identity
        vfs.make_directory(directory)
        if self._lock.relock():  # its file was missing
            self._report(LOCK)
        if identity is not None:
            stored_identity = None
            with suppress(CorruptionError, FileNotFoundError):
                stored_identity = read_identity(vfs, directory)
            if stored_identity is not None and (
                stored_identity.directory_id != identity.directory_id
                or stored_identity.incarnation > identity.incarnation
            ):
                # Another process has started a node here. It may have exited, so its PID is
                # unknown.
                raise DirectoryLockedError(directory, None)
            if stored_identity != identity:
                write_identity(vfs, directory, identity)
                self._report(IDENTITY)
        if read_shared_memory_id(vfs, directory) != self._shared_memory:
            write_shared_memory_id(vfs, directory, self._shared_memory)
        missing_files = self._wal.missing_files()
        if newest is not None and not self._is_intact(newest):
            missing_files.add(newest.path)
        return missing_files

    def _is_intact(self, snapshot: SnapshotFile) -> bool:
        try:
            return self._store.get(snapshot.point).size == snapshot.size
        except StorageError, FileNotFoundError:
            return False

    def _report(self, names: str) -> None:
        self._snapshots.is_damaged = True
        log.error("%s: files were deleted or replaced: %s", self._directory, names)

    def _on_last_checked(
        self, newest: SnapshotFile | None, missing_files: set[Path] | None, error: Exception | None
    ) -> None:
        # Another check is needed if a snapshot was completed during this one, or if a deletion
        # interrupted it.
        self.is_finished = (
            not missing_files
            and newest is self._snapshots.newest
            and not isinstance(error, FileNotFoundError)
        )
        self.last_error = error
        self._on_checked(missing_files, error)

    def _on_checked(self, missing_files: set[Path] | None, error: Exception | None) -> None:
        self._is_busy = False
        if isinstance(error, DirectoryLockedError):
            self._replica.fail(str(error))
        elif missing_files is None:
            log.warning("%s: cannot check the files: %s", self._directory, error)
        elif not self._replica.raft.status().is_installing_snapshot:  # which replaces the log
            confirmed, self._missing_files = missing_files & self._missing_files, missing_files
            if confirmed:
                self._report(", ".join(sorted(path.name for path in confirmed)))
                self._suspend_log()

    # ------------------------------------------------------------------ replacement

    def _suspend_log(self) -> None:
        log.warning(
            "%s: rewriting the data; do not stop the node until this is done", self._directory
        )
        self._is_busy = True
        status = self._replica.raft.status()
        # `suspend` returns the first entry that is not written yet. If there is none, the queue has
        # written everything it was given, up to `handed_out`. `durable` can be too low if a new
        # leader replaces entries while they are being written.
        end = self._queue.suspend() or status.handed_out + 1
        self._first_index = status.base + 1
        self._written_entries = self._replica.raft.entries(status.base, end - 1)
        self._snapshots.forget_newest()

    def _rewrite_log(self) -> None:
        """Rewrite the log as soon as a snapshot covers all entries that are no longer in memory."""
        point, newest = SnapshotPoint(0, 0), self._snapshots.newest
        if newest is not None:
            point = SnapshotPoint(newest.point.index, newest.point.term)
        if point.index + 1 < self._first_index:
            self._snapshots.make()
            return  # `tick` tries again
        entries = [entry for entry in self._written_entries if entry.index > point.index]
        args = self._config, self._vfs, self._wal, self._cluster_id, point, entries
        self._queue.rewrite(partial(rewrite_log, *args), self._on_rewritten)

    def _on_rewritten(self, error: Exception | None) -> None:
        if error is not None:
            self._replica.fail(f"cannot rewrite the data: {error}")
            return
        self._written_entries, self._missing_files, self._is_busy = (), set(), False
        log.warning("%s: all data is on the disk again", self._directory)
