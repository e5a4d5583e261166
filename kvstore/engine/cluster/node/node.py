"""A node that stores its data on its own disk rather than in an etcd cluster.

The file is long because `Node` exposes every operation that clients, operators and peers call.
"""

from __future__ import annotations

import asyncio
from functools import partial
from time import sleep
from typing import TYPE_CHECKING, ClassVar, Final

from kvstore._generated import command as commands
from kvstore._generated import kv, raft
from kvstore.engine.cluster.node.large_replies import LARGE_REPLY, LargeReplies
from kvstore.engine.cluster.node.recovery import recover
from kvstore.engine.cluster.node.running_node import RunningNode
from kvstore.engine.cluster.node.scanning_changes import ScanningChanges
from kvstore.engine.cluster.replica.options import THIS_RELEASE
from kvstore.engine.errors import (
    NodeError,
    deadline_error,
    disconnect_error,
    stopping_error,
)
from kvstore.engine.interface import future_callback, random_id
from kvstore.engine.results import DiskStats
from kvstore.hotcache.segment_lifecycle import make_segment
from kvstore.mvcc.command_results import RequestError
from kvstore.mvcc.keyspace import namespace_of
from kvstore.mvcc.log_commands import check_change, check_put, may_scan_keys
from kvstore.mvcc.members import snapshot_members
from kvstore.mvcc.ranges import future_revision
from kvstore.raft.election import ELECTION_TICKS
from kvstore.raft.state import Role
from kvstore.storage.directory import DirectoryLock, read_shared_memory_id, write_shared_memory_id
from kvstore.storage.vfs import OsVfs

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kvstore.config import NodeConfig
    from kvstore.engine.cluster.node.recovery import InitialCluster, Recovered
    from kvstore.engine.cluster.node.running_node import LocalStatus
    from kvstore.engine.cluster.node.snapshotter import Snapshotter
    from kvstore.engine.cluster.replica.interfaces import (
        ChunkPort,
        HashedRange,
        NetworkPort,
        OtherMembers,
    )
    from kvstore.engine.cluster.replica.options import SoftwareRelease
    from kvstore.engine.cluster.replica.replica import Replica
    from kvstore.engine.interface import Caller, ReadCall, ReadItem
    from kvstore.engine.results import Commit, MemberView, ReadIndexResult
    from kvstore.hotcache.key_publisher import CacheStats
    from kvstore.mvcc.state_machine import StateMachine
    from kvstore.storage.vfs import Vfs

_PUT: Final = commands.command_change_COMMAND_PUT


