"""Trace events of the core.

The core does not log, but passes each event to its sink. Events never affect its decisions.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from kvstore._generated import raft
    from kvstore.raft.configuration import Configuration
    from kvstore.raft.progress import ProgressStatus


class TraceEvent(msgspec.Struct, frozen=True):
    """The base class of all events."""


Trace = Callable[[TraceEvent], None]


def ignore(_event: TraceEvent) -> None:
    """Ignore an event. The default sink."""


class Started(TraceEvent, frozen=True):
    """The core started from the state on disk."""

    voters: tuple[int, ...]
    term: int
    commit: int
    applied: int
    last_index: int
    last_term: int


class BecameFollower(TraceEvent, frozen=True):
    """The node became a follower in this term."""

    term: int


class BecamePreCandidate(TraceEvent, frozen=True):
    """The node started a pre-vote; its term has not changed."""

    term: int


class BecameCandidate(TraceEvent, frozen=True):
    """The node became a candidate in this new term."""

    term: int


class BecameLeader(TraceEvent, frozen=True):
    """The node became the leader of this term."""

    term: int


class ElectionStarted(TraceEvent, frozen=True):
    """The node is about to campaign."""

    term: int


class SkipReason(Enum):
    """The reason why a node does not campaign."""

    IS_LEADER = 1
    UNPROMOTABLE = 2
    UNAPPLIED_CHANGES = 3


class CampaignSkipped(TraceEvent, frozen=True):
    """The node was due to campaign but is not allowed to."""

    reason: SkipReason
    term: int


class VoteRequested(TraceEvent, frozen=True):
    """A candidate requested a vote; `type` is the message type."""

    type: int
    to: int
    last_term: int
    last_index: int
    term: int


class VoteReceived(TraceEvent, frozen=True):
    """A candidate received a response; `type` is the message type."""

    type: int
    from_: int
    reject: bool
    term: int


class VotesTallied(TraceEvent, frozen=True):
    """The number of votes that a candidate has."""

    type: int
    granted: int
    rejected: int


class VoteDecision(Enum):
    """The decision about a vote request."""

    CAST = 1
    REJECTED = 2
    IGNORED = 3


class VoteDecided(TraceEvent, frozen=True):
    """A node decided on a vote request.

    It ignores the request if it has heard from a leader recently. Without further messages from the
    leader, it would do so for another `remaining_ticks`.
    """

    decision: VoteDecision
    message: raft.message
    last_term: int
    last_index: int
    vote: int
    term: int
    remaining_ticks: int


class HigherTermReceived(TraceEvent, frozen=True):
    """A message of a later term arrived, and the node adopts that term."""

    message: raft.message
    term: int


class LowerTermIgnored(TraceEvent, frozen=True):
    """A message of an earlier term arrived and is ignored."""

    message: raft.message
    term: int


class StaleAppendIgnored(TraceEvent, frozen=True):
    """A write that was started in an earlier term completed."""

    written_term: int
    term: int


class QuorumLost(TraceEvent, frozen=True):
    """A leader no longer hears from a quorum (§6.2)."""


class LeaderForgotten(TraceEvent, frozen=True):
    """A follower forgot its leader, as its driver requested."""

    leader: int
    term: int


class ForgetLeaderIgnored(TraceEvent, frozen=True):
    """A request to forget the leader was ignored, since reads rely on its lease."""


class DropReason(Enum):
    """The reason why a proposal was dropped."""

    NO_LEADER = 1
    NOT_FORWARDED = 2
    TRANSFER = 3
    TOO_MUCH_UNCOMMITTED = 4


class ProposalDropped(TraceEvent, frozen=True):
    """A proposal was dropped; `node_id` is the leader or the target of a leadership transfer."""

    reason: DropReason
    node_id: int
    term: int


class RequestDropped(TraceEvent, frozen=True):
    """A leadership transfer or read request was dropped, since no leader is known."""

    type: int
    term: int


class ConfChangeIgnored(TraceEvent, frozen=True):
    """A membership change was replaced with an empty entry."""

    change: raft.conf_change | raft.conf_change_v2
    configuration: Configuration
    reason: str


class ConfigurationSwitched(TraceEvent, frozen=True):
    """A new configuration took effect."""

    configuration: Configuration


class AutoLeave(TraceEvent, frozen=True):
    """The leader proposed to leave a joint configuration; `dropped` means that this failed."""

    configuration: Configuration
    dropped: bool


class ConflictFound(TraceEvent, frozen=True):
    """The leader's log differs from this node's at an index."""

    index: int
    existing_term: int
    conflicting_term: int


class UnstableRewritten(TraceEvent, frozen=True):
    """Unwritten entries were replaced: those from `index` on, or all of them if `all` is True."""

    index: int
    all: bool


class StableEntryMissing(TraceEvent, frozen=True):
    """An entry reached the disk, but the core no longer has it in memory."""

    index: int


class StableEntryInSnapshot(TraceEvent, frozen=True):
    """An entry reached the disk after a snapshot had replaced it."""

    index: int


class StableMismatch(TraceEvent, frozen=True):
    """An entry reached the disk after another leader's entry had replaced it."""

    index: int
    term: int
    existing_term: int


