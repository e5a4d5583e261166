"""Automatic compaction of old revisions by the leader.

`kvstore.kvd.mvcc.garbage_collector` then removes them.
"""

import logging
from collections import deque
from dataclasses import dataclass
from typing import Final, NamedTuple

from kvstore.kvd.mvcc.state_machine import StateMachine

log = logging.getLogger(__name__)

_PAUSE_NS: Final = 1_000_000_000
"""Minimum time between two compactions."""


_EARLY_DIVISOR: Final = 8
"""A compaction skips that pause if it removes at least an eighth of the byte limit.

Large values can exceed the limit within a second.
"""


_SAMPLES_PER_LIMIT: Final = 64
"""Number of samples that span a retention limit. Compaction may lag by one sample."""


@dataclass(frozen=True, slots=True)
class Retention:
    """Limits on how much history to keep. None means no limit of that kind."""

    revisions: int | None = 100_000
    written_bytes: int | None = 256 << 20
    seconds: float | None = None


_NO_LIMITS: Final = Retention(revisions=None, written_bytes=None, seconds=None)


class _RevisionSample(NamedTuple):
    """A sample of the newest revision, and of the state machine's counters at that time."""

    time: int
    revision: int
    written_bytes: int
    history_bytes: int = 0


_NO_SAMPLE: Final = _RevisionSample(0, 0, 0)


