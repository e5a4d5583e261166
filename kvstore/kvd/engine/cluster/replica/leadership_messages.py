"""Log messages about members, leaders, elections and their causes.

Changes of leadership at startup or in a planned transfer are logged as INFO, and interruptions of
the service as WARNING. The causes come from the Raft core's events. Membership changes are
warnings too, so that the default log shows when the quorum changed.
"""

import logging
from typing import Final

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.interfaces import Clock
from kvstore.kvd.raft.members import NOBODY
from kvstore.kvd.raft.messages import Message
from kvstore.kvd.raft.options import Observer

log = logging.getLogger(__name__)

_SECOND: Final = 1_000_000_000
_PLANNED_NS: Final = 5 * _SECOND
"""Maximum duration of a planned transfer of leadership."""
_REPEAT_NS: Final = 10 * _SECOND
"""Time between reminders that there is still no leader."""


def log_membership(node_id: int, old: raft.conf_state, new: raft.conf_state) -> None:
    """Log each node that was added, promoted or removed while `node_id` was a member.

    This leaves out the history that a new member replays.
    """
    before, after = (
        dict.fromkeys(state.voters, "a voter") | dict.fromkeys(state.learners, "a learner")
        for state in (old, new)
    )
    for node in sorted(before | after):
        if node_id in before and before.get(node) != after.get(node):
            log.warning("membership change: node %d is now %s", node, after.get(node, "removed"))


class LeadershipLog(Observer):
    """A log of leadership changes, fed with the core's events and each new leader."""

    def __init__(self, node_id: int, clock: Clock) -> None:
        self._node_id = node_id
        self._clock = clock
        self._leader = NOBODY
        self._last_leader = NOBODY
        """The newest leader, even if it no longer leads."""
        self._planned_until = 0
        """Until this time, changes of the leader count as planned."""
        self._reason = ""
        """The suffix of the "no longer the leader" message: a colon and the reason."""
        self._elections = 0
        """The number of elections that this node has started since the last leader."""
        self._leaderless_since = self._reported_at = clock.now()

    def on_quorum_lost(self) -> None:
        """Note the reason for stepping down."""
        self._reason = ": a majority did not reply for an election timeout"

    def on_later_term(self, message: Message) -> None:
        """Note who has ended the term, and whether that was planned."""
        self._reason = f": node {message.from_} started term {message.term}"
        if isinstance(message, raft.vote_request):
            if message.cause is raft.election_cause.ELECTION_TRANSFER:
                self._expect_transfer()
            elif message.cause is raft.election_cause.ELECTION_RESTART:
                self._reason += " after a restart"

    def on_transfer(self, successor: int) -> None:
        """Note that the next change of the leader is planned."""
        self._reason = f": it was asked to transfer leadership to node {successor}"
        self._expect_transfer()

    def on_leader(self, leader: int, term: int) -> None:
        """Log a change of the leader, which is 0 while there is none."""
        previous_leader, self._leader = self._leader, leader
        if leader == previous_leader:
            return
        now = self._clock.now()
        level = self._level(now)
        if previous_leader == self._node_id:
            log.log(level, "this node is no longer the leader%s", self._reason)
        if leader == NOBODY:
            self._leaderless_since = self._reported_at = now
            return
        leader_name = "this node" if leader == self._node_id else f"node {leader}"
        leaderless_seconds = (
            (now - self._leaderless_since) // _SECOND if previous_leader == NOBODY else 0
        )
        gap = f", after {leaderless_seconds} s without a leader" if leaderless_seconds else ""
        log.log(level, "%s leads in term %d%s", leader_name, term, gap)
        self._last_leader, self._elections, self._reason = leader, 0, ""

    def on_election(self, term: int) -> None:
        """Log that this node starts an election.

        If there is still no leader after further elections, log this at intervals.
        """
        now = self._clock.now()
        self._elections += 1
        if self._elections == 1:
            reason = "no leader"
            if self._leader != NOBODY:
                reason = f"no heartbeat from the leader, node {self._leader}"
            log.log(self._level(now), "%s: this node starts an election for term %d", reason, term)
        elif now - self._reported_at > _REPEAT_NS:
            self._reported_at = now
            log.log(
                logging.WARNING,
                "no leader for %d s: this node has started %d elections, but a majority did "
                "not vote for it",
                (now - self._leaderless_since) // _SECOND,
                self._elections,
            )

    def _expect_transfer(self) -> None:
        self._planned_until = self._clock.now() + _PLANNED_NS

    def _level(self, now: int) -> int:
        is_first = self._last_leader == NOBODY
        return logging.INFO if is_first or now < self._planned_until else logging.WARNING
