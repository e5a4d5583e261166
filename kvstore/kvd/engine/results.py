"""The results of a node's calls, and the state of its disk and its cluster."""

from __future__ import annotations

from enum import IntEnum
from typing import TYPE_CHECKING, NamedTuple

import msgspec

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvstore.kvd.engine.histogram import Histogram
    from kvstore.kvd.mvcc.command_results import CommandResult


class Commit(msgspec.Struct, frozen=True):
    """The result of a change, and how many nodes had it on disk when the reply was sent."""

    result: CommandResult
    durable_nodes: int


class ReadIndexResult(msgspec.Struct, frozen=True):
    """Permission to read the state machine now. Its state is at most `age_ms` old.

    `age_ms` is 0 for a linearizable read, and KV_AGE_UNKNOWN if the age is unknown.
    """

    age_ms: int


class EngineStatus(msgspec.Struct, frozen=True):
    """The status of any node: the size of its data in bytes, and its `uptime` in seconds."""

    data_bytes: int
    uptime: float


class ReplicaStatus(EngineStatus, frozen=True):
    """The status of a member of a Raft cluster. `role` is a constant such as KV_LEADER.

    With less than `reserve_bytes` free on its disk, the node rejects changes that add data.
    `log_writes` has the durations of the writes to its log.
    """

    role: int
    first_index: int
    last_index: int
    commit_index: int
    keys: int
    leases: int
    pending_proposals: int
    log_bytes: int
    free_bytes: int
    reserve_bytes: int
    log_writes: Histogram


class StorageHealth(IntEnum):
    """The state of a node's disk and memory. The node that is fittest to lead has the lowest."""

    GOOD = 0
    NO_SPACE = 1
    """The node rejects puts, but accepts deletes."""
    SLOW_DISK = 2
    """A recent write took seconds."""
    HUNG_DISK = 3
    """The current write takes seconds, and much longer than the recent ones."""
    UNKNOWN = 4


class MemberView(NamedTuple):
    """A member as this node sees it.

    `match_index` is the newest log entry that the member is known to have on disk, or 0 if that is
    unknown. Only the leader knows it, once the member has acknowledged an entry in this term.

    `reachable` is true if the member sent a message within the last election timeout, and this node
    could answer. `problem` says why the link does not work, or is "". `is_partitioned` is true if
    the member is known to run in spite of that, because it rejects this node, is rejected by it, or
    is connected in only one direction. Only the leader knows `health`.
    """

    id: int
    address: str
    voter: bool
    reachable: bool
    match_index: int
    problem: str = ""
    is_partitioned: bool = False
    health: StorageHealth = StorageHealth.UNKNOWN


def spare_voters(members: Sequence[MemberView]) -> int:
    """Return how many voters can still fail; a negative number if the majority is already lost."""
    voters = [member for member in members if member.voter]
    return sum(member.reachable for member in voters) - (len(voters) // 2 + 1)
