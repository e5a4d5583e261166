"""The operations of `admin.x` on an etcd cluster. For the others, use `etcdctl`."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any, NoReturn

from kvstore._generated import admin, kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.admin_snapshots import AdminSnapshots
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd.client import (
    HASH_KV,
    MEMBER_LIST,
    MOVE_LEADER,
    RANGE,
    SNAPSHOT,
    STATUS,
    EtcdClient,
)
from kvstore.kvd.engine.etcd.key_space import to_signed
from kvstore.kvd.engine.etcd.tenancy import Tenancy
from kvstore.kvd.mvcc.command_results import RequestError


class EtcdOperations:
    """The operations of the etcd cluster. Implements `OperatorProcedures`.

    A call is a `ReadCall` with the arguments of `admin.x` as `arg`.
    """

    def __init__(self, client: EtcdClient, prefix: str) -> None:
        self._client = client
        self._tenancy = Tenancy(client.call, prefix)
        self._snapshots = AdminSnapshots()
        self.stop = self._snapshots.stop

    async def ask_leader(self, _: Any) -> None:
        """Forward nothing, and return None, because every node can make all changes."""

    async def wait_until_applied(self, _call: Any, _revision: int) -> tuple[kv.kv_node, ...]:
        """Return nothing, because a node does not know the others."""
        return ()

    async def _states(self, call: Any) -> dict[str, pb.StatusResponse]:
        """Return the states of the members in `--engine` that answer soon, by their addresses."""
        now, endpoints = asyncio.get_running_loop().time(), self._client.endpoints
        deadline = now + (call.wait_deadline - now) / 4  # leave time for the next call
        calls = (self._state(deadline, endpoint) for endpoint in endpoints)
        replies = await asyncio.gather(*calls, return_exceptions=True)
        return {
            endpoint: reply
            for endpoint, reply in zip(endpoints, replies, strict=True)
            if isinstance(reply, pb.StatusResponse)
        }

    async def _state(self, deadline: float, endpoint: str) -> pb.StatusResponse:
        state = await self._client.status(deadline, endpoint)
        if self._client.is_status_denied:
            metrics = await self._client.metrics(deadline, endpoint)
            state.leader = state.header.member_id if metrics.get("server_is_leader") == "1" else 0
            state.raftTerm = state.header.raft_term
            state.raftAppliedIndex = int(float(metrics.get("server_proposals_applied_total", 0)))
        return state

    async def list_members(self, call: Any) -> admin.admin_members_result:
        """Return the members of etcd. One counts as reachable if it answers this node."""
        request = pb.MemberListRequest(linearizable=True)  # etcd 3.4 ignores this
        reply = await self._client.call(MEMBER_LIST, request, call.wait_deadline)
        states = (await self._states(call)).values()
        indices = {state.header.member_id: state.raftAppliedIndex for state in states}
        members = tuple(
            admin.admin_member(
                node_id=member.ID,
                address=next(iter(member.clientURLs), "").rpartition("://")[2],
                voter=not member.isLearner,
                reachable=member.ID in indices,
                match_index=indices.get(member.ID, 0),
            )
            for member in reply.members
        )
        _, leader = max(((state.raftTerm, state.leader) for state in states), default=(0, 0))
        return admin.admin_members_result_KV_OK(admin.admin_members_ok(leader, members))

    async def move_leader(self, call: Any) -> admin.admin_move_leader_result:
        """Transfer leadership to a member, by default to the one with the most log entries."""
        if self._client.is_status_denied:  # raise etcd's own error
            await self._client.call(STATUS, pb.StatusRequest(), call.wait_deadline)
        states = await self._states(call)
        indices = {
            state.header.member_id: state.raftAppliedIndex
            for state in states.values()
            if state.header.member_id != state.leader and not state.isLearner
        }
        leaders = [at for at, state in states.items() if state.header.member_id == state.leader]
        if not leaders or not indices:
            raise NodeError(kv.KV_NO_QUORUM, "etcd has no leader, or no other member to take over")
        successor = call.arg.node_id or max(indices, key=indices.__getitem__)
        request = pb.MoveLeaderRequest(targetID=successor)
        await self._client.call(MOVE_LEADER, request, call.wait_deadline, endpoint=leaders[0])
        return admin.admin_move_leader_result_KV_OK(admin.admin_move_leader_ok(successor))

    async def hash(self, call: Any) -> admin.admin_hash_result:
        """Return the hash that all members in `--engine` agree on."""
        revisions = [state.header.revision for state in (await self._states(call)).values()]
        revision = call.arg.revision or max(revisions, default=0)
        request, deadline = pb.HashKVRequest(revision=to_signed(revision)), call.wait_deadline
        endpoints = self._client.endpoints
        calls = (self._client.call(HASH_KV, request, deadline, at) for at in endpoints)
        hashes = {(reply.compact_revision, reply.hash) for reply in await asyncio.gather(*calls)}
        if len(hashes) > 1:
            raise NodeError(
                kv.KV_FAILED,
                f"the members of etcd have different data at revision {revision}, or one was just "
                "compacted; see: etcdctl endpoint hashkv --cluster",
            )
        ((compacted_revision, digest),) = hashes
        ok = admin.admin_hash_ok(
            revision, max(compacted_revision, 0), digest.to_bytes(admin.ADMIN_HASH_SIZE)
        )
        return admin.admin_hash_result_KV_OK(ok)

    async def snapshot(self, call: Any) -> admin.admin_snapshot_result:
        """Return a piece of a snapshot in etcd's own format."""
        snapshot_id = call.arg.snapshot_id
        if not snapshot_id:
            await self._tenancy.identify(call.wait_deadline)  # so that the snapshot has the id
            # A member answers this read once it has all earlier changes. The same one then sends
            # the snapshot. Without the read, the snapshot could be old.
            request = pb.RangeRequest(key=b"\0", count_only=True)
            await self._client.call(RANGE, request, call.wait_deadline)
            snapshot_id = self._snapshots.start(lambda: _Snapshot(self._client))
        ok = await self._snapshots.read(snapshot_id, call.arg.offset, call.cancelled)
        return admin.admin_snapshot_result_KV_OK(ok)

    async def _reject(self, _: Any) -> NoReturn:
        text = "kvctl cannot change the members of etcd; use etcdctl member add, promote or remove"
        raise RequestError(kv.KV_UNSUPPORTED, text)

    add_member = promote_member = remove_member = _reject


class _Snapshot:
    """The file that `etcdctl snapshot save` would write. Implements `SnapshotContent`."""

    def __init__(self, client: EtcdClient) -> None:
        self._replies = client.stream(SNAPSHOT, pb.SnapshotRequest())

    async def pieces(self) -> AsyncIterator[bytes]:
        async for reply in self._replies:
            yield reply.blob

    def release(self) -> None:
        """End the transfer."""
        self._end = asyncio.ensure_future(self._replies.aclose())
