"""Sessions, which let clients retry a change without applying it twice.

A session starts with its first change. While the session is known, a retried change gets its
original result, and a different change with the same sequence number is rejected. If there are too
many sessions, some are evicted ("forgotten"), and their changes are rejected. So an unknown session
is accepted as new only if it was opened after all forgotten ones.

Nobody closes a session, so most of them are abandoned, and those go first. Of the others, the
caller who has the most loses one. So nobody can take the sessions that others need for a retry.
"""

from collections import Counter, OrderedDict
from collections.abc import Iterable
from itertools import takewhile
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd.mvcc.command_results import (
    COMPACTED_RESULT_BYTES_MAX,
    RESULT_BYTES_MAX,
    RESULT_OVERHEAD,
    SEQUENCE_REUSED,
    SESSION_RESULT_BYTES_MAX,
    SESSION_RESULTS_MAX,
    CommandResult,
    ErrorResult,
    PutDone,
    TxnDone,
    items_of,
    rejection_result,
)

ABANDONED_AFTER: Final = 600
"""Seconds without a change after which a session may be evicted, however few its caller has."""

_DROPPED: Final = rejection_result(
    kv.KV_OUTCOME_FORGOTTEN, "the request was executed, but its result has been compacted"
)


class Sessions:
    """The remembered sessions, at most `max_count`, with the most recently used one last.

    `forgotten_up_to` is the highest `opened` of all forgotten sessions.
    """

    def __init__(
        self,
        max_count: int,
        sessions: Iterable[Session] = (),
        forgotten_up_to: int = 0,
        now: int = 0,
    ) -> None:
        """Start with these sessions. `now` is the last argument of `set_time`."""
        self._max_count = max_count
        self._sessions = OrderedDict((session.id, session) for session in sessions)
        self.now = now
        self._epoch = 0
        self.forgotten_up_to = forgotten_up_to
        self._counts: Counter[int] = Counter()
        self._sizes: Counter[int] = Counter()
        """The number of sessions, and the bytes of results, of each caller who has a session."""
        for session in self._sessions.values():
            self._counts[session.caller] += 1
            self._sizes[session.caller] += session.result_bytes
        self._bytes = self._sizes.total()

    def find(self, session_id: int) -> Session | None:
        """Return a session for reading, or None if it is unknown."""
        return self._sessions.get(session_id)

    def find_result(self, origin: commands.command_origin) -> CommandResult | None:
        """Return the result that `start_change` will return, if already known, or else None.

        This lets a leader answer retried changes without a new log entry.
        """
        session = self._sessions.get(origin.session)
        if session is None:
            return (
                self._forgotten_error(origin)
                if origin.session_opened <= self.forgotten_up_to
                else None
            )
        if origin.lowest_unanswered > session.lowest_unanswered:
            # `start_change` will first forget the results that the client has acknowledged.
            is_kept = origin.sequence >= origin.lowest_unanswered
            if not (is_kept and origin.sequence in session.results):
                return None
        return session.result(origin.sequence, origin.checksum)

    def start_change(self, origin: commands.command_origin, index: int) -> CommandResult | None:
        """Return the result of a retried change, or None for a new one.

        If this returns None, apply the change and call `finish_change` with its result. `index` is
        the index of the change's log entry.
        """
        session = self._sessions.get(origin.session)
        if session is None:
            # Reject one opened in the future too: evicting it would lock out all new sessions.
            if not self.forgotten_up_to < origin.session_opened < index:
                return self._forgotten_error(origin)
            if len(self._sessions) >= self._max_count:
                self._evict_one(self._counts)
            session = Session(origin.session, origin.session_opened, origin.caller)
            session.epoch = self._epoch
            self._sessions[origin.session] = session
            self._counts[session.caller] += 1
        else:
            if session.epoch != self._epoch:
                session = self._sessions[origin.session] = session.copy(self._epoch)
            self._sessions.move_to_end(origin.session)
            session.idle_since = 0
        size = session.forget_below(origin.lowest_unanswered)
        self._sizes[session.caller] -= size
        self._bytes -= size
        return session.result(origin.sequence, origin.checksum)

    def _forgotten_error(self, origin: commands.command_origin) -> ErrorResult:
        return rejection_result(
            kv.KV_SESSION_UNKNOWN,
            f"the cluster no longer knows session {origin.session}, nor the result of its last "
            "changes; open another session",
        )

    def finish_change(self, origin: commands.command_origin, result: CommandResult) -> None:
        """Store the result of the change for which `start_change` has just returned None."""
        session = self._sessions[origin.session]
        size = session.add(origin.sequence, origin.checksum, result)
        self._sizes[session.caller] += size
        self._bytes += size
        while self._bytes > RESULT_BYTES_MAX:
            self._evict_one(self._sizes)

    def set_time(self, now: int) -> None:
        """Note the Unix time in the log. The sessions that were just used are idle from now on.

        The time before their change would not do: it may be old, since leases do not update it.
        """
        self.now = now
        sessions = self._sessions
        for session in [*takewhile(lambda one: not one.idle_since, reversed(sessions.values()))]:
            if session.epoch != self._epoch:
                sessions[session.id] = session.copy(self._epoch)
            sessions[session.id].idle_since = now

    def compact(self, revision: int) -> None:
        """Drop large results older than `revision`, idlest session first, down to the limit.

        Sessions within an equal share of the limit keep theirs. An error takes the place of each
        dropped result, so that a retry is not applied again.
        """
        share = COMPACTED_RESULT_BYTES_MAX // self._max_count
        for session in [*self._sessions.values()]:
            if self._bytes > COMPACTED_RESULT_BYTES_MAX and session.result_bytes > share:
                self._sessions[session.id] = copy = session.copy(self._epoch)
                size = copy.drop_results_before(revision)
                self._sizes[session.caller] -= size
                self._bytes -= size

    def _evict_one(self, shares: Counter[int]) -> None:
        """Evict an abandoned session, or else the idlest of a caller with the largest share."""
        sessions = self._sessions.values()
        session = next(iter(sessions))
        if not 0 < session.idle_since <= self.now - ABANDONED_AFTER:
            largest_share = max(shares.values())
            session = next(one for one in sessions if shares[one.caller] == largest_share)
        del self._sessions[session.id]
        self.forgotten_up_to = max(self.forgotten_up_to, session.opened)
        self._bytes -= session.result_bytes
        self._sizes[session.caller] -= session.result_bytes
        self._counts[session.caller] -= 1
        if not self._counts[session.caller]:
            del self._counts[session.caller], self._sizes[session.caller]

    # ------------------------------------------------------------------ snapshots

    def freeze(self) -> list[Session]:
        """Return all sessions as they are now. Later changes are made to copies of them."""
        self._epoch += 1
        return list(self._sessions.values())


