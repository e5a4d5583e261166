"""Settings of a node, with their defaults and bounds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

DEFAULT_PORT = 9001
DEFAULT_SEGMENT_SIZE = 16 << 20
MAX_WATCHES = 20_000
"""The number of watches that a node accepts."""
HEALTH_KEY = b"health"
"""The key that `kvctl health` reads, as etcdctl does. It need not exist, or be readable."""
PLAIN_TCP_WARNING = (
    "the policy is in force on TCP without TLS, so whoever takes a stopped node's port gets its "
    "clients' passwords and rights; require TLS, or let clients use only Unix sockets"
)
KVD_PREFIX = "KVD_"
"""The prefix of the environment variables that set options of `kvd`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EngineConfig:
    """The settings of any node, even one that keeps its data in etcd.

    Times are in seconds, sizes in bytes.
    """

    node_id: int
    cache_size: int = 0
    """Size of the shared memory for frequently read keys; 0 disables it."""
    cache_slot_bytes: int = 4096
    """Size of the slot for one key, including 56 bytes of overhead. Larger items are not shared."""
    cache_group: int | None = None
    """Group that may read the shared memory; None: this user only."""
    default_deadline: float = 5.0
    """Timeout of a call without a deadline."""
    max_deadline: float = 60.0
    """Maximum timeout of a call."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig(EngineConfig):
    """The settings of a node that keeps the data itself. Times are in seconds, sizes in bytes."""

    data_dir: Path
    segment_size: int = DEFAULT_SEGMENT_SIZE
    """Size of each log file. A change must fit into one file."""
    min_log_size: int = 64 << 20
    """Minimum size of the log before a snapshot is due."""
    max_batch_bytes: int = 8 << 20
    """Maximum size of the changes that the leader adds to the log at once."""
    kept_revisions: int | None = 100_000
    """Number of recent revisions that automatic compaction keeps; None: no limit."""
    kept_bytes: int | None = 256 << 20
    """Maximum memory of the versions in these revisions; None: as much as there is room for."""
    kept_seconds: float | None = None
    """Maximum age of these revisions; None: no limit."""
    audit_interval: float = 60.0
    """Time between comparisons of the members' data while it is small and changes; 0: never."""
    space_wait: float = 4.0
    """Time for which changes wait when disk space or memory runs short. Then they are rejected."""
    quick_sync: float = 0.0005
    """While disk writes take at most this long, small changes are written on the event loop's
    thread. Otherwise, or if this is 0, a separate thread writes them."""
    tick: float = 0.05
    """Tick interval. Raft measures its timeouts in ticks; see `kvstore.kvd.raft.options`."""
    max_scanning_changes: int = 32
    """Maximum number of in-flight changes that scan key ranges. Further ones wait."""
    apply_slice: float = 0.005
    """Time to spend applying changes before yielding to other calls. At least one is applied."""
    scan_step: int = 2000
    """Number of keys that all range reads together may scan before yielding to other calls."""