class AppendRejected(TraceEvent, frozen=True):
    """A follower rejected an append, since the preceding entry is missing or differs in its log.

    `local_term` is the term of the follower's entry at that index, or 0.
    """

    message: raft.message
    local_term: int


class AppendRejectionReceived(TraceEvent, frozen=True):
    """A leader received the rejection of an append."""

    message: raft.message


class ProgressDecreased(TraceEvent, frozen=True):
    """The leader will send from an earlier index."""

    peer: int
    progress: ProgressStatus


class SnapshotSent(TraceEvent, frozen=True):
    """A follower needs compacted entries and was sent a snapshot instead."""

    first_index: int
    commit: int
    snapshot: raft.snapshot_metadata
    peer: int
    progress: ProgressStatus


class ReplicationPaused(TraceEvent, frozen=True):
    """Nothing is sent to a follower until its snapshot has arrived."""

    peer: int
    progress: ProgressStatus


class SnapshotNotSent(TraceEvent, frozen=True):
    """A needed snapshot was not sent: it is `unavailable`, or the follower is not active."""

    peer: int
    unavailable: bool


class SnapshotNoLongerNeeded(TraceEvent, frozen=True):
    """A follower that was waiting for a snapshot receives entries again."""

    peer: int
    progress: ProgressStatus


class SnapshotReported(TraceEvent, frozen=True):
    """The driver reported the result of sending a snapshot."""

    peer: int
    progress: ProgressStatus
    failed: bool


class PeerUnreachable(TraceEvent, frozen=True):
    """The driver could not send to a follower."""

    peer: int
    progress: ProgressStatus


class ProgressMissing(TraceEvent, frozen=True):
    """The leader received a response from a node that is not a member."""

    peer: int


class SnapshotRestoring(TraceEvent, frozen=True):
    """A snapshot is about to replace the whole log. The fields describe the log before that.

    `offset` is the first index that is not on disk yet, and `in_progress` the first one that was
    not handed out to be written. `unstable` is the number of entries that are not on disk.
    """

    committed: int
    applied: int
    applying: int
    offset: int
    in_progress: int
    unstable: int
    snapshot: raft.snapshot_metadata


class IgnoreReason(Enum):
    """The reason why a snapshot is not restored."""

    NOT_FOLLOWER = 1
    NOT_MEMBER = 2
    LOG_MATCHES = 3


class SnapshotIgnored(TraceEvent, frozen=True):
    """A snapshot was not restored."""

    reason: IgnoreReason
    snapshot: raft.snapshot_metadata
    commit: int
    last_index: int
    last_term: int


class SnapshotRestored(TraceEvent, frozen=True):
    """A snapshot replaced the log."""

    snapshot: raft.snapshot_metadata
    commit: int
    last_index: int
    last_term: int


class SnapshotHandled(TraceEvent, frozen=True):
    """A snapshot was restored or ignored, and the node responds to it."""

    snapshot: raft.snapshot_metadata
    commit: int
    restored: bool


class TransferStep(Enum):
    """A step or result of a leadership transfer."""

    LEARNER = 1
    ALREADY_RUNNING = 2
    ABORTED = 3
    ALREADY_LEADER = 4
    STARTED = 5
    SENT_AT_ONCE = 6
    SENT_WHEN_CAUGHT_UP = 7


class Transfer(TraceEvent, frozen=True):
    """A step of a leadership transfer to `peer`."""

    step: TransferStep
    peer: int
    term: int


class TimeoutNowReceived(TraceEvent, frozen=True):
    """The leader told this node to campaign; `ignored` means that it is already campaigning."""

    from_: int
    term: int
    role: str
    ignored: bool