class Node:
    """A node on its data directory. It serves from `start` to `stop`, in one event loop.

    Deadlines are on the loop's clock. Implements `Engine` for the service, and `NodeInterface` for
    the connections to the other members.
    """

    release: ClassVar[SoftwareRelease] = THIS_RELEASE
    """The state machine and the format of log entries. Tests define other releases."""

    def __init__(
        self,
        config: NodeConfig,
        vfs: Vfs | None = None,
        initial_cluster: InitialCluster | None = None,
        lock: DirectoryLock | None = None,
        directory_id: bytes = b"",
    ) -> None:
        """Lock the directory, and read the log. This blocks.

        If the caller has already locked the directory, the node takes ownership of `lock`. The node
        uses `directory_id` to detect its removal from the cluster. `initial_cluster` is used only
        if the log is empty. By default, the node forms a single-node cluster.

        Raises `StorageError`, `NodeUnavailableError`, `OSError`.
        """
        self.config = config
        (vfs or OsVfs()).make_directory(config.data_dir)
        self._lock = lock or DirectoryLock(config.data_dir)
        self._vfs = vfs = vfs or OsVfs(self._lock.check)
        try:
            recovered = recover(config, vfs, initial_cluster, self.release)
            _wait_for_old_lease(config, vfs)
            self._segment = make_segment(config, recovered.cluster_id)
        except BaseException:
            self._lock.close()
            raise
        self._recovered: Recovered | None = recovered
        self._running: RunningNode | None = None
        self._wal = recovered.wal
        self.is_new = recovered.is_new
        self._policy_position = recovered.policy_position
        """`knows_policy` is False until the entry at this position (term, index) is applied."""
        self.cluster_id = recovered.cluster_id
        self.node_id = config.node_id
        self._directory_id = directory_id
        self._scanning_changes = ScanningChanges(config.max_scanning_changes)
        self.large_replies = LargeReplies()

    # ------------------------------------------------------------------ start and stop

    async def start(
        self,
        network: NetworkPort | None = None,
        chunks: ChunkPort | None = None,
        others: OtherMembers | None = None,
    ) -> None:
        """Start serving, and return once the committed entries are applied.

        `network`, `chunks` and `others` connect the node to the other members. Omit them for a
        single node, which is the leader when this returns. Raises `NodeUnavailableError`. Call
        `stop` even then.
        """
        if self._recovered is None:
            raise stopping_error()
        self._running = running = RunningNode(
            self.config,
            self._vfs,
            self._lock,
            self._recovered,
            self.release,
            self._directory_id,
            None if self._segment is None else self._segment.publisher,
            network,
            chunks,
            others,
        )
        # Otherwise the first state machine would stay in memory after a snapshot has replaced it.
        self._recovered = None
        if self._segment is not None:
            self._segment.start()
        await running.start()

    async def failed(self) -> str:
        """Wait until the node has failed, and return the reason. The process should then exit."""
        return await asyncio.shield(self._require_running().failure)

    @property
    def removed(self) -> bool:
        """True if the node has stopped because it was removed from its cluster."""
        return self._replica.local_membership.removed

    def send_postponed(self) -> None:
        """Flush postponed messages to the other members. Call this before disconnecting."""
        if self._running is not None:
            replica = self._running.replica
            replica.run(replica.raft.send_postponed)

    async def stop(self) -> None:
        """Finish the pending changes, accept no new ones, and release the data directory."""
        if self._running is not None:
            await self._running.stop()
        if self._segment is not None:
            # Do this before the directory is unlocked. After that, another process may change the
            # keys.
            await self._segment.stop()
        self._wal.close()
        self._lock.close()

    def _require_running(self) -> RunningNode:
        """Return the parts of the running node. Raises `NodeError` before `start`.

        Hot paths use `self._running or self._require_running()` to save the call.
        """
        if self._running is None:
            raise stopping_error()
        return self._running

    @property
    def _replica(self) -> Replica:
        return self._require_running().replica

    # ------------------------------------------------------------------ changes

    async def propose(
        self, command: commands.command, deadline: float, wait: int = kv.KV_WAIT_QUORUM
    ) -> Commit:
        """Make a change durable, apply it, and return its result. Raises `RequestError`."""
        future: asyncio.Future[Commit] = self._require_running().loop.create_future()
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
        has_turn: bool = False,
    ) -> None:
        """Propose a change. `callback` gets the result or the error later.

        `wait` is KV_WAIT_QUORUM or KV_WAIT_ALL: how many nodes must first have the change on disk.
        If the change is rejected at once, this raises `RequestError` and does not call `callback`.
        A change that may scan keys first waits in a queue, which then calls this with `has_turn`.
        """
        change = command.change
        if type(change) is _PUT and not change.put.flags:  # it neither scans nor returns items
            check_put(change.put)
        elif not has_turn:
            check_change(change)
            peer = caller and caller.peer
            if may_scan_keys(change):
                propose = partial(self.start_change, command, deadline, wait, has_turn=True)
                self._scanning_changes.add(propose, callback, peer, deadline)
                return
            callback = partial(self.large_replies.add_change, peer, callback)
        running = self._running or self._require_running()
        running.replica.proposals.propose(command, running.boot_time(deadline), callback, wait)
        if running.sweep_timer is None:
            running.schedule_sweep()

    # ------------------------------------------------------------------ the state

    @property
    def state_machine(self) -> StateMachine:
        """The state machine. A received snapshot replaces it with a new object."""
        if self._running is not None:
            return self._running.replica.state_machine
        if self._recovered is None:
            raise stopping_error()
        return self._recovered.state_machine

    @property
    def alarms(self) -> tuple[kv.kv_alarm, ...]:
        """The alarms in the log, plus any that cannot be committed because there is no leader."""
        alarms = self.state_machine.alarms
        if self._running is None or self.has_leader:
            return alarms
        raised = {alarm.node_id for alarm in alarms if alarm.kind == kv.KV_ALARM_STRANGER}
        return alarms + tuple(
            kv.kv_alarm(kv.KV_ALARM_STRANGER, node, message)
            for node, message in self._running.others.cluster_id_mismatches().items()
            if node not in raised
        )

    def time_of(self, revision: int) -> int:
        """Return the Unix time in seconds at which a revision was created, or 0 if it is unknown.

        The time comes from the leader's clock, so it may go backwards. All nodes return the same
        time.
        """
        return self.state_machine.time_of(revision)

    def watch_policy(self, on_policy: Callable[[kv.kv_item], object]) -> None:
        """Call `on_policy` with the access policy, if there is one, and after each change."""
        self._replica.watch_policy(on_policy)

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

    async def wait_until_current(self, call: ReadCall, revision: int = 0) -> None:
        """Wait until the state is as fresh as `call` requires and includes `revision`.

        Raises `RequestError`, with KV_FUTURE_REVISION if no client can have seen the revision.
        """
        header = call.header
        required_revision = max(header.min_revision, revision)
        await self._wait_for_permission(call, header.consistency, header.max_age_ms)
        if (
            header.consistency == kv.KV_SERIALIZABLE
            and self.state_machine.revision < required_revision
        ):
            # This node may just be lagging, so catch up before rejecting the revision.
            await self._wait_for_permission(call, kv.KV_LINEARIZABLE, max_age_ms=0)
        newest = self.state_machine.revision
        if newest < required_revision:
            raise future_revision(required_revision, newest)

    async def _wait_for_permission(self, call: ReadCall, consistency: int, max_age_ms: int) -> None:
        running = self._require_running()
        permit = running.replica.read_coordinator.permit_now(consistency, max_age_ms)
        if permit is None:
            future: asyncio.Future[ReadIndexResult] = running.loop.create_future()
            callback = future_callback(future)
            deadline = running.boot_time(call.wait_deadline)
            waiter = running.replica.read_coordinator.permit_later(
                consistency, max_age_ms, deadline, callback, call
            )
            call.on_cancel(lambda: callback(disconnect_error()))
            running.schedule_sweep()
            try:
                permit = await future
            finally:
                waiter.cancel()
        call.age_ms = permit.age_ms

    # ------------------------------------------------------------------ keys

    def start_get(
        self,
        call: ReadCall,
        key: bytes,
        revision: int,
        callback: Callable[[kv.kv_item | RequestError | None], None],
    ) -> None:
        """Read a key. `callback` gets the item or the error. Implements `Engine.start_get`."""
        header = call.header
        on_permission = partial(self._complete_get, call, key, revision, callback)
        self._start_read(
            header.consistency, header.max_age_ms, call.wait_deadline, on_permission, call
        )

    def _start_read(
        self,
        consistency: int,
        max_age_ms: int,
        deadline: float,
        callback: Callable[[ReadIndexResult | NodeError], None],
        call: ReadCall | None = None,
    ) -> None:
        """Request permission to read. `callback` gets the permission or the error, now or later."""
        running = self._running or self._require_running()
        read_coordinator = running.replica.read_coordinator
        permit = read_coordinator.permit_now(consistency, max_age_ms)
        if permit is not None:
            callback(permit)
            return
        read_coordinator.permit_later(
            consistency, max_age_ms, running.boot_time(deadline), callback, call
        )
        if running.sweep_timer is None:
            running.schedule_sweep()

    def _complete_get(
        self,
        call: ReadCall,
        key: bytes,
        revision: int,
        callback: Callable[[kv.kv_item | RequestError | None], None],
        permit: ReadIndexResult | NodeError,
        *,
        has_turn: bool = False,
    ) -> None:
        if isinstance(permit, NodeError):
            callback(permit)
            return
        call.age_ms = permit.age_ms
        try:
            item = self.get(call.header.name_space, key, revision)
        except RequestError as error:
            callback(error)
            return
        if item is None or len(item.value) <= LARGE_REPLY or has_turn:
            callback(item)
        else:  # read it again then, because the header of the reply has the newest revision
            complete = partial(self._complete_get, call, key, revision, callback, permit)
            self.large_replies.add(call.peer, len(item.value), partial(complete, has_turn=True))

    @property
    def shared_reads(self) -> Node:
        """This node itself, which implements `ReadIndexBatch`."""
        return self

    @property
    def next_round(self) -> int:
        """The number of the next heartbeat round that confirms leadership.

        Implements `ReadIndexBatch.next_round`.
        """
        return (self._running or self._require_running()).replica.read_coordinator.reads.rounds

    def share_read(
        self,
        readers: Sequence[object],
        deadline: float,
        callback: Callable[[ReadItem | NodeError], None],
    ) -> None:
        """Request permission to read in the next round. Implements `ReadIndexBatch.share_read`."""
        self._start_read(
            kv.KV_LINEARIZABLE, 0, deadline, partial(self._complete_shared_read, readers, callback)
        )

    def _complete_shared_read(
        self,
        readers: Sequence[object],
        callback: Callable[[ReadItem | NodeError], None],
        permit: ReadIndexResult | NodeError,
    ) -> None:
        if isinstance(permit, NodeError):
            callback(permit)
            return
        replica = self._replica
        # After a lone call, the replica handles the next one at once instead of batching.
        replica.was_single_call = len(readers) == 1
        # `self.get` also records the read for the cache. Skip that while nobody uses the cache.
        is_cached = self._segment is not None and self._segment.publisher.has_recent_reads
        callback(self.get if is_cached else replica.state_machine.get)

    async def get_later(self, call: ReadCall, key: bytes, revision: int) -> kv.kv_item | None:
        """Read a key at a revision that this node may not have yet."""
        await self.wait_until_current(call, revision)
        item = self.get(call.header.name_space, key, revision)
        if item is None or len(item.value) <= LARGE_REPLY:
            return item
        await self.large_replies.wait(call.peer, len(item.value))
        return self.get(call.header.name_space, key, revision)

    async def get_all(self, call: ReadCall, *keys: bytes) -> list[kv.kv_item | None]:
        """Read several keys together, in about the time that one takes.

        `keyspace.namespace_of` determines their namespaces. Unlike `get`, this does not count as a
        read for the cache.
        """
        header = call.header
        await self._wait_for_permission(call, header.consistency, header.max_age_ms)
        get, namespace = self.state_machine.get, header.name_space
        return [get(namespace_of(namespace, key), key, 0) for key in keys]

    def get(self, namespace: bytes, key: bytes, revision: int) -> kv.kv_item | None:
        """Return the item of `key` at `revision` (0: the newest), or None if there was none.

        This counts as a read for the cache of frequently read keys. Raises `RequestError`:
        KV_FUTURE_REVISION, KV_COMPACTED.
        """
        replica = (self._running or self._require_running()).replica
        item = replica.state_machine.get(namespace, key, revision)
        if self._segment is not None and not revision:
            replica.read_coordinator.record_read(namespace, key, item)
        return item

    async def range(self, call: ReadCall, op: kv.kv_range_op) -> kv.kv_range_ok:
        """Read one page of a range, yielding to other calls along the way.

        Raises `RequestError`: KV_INVALID, KV_FUTURE_REVISION, KV_COMPACTED, KV_TOO_LARGE,
        KV_DEADLINE, KV_UNAVAILABLE.
        """
        await self.wait_until_current(call, max(op.revision, op.page.revision))
        scheduler = self._require_running().range_scheduler
        if op.want == kv.KV_WANT_NAMESPACES:
            store = self.state_machine.store
            return await scheduler.run(partial(store.namespaces, op), len(store.spaces), call)
        read = self.state_machine.range(call.header.name_space, op)
        return await scheduler.read(read, call)

    def start_watch(
        self,
        watch: kv.kv_watch_args,
        position: kv.kv_watch_position,
        callback: Callable[[kv.kv_watch_ok | RequestError], None],
    ) -> Callable[[], None]:
        """Start a long poll, and return the function that ends it. See `Engine.start_watch`."""
        running = self._running or self._require_running()
        return running.replica.start_watch(watch, position, callback)

    # ------------------------------------------------------------------ leases and sessions

    async def lease_ttl(
        self, call: ReadCall, arg: kv.kv_lease_ttl_args, rights: commands.command_rights | None
    ) -> kv.kv_lease_ttl_ok:
        """Return the remaining time of a lease. Implements `Engine.lease_ttl`."""
        await self.wait_until_current(call)
        namespace = call.header.name_space

        def read() -> kv.kv_lease_ttl_ok:
            state_machine = self.state_machine
            if rights is not None:
                state_machine.store.leases.authorise([arg.lease], rights)
            return state_machine.lease_ttl(arg.lease, namespace, keys=arg.keys, after=arg.after)

        if not arg.keys:
            return read()
        key_count = self.state_machine.store.leases.count(arg.lease)
        return await self._require_running().range_scheduler.run(read, key_count, call)

    async def lease_list(
        self, call: ReadCall, after: int, rights: commands.command_rights | None
    ) -> kv.kv_lease_list_ok:
        """Return leases whose ids are higher than `after`. Implements `Engine.lease_list`."""
        await self.wait_until_current(call)
        scheduler = self._require_running().range_scheduler
        while True:
            read = partial(self._read_leases, after, rights)
            page, after = await scheduler.run(read, kv.KV_LEASES_MAX, call)
            if page.leases or not page.more:  # the caller continues after the last one that it gets
                return page

    def _read_leases(
        self, after: int, rights: commands.command_rights | None
    ) -> tuple[kv.kv_lease_list_ok, int]:
        """Return what `rights` allow of a page of leases, and the last id of the whole page."""
        page = self.state_machine.lease_list(after)
        if rights is None or not page.leases:
            return page, after
        is_allowed = self.state_machine.store.leases.is_allowed
        leases = tuple(info for info in page.leases if is_allowed(info.lease, rights))
        return kv.kv_lease_list_ok(leases, page.more), page.leases[-1].lease

    async def open_session(self, call: ReadCall) -> kv.kv_session_open_ok:
        """Return a new session. It does not enter the log until its first change."""
        # Clients call this before their first change. An abandoned cluster must not get that
        # change, even if one of its nodes still believes that it is the leader.
        await self._wait_for_permission(call, kv.KV_LINEARIZABLE, max_age_ms=0)
        return kv.kv_session_open_ok(random_id(), self.state_machine.applied_index)

    @property
    def properties(self) -> dict[str, str]:
        """The term of the last log entry, to choose between surviving nodes after a disaster."""
        if self._running is None:
            return {}
        return {"last_term": str(self._replica.raft.state.log.last_term())}

    # ------------------------------------------------------------------ shared memory

    @property
    def storage(self) -> Node:
        """This node itself, which implements `LocalStorage`."""
        return self

    @property
    def cache_segment(self) -> str:
        """The name of the shared memory segment that caches hot keys, or "" if there is none."""
        return "" if self._segment is None else self._segment.name

    def restrict_shared_keys(self, may_share: Callable[[bytes, bytes], bool]) -> None:
        """Evict all shared keys, and from now on share only those that `may_share` allows."""
        if self._segment is not None:
            self._segment.restrict_shared_keys(may_share)

    def cache_stats(self) -> CacheStats | None:
        """Return the statistics of the shared memory, or None if there is none."""
        return None if self._segment is None else self._segment.publisher.stats()

    # ------------------------------------------------------------------ members

    @property
    def term(self) -> int:
        """The newest term that this node knows of."""
        return (self._running or self._require_running()).replica.raft.state.term

    @property
    def leader(self) -> raft.member_info | None:
        """The current leader, as far as this node knows."""
        replica = self._replica
        lead = replica.leader
        if not lead:
            return None
        info = replica.state_machine.members.get(lead)
        return info or raft.member_info(
            node=lead, address="", directory_id=bytes(raft.DIRECTORY_ID_SIZE)
        )

    @property
    def is_leaderless(self) -> bool:
        """True if there has been no leader for so long that clients should not wait for one."""
        running = self._require_running()
        return running.replica.cluster_view.is_leaderless(running.clock.now())

    @property
    def stall_reason(self) -> str:
        """The disk problem that has kept this node behind the others for some seconds, or ""."""
        return self._replica.cluster_view.stall_reason

    @property
    def has_leader(self) -> bool:
        """True if this node knows the leader."""
        return bool(self._replica.leader)

    async def has_quorum(self, seconds: float) -> bool:
        """Return True if a leader confirms within `seconds` that a majority follows it.

        Unlike `has_leader`, this is also correct if the process was suspended for a while.
        """
        loop = asyncio.get_running_loop()
        permit: asyncio.Future[ReadIndexResult] = loop.create_future()
        try:
            self._start_read(
                kv.KV_LINEARIZABLE,
                max_age_ms=0,
                deadline=loop.time() + seconds,
                callback=future_callback(permit),
            )
            await permit
        except RequestError:
            return False
        return True

    @property
    def is_leader(self) -> bool:
        """True if this node is the leader."""
        return (self._running or self._require_running()).replica.raft.state.role is Role.LEADER

    def members(self) -> tuple[MemberView, ...]:
        """Return the members in order of their ids."""
        return self._replica.cluster_view.members()

    async def propose_conf_change(self, change: raft.conf_change_v2, deadline: float) -> None:
        """Change the membership, and return once the change is applied locally.

        Raises `RequestError`: KV_NOT_LEADER, KV_NO_QUORUM, KV_BUSY if another change is pending.
        """
        running = self._require_running()
        future: asyncio.Future[None] = running.loop.create_future()
        boot_deadline = running.boot_time(deadline)
        running.replica.proposals.propose_conf_change(
            change, boot_deadline, future_callback(future)
        )
        running.schedule_sweep()
        await future

    async def transfer_leadership(self, to: int, deadline: float) -> None:
        """Transfer leadership to a voter, and return once it is the leader.

        Raises `RequestError`: KV_NOT_LEADER, KV_INVALID, KV_DEADLINE.
        """
        running = self._require_running()
        replica = running.replica
        if not replica.is_leader:
            raise NodeError(kv.KV_NOT_LEADER, "only the leader can transfer its leadership")
        if to not in replica.state_machine.conf_state.voters:
            raise NodeError(kv.KV_INVALID, f"node {to} has no vote")
        while replica.leader != to:
            if running.loop.time() >= deadline:
                raise deadline_error(activity=f"node {to} was taking over the leadership")
            if replica.is_leader:  # retry, since members that have just started do not vote yet
                replica.transfer_leadership(to)
            await asyncio.sleep(self.config.tick / 4)

    def step(self, message: raft.message) -> None:
        """Process a message from another member.

        A MESSAGE_SNAPSHOT is ignored, since it is useless without the content that `snapshots`
        receives.
        """
        if message.type != raft.MESSAGE_SNAPSHOT:
            (self._running or self._require_running()).replica.step(message)

    def health_check(self, hashed_range: HashedRange) -> raft.health_report:
        """Return the report for the leader's health check, including the hash once it is ready."""
        return self._require_running().maintenance.health_check(hashed_range)

    def membership(self) -> raft.membership:
        """Return the members of the cluster, for another node."""
        state_machine = self._replica.state_machine
        infos = snapshot_members(state_machine.members, state_machine.highest_member)
        return raft.membership(state_machine.applied_index, state_machine.conf_state, infos)

    def compare_membership(self, peer_membership: raft.membership) -> None:
        """Compare another node's list of members with this node's. Stop if it was removed."""
        self._replica.local_membership.compare(peer_membership)

    def persisted_position(self) -> tuple[int, int]:
        """Return the term and the newest committed entry that are on this node's disk."""
        log = self._replica.raft.state.log
        return self._wal.hard_state.term, min(log.committed, log.stable)

    def check_persisted(self, term: int, index: int) -> None:
        """Stop the node if it has lost this term or entry, which it had persisted earlier."""
        self._replica.check_log(term, index)

    def fail(self, reason: str) -> None:
        """Stop the node permanently, and reject all calls with this reason."""
        self._replica.fail(reason)

    def report_unreachable(self, node: int) -> None:
        """Record that messages to a member were probably lost."""
        self._replica.report_unreachable(node)

    @property
    def snapshots(self) -> Snapshotter[StateMachine]:
        """The receiver of snapshots that other members send."""
        return self._require_running().disk_manager.snapshots

    def disk_stats(self) -> DiskStats:
        """Return disk statistics."""
        running = self._require_running()
        free, reserve = running.disk_manager.free_and_reserved_bytes()
        return DiskStats(free, reserve, running.writer.times)

    def longest_log_write(self, since: float) -> float:
        """Return the longest log write in seconds after `since`, or 0.0 if none was slow.

        `since` is on the clock of `time.monotonic`.
        """
        return self._require_running().writer.longest_write(since)

    def seconds_with_leader(self) -> float:
        """Return how long this node has known its leader, in seconds, or 0.0 if it has none."""
        running = self._running
        if running is None:
            return 0.0
        return running.replica.cluster_view.leader_known_ns(running.clock.now()) / 1e9

    def status(self) -> LocalStatus:
        """Return the node's status."""
        return self._require_running().status()


def _wait_for_old_lease(config: NodeConfig, vfs: Vfs) -> None:
    """Wait until the cache lease of an earlier process of this node has expired.

    Other programs read the shared memory while the lease is valid. `make_segment` ends the lease at
    once, but only if it can reach the old segment, which it cannot from another container or as
    another user. The new shared memory id is recorded after the wait, so that a crash does not cut
    the wait short.
    """
    from kvstore.hotcache.node_segment import shared_memory_id  # works only on Linux

    old_id = read_shared_memory_id(vfs, config.data_dir)
    new_id = shared_memory_id() if config.cache_size else 0
    if new_id == old_id:
        return
    if old_id:
        sleep(ELECTION_TICKS * config.tick)  # no lease is longer
    write_shared_memory_id(vfs, config.data_dir, new_id)
