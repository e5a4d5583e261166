"""The follower, which makes its log a copy of the leader's (§3.5). A learner is one, too."""

from typing import assert_never

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.errors import LogConflictError
from kvstore.kvd.raft.members import NOBODY
from kvstore.kvd.raft.messages import FromLeader, Message
from kvstore.kvd.raft.output import ReadPermit
from kvstore.kvd.raft.state import State


class Follower:
    """Follows one leader in one term, or waits for one if `leader` is `NOBODY`."""

    def __init__(self, state: State, timeout: int, leader: int) -> None:
        self._state = state
        self.leader = leader
        self.timeout = timeout
        self.elapsed = 0
        """Ticks since the leader's last append or heartbeat."""
        self.take_over_ticks = 0
        """Ticks for which the leader's request to take over still stands."""
        self._header = leader, state.id, state.term

    @property
    def is_loyal(self) -> bool:
        """True while the leader may rely on this node not to help a rival (§4.2.3, §6.4.1)."""
        return self.leader != NOBODY and self.elapsed < self._state.options.election_ticks

    def tick(self) -> None:
        """Count a tick, unless a candidate may be waiting for this node's slow disk."""
        if self.leader != NOBODY or self._state.is_durable:
            self.elapsed += 1
        self.take_over_ticks = max(self.take_over_ticks - 1, 0)

    def request_read(self, read_id: bytes) -> None:
        """Ask the leader, if there is one, for a read index."""
        if self.leader != NOBODY:
            self._state.outbox.append(raft.read_request(*self._header, read_id))

    def receive(self, message: Message) -> None:
        """Handle a message of this term."""
        state = self._state
        if message.from_ != self.leader or not isinstance(message, FromLeader):
            if isinstance(message, raft.commit_notice):  # a candidate may send it, too
                state.log.commit_if_present(message.commit, message.commit_term)
            return
        match message:
            case raft.append():
                self.elapsed = 0
                self._append(message)
            case raft.heartbeat():
                self.elapsed = 0
                state.commit_accepted(message.commit)
                # The reply only denies a later term. No crash can undo that, so it need not wait.
                state.outbox.append(raft.heartbeat_reply(*self._header, message.round))
            case raft.read_reply():
                state.permits.append(ReadPermit(message.read_id, message.index))
            case raft.install_snapshot():
                self.elapsed = 0
                self._install(message.snapshot)
            case raft.take_over():
                self.take_over_ticks = state.options.election_ticks
            case _:
                assert_never(message)

    def _append(self, append: raft.append) -> None:
        state, log, previous = self._state, self._state.log, append.previous_index
        if log.has(previous, append.previous_term):
            log.merge(append.entries)
            state.needs_write |= log.handed_out < log.last_index
            # Entries beyond this append may be left over from another leader.
            shared = previous + len(append.entries)
            log.commit(min(append.commit, shared))
            self._accept(shared)
        elif previous < log.base:
            self._accept(log.committed)  # every leader has the committed entries (§3.6.3)
        elif previous <= log.committed:
            raise LogConflictError(previous)
        else:
            hint = max(log.last_possibly_shared(previous, append.previous_term), log.committed)
            # The leader may answer with a snapshot, which must not reach the disk before the term.
            state.send_when_durable(
                raft.append_rejected(*self._header, append.attempt, hint, log.term(hint))
            )

    def _install(self, snapshot: raft.snapshot_metadata) -> None:
        state, log = self._state, self._state.log
        if log.has(snapshot.index, snapshot.term):
            # The log stays, because the leader may have counted the entries after the snapshot.
            log.commit(snapshot.index)
        elif snapshot.index > log.committed:
            log.replace_with(snapshot)
            state.members, state.members_index = snapshot.members, snapshot.index
            state.needs_write = True
        self._accept(log.committed)

    def _accept(self, index: int) -> None:
        self._state.send_when_durable(raft.append_accepted(*self._header, index))