class Session(Struct, eq=False):
    """A client's session. `opened` is the applied index at the time it was opened.

    `caller` and `idle_since` are as in `snapshot_session`.

    `results` has the checksum and the result of each change, by its sequence number. The client has
    acknowledged those before `lowest_unanswered`, so they are forgotten.

    `epoch` is the epoch of `Sessions` when this object was created. In a later epoch, a snapshot
    may share the object, so it must be copied on write.
    """

    id: int
    opened: int
    caller: int
    idle_since: int = 0
    lowest_unanswered: int = 0
    epoch: int = 0
    results: dict[int, tuple[int, CommandResult]] = {}
    result_bytes: int = 0

    def add(self, sequence: int, checksum: int, result: CommandResult) -> int:
        """Store a result. Return its size."""
        size = _size_of(result)
        self.results[sequence] = checksum, result
        self.result_bytes += size
        return size

    def forget_below(self, sequence: int) -> int:
        """Forget the results of changes before `sequence`. Return their size."""
        lowest, results = self.lowest_unanswered, self.results
        if sequence <= lowest:
            return 0
        self.lowest_unanswered = sequence
        # A client may skip many sequence numbers, so iterate over the numbers or the results,
        # whichever are fewer.
        sequences: Iterable[int] = range(lowest, sequence)
        if sequence - lowest > len(results):
            sequences = [number for number in results if number < sequence]
        size = sum(_size_of(results.pop(number)[1]) for number in sequences if number in results)
        self.result_bytes -= size
        return size

    def drop_results_before(self, revision: int) -> int:
        """Replace results from before `revision` with a smaller error. Return the bytes saved."""
        old_size = self.result_bytes
        for sequence, (checksum, result) in self.results.items():
            saved_bytes = _size_of(result) - _size_of(_DROPPED)
            if saved_bytes > 0 and 0 < _revision_of(result) < revision:
                self.results[sequence] = checksum, _DROPPED
                self.result_bytes -= saved_bytes
        return old_size - self.result_bytes

    def copy(self, epoch: int) -> Session:
        """Return a copy of the session that can be changed in `epoch`."""
        return replace(self, epoch=epoch, results=dict(self.results))

    def result(self, sequence: int, checksum: int) -> CommandResult | None:
        """Return the result of a change, or an error. Return None for a new change."""
        if sequence in self.results:
            first_checksum, result = self.results[sequence]
            return result if checksum == first_checksum else SEQUENCE_REUSED
        if not sequence:
            return rejection_result(kv.KV_INVALID, "a write in a session needs a sequence number")
        if sequence < self.lowest_unanswered:
            return rejection_result(
                kv.KV_OUTCOME_FORGOTTEN,
                f"the result of change {sequence} of the session is no longer known, because the "
                f"client has confirmed all results before change {self.lowest_unanswered}",
            )
        # The client cannot confirm any result before its oldest change has one. So there is always
        # room for that change.
        oldest = max(self.lowest_unanswered, 1)
        if sequence != oldest and (
            len(self.results) + (oldest not in self.results) >= SESSION_RESULTS_MAX
            or self.result_bytes >= SESSION_RESULT_BYTES_MAX
        ):
            return rejection_result(
                kv.KV_BUSY,
                f"the session is full: {len(self.results)} results ({self.result_bytes} bytes) "
                f"are kept until its change {oldest} is finished",
                kv.KV_REASON_SESSION_FULL,
            )
        return None


def _revision_of(result: CommandResult) -> int:
    """Return the store's revision after a write of keys, or 0 for any other result.

    This goes by the fields in command.x, so that it also covers the result of a new command.
    """
    return getattr(result, "revision", 0) or getattr(result, "seen_revision", 0)


_ERROR_SIZE: Final = 128
"""The size of a typical message, which stands in for the real one."""


def _size_of(result: CommandResult) -> int:
    """Return the size of a result's keys and values, plus a fixed overhead for each.

    All nodes must compute the same size, because limits depend on it. An error's message doesn't
    count, since a node of another release may word it differently.
    """
    if type(result) is PutDone and result.previous is None:  # the most common result
        return RESULT_OVERHEAD
    size = RESULT_OVERHEAD + _items_size(items_of(result))
    if isinstance(result, TxnDone):
        size += RESULT_OVERHEAD * len(result.results)
    elif isinstance(result, ErrorResult):
        size += _ERROR_SIZE
    return size


def _items_size(items: Iterable[kv.kv_item]) -> int:
    return sum(RESULT_OVERHEAD + len(item.key) + len(item.value) for item in items)
