"""The leader and the reachable members, as this node sees them, and errors that name them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvstore.kvd.engine.errors import (
    deadline_error,
    entry_replaced_error,
    no_quorum_error,
    not_leader_error,
)
from kvstore.kvd.engine.results import MemberView, StorageHealth
from kvstore.kvd.mvcc.members import members_of
from kvstore.kvd.raft.members import NOBODY

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.kvd.engine.cluster.replica.context import ReplicaContext
    from kvstore.kvd.engine.cluster.replica.interfaces import ReplicaInterfaces
    from kvstore.kvd.engine.cluster.replica.options import ReplicaOptions
    from kvstore.kvd.engine.errors import NodeError

_MISSED_HEARTBEATS: Final = 3
"""Number of heartbeats that a member may miss before this node prefers other members."""


_GIVE_UP_TIMEOUTS: Final = 3
"""Number of election timeouts for which uncommitted changes wait for a new leader.

A node that has just started does not vote during the first timeout. After that, up to two more can
pass before a node starts an election.
"""


class ClusterView:
    """This node's knowledge of which members are reachable."""

    def __init__(
        self, options: ReplicaOptions, interfaces: ReplicaInterfaces, replica: ReplicaContext
    ) -> None:
        """Count a member as unreachable if it was silent for an election timeout."""
        self._node_id = options.node_id
        self._election_timeout_ns = options.election_ns
        self._recent_ns = _MISSED_HEARTBEATS * options.heartbeat_ticks * options.tick_ns
        self._clock = interfaces.clock
        self._network = interfaces.network
        self._replica = replica
        self._leader = NOBODY
        self._leader_since = self._clock.now()
        self._preferred: list[int] = []
        self.health: dict[int, StorageHealth] = {}
        """The health of the members that have responded to this leader's last health check."""
        self.stall_reason = ""
        """The problem that has kept this node behind the others for some seconds, or ""."""
        self.lowest_supported_level = 0
        """The feature level of the oldest release that this leader is connected to; 0: unknown."""

    def on_leader_changed(self) -> None:
        """Record when this node got a new leader or lost its leader."""
        leader = self._replica.raft.leader
        if leader != self._leader:
            self._leader, self._leader_since = leader, self._clock.now()

    def leader_known_ns(self, now: int) -> int:
        """Return how long this node has known its leader, in nanoseconds, or 0 if it has none."""
        return now - self._leader_since if self._leader else 0

    def is_leaderless(self, now: int) -> bool:
        """Return True if there is no leader, and none is likely to be elected soon.

        Calls that need a leader are rejected in this case. If no majority was reachable for an
        election timeout, no leader can be elected.
        """
        return not self._leader and (
            self.has_given_up(now)
            or (
                self._leaderless_ns(now) > self._election_timeout_ns
                and not self.is_quorum_active(now)
            )
        )

    def has_given_up(self, now: int) -> bool:
        """Return True if there has been no leader for so long that even changes in the log fail.

        They wait longer than other calls, because a new leader may still commit or replace them.
        """
        return self._leaderless_ns(now) > _GIVE_UP_TIMEOUTS * self._election_timeout_ns

    def _leaderless_ns(self, now: int) -> int:
        return 0 if self._leader else now - self._leader_since

    def choose_preferred_followers(self) -> None:
        """Choose the followers to which the leader sends new entries at once.

        Pick just enough for a majority, preferring those that were recently active, and among them
        those of the newest quorum. Their head start keeps the choice stable among equal followers.
        """
        voters, core = self._replica.state_machine.conf_state.voters, self._replica.raft
        fastest = core.take_fastest_followers()
        cutoff = self._clock.now() - self._recent_ns

        def rank(node_id: int) -> tuple[bool, ...]:
            is_silent = (self._network.last_active(node_id) or 0) < cutoff
            return is_silent, node_id not in fastest, node_id not in self._preferred

        peers = sorted((node_id for node_id in voters if node_id != self._node_id), key=rank)
        self._preferred = peers[: len(voters) // 2]
        core.set_preferred_followers(self._preferred)

    def is_reachable(self, node_id: int, now: int) -> bool:
        """Return True if a node was active within the last election timeout."""
        if node_id == self._node_id:
            return True
        last_active = self._network.last_active(node_id)
        return last_active is not None and now - last_active <= self._election_timeout_ns

    def address(self, node_id: int) -> str:
        """Return the address of a member, or "" if it is unknown."""
        info = self._replica.state_machine.members.get(node_id)
        return "" if info is None else info.address

    def members(self) -> tuple[MemberView, ...]:
        """Return all members in order of their ids."""
        state, now = self._replica.state_machine.conf_state, self._clock.now()
        is_leader = self._replica.raft.is_leader
        match_indices = self._replica.raft.match_indices() if is_leader else {}
        return tuple(
            MemberView(
                id=node_id,
                address=self.address(node_id),
                voter=node_id in state.voters,
                reachable=self.is_reachable(node_id, now),
                match_index=match_indices.get(node_id, 0),
                problem="" if node_id == self._node_id else self._network.problem(node_id),
                is_partitioned=node_id != self._node_id and self._network.is_partitioned(node_id),
                health=self.health.get(node_id, StorageHealth.UNKNOWN),
            )
            for node_id in sorted(members_of(state))
        )

    def timeout_error(self, activity: str, *, executed: int) -> NodeError:
        """Return the error for a call that timed out: no quorum, or deadline exceeded.

        `activity` completes the sentence "the deadline passed while ...". `executed`
        (KV_EXECUTED_...) says whether a change may still happen.
        """
        if self._replica.raft.leader and self.is_quorum_active(self._clock.now()):
            return deadline_error(activity, executed=executed)
        return no_quorum_error(self.members(), executed=executed)

    def is_quorum_active(self, now: int) -> bool:
        """Return True if a majority was active within the last election timeout."""
        return self.is_majority(lambda node_id: self.is_reachable(node_id, now))

    def is_majority_healthier(self, health: StorageHealth) -> bool:
        """Return True if a majority of the voters is known to be in better health than `health`.

        This node does not count: `health` is its own, and its last report may be out of date.
        """
        # The healthiest node has the lowest value, and an unknown one the highest.
        return self.is_majority(
            lambda node_id: (
                node_id != self._node_id
                and self.health.get(node_id, StorageHealth.UNKNOWN) < health
            )
        )

    def is_majority(self, condition: Callable[[int], bool]) -> bool:
        """Return True if `condition` is true of a majority of the voters."""
        voters = self._replica.state_machine.conf_state.voters
        return not voters or 2 * sum(map(condition, voters)) > len(voters)

    def not_leader_error(self) -> NodeError:
        """Return the error that names the leader."""
        leader = self._replica.raft.leader
        return not_leader_error(leader, self.address(leader))

    def replaced_error(self) -> NodeError:
        """Return the error for a change whose log entry was replaced by another leader's."""
        leader = self._replica.raft.leader
        return entry_replaced_error(leader, self.address(leader))
