"""The parts of a running node: its replica, with a disk, threads and timers."""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from kvstore._generated import kv, raft
from kvstore.engine.cluster.node.deleted_files import DeletedFileDetector
from kvstore.engine.cluster.node.disk_manager import DiskManager, DiskWorker
from kvstore.engine.cluster.node.log_writer import LogWriter
from kvstore.engine.cluster.node.range_scheduler import RangeScheduler
from kvstore.engine.cluster.node.recovery import log_directory
from kvstore.engine.cluster.replica.compaction import Retention
from kvstore.engine.cluster.replica.interfaces import (
    NodeUnavailableError,
    NoOtherMembers,
    ReplicaInterfaces,
)
from kvstore.engine.cluster.replica.maintenance import Maintenance, MaintenanceOptions
from kvstore.engine.cluster.replica.options import ReplicaOptions
from kvstore.engine.cluster.replica.replica import Replica
from kvstore.raft.state import Role

if TYPE_CHECKING:
    from pathlib import Path

    from kvstore.config import NodeConfig
    from kvstore.engine.cluster.node.recovery import Recovered
    from kvstore.engine.cluster.replica.interfaces import (
        Cache,
        ChunkPort,
        NetworkPort,
        OtherMembers,
    )
    from kvstore.engine.cluster.replica.options import SoftwareRelease
    from kvstore.storage.directory import DirectoryLock
    from kvstore.storage.vfs import Vfs

log = logging.getLogger(__name__)

SWEEP_INTERVAL: Final = 0.02
"""Seconds between sweeps, which reject pending calls that have expired or whose client is gone."""

STOP_TIMEOUT: Final = 5.0
"""Seconds to wait for pending changes at shutdown."""

SAVE_TIMEOUT: Final = 12.0
"""Seconds to wait at shutdown until deleted files are written again."""


_ROLES: Final = {
    Role.FOLLOWER: kv.KV_FOLLOWER,
    Role.PRE_CANDIDATE: kv.KV_CANDIDATE,
    Role.CANDIDATE: kv.KV_CANDIDATE,
    Role.LEADER: kv.KV_LEADER,
}


class LocalStatus(NamedTuple):
    """The status of a node. Sizes are in bytes, and `uptime` is in seconds.

    `role` is a constant from kv.x, such as KV_LEADER.
    """

    role: int
    term: int
    first_index: int
    last_index: int
    commit_index: int
    keys: int
    leases: int
    data_bytes: int
    log_bytes: int
    uptime: float
    pending_proposals: int


