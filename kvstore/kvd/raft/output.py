"""The results of a core: work for its driver, and copies of its state."""

from collections.abc import Sequence

import msgspec

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.messages import Message


class Write(msgspec.Struct, frozen=True):
    """One update of the disk, in the order of its fields."""

    number: int
    """Pass this to `Raft.written` when the update is durable."""
    snapshot: raft.snapshot_metadata | None
    """A received snapshot. It replaces the whole log, and the state machine."""
    entries: Sequence[raft.entry]
    """They replace the entries with the same indices, and all later ones."""
    hard_state: raft.hard_state | None
    is_awaited: bool
    """True if a message to another node waits for this write."""


class ReadPermit(msgspec.Struct, frozen=True):
    """The answer to `Raft.request_read`: the read is linearizable once `index` is applied."""

    read_id: bytes
    index: int


class Output(msgspec.Struct, frozen=True):
    """The changes since the previous output, and the work that follows from them."""

    has_new_commit: bool
    has_new_role: bool
    """True if the role, the leader or the term may have changed."""
    messages: Sequence[Message]
    write: Write | None
    to_apply: Sequence[raft.entry]
    """Committed entries that are on this node's disk. Each is handed out once."""
    permits: Sequence[ReadPermit]


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a core at one moment, for reports and for the upkeep of the log."""

    is_candidate: bool
    base: int
    """The last entry that is no longer in memory. Its term is `base_term`."""
    base_term: int
    last_term: int
    handed_out: int
    """The last entry that has been part of a `Write`."""
    durable: int
    """The last entry that is known to be on disk."""
    applied: int
    total_size: int
    """Bytes of all entries since the start, including those that have left memory."""
    size_in_memory: int
    wants_snapshot: bool
    """True if a follower is waiting for `Raft.offer_snapshot`."""
    is_installing_snapshot: bool
    """True if a received snapshot has replaced the log in memory, but not yet on disk."""
