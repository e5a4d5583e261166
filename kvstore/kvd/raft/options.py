"""The arguments of a core: its options, its saved log, and an observer of elections."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvstore.kvd._generated import raft
    from kvstore.kvd.raft.messages import Message

ELECTION_TICKS: Final = 20
"""The election timeout of a cluster: 1 s, as nodes tick every 50 ms."""

MAX_INFLIGHT_BYTES: Final = 4 << 20
"""The default of `max_inflight_bytes`. A transport should be able to buffer that much."""


class RaftOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options of one core. Sizes are in bytes, and no limit stops a single large entry."""

    node_id: int
    election_ticks: int = ELECTION_TICKS
    """A member starts an election after a random one to two times this long without a leader."""
    heartbeat_ticks: int = 2
    max_message_size: int = 1 << 20
    """Limit for the entries in one append."""
    max_inflight: int = 64
    """Limit for the number of appends that a follower has yet to accept."""
    max_inflight_bytes: int = MAX_INFLIGHT_BYTES
    """Limit for their total size. The last append may exceed it."""
    max_applying_bytes: int = 16 << 20
    """Limit for the entries that the driver has been given, and has yet to apply."""
    max_backlog_bytes: int = 64 << 20
    """Limit for a leader's proposals that are not applied yet."""

    def __post_init__(self) -> None:
        """Raise `ValueError` for options with which no group can work."""
        if self.node_id < 1 or self.max_inflight < 1:
            raise ValueError("node_id and max_inflight must be positive")
        if not 0 < self.heartbeat_ticks < self.election_ticks:
            raise ValueError("heartbeat_ticks must be positive, and less than election_ticks")


class SavedLog(msgspec.Struct, frozen=True):
    """The log on disk: the `entries` after the one at `base`, and the newest `snapshot`."""

    base: int = 0
    base_term: int = 0
    entries: Sequence[raft.entry] = ()
    snapshot: raft.snapshot_metadata | None = None


class Observer:
    """Learns why leadership changes. The methods do nothing, and must not call the core."""

    def on_election(self, term: int) -> None:
        """Note that this node tries to become the leader of `term`."""

    def on_later_term(self, message: Message) -> None:
        """Note that a message ends this node's term."""

    def on_quorum_lost(self) -> None:
        """Note that this leader steps down because too few voters reply."""

    def on_transfer(self, successor: int) -> None:
        """Note that leadership is about to be transferred, by this node or to it."""