class RunningNode:
    """A replica with the parts that drive it, from `start` to `stop`, in one event loop.

    Deadlines are on the loop's clock.
    """

    def __init__(
        self,
        config: NodeConfig,
        vfs: Vfs,
        lock: DirectoryLock,
        recovered: Recovered,
        release: SoftwareRelease,
        directory_id: bytes,
        cache: Cache | None,
        network: NetworkPort | None,
        chunks: ChunkPort | None,
        others: OtherMembers | None,
    ) -> None:
        """Resume from the recovered data.

        `cache` is None if the node shares no memory. `network`, `chunks` and `others` are None if
        it is the cluster's only member.
        """
        self.loop = loop = asyncio.get_running_loop()
        self.clock = BootClock()
        self.failure: asyncio.Future[str] = loop.create_future()
        """The reason why the node cannot continue."""
        self._ready: asyncio.Future[None] = loop.create_future()
        """Done when the committed entries are applied, or the node has failed."""
        self._config = config
        worker = DiskWorker(loop)
        self.writer = LogWriter(recovered.wal, loop, config.quick_sync)
        self.disk_manager = DiskManager(
            config,
            vfs,
            recovered,
            worker,
            self.writer,
            chunks or NoPeers(),
            lambda: self.replica,
        )
        max_entry_bytes = recovered.wal.max_entry_data
        self.replica = Replica(
            ReplicaOptions(
                node=config.node_id,
                directory_id=directory_id,
                tick_ns=int(config.tick * 1e9),
                max_batch_bytes=min(max_entry_bytes, config.max_batch_bytes),
                max_entry_bytes=min(max_entry_bytes, raft.ENTRY_DATA_MAX),
                apply_slice_ns=int(config.apply_slice * 1e9),
            ),
            ReplicaInterfaces(
                clock=self.clock,
                unix_ns=time.time_ns,
                scheduler=worker,
                log=self.writer,
                network=network or NoPeers(),
                snapshots=self.disk_manager.snapshots,
                space=self.disk_manager,
                cache=cache or NoCache(),
                random_below=secrets.randbelow,
            ),
            recovered.state_machine,
            recovered.raft_log,
            recovered.wal.hard_state,
            fresh=recovered.is_new,
            led_term=recovered.led_term,
            on_ready=lambda: self._ready.set_result(None),
            on_failure=self._fail,
            release=release,
        )
        self.others = others or NoOtherMembers()
        self.maintenance = Maintenance(
            MaintenanceOptions(
                node=config.node_id,
                retention=Retention(config.kept_revisions, config.kept_bytes, config.kept_seconds),
                hash_check_ns=int(config.audit_interval * 1e9),
            ),
            self.clock,
            self.replica,
            self.others,
            self.disk_manager.no_space,
            self.writer.slowness,
            self.disk_manager.is_damaged,
        )
        self._deleted_file_detector = DeletedFileDetector(
            config,
            vfs,
            lock,
            recovered,
            worker,
            self.writer,
            self.disk_manager.snapshots,
            self.replica,
        )
        self.range_scheduler = RangeScheduler(loop, config.scan_step)
        self.started_at = loop.time()
        self.sweep_timer: asyncio.TimerHandle | None = None
        """The timer for the next sweep, or None."""

    async def start(self) -> None:
        """Start serving, and return once the committed entries are applied.

        Raises `NodeUnavailableError`. Call `stop` even then.
        """
        self.writer.start()
        self._ticker = self.loop.call_later(self._config.tick, self._tick)
        self.replica.start()
        await self._ready

    def _fail(self, reason: str) -> None:
        self.failure.set_result(reason)
        if not self._ready.done():
            self._ready.set_exception(NodeUnavailableError(reason))

    async def stop(self) -> None:
        """Finish the pending changes, accept no new ones, and write deleted files again."""
        replica, loop = self.replica, self.loop
        replica.stop()
        deadline = loop.time() + STOP_TIMEOUT
        while not replica.is_idle and loop.time() < deadline:  # noqa: ASYNC110 (there is no event)
            await asyncio.sleep(0.001)
        replica.abort_changes()
        await self._replace_deleted_files()
        self._ticker.cancel()
        self.maintenance.stop()
        if self.sweep_timer is not None:
            self.sweep_timer.cancel()
        await loop.run_in_executor(None, self.disk_manager.stop)
        await loop.run_in_executor(None, self.writer.stop)
        replica.close()

    async def _replace_deleted_files(self) -> None:
        """Check the files once more, because only this process may still have their data."""
        detector, deadline = self._deleted_file_detector, self.loop.time() + SAVE_TIMEOUT
        if self.failure.done():
            return
        detector.finish(self.clock.now())
        while not (detector.is_finished or self.failure.done()) and self.loop.time() < deadline:  # noqa: ASYNC110 (no event covers both)
            await asyncio.sleep(0.001)
        if self.failure.done() or not detector.is_finished:
            log.error(
                "%s: files may be missing, and the node may not start again: %s",
                self._config.data_dir,
                self.failure.result() if self.failure.done() else "the disk is too slow or full",
            )

    def boot_time(self, deadline: float) -> int:
        """Convert a time on the event loop's clock to one on the boot clock."""
        return self.clock.now() + int((deadline - self.loop.time()) * 1e9)

    def _tick(self) -> None:
        if self.failure.done():
            return
        # Count from now, not from the time when this tick was due, so that missed ticks are
        # skipped.
        self._ticker = self.loop.call_later(self._config.tick, self._tick)
        self.replica.tick()
        self.disk_manager.tick(self.clock.now())
        self._deleted_file_detector.tick(self.clock.now())
        self.maintenance.tick()

    def status(self) -> LocalStatus:
        """Return the node's status."""
        raft_status, state_machine = self.replica.raft.status(), self.replica.state_machine
        is_learner = raft_status.node in state_machine.conf_state.learners
        return LocalStatus(
            role=kv.KV_LEARNER if is_learner else _ROLES[raft_status.role],
            term=raft_status.term,
            first_index=self.replica.raft.state.log.first,
            last_index=raft_status.last_index,
            commit_index=raft_status.committed,
            keys=state_machine.keys,
            leases=len(state_machine.store.leases),
            data_bytes=state_machine.data_bytes,
            log_bytes=sum(map(_size, log_directory(self._config).glob("*"))),
            uptime=self.loop.time() - self.started_at,
            pending_proposals=len(self.replica.proposals.pending),
        )

    def schedule_sweep(self) -> None:
        """Schedule a sweep of the pending calls. Sweeps repeat until none are left."""
        if self.sweep_timer is None:
            self.sweep_timer = self.loop.call_later(SWEEP_INTERVAL, self._sweep)

    def _sweep(self) -> None:
        self.sweep_timer = None
        self.replica.reject_expired()
        if self.replica.has_waiters:
            self.schedule_sweep()


def _size(file: Path) -> int:
    try:
        return file.stat().st_size
    except FileNotFoundError:  # a segment that was just renamed or removed
        return 0


class BootClock:
    """`CLOCK_BOOTTIME`: a monotonic clock that keeps running while the host is suspended."""

    # Each RPC reads the clock many times, so avoid the cost of a Python wrapper.
    now = staticmethod(partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME))


class NoPeers:
    """The `NetworkPort` and `ChunkPort` of a single-node cluster."""

    def _ignore(self, *_: object) -> None:
        """Do nothing, because there are no other members."""

    send = last_active = _ignore

    def problem(self, _node: int) -> str:
        """Return "", because there are no other members."""
        return ""

    def is_rejected(self, _node: int) -> bool:
        """Return False."""
        return False


class NoCache:
    """The `Cache` of a node that shares no memory."""

    lease_wanted = age_wanted = has_invalidated = False

    def _ignore(self, *_: object, is_settled: bool = False) -> None:
        """Do nothing."""

    invalidate = invalidate_all = publish = publish_state = record_read = _ignore
    publish_lease = publish_fresh_time = tick = _ignore
