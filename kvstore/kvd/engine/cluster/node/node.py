"""A node that stores its data on its own disk rather than in an etcd cluster."""

import asyncio
import logging
import secrets
from collections.abc import Callable
from contextlib import AsyncExitStack, closing
from functools import partial
from time import sleep, time_ns
from typing import ClassVar, Final, NamedTuple, Self

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.cache_writer.segment_lifecycle import SegmentKeeper, make_segment
from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.cluster.node.deadlines import BootClock
from kvstore.kvd.engine.cluster.node.deleted_files import DeletedFileDetector
from kvstore.kvd.engine.cluster.node.disk_manager import DiskManager, DiskWorker
from kvstore.kvd.engine.cluster.node.heap import KeyPromoter, MallocTrimmer
from kvstore.kvd.engine.cluster.node.log_writer import LogWriter
from kvstore.kvd.engine.cluster.node.read_path import ReadPathMixin
from kvstore.kvd.engine.cluster.node.recovery import InitialCluster, Recovered, recover
from kvstore.kvd.engine.cluster.node.space_waiters import SpaceWaiters
from kvstore.kvd.engine.cluster.replica.compaction import Retention
from kvstore.kvd.engine.cluster.replica.interfaces import (
    ChunkPort,
    NetworkPort,
    NodeUnavailableError,
    OtherMembers,
    ReplicaInterfaces,
)
from kvstore.kvd.engine.cluster.replica.maintenance import Maintenance, MaintenanceOptions
from kvstore.kvd.engine.cluster.replica.options import (
    MAX_LOG_BYTES,
    THIS_RELEASE,
    ReplicaOptions,
    SoftwareRelease,
)
from kvstore.kvd.engine.cluster.replica.replica import Replica
from kvstore.kvd.engine.errors import NodeError, SpaceShortageError, deadline_error
from kvstore.kvd.engine.interface import Caller, future_callback
from kvstore.kvd.engine.memory import Share
from kvstore.kvd.engine.queues import Slots
from kvstore.kvd.engine.results import Commit, ReplicaStatus
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.log_commands import check_change, check_put, may_scan_keys
from kvstore.kvd.mvcc.members import new_member
from kvstore.kvd.raft.options import ELECTION_TICKS
from kvstore.kvd.storage.directory import (
    DirectoryLock,
    read_shared_memory_id,
    write_shared_memory_id,
)
from kvstore.kvd.storage.vfs import Vfs

log = logging.getLogger(__name__)

STOP_TIMEOUT: Final = 5.0
"""Seconds to wait for pending changes at shutdown."""

SAVE_TIMEOUT: Final = 12.0
"""Seconds to wait at shutdown until deleted files are written again."""

_COMMIT_INDEX_TIMEOUT: Final = 1.0
"""Seconds to wait at shutdown for the commit index to reach the disk. A timeout loses no data."""

_PUT: Final = commands.command_change_COMMAND_PUT


class PeerPorts(NamedTuple):
    """The connections of a node to the other members."""

    network: NetworkPort
    chunks: ChunkPort
    others: OtherMembers


