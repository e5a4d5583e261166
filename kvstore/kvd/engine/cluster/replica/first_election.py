"""The first election and the first votes after a node has started.

When a voter responds to its leader's heartbeat, it promises not to vote for another node for an
election timeout. These promises are not on disk. So after a restart a node votes for nobody until
all of them have expired. It need not wait if no leader can be relying on such a promise, that is,
if the cluster never had another member or this node led the last term itself. That leader
campaigns as soon as it reaches a majority, however much later than itself the others start.

The members of a new cluster have promised nothing, so they elect a leader as soon as all of them
are connected. An earlier leader would count a member that is still creating its log as unreachable.
"""

from typing import Final

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.cluster_view import ClusterView
from kvstore.kvd.engine.cluster.replica.interfaces import ReplicaInterfaces
from kvstore.kvd.engine.cluster.replica.options import ReplicaOptions
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.raft.core import Raft

_STARTUP_TIMEOUTS: Final = 2
"""Number of election timeouts for which a new cluster waits for its slowest member."""


class FirstElection:
    """The election rules for a node that has just started, until it votes normally."""

    def __init__(
        self,
        options: ReplicaOptions,
        interfaces: ReplicaInterfaces,
        core: Raft,
        state_machine: StateMachine,
        *,
        fresh: bool,
        led_term: int,
    ) -> None:
        """`fresh` is True for a new log: this node cannot have made any promise.

        `led_term` is the newest term that this node led, or 0.
        """
        self._node_id = options.node_id
        self._clock = clock = interfaces.clock
        self._network = interfaces.network
        self._core = core
        self._led_term = led_term if led_term == core.term else 0
        self._abstains_until = 0 if fresh else clock.now() + options.election_ns
        # The core's time may advance by this many ticks before the promises expire. One more tick
        # could make the core start an election.
        self._remaining_ticks = 0 if fresh else options.election_ticks - 1
        self._startup_deadline = 0
        if fresh:
            core.shorten_first_timeout()
            self._startup_deadline = clock.now() + _STARTUP_TIMEOUTS * options.election_ns
        self._start_commit = core.commit_index
        self._may_have_had_others = state_machine.applied_index > 0
        self.is_over = False
        """True once this node has started an election as the only voter, or has other voters."""

    @property
    def is_abstaining(self) -> bool:
        """True while promises from before the restart may still be binding."""
        return self._clock.now() < self._abstains_until

    def tick(self, state_machine: StateMachine, view: ClusterView) -> bool:
        """Start an election if that is safe. Return True if the core's time may advance.

        While this node abstains, or waits for the other members of a new cluster, the core must not
        reach its own election timeout.
        """
        core = self._core
        is_alone = state_machine.only_voter == self._node_id
        has_led = core.term == self._led_term
        # A node that defers elections is unhealthy, and another one should lead.
        should_lead = has_led and not (core.leader or is_alone or core.defers_elections)
        if should_lead and (self.is_abstaining or view.is_quorum_active(self._clock.now())):
            core.campaign()  # at each tick, because the other members may still be starting
        if not self.is_abstaining:
            if not self.is_over:
                self.campaign_if_alone(state_machine)
            return not self._awaits_initial_members(state_machine)
        if not self._remaining_ticks:
            return False
        self._remaining_ticks -= 1
        return True

    def campaign_if_alone(self, state_machine: StateMachine) -> None:
        """Start an election at once if no other node's vote or promise is needed.

        Uncommitted entries may add other voters, so check them first. A leader that was removed may
        still hold this node's promise, so wait until that has expired. If this node has heard from
        it since the start, it has made a new promise, and waits for the normal election timeout.
        """
        if state_machine.applied_index < self._start_commit:
            return
        is_alone = state_machine.only_voter == self._node_id
        if is_alone and self.is_abstaining and not self._was_always_alone(state_machine):
            return  # `tick` tries again
        self.is_over = True
        if not is_alone or self._core.leader:
            return
        uncommitted = self._core.entries(self._core.commit_index, self._core.last_index)
        if any(entry.type != raft.ENTRY_NORMAL for entry in uncommitted):
            return
        self._abstains_until = 0
        self._core.campaign()

    def may_vote(self, request: raft.vote_request) -> bool:
        """Return True if this node may vote for a candidate despite its unexpired promises.

        This is allowed if the candidate led the previous term and has restarted since. In that
        case, no other leader can hold a lease:

        - Each term has at most one leader. So a promise made in the previous term was made to the
          candidate, whose lease ended when it stopped.
        - A lease of an earlier term had expired when the candidate won the previous term. At least
          one of the candidate's voters had made that promise, and voted only after it had expired.
        - A leader of a later term was elected by a majority, which has its term on disk and so
          rejects the candidate.
        """
        has_restarted = request.cause is raft.election_cause.ELECTION_RESTART
        return has_restarted and self._core.has_leaders_consent(request)

    def record_other_members(self) -> None:
        """Record that the cluster has, or may have had, other members."""
        self._may_have_had_others = True

    def _awaits_initial_members(self, state_machine: StateMachine) -> bool:
        """Return True if a new cluster has no leader yet, and a member may still be starting."""
        if self._core.leader or self._clock.now() >= self._startup_deadline:
            return False
        others = set(state_machine.conf_state.voters) - {self._node_id}
        return any(self._network.last_active(node_id) is None for node_id in others)

    def _was_always_alone(self, state_machine: StateMachine) -> bool:
        """Return True if this cluster is known to have never had another member.

        New members get higher ids than all earlier ones. Lower ids belonged to initial members, or
        to members before this one. A snapshot does not mention them once they are removed.
        """
        return state_machine.highest_member == self._node_id and (
            self._node_id == 1 or not self._may_have_had_others
        )
