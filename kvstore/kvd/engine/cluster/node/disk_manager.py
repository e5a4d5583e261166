"""Limits on a node's use of disk and memory: snapshots, and free space."""

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.cluster.node.log_writer import LogQueue
from kvstore.kvd.engine.cluster.node.recovery import KEPT_SIZE, Recovered
from kvstore.kvd.engine.cluster.node.resource_monitor import ResourceMonitor
from kvstore.kvd.engine.cluster.node.snapshotter import SnapshotPolicy, Snapshotter
from kvstore.kvd.engine.cluster.replica.interfaces import ChunkPort, DiskExecutor
from kvstore.kvd.engine.cluster.replica.replica import Replica
from kvstore.kvd.engine.errors import NodeError, no_space_error
from kvstore.kvd.engine.memory import Memory, Share, available_memory
from kvstore.kvd.storage.directory import write_last_led_term
from kvstore.kvd.storage.vfs import Vfs

log = logging.getLogger(__name__)

_CHECK_INTERVAL_NS: Final = 250_000_000
"""Time between checks of the free disk space and memory."""
_COLLECT_STEPS: Final = 500
"""Compacted versions to remove per event loop iteration while space is low."""


class DiskManager:
    """The snapshots and the disk space of one node. Implements `DiskSpaceCheck`."""

    def __init__(
        self,
        config: NodeConfig,
        vfs: Vfs,
        recovered: Recovered,
        worker: DiskExecutor,
        writer: LogQueue,
        chunks: ChunkPort,
        *,
        policy: SnapshotPolicy | None = None,
        available_memory: Callable[[], Memory] = available_memory,
    ) -> None:
        """Call `attach` next. By default, `policy` comes from the configuration."""
        self._worker = worker
        self._writer = writer
        wal = recovered.wal  # holding `recovered` would keep the first state machine in memory
        self.space = ResourceMonitor(
            config.node_id,
            config.segment_size,
            free_bytes=lambda: vfs.free_bytes(config.data_dir),
            ready_bytes=lambda: wal.ready_bytes,
            available_memory=available_memory,
            free_files=lambda: vfs.free_files(config.data_dir),
            keeps_all_history=not (
                config.kept_revisions or config.kept_bytes or config.kept_seconds
            ),
        )
        self._checked_at = 0
        self._is_reclaiming = self._is_stopped = False
        self._led_term = recovered.led_term
        self._write_led_term = partial(write_last_led_term, vfs, config.data_dir)
        self.snapshots = Snapshotter(
            recovered.snapshots,
            recovered.newest,
            policy
            or SnapshotPolicy(
                min_log_size=config.min_log_size,
                short_log_size=config.segment_size,
                kept_size=Share.LOG.size(min(KEPT_SIZE, config.min_log_size // 2)),
            ),
            log_size=recovered.log_size,
            worker=worker,
            chunks=chunks,
            space=self.space,
            log_queue=writer,
        )

    def attach(self, replica: Replica) -> None:
        """Work for `replica`, which was created with this object and its `snapshots`."""
        self._replica = replica
        self.snapshots.attach(replica)
        self._check_space()

    def tick(self, now: int) -> None:
        """Continue snapshots and check the disk. `now` is in nanoseconds of the boot clock."""
        self.snapshots.tick(now)
        self.record_leadership()
        if now - self._checked_at >= _CHECK_INTERVAL_NS:
            self._checked_at = now
            self._check_space()
        if self.space.is_short and not self._is_reclaiming:
            self._reclaim()

    def record_leadership(self) -> None:
        """Record a term that this node leads, so that it can campaign at once after a restart."""
        core = self._replica.raft
        if core.is_leader and core.term != self._led_term:
            self._led_term = core.term
            self._worker.run(partial(self._write_led_term, core.term), _log_failure)

    def _reclaim(self) -> None:
        """Remove some compacted versions in each loop iteration, to free space quickly."""
        has_more = self._replica.state_machine.collect(_COLLECT_STEPS)
        self._is_reclaiming = has_more and self.space.is_short and not self._is_stopped
        if self._is_reclaiming:
            self._worker.call_soon(self._reclaim)

    def _check_space(self) -> None:
        """Check how much disk space would be left after the next snapshot.

        The snapshot will include the log entries that are not applied yet.
        """
        replica, state_machine = self._replica, self._replica.state_machine
        unapplied = replica.raft.durable_size_after(state_machine.applied_index)
        unwritten = replica.proposals.pending_bytes + self._writer.pending_bytes
        try:
            self.space.check(state_machine.snapshot_bytes + unapplied, unwritten)
        except OSError as error:
            log.warning("cannot determine the free disk space and memory: %s", error)

    def stop(self) -> None:
        """Stop all snapshots. Blocks until the worker finishes its current job."""
        self._is_stopped = True
        self.snapshots.stop()
        self._worker.stop()
        self.snapshots.received.close()

    def no_space(self) -> str:
        """Return a message if disk space or memory is low, otherwise ""."""
        return self.space.alarm_message() or self._writer.disk_full_reason or ""

    # ------------------------------------------------------------------ `DiskSpaceCheck`

    def check_command(self, command: commands.command, size: int) -> NodeError | None:
        """Return the reason to reject a client's command of `size` bytes, or None to accept it."""
        if self._writer.disk_full_reason is not None:
            return no_space_error(self._writer.disk_full_reason)
        if self.space.try_accept(size):
            return None
        if self.space.is_stale:
            self._check_space()
        return self.space.check_command(command, size)

    def accepts(self, message: raft.append) -> bool:
        """Return True if a leader's entries fit on the disk."""
        # Do not check the disk again. The check would reset the number of accepted bytes, but miss
        # the entries that the Raft core received in this loop iteration.
        return self._writer.disk_full_reason is None and self.space.accepts(message)


def _log_failure(_: None, error: Exception | None) -> None:
    if error is not None:
        log.info("could not record the term that this node leads: %s", error)


_BATCH_DELAY: Final = 0.005
"""Seconds to defer work that no caller is waiting for, so that it can be batched."""


class DiskWorker:
    """The thread that reads and writes snapshots, one job at a time.

    It is also the replica's `Scheduler`. Call it in the event loop's thread.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        """Prepare the thread, which starts with the first job."""
        self.call_soon: Callable[[Callable[[], None]], object] = loop.call_soon
        """Calls a function in the next iteration of the event loop."""
        self.call_after_batch_delay: Callable[[Callable[[], None]], object] = partial(
            loop.call_later, _BATCH_DELAY
        )
        """Calls a function after `_BATCH_DELAY`, so that the loop processes pending I/O first."""
        self._loop = loop
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="snapshots")
        self._is_stopped = False

    def run[Result](
        self,
        job: Callable[[], Result],
        callback: Callable[[Result | None, Exception | None], None],
    ) -> None:
        """Run `job` in the worker's thread, then `callback` in the loop's. Ignored after `stop`."""
        if not self._is_stopped:
            self._executor.submit(self._run_job, job, callback)

    def stop(self) -> None:
        """Wait for the current job, and drop the others. Blocks; may be called in any thread."""
        self._is_stopped = True
        self._executor.shutdown(cancel_futures=True)

    def _run_job[Result](
        self,
        job: Callable[[], Result],
        callback: Callable[[Result | None, Exception | None], None],
    ) -> None:
        result: Result | None = None
        error: Exception | None = None
        try:
            result = job()
        except Exception as cause:  # noqa: BLE001 (passed to the callback)
            error = cause
        self._loop.call_soon_threadsafe(callback, result, error)