class Node(ReadPathMixin):
    """A replica with the parts that drive it. It runs from `start` to `stop`, in one event loop.

    Deadlines are on the loop's clock. Implements `MonitoredEngine` for the service, and
    `NodeInterface` for the connections to the other members.
    """

    release: ClassVar[SoftwareRelease] = THIS_RELEASE
    """The state machine and the format of log entries. Tests define other releases."""

    # ------------------------------------------------------------------ start and stop

    @classmethod
    async def open(
        cls,
        config: NodeConfig,
        vfs: Vfs,
        lock: DirectoryLock,
        directory_id: bytes,
        initial_cluster: InitialCluster | None,
        peers: PeerPorts,
    ) -> Self:
        """Read the log, and return a node that is ready to `start`.

        Hold `lock` until the node has stopped. The node uses `directory_id` to detect its removal
        from the cluster. `initial_cluster` is used only if the log is empty.

        Raises `StorageError`, `NodeUnavailableError`, `OSError`.
        """
        async with AsyncExitStack() as resources:
            # In a thread, so that the event loop can serve health checks.
            recovered = await asyncio.to_thread(recover, config, vfs, initial_cluster, cls.release)
            resources.callback(recovered.wal.close)
            segment = await asyncio.to_thread(_open_segment, config, vfs, recovered.cluster_id)
            if segment is not None:
                resources.push_async_callback(segment.stop)
                segment.start()
            node = cls(config, vfs, lock, directory_id, recovered, segment, peers)
            resources.pop_all()  # `stop` closes them
        return node

    def __init__(
        self,
        config: NodeConfig,
        vfs: Vfs,
        lock: DirectoryLock,
        directory_id: bytes,
        recovered: Recovered,
        segment: SegmentKeeper | None,
        peers: PeerPorts,
    ) -> None:
        """Resume from the recovered data. `segment` is None if the node shares no memory."""
        loop = asyncio.get_running_loop()
        self.config = config
        self.cluster_id = recovered.cluster_id
        self.node_id = config.node_id
        self.is_new = recovered.is_new
        self.ready: asyncio.Future[None] = loop.create_future()
        """Done when the committed entries are applied, and a node that is the only voter leads.

        Its exception is `NodeUnavailableError` if the node has failed first. Call `stop` even then.
        """
        self._failure: asyncio.Future[str] = loop.create_future()
        self._policy_position = recovered.policy_position
        """`knows_policy` is False until the entry at this position (term, index) is applied."""
        self._scan_slots = Slots(
            config.max_scanning_changes, "the write was queued behind other range writes"
        )
        """Changes that may scan keys take milliseconds to apply, and later entries wait for them.

        So only a few are proposed at a time. The others wait here, where they delay nothing else.
        """
        self._started_at = loop.time()
        self._clock = BootClock()
        self._others = peers.others
        self._wal = recovered.wal
        worker = DiskWorker(loop)
        self._trimmer = MallocTrimmer(worker)
        self._promoter = KeyPromoter()
        self._promoter.promote(recovered.state_machine)
        self.log_writer = writer = LogWriter(recovered.wal, loop, config.quick_sync)
        self.disk_manager = disk = DiskManager(config, vfs, recovered, worker, writer, peers.chunks)
        self._space_waiters = SpaceWaiters(config.space_wait, lambda: disk.space.is_short)
        max_entry_bytes = recovered.wal.max_entry_data
        replica = Replica(
            ReplicaOptions(
                node_id=config.node_id,
                directory_id=directory_id,
                tick_ns=int(config.tick * 1e9),
                max_batch_bytes=Share.BATCH.size(min(max_entry_bytes, config.max_batch_bytes)),
                max_entry_bytes=min(max_entry_bytes, raft.ENTRY_DATA_MAX),
                max_log_bytes=Share.UNAPPLIED_LOG.size(MAX_LOG_BYTES),
                apply_slice_ns=int(config.apply_slice * 1e9),
            ),
            ReplicaInterfaces(
                clock=self._clock,
                unix_ns=time_ns,
                scheduler=worker,  # schedules in the event loop, not in the worker's thread
                log=writer,
                network=peers.network,
                snapshots=disk.snapshots,
                space=disk,
                cache=_NoCache() if segment is None else segment.publisher,
                random_below=secrets.randbelow,
            ),
            recovered.state_machine,
            recovered.saved_log,
            recovered.wal.hard_state,
            fresh=recovered.is_new,
            led_term=recovered.led_term,
            on_ready=lambda: self.ready.set_result(None),
            on_failure=self._fail,
            release=self.release,
        )
        disk.attach(replica)
        super().__init__(loop, replica, segment, config.scan_step)
        # The node's parts implement these methods themselves.
        self.members = replica.cluster_view.members
        self.start_watch = replica.start_watch
        self.watch_policy = replica.watch_policy
        self.longest_log_write = writer.longest_write
        self.maintenance = Maintenance(
            MaintenanceOptions(
                node_id=config.node_id,
                retention=Retention(config.kept_revisions, config.kept_bytes, config.kept_seconds),
                hash_check_ns=int(config.audit_interval * 1e9),
            ),
            self._clock,
            replica,
            self._others,
            disk.no_space,
            writer.slowness,
            writer.is_hung,
            lambda: disk.snapshots.is_damaged,
            lambda: disk.space.max_history,
        )
        self._deleted_file_detector = DeletedFileDetector(
            config, vfs, lock, recovered, worker, writer, disk.snapshots, replica
        )
        writer.start()

    def start(self) -> None:
        """Start the clock and the replica. Await `ready` before you serve the node."""
        self._ticker = self._loop.call_later(self.config.tick, self._tick)
        self.replica.start()

    def _tick(self) -> None:
        if self._failure.done():
            return
        # Count from now, not from the time when this tick was due, so that missed ticks are
        # skipped.
        self._ticker = self._loop.call_later(self.config.tick, self._tick)
        self.replica.tick()
        now, state_machine = self._clock.now(), self.replica.state_machine
        self.disk_manager.tick(now)
        self._promoter.tick(now, state_machine)
        self._trimmer.tick(now, state_machine, is_short=self.disk_manager.space.is_short)
        self._space_waiters.tick(is_leader=self.is_leader)
        self._deleted_file_detector.tick(now)
        self.maintenance.tick()

    def _fail(self, reason: str) -> None:
        self._failure.set_result(reason)
        self._loop.call_soon(partial(self._space_waiters.tick, is_leader=False))
        if not self.ready.done():
            self.ready.set_exception(NodeUnavailableError(reason))

    async def failed(self) -> str:
        """Wait until the node has failed, and return the reason. The process should then exit."""
        return await asyncio.shield(self._failure)

    async def stop(self) -> None:
        """Finish the pending changes, accept no new ones, and close the log and shared memory."""
        replica = self.replica
        replica.stop()
        self.disk_manager.record_leadership()  # it may have taken over since the last tick
        self._space_waiters.tick(is_leader=False)
        await self._wait_until(lambda: replica.proposals.is_idle, STOP_TIMEOUT)
        replica.abort_changes()
        replica.run(replica.raft.save_commit)
        await self._wait_until(lambda: not replica.raft.is_writing, _COMMIT_INDEX_TIMEOUT)
        await self._replace_deleted_files()
        self._ticker.cancel()
        self.maintenance.stop()
        self._deadlines.stop()
        await asyncio.to_thread(self.disk_manager.stop)
        await asyncio.to_thread(self.log_writer.stop)
        replica.close()
        with closing(self._wal):
            if self.segment is not None:
                await self.segment.stop()

    async def _wait_until(self, is_done: Callable[[], bool], seconds: float) -> None:
        """Poll until `is_done` returns True, the node fails, or `seconds` have passed."""
        deadline = self._loop.time() + seconds
        while not (is_done() or self._failure.done()) and self._loop.time() < deadline:  # noqa: ASYNC110 (there is no event)
            await asyncio.sleep(0.001)

    async def _replace_deleted_files(self) -> None:
        """Check the files once more, because only this process may still have their data."""
        detector = self._deleted_file_detector
        if self._failure.done():
            return
        detector.finish(self._clock.now())
        await self._wait_until(lambda: detector.is_finished, SAVE_TIMEOUT)
        if self._failure.done() or not detector.is_finished or detector.last_error:
            reason = detector.last_error or "the disk is too slow or full"
            log.error(
                "%s: files may be missing, and the node may not start again: %s",
                self.config.data_dir,
                self._failure.result() if self._failure.done() else reason,
            )

    # ------------------------------------------------------------------ changes

    async def propose(
        self, command: commands.command, deadline: float, wait: int = kv.KV_WAIT_QUORUM
    ) -> Commit:
        """Make a change durable, apply it, and return its result. Raises `RequestError`."""
        future: asyncio.Future[Commit] = self._loop.create_future()
        self.start_change(command, deadline, wait, future_callback(future))
        return await future

    def start_change(
        self,
        command: commands.command,
        deadline: float,
        wait: int,
        callback: Callable[[Commit | RequestError], None],
        caller: Caller | None = None,
        *,
        has_slot: bool = False,
    ) -> None:
        """Propose a change. `callback` gets the result or the error later.

        `wait` is KV_WAIT_QUORUM or KV_WAIT_ALL: how many nodes must first have the change on disk.
        If the change is rejected at once, this raises `RequestError` and does not call `callback`.
        A change that may scan keys first waits for a slot, and then calls this with `has_slot`.
        """
        change = command.change
        if type(change) is _PUT and not change.put.flags:  # it neither scans nor returns items
            check_put(change.put)
        elif not has_slot:
            check_change(change)
            peer = caller and caller.peer
            if may_scan_keys(change):
                propose = partial(self.start_change, command, deadline, wait, has_slot=True)
                self._scan_slots.run(peer, deadline, propose, callback)
                return
            callback = partial(self.large_replies.add_change, peer, callback)
        try:
            self._enqueue(command, deadline, wait, callback)
        except SpaceShortageError:
            retry = partial(self._enqueue, command, deadline, wait, callback)
            if not self._space_waiters.add(retry, callback, deadline):
                raise

    def _enqueue(
        self,
        command: commands.command,
        deadline: float,
        wait: int,
        callback: Callable[[Commit | RequestError], None],
    ) -> None:
        deadlines = self._deadlines
        self.replica.proposals.enqueue(command, deadlines.boot_time(deadline), callback, wait)
        if deadlines.sweep_timer is None:
            deadlines.schedule_sweep()

    async def propose_conf_change(self, change: raft.conf_change, deadline: float) -> None:
        """Change the membership, and return once the change survives a restart of every node.

        Raises `RequestError`: KV_NOT_LEADER, KV_NO_QUORUM, KV_BUSY if another change is pending.
        """
        future: asyncio.Future[None] = self._loop.create_future()
        boot_deadline = self._deadlines.boot_time(deadline)
        self.replica.proposals.propose_conf_change(change, boot_deadline, future_callback(future))
        self._deadlines.schedule_sweep()
        await future

    async def transfer_leadership(self, to: int, deadline: float) -> None:
        """Transfer leadership to a voter, and return once it is the leader.

        Raises `RequestError`: KV_NOT_LEADER, KV_INVALID, KV_DEADLINE.
        """
        replica = self.replica
        if not self.is_leader:
            raise NodeError(kv.KV_NOT_LEADER, "only the leader can transfer its leadership")
        if to not in replica.state_machine.conf_state.voters:
            raise NodeError(kv.KV_INVALID, f"node {to} is not a voter")
        while replica.raft.leader != to:
            if self._loop.time() >= deadline:
                raise deadline_error(activity=f"node {to} was taking over the leadership")
            if self.is_leader:  # retry, since members that have just started do not vote yet
                replica.transfer_leadership(to)
            await asyncio.sleep(self.config.tick / 4)

    # ------------------------------------------------------------------ the state

    @property
    def alarms(self) -> tuple[kv.kv_alarm, ...]:
        """The alarms in the log, plus any that cannot be committed because there is no leader."""
        alarms = self.state_machine.alarms
        if self.replica.raft.leader:
            return alarms
        raised = {alarm.node_id for alarm in alarms if alarm.kind == kv.KV_ALARM_STRANGER}
        return alarms + tuple(
            kv.kv_alarm(kv.KV_ALARM_STRANGER, node_id, message)
            for node_id, message in self._others.cluster_id_mismatches().items()
            if node_id not in raised
        )

    @property
    def local_data(self) -> Self:
        """This node itself, which implements `LocalData`."""
        return self

    @property
    def knows_policy(self) -> bool:
        """True if the state contains the current access policy, or shows that there is none.

        A new member does not know the policy until it has applied the entry that added it. A
        restarted one may have enforced a policy before the restart, and not know yet that its entry
        is committed.
        """
        state_machine = self.state_machine
        applied = state_machine.applied_term, state_machine.applied_index
        return self.node_id in state_machine.members and applied >= self._policy_position

    @property
    def properties(self) -> dict[str, str]:
        """The term of the last log entry, to choose between surviving nodes after a disaster."""
        return {"last_term": str(self.replica.raft.status().last_term)}

    def persisted_position(self) -> tuple[int, int]:
        """Return the term and the newest committed entry that are on this node's disk."""
        core = self.replica.raft
        return self._wal.hard_state.term, min(core.commit_index, core.status().durable)

    def status(self) -> ReplicaStatus:
        """Return the node's status."""
        core, state_machine = self.replica.raft, self.state_machine
        status = core.status()
        if self.node_id in state_machine.conf_state.learners:
            role = kv.KV_LEARNER
        elif core.is_leader:
            role = kv.KV_LEADER
        else:
            role = kv.KV_CANDIDATE if status.is_candidate else kv.KV_FOLLOWER
        return ReplicaStatus(
            data_bytes=state_machine.data_bytes,
            uptime=self._loop.time() - self._started_at,
            role=role,
            first_index=status.base + 1,
            last_index=core.last_index,
            commit_index=core.commit_index,
            keys=state_machine.keys,
            leases=len(state_machine.store.leases),
            pending_proposals=len(self.replica.proposals.pending),
            log_bytes=self._wal.size,
            free_bytes=self.disk_manager.space.free,
            reserve_bytes=self.disk_manager.space.reserve,
            log_writes=self.log_writer.times,
        )

    # ------------------------------------------------------------------ the leader

    @property
    def term(self) -> int:
        """The newest term that this node knows of."""
        return self.replica.raft.term

    @property
    def leader(self) -> raft.member_info | None:
        """The current leader, as far as this node knows."""
        leader = self.replica.raft.leader
        if not leader:
            return None
        return self.state_machine.members.get(leader) or new_member(leader)

    @property
    def is_leaderless(self) -> bool:
        """True if there has been no leader for so long that clients should not wait for one."""
        return self.replica.cluster_view.is_leaderless(self._clock.now())

    @property
    def stall_reason(self) -> str:
        """The problem that has kept this node behind the others for some seconds, or ""."""
        return self.replica.cluster_view.stall_reason

    @property
    def is_leader(self) -> bool:
        """True if this node is the leader."""
        return self.replica.raft.is_leader

    def seconds_with_leader(self) -> float:
        """Return how long this node has known its leader, in seconds, or 0.0 if it has none."""
        return self.replica.cluster_view.leader_known_ns(self._clock.now()) / 1e9


def _open_segment(config: NodeConfig, vfs: Vfs, cluster_id: int) -> SegmentKeeper | None:
    """Create the shared memory, if any, once the cache lease of an earlier process has expired.

    Other programs read the shared memory while the lease is valid. `make_segment` ends the lease at
    once, but only if it can reach the old segment, which it cannot from another container or as
    another user. The new shared memory id is recorded after the wait, so that a crash does not cut
    the wait short.
    """
    from kvstore.kvd.cache_writer.node_segment import shared_memory_id  # works only on Linux

    old_id = read_shared_memory_id(vfs, config.data_dir)
    new_id = shared_memory_id() if config.cache_size else 0
    if new_id != old_id:
        if old_id:
            sleep(ELECTION_TICKS * config.tick)  # no lease is longer
        write_shared_memory_id(vfs, config.data_dir, new_id)
    return make_segment(config, cluster_id)


class _NoCache:
    """The `Cache` of a node that shares no memory."""

    lease_wanted = age_wanted = has_invalidated = False

    def _ignore(self, *_: object, is_settled: bool = False) -> None:
        """Do nothing."""

    invalidate = invalidate_all = publish = publish_state = record_read = _ignore
    publish_lease = publish_fresh_time = tick = _ignore
