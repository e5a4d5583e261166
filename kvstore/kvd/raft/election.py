"""Both sides of an election (§3.4): the candidate, and the node that it asks.

A candidate first holds a pre-vote, which binds nobody (§9.6). So a node that cannot win starts no
new term, and deposes no leader when it comes back.

No timeout is long enough for every disk, so an election does not depend on one. A candidate that
times out holds another pre-vote, but goes on counting the votes of its term. And a voter refuses
pre-votes while it is storing its vote. Hence a new term begins only once a majority has nothing
more to say in the current one.

The node with the best log may be unable to win because it has missed the commit of a membership
change, and no leader is left to announce it. So each side tells the other what is committed: a
voter in its reply, and a candidate in a `commit_notice` to a voter that has refused.
"""

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.members import NOBODY
from kvstore.kvd.raft.messages import Message
from kvstore.kvd.raft.state import State


class Candidate:
    """One round of asking for votes, or for pre-votes."""

    def __init__(
        self,
        state: State,
        timeout: int,
        cause: raft.election_cause,
        *,
        is_pre_vote: bool,
        votes: set[int] | None = None,
    ) -> None:
        """Ask all other voters. A real vote starts a new term, and a pre-vote keeps `votes`."""
        self._state = state
        self.timeout, self.elapsed = timeout, 0
        self.cause, self.is_pre_vote = cause, is_pre_vote
        self.votes = votes if is_pre_vote else set()
        """The nodes that have voted for this one, or None if it is not running for this term.

        The set never outlives the candidacy, so a node that has led a term cannot win it again.
        """
        self._pre_votes: set[int] = set()
        if not is_pre_vote:
            state.enter_term(state.term + 1)
            state.vote_for(state.id)
        last_entry = state.log.last_index, state.log.last_term
        for voter in state.members.voters:
            if voter != state.id:
                # A node that forgot this term in a crash could win it twice with the same votes.
                state.send_when_durable(
                    raft.vote_request(voter, state.id, state.term, is_pre_vote, cause, *last_entry)
                )

    @property
    def is_elected(self) -> bool:
        """True if a majority has voted for this node."""
        return self.votes is not None and self._has_majority(self.votes)

    @property
    def may_start_term(self) -> bool:
        """True if a majority would vote for this node in the next term."""
        return self.is_pre_vote and self._has_majority(self._pre_votes)

    def _has_majority(self, others: set[int]) -> bool:
        # This node's own answer waits for the disk, like any other.
        return self._state.is_durable and self._state.is_majority(others)

    def tick(self) -> None:
        """Count a tick, unless the requests are still waiting for the disk."""
        if self._state.is_durable:
            self.elapsed += 1

    def receive(self, message: Message) -> None:
        """Handle a message of this term."""
        state, log = self._state, self._state.log
        if isinstance(message, (raft.vote_reply, raft.commit_notice)):
            # A removed leader may be the only node to know that its removal is committed. It cannot
            # campaign, and refuses its vote if its log is longer. Without this, nobody could win.
            log.commit_if_present(message.commit, message.commit_term)
        if not isinstance(message, raft.vote_reply):
            return
        supporters = self._pre_votes if message.is_pre_vote else self.votes
        if message.is_granted and supporters is not None:
            supporters.add(message.from_)
        if not message.is_granted and message.commit < log.committed:
            # The voter may not know that it was promoted, and so not campaign with its better log.
            commit = log.committed, log.term(log.committed)
            state.outbox.append(raft.commit_notice(message.from_, state.id, state.term, *commit))


def answer_candidate(state: State, request: raft.vote_request) -> bool:
    """Reply to a request of this term. Return True if that casts this node's vote.

    A learner replies too, because it may have been promoted without knowing it.
    """
    log = state.log
    # Any majority includes a node with all committed entries, so the winner has them (§3.6.1).
    is_complete = (request.last_term, request.last_index) >= (log.last_term, log.last_index)
    if request.is_pre_vote:
        is_granted = is_complete and not state.is_storing_vote
    else:
        is_granted = is_complete and state.vote in (NOBODY, request.from_)
    is_binding = is_granted and not request.is_pre_vote
    if is_binding:
        state.vote_for(request.from_)
    commit = log.committed, log.term(log.committed)
    state.send_when_durable(
        raft.vote_reply(
            request.from_, state.id, state.term, request.is_pre_vote, is_granted, *commit
        )
    )
    return is_binding
