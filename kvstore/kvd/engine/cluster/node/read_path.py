"""The reads of a node. Each waits for the replica's permission, and then reads the state."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final, cast

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd.cache_writer.segment_lifecycle import SegmentKeeper
from kvstore.kvd.engine.cluster.node.deadlines import Deadlines
from kvstore.kvd.engine.cluster.node.large_reads import LARGE_REPLY, LargeReplies, RangeScheduler
from kvstore.kvd.engine.cluster.replica.replica import Replica
from kvstore.kvd.engine.errors import NodeError, disconnect_error
from kvstore.kvd.engine.interface import ReadCall, ReadItem, future_callback, random_id
from kvstore.kvd.engine.results import ReadIndexResult
from kvstore.kvd.mvcc.command_results import (
    ErrorResult,
    RequestError,
    TxnDone,
    items_of,
    items_size,
)
from kvstore.kvd.mvcc.log_commands import check_change, may_scan_keys
from kvstore.kvd.mvcc.ranges import future_revision
from kvstore.kvd.mvcc.state_machine import StateMachine

_FEW_KEYS: Final = 8
"""The number of keys that the range scheduler charges for a transaction without ranges."""


class ReadPathMixin:
    """The reads of `Engine`, as the base class of `Node`. Deadlines are on the loop's clock."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        replica: Replica,
        segment: SegmentKeeper | None,
        scan_step: int,
    ) -> None:
        self.replica = replica
        self.large_replies = LargeReplies()
        self._loop = loop
        self.segment = segment
        self._deadlines = Deadlines(loop, replica)
        self._range_scheduler = RangeScheduler(scan_step)

    @property
    def state_machine(self) -> StateMachine:
        """The state machine. A received snapshot replaces it with a new object."""
        return self.replica.state_machine

    # ------------------------------------------------------------------ permission to read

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
        permit = self.replica.read_coordinator.permit_now(consistency, max_age_ms)
        if permit is None:
            future: asyncio.Future[ReadIndexResult] = self._loop.create_future()
            callback = future_callback(future)
            deadline = self._deadlines.boot_time(call.wait_deadline)
            read = self.replica.read_coordinator.permit_later(
                consistency, max_age_ms, deadline, callback, call
            )
            call.on_cancel(lambda: callback(disconnect_error()))
            self._deadlines.schedule_sweep()
            try:
                permit = await future
            finally:
                read.cancel()
        call.age_ms = permit.age_ms

    def _start_read(
        self,
        consistency: int,
        max_age_ms: int,
        deadline: float,
        callback: Callable[[ReadIndexResult | NodeError], None],
        call: ReadCall | None = None,
    ) -> None:
        """Request permission to read. `callback` gets the permission or the error, now or later."""
        read_coordinator = self.replica.read_coordinator
        permit = read_coordinator.permit_now(consistency, max_age_ms)
        if permit is not None:
            callback(permit)
            return
        read_coordinator.permit_later(
            consistency, max_age_ms, self._deadlines.boot_time(deadline), callback, call
        )
        if self._deadlines.sweep_timer is None:
            self._deadlines.schedule_sweep()

    async def has_quorum(self, seconds: float) -> bool:
        """Return True if a leader confirms within `seconds` that a majority follows it.

        Unlike `Raft.leader`, this is also correct if the process was suspended for a while.
        """
        permit: asyncio.Future[ReadIndexResult] = self._loop.create_future()
        try:
            self._start_read(
                kv.KV_LINEARIZABLE,
                max_age_ms=0,
                deadline=self._loop.time() + seconds,
                callback=future_callback(permit),
            )
            await permit
        except RequestError as error:
            error.__traceback__ = None  # it would form a cycle with `permit`
            return False
        return True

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

    def _complete_get(
        self,
        call: ReadCall,
        key: bytes,
        revision: int,
        callback: Callable[[kv.kv_item | RequestError | None], None],
        permit: ReadIndexResult | NodeError,
        *,
        has_waited: bool = False,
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
        if item is None or len(item.value) <= LARGE_REPLY or has_waited:
            callback(item)
        else:  # read it again then, because the header of the reply has the newest revision
            complete = partial(self._complete_get, call, key, revision, callback, permit)
            self.large_replies.add(call.peer, len(item.value), partial(complete, has_waited=True))

    @property
    def shared_reads(self) -> ReadPathMixin:
        """This object itself, which implements `ReadIndexBatch`."""
        return self

    @property
    def next_round(self) -> int:
        """The number of the next heartbeat round that confirms leadership.

        Implements `ReadIndexBatch.next_round`.
        """
        return self.replica.read_coordinator.reads.rounds

    def read_now(
        self, header: kv.kv_request_header, key: bytes
    ) -> tuple[kv.kv_item | None, int] | None:
        """Read a key if that needs no waiting. Implements `ReadIndexBatch.read_now`."""
        replica = self.replica
        permit = replica.read_coordinator.permit_now(header.consistency, header.max_age_ms)
        if permit is None:
            return None
        is_cached = self.segment is not None and self.segment.publisher.has_recent_reads
        item = (self.get if is_cached else replica.state_machine.get)(header.name_space, key, 0)
        if item is not None and len(item.value) > LARGE_REPLY:
            return None  # it has to wait for the budget of large replies
        return item, permit.age_ms

    def share_read(self, deadline: float, callback: Callable[[ReadItem | NodeError], None]) -> None:
        """Request permission to read in the next round. Implements `ReadIndexBatch.share_read`."""
        self._start_read(
            kv.KV_LINEARIZABLE, 0, deadline, partial(self._complete_shared_read, callback)
        )

    def _complete_shared_read(
        self,
        callback: Callable[[ReadItem | NodeError], None],
        permit: ReadIndexResult | NodeError,
    ) -> None:
        if isinstance(permit, NodeError):
            callback(permit)
            return
        replica = self.replica
        # `self.get` also records the read for the cache. Skip that while nobody uses the cache.
        is_cached = self.segment is not None and self.segment.publisher.has_recent_reads
        callback(self.get if is_cached else replica.state_machine.get)

    async def get_later(self, call: ReadCall, key: bytes, revision: int) -> kv.kv_item | None:
        """Read a key at a revision that this node may not have yet."""
        await self.wait_until_current(call, revision)
        item = self.get(call.header.name_space, key, revision)
        if item is None or len(item.value) <= LARGE_REPLY:
            return item
        await self.large_replies.wait(call.peer, len(item.value))
        return self.get(call.header.name_space, key, revision)

    def get(self, namespace: bytes, key: bytes, revision: int) -> kv.kv_item | None:
        """Return the item of `key` at `revision` (0: the newest), or None if there was none.

        This counts as a read for the cache of frequently read keys. Raises `RequestError`:
        KV_FUTURE_REVISION, KV_COMPACTED.
        """
        replica = self.replica
        item = replica.state_machine.get(namespace, key, revision)
        if self.segment is not None and not revision:
            replica.read_coordinator.record_read(namespace, key, item)
        return item

    async def range(self, call: ReadCall, op: kv.kv_range_op) -> kv.kv_range_ok:
        """Read one page of a range, yielding to other calls along the way.

        Raises `RequestError`: KV_INVALID, KV_FUTURE_REVISION, KV_COMPACTED, KV_TOO_LARGE,
        KV_DEADLINE, KV_UNAVAILABLE.
        """
        await self.wait_until_current(call, max(op.revision, op.page.revision))
        scheduler = self._range_scheduler
        if op.want == kv.KV_WANT_NAMESPACES:
            store = self.state_machine.store
            return await scheduler.run(partial(store.namespaces, op), len(store.spaces), call)
        return await scheduler.read(self.state_machine.range(call.header.name_space, op), call)

    async def read_txn(self, call: ReadCall, command: commands.command) -> TxnDone:
        """Run a transaction without any put or delete. Implements `LocalData.read_txn`."""
        check_change(command.change)
        await self._wait_for_permission(call, kv.KV_LINEARIZABLE, max_age_ms=0)
        key_count = kv.KV_CHANGE_KEYS_MAX if may_scan_keys(command.change) else _FEW_KEYS
        result = await self._range_scheduler.run(
            lambda: self.state_machine.store.apply(command), key_count, call
        )
        if isinstance(result, ErrorResult):
            raise RequestError(result.code, result.message, result.reason, result.lease)
        await self.large_replies.wait(call.peer, items_size(items_of(result)))
        return cast("TxnDone", result)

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
                state_machine.store.leases.authorize([arg.lease], rights)
            return state_machine.lease_ttl(arg.lease, namespace, keys=arg.keys, after=arg.after)

        if not arg.keys:
            return read()
        key_count = self.state_machine.store.leases.count(arg.lease)
        return await self._range_scheduler.run(read, key_count, call)

    async def lease_list(
        self, call: ReadCall, after: int, rights: commands.command_rights | None
    ) -> kv.kv_lease_list_ok:
        """Return leases whose ids are higher than `after`. Implements `Engine.lease_list`."""
        await self.wait_until_current(call)
        while True:
            read = partial(self._read_leases, after, rights)
            page, after = await self._range_scheduler.run(read, kv.KV_LEASES_MAX, call)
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
