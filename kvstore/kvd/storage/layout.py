"""The layout of a node's data directory: the name of everything that a node creates in it.

wal/             the segments of the log (`segment_format`)
snapshots/       the snapshots (`snapshots`)
lock, directory-id, member, led, shared-memory
                 small files with the node's lock and records (`directory`)
removed, joining, claimed
                 empty files, which tell the next start what has become of the node
"""

from collections.abc import Callable
from typing import Final

from kvstore.kvd.storage.preallocator import SPARE_NAME
from kvstore.kvd.storage.segment_format import segment_number
from kvstore.kvd.storage.snapshots import is_snapshot_file

LOG_DIRECTORY: Final = "wal"
SNAPSHOT_DIRECTORY: Final = "snapshots"

LOCK: Final = "lock"
IDENTITY: Final = "directory-id"
EXPECTED_LOG: Final = "member"
LAST_LED_TERM: Final = "led"
SHARED_MEMORY: Final = "shared-memory"
SMALL_FILES: Final = (LOCK, IDENTITY, EXPECTED_LOG, LAST_LED_TERM, SHARED_MEMORY)

REMOVED_MARKER: Final = "removed"
"""The file that marks the data directory of a node that was removed from its cluster."""
JOINING_MARKER: Final = "joining"
"""Marker file that exists while a node is joining a cluster and has not yet received a log.

An empty log without this file belongs to a node that was interrupted while forming a new
cluster. Such a node starts over as a new node.
"""
CLAIMED_MARKER: Final = "claimed"
"""Marker file of a node whose address belongs to a member of another running cluster."""
_MARKERS: Final = (REMOVED_MARKER, JOINING_MARKER, CLAIMED_MARKER)


def draft_name(name: str) -> str:
    """Return the name under which a small file's replacement is written."""
    return f"{name}.new"


SUBDIRECTORIES: Final[dict[str, Callable[[str], bool]]] = {
    LOG_DIRECTORY: lambda name: name == SPARE_NAME or segment_number(name) is not None,
    SNAPSHOT_DIRECTORY: is_snapshot_file,
}
"""The subdirectories, with tests for the names of the node's files in them."""

FILES: Final = (*SMALL_FILES, *map(draft_name, SMALL_FILES), *_MARKERS)
"""With `SUBDIRECTORIES`, all that a node creates in its data directory."""
