"""The leader: it appends and commits entries (§3.5), permits reads (§6.4), and hands over (§3.10).

A client waits only for a majority. So entries and reads go at once only to the preferred followers,
and a new commit index goes to none. The rest is sent in batches, by `send_postponed`.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final, assert_never

import msgspec

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.errors import (
    InvalidConfChangeError,
    MalformedMessageError,
    ProposalDroppedError,
)
from kvstore.kvd.raft.members import NOBODY, changed_members
from kvstore.kvd.raft.messages import Message, ToLeader
from kvstore.kvd.raft.output import ReadPermit
from kvstore.kvd.raft.replicator import Replicator
from kvstore.kvd.raft.state import State

_MAX_READS: Final = 4096
"""The number of waiting reads above which the oldest are dropped."""


class _Read(msgspec.Struct, frozen=True):
    """A read that waits until a majority has confirmed `round`, and `index` is committed."""

    round: int
    index: int
    reader: int
    read_id: bytes


class Leader:
    """Leads one term. It is always a voter."""

    def __init__(self, state: State, first_entry_data: bytes) -> None:
        """Append the term's first entry, whose commit settles all earlier ones (§3.6.2)."""
        self._state, self._log = state, state.log
        self._ticks = 0
        self._first_index = state.log.last_index + 1
        self._last_change = self._first_index  # no membership change in the log is later
        self._round = 0
        self._reads: deque[_Read] = deque(maxlen=_MAX_READS)
        self._successor, self._transfer_ends = NOBODY, 0
        # The followers behind the newest commit and the newest read.
        self._commit_quorum: Sequence[int] = ()
        self._read_quorum: Sequence[int] = ()
        self.replicators: dict[int, Replicator] = {}
        self._voters: list[Replicator] = []
        self._update_replicators()
        self._append(raft.ENTRY_NORMAL, 0, [first_entry_data])
        self.send_postponed()

    def tick(self) -> None:
        """Count a tick, send heartbeats if they are due, and give up a transfer that is overdue."""
        self._ticks += 1
        if self._ticks >= self._transfer_ends:
            self._successor = NOBODY
        for replicator in self.replicators.values():
            replicator.silent_ticks += 1
            if self._ticks % self._state.options.heartbeat_ticks == 0:
                replicator.send_heartbeat(self._round)
                replicator.probe_if_stuck()
                replicator.send_entries()

    @property
    def has_lost_quorum(self) -> bool:
        """True at the end of an election timeout in which no majority has replied (§6.2)."""
        timeout = self._state.options.election_ticks
        return self._ticks % timeout == 0 and not self._state.is_majority(
            r.follower for r in self._voters if r.silent_ticks <= timeout
        )

    def receive(self, message: Message) -> None:
        """Handle a message of this term. Ignore it unless it is from a member."""
        replicator = self.replicators.get(message.from_)
        if replicator is None or not isinstance(message, ToLeader):
            return
        match message:
            case raft.append_accepted():
                self._on_accepted(replicator, message.index)
            case raft.heartbeat_reply():
                self._on_confirmed(replicator, message.round)
            case raft.append_rejected():
                replicator.on_rejected(message)
            case raft.read_request():
                self.request_read(message.read_id, message.from_)
                return  # unlike a reply, it does not show that the follower hears this leader
            case _:
                assert_never(message)
        replicator.silent_ticks = 0

    # ------------------------------------------------------------------ entries

    def propose(self, commands: Sequence[bytes], version: int) -> None:
        """Append commands. Raises `ProposalDroppedError`."""
        log = self._log
        backlog = log.size() - log.offset(max(log.applied, self._first_index))
        if backlog and backlog + sum(map(len, commands)) > self._state.options.max_backlog_bytes:
            raise ProposalDroppedError("too many entries are waiting to be applied")
        self._append(raft.ENTRY_NORMAL, version, commands)

    def _append(self, kind: int, version: int, payloads: Sequence[bytes]) -> None:
        if self._successor != NOBODY:
            raise ProposalDroppedError("leadership is being transferred")
        state = self._state
        numbered = enumerate(payloads, self._log.last_index + 1)
        self._log.extend([raft.entry(state.term, i, kind, version, data) for i, data in numbered])
        state.needs_write = True
        for replicator in self.replicators.values():
            if self._is_served_now(replicator):
                replicator.send_entries()

    def _on_accepted(self, replicator: Replicator, index: int) -> None:
        if index > self._log.last_index:
            raise MalformedMessageError(f"it accepts entry {index}, which does not exist")
        replicator.on_accepted(index)
        if index > self._log.committed:
            self.advance_commit()
        if replicator.follower == self._successor:
            self._hand_over_if_ready(replicator)

    def advance_commit(self) -> None:
        """Commit what a majority has on disk."""
        log = self._log
        copies = sorted([log.durable, *[r.accepted for r in self._voters]])
        index = copies[(len(copies) - 1) // 2]
        # An entry of an earlier term can be on a majority, and still be replaced (§3.6.2).
        if index <= log.committed or index < self._first_index:
            return
        # Followers need the commit index at once to agree on the members, or to take over.
        is_urgent = log.committed < self._last_change or self._successor != NOBODY
        log.commit(index)
        self._commit_quorum = [r.follower for r in self._voters if r.accepted >= index]
        if is_urgent:
            self.send_postponed()
        elif self.replicators:
            self._state.has_postponed = True
        self._permit_confirmed_reads()

    # ------------------------------------------------------------------ batching

    def _is_served_now(self, replicator: Replicator) -> bool:
        """Return True for a preferred follower. For any other, note that work is postponed."""
        preferred = self._state.preferred_followers
        if preferred is None or replicator.follower in preferred:
            return True
        self._state.has_postponed = True
        return False

    def send_postponed(self) -> None:
        """Send every follower the entries, the commit index and the read round that it lacks."""
        for replicator in self.replicators.values():
            replicator.bring_up_to_date()
        if self._reads:
            for replicator in self._voters:
                if replicator.asked_round < self._round:
                    replicator.send_heartbeat(self._round)

    def take_fastest_followers(self) -> Sequence[int]:
        """Return the followers in the newest majority since the last call, if there was one."""
        # A commit counts more than a read, which says nothing about a follower's disk.
        fastest = self._commit_quorum or self._read_quorum
        self._commit_quorum = self._read_quorum = ()
        return fastest

    # ------------------------------------------------------------------ reads

    def request_read(self, read_id: bytes, reader: int) -> None:
        """Find an index that covers every entry that was committed before the read began.

        Earlier leaders committed nothing beyond this term's first entry. A later leader has
        committed nothing if each node of a majority was still in this term after the read began.
        This node is, and so was the reader when it asked. If the two are no majority, a new round
        of heartbeats finds one. The request does not count towards that round, which also confirms
        other reads that may have begun after the request was sent.
        """
        index = max(self._log.committed, self._first_index)
        if index == self._log.committed and self._state.is_majority((reader,)):
            self._permit(reader, read_id, index)
            return
        self._round += 1
        self._reads.append(_Read(self._round, index, reader, read_id))
        for replicator in self._voters:
            if self._is_served_now(replicator):
                replicator.send_heartbeat(self._round)

    def _on_confirmed(self, replicator: Replicator, read_round: int) -> None:
        if read_round > self._round:
            raise MalformedMessageError(f"it confirms round {read_round}, which has not begun")
        if read_round > replicator.confirmed_round:
            replicator.confirmed_round = read_round
            self._permit_confirmed_reads()

    def _permit_confirmed_reads(self) -> None:
        while self._reads:
            read = self._reads[0]
            quorum = [r.follower for r in self._voters if r.confirmed_round >= read.round]
            if read.index > self._log.committed or not self._state.is_majority(quorum):
                return
            self._reads.popleft()
            self._read_quorum = quorum
            self._permit(read.reader, read.read_id, read.index)

    def _permit(self, reader: int, read_id: bytes, index: int) -> None:
        if reader == self._state.id:
            self._state.permits.append(ReadPermit(read_id, index))
        elif (replicator := self.replicators.get(reader)) is not None:
            replicator.bring_up_to_date()  # it has to apply `index` before it can read
            self._state.outbox.append(raft.read_reply(*replicator.header, index, read_id))

    # ------------------------------------------------------------------ members

    def propose_conf_change(self, change: raft.conf_change) -> None:
        """Append a membership change. Raises `ProposalDroppedError`.

        The term's first entry counts as a change. Until it is committed, a change of an earlier
        leader may still take effect, even one that is not in this log.
        """
        if self._state.members_known_to < self._last_change:
            raise ProposalDroppedError("an earlier membership change may be in progress")
        try:
            changed_members(self._state.members, change)
        except InvalidConfChangeError as error:
            raise ProposalDroppedError(str(error)) from None
        self._append(raft.ENTRY_CONF_CHANGE, 0, [change.to_xdr()])
        self._last_change = self._log.last_index

    def on_members_changed(self) -> None:
        """Greet a new member, and finish whatever the new majority has agreed to already."""
        for replicator in self._update_replicators():
            replicator.probe_if_stuck()
            # Its log is empty. A snapshot can be made while somebody is still starting the node.
            self._log.wants_snapshot |= self._log.base > 0 and self._log.sendable is None
        if self._successor not in self._state.members.voters:
            self._successor = NOBODY
        self.advance_commit()
        self._permit_confirmed_reads()

    def _update_replicators(self) -> list[Replicator]:
        """Keep one replicator for each other member, and return the new ones."""
        state, old = self._state, self.replicators
        others = sorted({*state.members.voters, *state.members.learners} - {state.id})
        self.replicators = {node: old.get(node) or Replicator(state, node) for node in others}
        self._voters = [self.replicators[node] for node in others if node in state.members.voters]
        return [self.replicators[node] for node in others if node not in old]

    # ------------------------------------------------------------------ handing over

    def transfer_to(self, successor: int) -> bool:
        """Refuse proposals for an election timeout, so that another voter can catch up and win.

        Return False if it is no such voter, or if the transfer to it has begun already.
        """
        replicator = self.replicators.get(successor)
        if replicator is None or replicator not in self._voters or successor == self._successor:
            return False
        self._successor = successor
        self._transfer_ends = self._ticks + self._state.options.election_ticks
        self.send_postponed()
        self._hand_over_if_ready(replicator)
        return True

    def _hand_over_if_ready(self, replicator: Replicator) -> None:
        if replicator.accepted == self._log.last_index:
            self._state.outbox.append(raft.take_over(*replicator.header))
