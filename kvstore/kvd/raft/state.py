"""What a member keeps in every role: term, vote, log and members, and their way to the disk.

A vote or an acceptance is a promise that must survive a crash (§3.8). Such messages go through
`send_when_durable`, which is the only place where the network waits for the disk.

The disk never shows an entry as committed without the term in which that happened, or a later one.
Otherwise a restarted node could follow a leader from before the commit, and take that leader's log
for proof of lost data. The hard state has both in one record. Snapshots are files of their own, so
until the term is stored, a node neither applies entries nor gives the leader cause to send it one.
"""

from collections import deque
from collections.abc import Iterable

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.errors import LogDamagedError
from kvstore.kvd.raft.log import Log
from kvstore.kvd.raft.members import NOBODY
from kvstore.kvd.raft.messages import Message
from kvstore.kvd.raft.options import RaftOptions
from kvstore.kvd.raft.output import ReadPermit, Write


class State:
    """The state that the roles share."""

    def __init__(
        self,
        options: RaftOptions,
        log: Log,
        hard_state: raft.hard_state,
        members: raft.conf_state,
        applied: int,
    ) -> None:
        """Resume from the disk. `members` are those after the entry `applied`."""
        self.options = options
        self.id = options.node_id
        self.term, self.vote = hard_state.term, hard_state.vote
        self.log = log
        self.members, self.members_index = members, applied
        self.outbox: list[Message] = []
        self.permits: list[ReadPermit] = []
        self.preferred_followers: frozenset[int] | None = None
        """The followers for which a leader postpones no entries or reads, or None for all."""
        self.has_postponed = False
        """True if `Raft.send_postponed` may have something to send."""
        self.needs_write = False
        """True if something has changed that must reach the disk, and is in no `Write` yet."""
        self.writes: deque[Write] = deque()
        """The writes in progress, oldest first."""
        self.stored = hard_state
        """The hard state that is on disk."""
        self._write_count = 0
        self._last_hard_state = hard_state
        self._last_snapshot: raft.snapshot_metadata | None = None
        # The number of the write that each message waits for. Equal messages share a key, so
        # repeated requests cannot pile up their replies behind a hung disk.
        self._held: dict[Message, int] = {}

        log.applied = log.applying = max(applied, log.base)
        self.commit_accepted(max(applied, hard_state.commit))
        # A crash can cut a write between its entries and its hard state. The entries then imply
        # what is missing: their term, and the commit of all membership changes but the last.
        if log.last_term > self.term:
            self.enter_term(log.last_term)
        for index in log.member_changes(log.committed, log.last_index)[:-1]:
            log.commit(index)

    def enter_term(self, term: int) -> None:
        """Move on to a later term, whose leader may replace what the held messages promise."""
        self.term, self.vote, self.needs_write = term, NOBODY, True
        self._held.clear()

    def vote_for(self, candidate: int) -> None:
        """Cast the one vote of this term."""
        if self.vote != candidate:
            self.vote, self.needs_write = candidate, True

    def commit_accepted(self, index: int) -> None:
        """Commit entries that this node has had on disk. Raises `LogDamagedError`."""
        if index > self.log.last_index:
            raise LogDamagedError(
                f"this node once stored the entries up to {index}, but its disk has lost those "
                f"after {self.log.last_index}"
            )
        self.log.commit(index)

    # ------------------------------------------------------------------ members

    def is_majority(self, nodes: Iterable[int]) -> bool:
        """Return True if these nodes and this one include more than half of the voters."""
        voters = self.members.voters
        return 2 * len({self.id, *nodes}.intersection(voters)) > len(voters)

    @property
    def members_known_to(self) -> int:
        """The index up to which all membership changes are in effect."""
        return max(self.members_index, self.log.applied)

    def may_campaign(self) -> bool:
        """Return True if this node is a voter, and no committed entry can say otherwise."""
        return (
            self.id in self.members.voters
            and self.log.snapshot is None
            and not self.log.member_changes(self.members_known_to, self.log.committed)
        )

    # ------------------------------------------------------------------ the disk

    @property
    def is_durable(self) -> bool:
        """True if term, vote and log are all on disk."""
        return not (self.needs_write or self.writes)

    @property
    def is_storing_vote(self) -> bool:
        """True if this node has voted in this term, but may not tell anybody yet."""
        stored = self.stored
        return self.vote != NOBODY and (stored.term, stored.vote) != (self.term, self.vote)

    def send_when_durable(self, message: Message) -> None:
        """Send a message once the term, the vote and the log, as they are now, are on disk."""
        if self.is_durable:
            self.outbox.append(message)
        else:
            self._held.setdefault(message, self._write_count + (1 if self.needs_write else 0))

    def save_commit(self) -> None:
        """Request a write if the commit index is in none yet."""
        self.needs_write |= self.log.committed > self._last_hard_state.commit

    def begin_write(self) -> Write:
        """Return everything that has changed since the previous write."""
        snapshot = self.log.snapshot
        hard_state = raft.hard_state(self.term, self.vote, self.log.committed)
        self._write_count += 1
        write = Write(
            self._write_count,
            None if snapshot is self._last_snapshot else snapshot,
            self.log.begin_write(),
            None if hard_state == self._last_hard_state else hard_state,
            is_awaited=bool(self._held),
        )
        self._last_snapshot, self._last_hard_state, self.needs_write = snapshot, hard_state, False
        self.writes.append(write)
        return write

    def end_writes(self, number: int) -> None:
        """Record that the writes up to `number` are durable, and release their messages."""
        while self.writes and self.writes[0].number <= number:
            write = self.writes.popleft()
            self.stored = write.hard_state or self.stored
            self.log.end_write(write.snapshot)
        for message, awaited in [*self._held.items()]:
            if awaited > number:
                break
            del self._held[message]
            self.outbox.append(message)
