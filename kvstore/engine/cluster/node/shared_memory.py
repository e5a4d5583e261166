"""The shared memory of a node, and its stand-in if there is none."""

from __future__ import annotations

from time import sleep
from typing import TYPE_CHECKING

from kvstore.hotcache.segment_lifecycle import make_segment
from kvstore.raft.options import ELECTION_TICKS
from kvstore.storage.directory import read_shared_memory_id, write_shared_memory_id

if TYPE_CHECKING:
    from kvstore.config import NodeConfig
    from kvstore.hotcache.segment_lifecycle import SegmentKeeper
    from kvstore.storage.vfs import Vfs


def open_segment(config: NodeConfig, vfs: Vfs, cluster_id: int) -> SegmentKeeper | None:
    """Create the shared memory, if any, once the cache lease of an earlier process has expired.

    Other programs read the shared memory while the lease is valid. `make_segment` ends the lease at
    once, but only if it can reach the old segment, which it cannot from another container or as
    another user. The new shared memory id is recorded after the wait, so that a crash does not cut
    the wait short.
    """
    from kvstore.hotcache.node_segment import shared_memory_id  # works only on Linux

    old_id = read_shared_memory_id(vfs, config.data_dir)
    new_id = shared_memory_id() if config.cache_size else 0
    if new_id != old_id:
        if old_id:
            sleep(ELECTION_TICKS * config.tick)  # no lease is longer
        write_shared_memory_id(vfs, config.data_dir, new_id)
    return make_segment(config, cluster_id)


class NoCache:
    """The `Cache` of a node that shares no memory."""

    lease_wanted = age_wanted = has_invalidated = False

    def _ignore(self, *_: object, is_settled: bool = False) -> None:
        """Do nothing."""

    invalidate = invalidate_all = publish = publish_state = record_read = _ignore
    publish_lease = publish_fresh_time = tick = _ignore