class Compactor:
    """Automatic compaction: the leader raises the compacted revision to limit memory.

    It keeps revisions up to a maximum number, size and age, whichever is reached first, and no more
    than the members have room for. Every node measures the age and size of the revisions that it
    applies, so a new leader knows them. The age of revisions from before a node's start is unknown,
    so these are compacted late. If the leader's disk is full, nearly all past revisions are
    compacted.

    Every node calls `observe` at each tick, and the leader also calls `next_revision`. Times are in
    nanoseconds of the boot clock.
    """

    def __init__(self, retention: Retention) -> None:
        """Keep the revisions within the limits of `retention`."""
        self._retention = retention
        self._max_bytes = retention.written_bytes
        self._age_ns = None if retention.seconds is None else int(retention.seconds * 1e9)
        self._samples: deque[_RevisionSample] = deque()
        self._last_expired = _NO_SAMPLE
        """The newest revision that is beyond the limit of size or age."""
        self.reset()

    def reset(self) -> None:
        """Forget earlier compactions: this node has become the leader."""
        self._compacted_at: int | None = None
        self._compacted_bytes = 0
        """The total bytes written as of the last compaction's target revision."""
        self._has_warned = False
        self._last_sample_when_short: _RevisionSample | None = None
        """The newest revision at the last check of the disk space, or None if there is enough."""
        self._empty_revision = 0
        """An empty revision, created so that all earlier ones could be compacted."""

    def set_room(self, size: int) -> None:
        """Keep at most `size` bytes of revisions, unless automatic compaction is off."""
        if self._retention != _NO_LIMITS:
            self._max_bytes = min(self._retention.written_bytes or size, size)

    def observe(self, now: int, state_machine: StateMachine) -> None:
        """Record the age and the size of the newest revisions."""
        self._add_sample(now, state_machine)
        self._drop_old_samples(now, state_machine.written_bytes, state_machine.store.history_bytes)

    def next_revision(
        self, now: int, state_machine: StateMachine, *, is_space_short: bool = False
    ) -> int | None:
        """Return the revision to compact to now, or None for no compaction.

        Call this again only after that compaction has succeeded or failed. If `is_space_short`,
        keep only the changes of the last second. If there were none, return 0, which compacts
        everything up to a new revision.

        If the operator has turned off automatic compaction, do this only after a manual compaction
        up to the newest revision. That shows that no history is needed, but the data that the
        newest revision replaced or deleted still takes up space.
        """
        self.observe(now, state_machine)
        if is_space_short and (
            self._retention != _NO_LIMITS
            or state_machine.compacted_revision == state_machine.revision
        ):
            return self._target_when_short(now, state_machine)
        self._last_sample_when_short = None
        compacted_revision = state_machine.compacted_revision
        target = max(self._last_expired.revision, self._target_by_count(state_machine))
        if target <= compacted_revision or not self._may_compact(now):
            return None
        self._compacted_at = now
        self._compacted_bytes = self._last_expired.written_bytes
        if target == self._last_expired.revision:
            self._warn_if_early(now)
        return target

    def _warn_if_early(self, now: int) -> None:
        """Tell the operator, once in a term, that less is kept than `--auto-compaction` says."""
        is_too_old = self._age_ns is not None and now - self._last_expired.time >= self._age_ns
        if not (self._has_warned or is_too_old or self._retention.written_bytes):
            self._has_warned = True
            log.warning(
                "keeping less history than --auto-compaction asks for: a member has room for only "
                "%d bytes of it; add memory or disk space to keep more",
                self._max_bytes,
            )

    def _target_when_short(self, now: int, state_machine: StateMachine) -> int | None:
        last_sample = self._last_sample_when_short
        if last_sample is not None and now - last_sample.time < _PAUSE_NS:
            return None
        self._last_sample_when_short = _RevisionSample(
            now, state_machine.revision, state_machine.written_bytes
        )
        if last_sample is None or state_machine.revision == self._empty_revision:
            return None
        if last_sample.revision == state_machine.revision:
            self._empty_revision = state_machine.revision + 1
            return 0
        return (
            last_sample.revision
            if last_sample.revision > state_machine.compacted_revision
            else None
        )

    def _target_by_count(self, state_machine: StateMachine) -> int:
        """Return the revision to compact to if there are too many revisions, else 0.

        It rises in steps of a tenth of the limit, so that the log does not fill with small
        compactions.
        """
        revisions = self._retention.revisions
        if revisions is None:
            return 0
        target = state_machine.revision - revisions
        return target if target - state_machine.compacted_revision >= max(revisions // 10, 1) else 0

    def _may_compact(self, now: int) -> bool:
        if self._compacted_at is None or now - self._compacted_at >= _PAUSE_NS:
            return True
        max_bytes = self._max_bytes
        return max_bytes is not None and (
            self._last_expired.written_bytes - self._compacted_bytes
            >= max(max_bytes // _EARLY_DIVISOR, 1)
        )

    def _add_sample(self, now: int, state_machine: StateMachine) -> None:
        max_bytes, samples = self._max_bytes, self._samples
        written_bytes, old_bytes = state_machine.written_bytes, state_machine.store.history_bytes
        if samples and (
            written_bytes < samples[-1].written_bytes
            or state_machine.revision < samples[-1].revision
        ):
            samples.clear()  # a snapshot has replaced the state machine
            self._last_expired = _NO_SAMPLE
            self._compacted_bytes = 0
        if not samples:
            is_due = self._age_ns is not None or max_bytes is not None
        else:
            newest = samples[-1]
            is_old = (
                self._age_ns is not None and now - newest.time >= self._age_ns // _SAMPLES_PER_LIMIT
            )
            is_large = (
                max_bytes is not None
                and written_bytes - newest.written_bytes >= max_bytes // _SAMPLES_PER_LIMIT
            )
            is_due = (is_old or is_large) and state_machine.revision > newest.revision
        if is_due:
            samples.append(_RevisionSample(now, state_machine.revision, written_bytes, old_bytes))

    def _drop_old_samples(self, now: int, written_bytes: int, history_bytes: int) -> None:
        """Drop the samples beyond a limit, and remember the newest of them.

        The size limit applies to both counters. New keys leave nothing to remove, and a large
        delete takes no additional memory, so neither alone is a reason to end lists and watches.
        """
        max_bytes, samples = self._max_bytes, self._samples
        while samples and (
            (self._age_ns is not None and now - samples[0].time >= self._age_ns)
            or (
                max_bytes is not None
                and written_bytes - samples[0].written_bytes >= max_bytes
                and history_bytes - self._last_expired.history_bytes >= max_bytes
            )
        ):
            self._last_expired = samples.popleft()
