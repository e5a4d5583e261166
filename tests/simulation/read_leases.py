"""Checks of the leader's read lease, and of the promises of the nodes on which it relies.

A stale read takes a broken promise of every voter in a majority, an election and a write, all
within one lease. Each broken promise is far more common, so that is what the checks look for.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kvstore._generated import kv
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.reads import ReadLease
from kvstore.kvd.raft.election import Candidate
from kvstore.kvd.raft.messages import Message
from tests.kvstore.kvd.raft.internals import role_of, state_of
from tests.simulation.nodes import NodeMember
from tests.simulation.scenario import SAFE_CLOCK_DRIFT

if TYPE_CHECKING:
    from tests.simulation.store import Nodes


class _Promise(NamedTuple):
    """A node's reply to a heartbeat, after which it helps to elect nobody else until `end`."""

    leader: int
    term: int
    end: int


class ReadLeaseChecker:
    """The checks for one run. They need clocks that run at nearly the same rate."""

    def __init__(self, world: Nodes) -> None:
        self._world = world
        self._counts = world.counts
        scenario = world.scenario
        self._is_safe = scenario.clock_drift <= SAFE_CLOCK_DRIFT
        # The first tick may come at once, and the others early, and by a fast clock.
        tick = int(0.98 * scenario.tick * (1 - scenario.clock_drift))
        self._promise_time = (scenario.election_ticks - 1) * tick
        self._promises: dict[int, _Promise] = {}
        # (voter, candidate, term, is_pre_vote) of the requests that no promise stood against
        self._grantable: set[tuple[int, int, int, bool]] = set()
        # Node → the newest term in which it was elected
        self._led_terms: dict[int, int] = {}

    def _holder(self) -> NodeMember | None:
        """Return a leader whose lease is valid."""
        for node in self._world.nodes.values() if self._is_safe else ():
            if node.up and node.is_leader and _lease(node).published_expiry > node.clock.now():
                return node
        return None

    def on_start(self, member: NodeMember) -> None:
        """Check that a node abstains, since it can't know for how long it was down."""
        if member.id in self._promises:
            self._counts["restarts during a read lease"] += self._holder() is not None
            if not member.replica.first_election.is_abstaining:
                self._world.report_violation(
                    f"{member.id} is free to vote as soon as it has restarted"
                )

    def on_receive(self, member: NodeMember, message: Message) -> None:
        """Record whether a request may be granted, and count messages from earlier terms."""
        if isinstance(message, raft.vote_request):
            holder = self._relying_leader(member)
            if holder is None or message.term + message.is_pre_vote <= holder.term:
                self._grantable.add((member.id, message.from_, message.term, message.is_pre_vote))
        if message.term < max(self._led_terms.values(), default=0) and (holder := self._holder()):
            self._counts["late messages during a read lease"] += message.term < holder.term

    def on_send(self, member: NodeMember, message: Message) -> None:
        """Record the promise in a reply to a heartbeat, and check that no vote breaks one."""
        if isinstance(message, raft.heartbeat_reply) and member.written_batches:
            end = self._world.events.now + self._promise_time
            self._promises[member.id] = _Promise(message.to, message.term, end)
        elif (
            isinstance(message, raft.vote_reply)
            and message.is_granted
            and (member.id, message.to, message.term, message.is_pre_vote) not in self._grantable
        ):
            self._report_broken_promise(member)

    def on_new_role(self, member: NodeMember) -> None:
        """Check a node that has just changed its role, its leader or its term."""
        if member.is_leader and self._is_safe:
            self._led_terms[member.id] = member.term
            self._check_no_other_lease(member)
        if isinstance(role_of(member.core), Candidate):
            self._counts["elections during a read lease"] += self._holder() is not None
        holder = self._relying_leader(member)
        if holder is not None and member.replica.raft.leader != holder.id:
            is_abstaining = member.replica.first_election.is_abstaining
            # After a restart, a node has no leader, and keeps its promise by abstaining.
            if not is_abstaining or (state_of(member.core).vote and member.term > holder.term):
                self._report_broken_promise(member)

    def _relying_leader(self, member: NodeMember) -> NodeMember | None:
        """Return a leader that has a lease and this node's promise."""
        promise, holder = self._promises.get(member.id), self._holder()
        if promise and holder and promise[:2] == (holder.id, holder.term):
            return holder if self._world.events.now < promise.end else None
        return None

    def _report_broken_promise(self, member: NodeMember) -> None:
        self._world.report_violation(
            f"{member.id} is free to vote during a read lease, despite its promise"
        )

    def on_tick(self, member: NodeMember) -> None:
        """Check that no majority is free to vote during a lease. Read by lease, if that is set."""
        if not (member.is_leader and self._is_safe):
            return
        if self._world.scenario.keeps_read_lease and not self._world.is_stopping:
            self._read(member)
        voters = member.members.voters
        free_nodes = {
            node.id
            for node in self._world.nodes.values()
            if node.up
            and not node.replica.raft.leader
            and not node.replica.first_election.is_abstaining
        }
        if (
            2 * len(free_nodes.intersection(voters)) > len(voters)
            and _lease(member).published_expiry > member.clock.now()
        ):
            self._world.report_violation(
                f"{sorted(free_nodes)} are free to vote during the lease of {member.id}"
            )

    def _read(self, leader: NodeMember) -> None:
        timeout = self._world.scenario.tick
        leader.read(kv.KV_LEASE, 0, timeout, on_permission=lambda _: None, on_error=lambda _: None)

    def _check_no_other_lease(self, leader: NodeMember) -> None:
        """Check that no reader, even of a dead node, still trusts the lease of an earlier leader.

        A later leader may have one: late votes can elect a node whose term is already over for the
        majority, so that it can commit nothing.
        """
        world = self._world
        for node in world.nodes.values():
            is_earlier = self._led_terms.get(node.id, 0) < leader.term
            if is_earlier and node.segment and world.model.reader_of(node).is_leased():
                world.report_violation(
                    f"{leader.id} is elected while {node.id} permits a read by lease"
                )


def _lease(member: NodeMember) -> ReadLease:
    return member.replica.read_coordinator.lease
