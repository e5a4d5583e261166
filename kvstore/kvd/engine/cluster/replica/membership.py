"""The rules for membership changes: none may cost the cluster its quorum.

A cluster that cannot reach a majority of its voters can change nothing, not even its members. So
the leader rejects a change unless a majority of the resulting voters is reachable now.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvstore._generated import kv
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.errors import NodeError, broken_link_message
from kvstore.kvd.engine.results import StorageHealth
from kvstore.kvd.mvcc.members import members_of, new_member, snapshot_members

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from kvstore.kvd.engine.cluster.replica.context import ReplicaContext
    from kvstore.kvd.engine.cluster.replica.options import ReplicaOptions
    from kvstore.kvd.engine.results import MemberView


MAX_MISSING_ENTRIES: Final = 1000
"""Maximum number of entries that a learner may lack when it is promoted.

It will catch up quickly, so it will barely delay commits as a voter.
"""

_RETRY_AFTER_MS: Final = 500
"""The service itself retries until shortly before the deadline. The client must not use the rest of
the time for an attempt whose reply may come too late."""


class Membership:
    """The members as their leader sees them, and the changes that it may make."""

    def __init__(
        self,
        members: Sequence[MemberView],
        infos: Iterable[raft.member_info],
        *,
        leader: int,
        commit_index: int,
        highest: int = 0,
    ) -> None:
        """`infos` are the members' addresses and directory ids in the log.

        `leader` is the id of this node. `highest` is the highest id that any member is known to
        have had.
        """
        self._members = {member.id: member for member in members}
        self._infos = {info.node: info for info in infos}
        self._leader = leader
        self._commit_index = commit_index
        self._highest = max(highest, *self._members, 0)

    def add(self, node_id: int, address: str) -> raft.conf_change:
        """Return the change that adds a learner. If `node_id` is 0, assign a new id.

        Raises `NodeError`: KV_INVALID, KV_NO_QUORUM, and KV_BUSY while another learner is silent or
        behind.
        """
        new_node = node_id or self._highest + 1
        if new_node >= 1 << 63:  # such a node could not start, and all later ids would be higher
            raise _invalid(f"id {new_node} is too high for kvd --id; use a lower one")
        if new_node in self._members:
            raise _invalid(f"node {new_node} is already a member")
        if node_id and node_id <= self._highest:
            raise _invalid(
                f"id {node_id} may have been used before, and ids are not reused: use "
                f"{self._highest + 1}"
            )
        for member in self._members.values():
            if member.address == address:
                raise _invalid(f"node {member.id} is already at {address}")
        if len(self._members) >= raft.MEMBERS_MAX:
            raise _invalid(f"a cluster can have at most {raft.MEMBERS_MAX} members")
        for member in self._members.values():
            if not member.voter:
                self._require_caught_up(
                    member,
                    f"; if you no longer need it, remove it (kvctl member remove {member.id})",
                )
        self._require_quorum(self._voters())
        info = new_member(new_node, address)
        return raft.conf_change(raft.CONF_CHANGE_ADD_LEARNER_NODE, new_node, info.to_xdr())

    def promote(self, node_id: int) -> raft.conf_change:
        """Return the change that promotes a learner to a voter.

        Raises `NodeError`: KV_INVALID, KV_NO_QUORUM, and KV_BUSY while the learner is silent or
        behind.
        """
        member = self._member(node_id)
        if member.voter:
            raise _invalid(f"node {node_id} is already a voter")
        info = self._require_caught_up(member)
        self._require_quorum(self._voters())
        self._require_quorum([*self._voters(), member])
        return raft.conf_change(raft.CONF_CHANGE_ADD_NODE, node_id, info.to_xdr())

    def remove(self, node_id: int, min_index: int = 0) -> raft.conf_change:
        """Return the change that removes a member.

        A majority of the remaining voters must have the entry `min_index`, because a voter can be
        reachable and yet store nothing, for example if its link loses large packets.

        Raises `NodeError`: KV_BUSY, KV_INVALID, KV_NO_QUORUM.
        """
        member = self._member(node_id)
        voters = self._voters()
        remaining_voters = [voter for voter in voters if voter.id != node_id]
        if member.voter and not remaining_voters:
            raise _invalid(
                f"node {node_id} is the only voter: removing it would destroy the cluster"
            )
        self._require_quorum(voters)
        self._require_quorum(remaining_voters)
        reachable = [voter for voter in remaining_voters if self._is_reachable(voter)]
        lagging = [voter for voter in reachable if voter.match_index < min_index]
        if 2 * (len(reachable) - len(lagging)) <= len(remaining_voters):
            raise _busy(f"the quorum would depend on node {lagging[0].id}, which has not caught up")
        return raft.conf_change(raft.CONF_CHANGE_REMOVE_NODE, node_id, context=b"")

    def successor(self, node_id: int) -> int:
        """Return the next leader: `node_id`, or the best of the other voters if `node_id` is 0.

        Raises `NodeError`: KV_INVALID, and KV_BUSY while the successor cannot be reached.
        """
        if node_id:
            member = self._member(node_id)
            if not member.voter:
                raise _invalid(f"node {node_id} is a learner, and cannot lead")
            if not self._is_reachable(member):
                raise _busy(
                    f"node {node_id} at {member.address} cannot be reached: start it, or choose "
                    "another voter"
                )
            return node_id
        if len(self._voters()) == 1:
            raise _invalid("there is no other voter")
        candidates = transfer_candidates(self._voters(), self._leader)
        if not candidates:
            raise _busy("no other voter can be reached")
        return candidates[0].id

    # ------------------------------------------------------------------ rules

    def _require_caught_up(self, member: MemberView, hint: str = "") -> raft.member_info:
        """Return a learner's address and directory id.

        Raises `NodeError` if it is silent or behind.
        """
        if member.is_partitioned:
            raise _busy(f"{broken_link_message(member)}{hint}")
        info = self._infos.get(member.id)
        # The directory id is all zeros until the node has connected for the first time.
        if not member.reachable or info is None or not any(info.directory_id):
            reason = f" (the leader cannot reach it: {member.problem})" if member.problem else ""
            raise _busy(
                f"node {member.id} at {member.address} has not connected yet: start it "
                f"first{reason}{hint}"
            )
        if member.problem:
            raise _busy(
                f"the leader cannot reach node {member.id} at {member.address}: "
                f"{member.problem}{hint}"
            )
        missing_entries = self._commit_index - member.match_index
        # 1000 entries may be most of a short log, so the learner also needs 90 % of all entries.
        if missing_entries > min(MAX_MISSING_ENTRIES, self._commit_index // 10):
            raise _busy(
                f"node {member.id} has not caught up: it lacks {missing_entries} of "
                f"{self._commit_index} entries; try again{hint}"
            )
        return info

    def _member(self, node_id: int) -> MemberView:
        member = self._members.get(node_id)
        if member is None:
            raise _invalid(f"node {node_id} is not a member")
        return member

    def _voters(self) -> list[MemberView]:
        return [member for member in self._members.values() if member.voter]

    def _is_reachable(self, member: MemberView) -> bool:
        return member.reachable or member.id == self._leader

    def _require_quorum(self, voters: list[MemberView]) -> None:
        """Raise `NodeError` unless a majority of `voters` can be reached."""
        unreachable = [voter for voter in voters if not self._is_reachable(voter)]
        quorum = len(voters) // 2 + 1
        if len(voters) - len(unreachable) >= quorum:
            return
        addresses = ", ".join(f"node {voter.id} at {voter.address}" for voter in unreachable)
        raise NodeError(
            kv.KV_NO_QUORUM,
            f"this needs {quorum} of {len(voters)} voters, but {addresses} cannot be reached",
            unreachable=tuple(kv.kv_node(voter.id, voter.address) for voter in unreachable),
        )


def transfer_candidates(members: Iterable[MemberView], leader: int) -> list[MemberView]:
    """Return the voters that can lead instead of `leader`, those with the most entries first.

    If some are healthier than others, return only the healthiest. A member that has just stopped
    is still `reachable`, but its lost connection is a `problem`.
    """
    voters = (member for member in members if member.voter and member.id != leader)
    candidates = [voter for voter in voters if voter.reachable and not voter.problem]
    best = min((member.health for member in candidates), default=StorageHealth.GOOD)
    return sorted(
        (member for member in candidates if member.health is best),
        key=lambda member: (-member.match_index, member.id),
    )


def _busy(message: str) -> NodeError:
    return NodeError(kv.KV_BUSY, message, retry_after_ms=_RETRY_AFTER_MS)


def _invalid(message: str) -> NodeError:
    return NodeError(kv.KV_INVALID, message)


REMOVED_REASON: Final = "it was removed from its cluster"
"""Reason for the failure of a node that is no longer a member."""


class LocalMembership:
    """This node's own membership. If the node is removed, it stops permanently.

    It does not stop as soon as it applies its removal, because the others may need its vote after a
    restart. It waits until a leader reports that the change is confirmed (see `proposals`).

    A node with the same id but another data directory is another member.
    """

    def __init__(
        self, options: ReplicaOptions, replica: ReplicaContext, is_confirmed: Callable[[], bool]
    ) -> None:
        """`is_confirmed` returns True if this node leads, and has confirmed its members."""
        self._is_confirmed = is_confirmed
        self._node_id, self._directory_id = options.node_id, options.directory_id
        self._replica = replica
        self.removed = False
        """True if this node was removed from its cluster, and has stopped permanently."""

    @property
    def is_in_doubt(self) -> bool:
        """True if this node may have been removed, and should ask the others for the members."""
        replica = self._replica
        return not replica.raft.leader or self._node_id not in replica.state_machine.members

    def describe(self) -> raft.membership:
        """Return the members for another node to `compare`, with index 0 unless confirmed."""
        state_machine = self._replica.state_machine
        infos = snapshot_members(state_machine.members, state_machine.highest_member)
        index = state_machine.applied_index if self._is_confirmed() else 0
        return raft.membership(index, state_machine.conf_state, infos)

    def compare(self, peer_membership: raft.membership) -> None:
        """Compare another member's configuration with this node's. Stop if this node was removed.

        The other configuration counts only if it is newer than the applied log. A new node that is
        not in it may simply not have been added there yet. But ids are assigned in order, so if the
        other member knows this id or a higher one, this node was removed.
        """
        if (
            peer_membership.index > self._replica.state_machine.applied_index
            and self._node_id not in members_of(peer_membership.members)
            and (
                self._is_member()
                or any(info.node >= self._node_id for info in peer_membership.infos)
            )
        ):
            self.removed = True
            self._replica.fail(REMOVED_REASON)

    def _is_member(self) -> bool:
        """Return True if this node, with this data directory, is a member as of the applied log."""
        info = self._replica.state_machine.members.get(self._node_id)
        return info is not None and info.directory_id == self._directory_id
