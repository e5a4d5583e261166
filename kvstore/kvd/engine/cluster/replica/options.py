"""The options of a replica, and the features of this release."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.mvcc import log_commands
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.raft.options import RaftOptions

MAX_LOG_BYTES: Final = 256 << 20


class ReplicaOptions(RaftOptions, frozen=True, kw_only=True):
    """The options of a replica and of its Raft core. Times are in nanoseconds, sizes in bytes."""

    directory_id: bytes = b""
    """Id of the data directory. A node with the same id but another directory is another member."""
    tick_ns: int = 50_000_000
    max_batch: int = 1024
    """Maximum number of changes that are proposed at once."""
    max_batch_bytes: int = 8 << 20
    max_entry_bytes: int = 5 << 20
    """Maximum data of one entry, which must fit into a segment of the log."""
    max_in_log: int = 16384
    """Maximum number of changes that wait in the log to be committed and applied."""
    max_log_bytes: int = MAX_LOG_BYTES
    """Log size above which new entries are ignored if many are still waiting to be applied."""
    apply_slice_ns: int = 5_000_000
    """Time slice for applying entries before yielding. At least one entry is always applied."""

    @property
    def election_ns(self) -> int:
        """The election timeout. A member that is silent for that long counts as unreachable."""
        return self.election_ticks * self.tick_ns


@dataclass(frozen=True, slots=True)
class SoftwareRelease:
    """A release's rules for reading, writing and applying log entries.

    During an upgrade, old and new releases run in one cluster. All of them write entries at the
    cluster's feature level, which rises once all members support the next one. Tests define a later
    release to test upgrades.

    `encodings` has the command version and the encoder of log entries for each feature level, from
    1 on.
    """

    state_machine: type[StateMachine] = StateMachine
    encodings: Sequence[tuple[int, Callable[[commands.command], bytes]]] = (
        (commands.COMMAND_VERSION, commands.command.to_xdr),
    ) * log_commands.FEATURE_LEVEL_MAX
    decode: Callable[[raft.entry], commands.command | None] = log_commands.decode


THIS_RELEASE: Final = SoftwareRelease()
