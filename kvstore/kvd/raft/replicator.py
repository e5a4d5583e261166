"""The stream of entries from a leader to one follower (§3.5, §10.2.2).

The leader assumes that whatever it has sent will arrive, and sends ahead as far as a window allows.
There is one way to recover, whether a message was lost, the logs differ or the follower is new: the
follower rejects an append, and the leader starts a new *attempt* from the place that the rejection
names. If that place is no longer in memory, the attempt begins with a snapshot. While the stream
is stuck, an empty append goes out with each heartbeat to provoke an acceptance or a rejection.
"""

from collections import deque
from collections.abc import Sequence

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.state import State


class Replicator:
    """What a leader has sent to one follower, and what it has heard back."""

    def __init__(self, state: State, follower: int) -> None:
        self._state, self._log = state, state.log
        self.follower = follower
        self.header = follower, state.id, state.term
        """The first fields of every message to the follower."""
        self.accepted = 0
        """The follower has the leader's log up to here on disk. This never decreases."""
        self.silent_ticks = 0
        self.asked_round = self.confirmed_round = 0
        """The newest round in a heartbeat to the follower, and in a reply."""
        self.is_sending_snapshot = False
        self._attempt = 0
        self._start = state.log.base  # this attempt needs no entries up to here
        self._sent = state.log.last_index
        self._due = 0  # entries up to here go out as soon as the window has room
        self._sent_commit = 0
        self._has_advanced = False  # since the last call of `probe_if_stuck`
        # For each append in flight: its last index, and the log's offset before its first entry.
        self._window: deque[tuple[int, int]] = deque()
        # 1 while the place in the follower's log is a guess, and 0 while entries would be wasted.
        self._window_size = 1

    # ------------------------------------------------------------------ sending

    def send_entries(self) -> None:
        """Send all entries that the log has now: at once, or when the window has room."""
        log = self._log
        self._due = log.last_index
        while log.base <= self._sent < self._due and self._has_room():
            last = min(self._due, self._sent + raft.APPEND_ENTRIES_MAX)
            entries = log.between(self._sent, last, self._state.options.max_message_size)
            self._send_append(self._sent, entries)
            self._window.append((entries[-1].index, log.offset(self._sent)))
            self._sent = entries[-1].index
            self._sent_commit = min(log.committed, self._sent)

    def bring_up_to_date(self) -> None:
        """Send all entries, and the commit index if none of them has carried it."""
        log = self._log
        if self._sent < log.last_index:
            self.send_entries()
        commit = min(log.committed, self._sent)
        if commit > self._sent_commit and commit >= log.base:
            self._sent_commit = commit
            self._state.outbox.append(raft.commit_notice(*self.header, commit, log.term(commit)))

    def send_heartbeat(self, read_round: int) -> None:
        """Send a heartbeat, whose reply does not wait for the follower's disk."""
        self.asked_round = read_round
        commit = min(self._log.committed, self.accepted)
        self._state.outbox.append(raft.heartbeat(*self.header, commit, read_round))

    def probe_if_stuck(self) -> None:
        """Ask whether the follower has what was sent, unless it has accepted more meanwhile."""
        is_waiting = self.accepted < max(self._sent, self._due) and not self._has_advanced
        self._has_advanced = False
        if (is_waiting or not self._window_size) and not self.is_sending_snapshot:
            self._send_append(max(self._sent, self._log.base), ())

    def pause(self) -> None:
        """Send no more entries until the follower answers an append."""
        self._window_size = 0

    def _has_room(self) -> bool:
        window = self._window
        return len(window) < self._window_size and (
            not window
            or self._log.offset(self._sent) - window[0][1] < self._state.options.max_inflight_bytes
        )

    def _send_append(self, previous: int, entries: Sequence[raft.entry]) -> None:
        # This does not wait for the leader's own disk, which is just one of the copies (§10.2.1).
        term, commit = self._log.term(previous), self._log.committed
        self._state.outbox.append(
            raft.append(*self.header, self._attempt, previous, term, commit, tuple(entries))
        )

    def _send_snapshot(self) -> None:
        """Send a snapshot, even one from before the follower joined, or ask the driver for one."""
        point = self._log.sendable
        if point is None:
            self._log.wants_snapshot = True
            return
        self.is_sending_snapshot = True
        self._start = self._sent = point.index
        self._state.outbox.append(raft.install_snapshot(*self.header, point))

    # ------------------------------------------------------------------ replies

    def on_accepted(self, index: int) -> None:
        """Record that the follower has the log up to `index`, and use the room that this frees."""
        if index > self.accepted:
            self.accepted, self._has_advanced = index, True
            self._sent = max(self._sent, index)
        if index < self._start:
            return  # this says nothing about the current attempt
        while self._window and self._window[0][0] <= index:
            self._window.popleft()
        self._window_size, self.is_sending_snapshot = self._state.options.max_inflight, False
        if self._sent < self._due:
            self.send_entries()

    def on_rejected(self, rejection: raft.append_rejected) -> None:
        """Start a new attempt. One gap fails all appends behind it, so only the first counts."""
        if rejection.attempt != self._attempt:
            return
        shared = self._log.last_possibly_shared(rejection.hint_index, rejection.hint_term)
        self._attempt += 1
        self._start = self._sent = max(shared, self.accepted)
        self._window.clear()
        self.pause()
        if self._sent < self._log.base:
            self._send_snapshot()
        elif shared >= self.accepted:  # or else it may have lost entries, and would reject again
            self._window_size = 1
            self.send_entries()

    def last_unneeded_index(self) -> int:
        """Return the index up to which the follower can do without the leader's entries."""
        log, index = self._log, max(self.accepted, self._start)
        if index >= log.base:
            return index
        return log.last_index if log.sendable is None else log.sendable.index
