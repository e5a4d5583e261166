"""Internal limits of the product, lowered so that a small cluster reaches the code behind them."""

import random
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from tests.kvstore.kvd.mvcc.reference_store import Limits
from tests.simulation.world import MS

_ALWAYS_LOW = {
    # Even a small snapshot takes many steps, with changes in between.
    "mvcc.snapshot_writer.KEYS_PER_STEP": 5,
    "mvcc.snapshot_writer.BATCH_BYTES": 2000,
    "mvcc.snapshot_writer.PIECE_MIN": 200,
    "engine.cluster.node.snapshotter.BATCH_SIZE": 1,
    # A few clients and seconds reach the code for many clients and long waits.
    "engine.cluster.replica.proposals._COLLECT_STEPS": 3,
    "engine.cluster.replica.reads._MAX_AT_ONCE": 2,
    "engine.cluster.replica.watch_polls._MAX_RECENT_REVISIONS": 20,
    "mvcc.events.MAX_COMPARISONS": 50,
    "engine.cluster.replica.maintenance.CHECK_NS": 100 * MS,
    "engine.cluster.replica.maintenance.TRANSFER_NS": 300 * MS,
    "engine.cluster.replica.maintenance.CONFIRM_NS": 50 * MS,
    "engine.cluster.node.snapshotter.DISK_FULL_RETRY_NS": 500 * MS,
}

_SOMETIMES_LOW = {
    "cache_writer.key_publisher._MAX_HIDDEN": 3,
    "cache_writer.key_publisher._MAX_CHANGED": 4,
    "cache_writer.key_publisher._CLEAR_BATCH": 2,
    "cache_writer.key_publisher._MAX_PREFIXES": 1,
    "cache_writer.key_publisher.WANTED_NS": 30 * MS,
    "mvcc.events.MAX_VERSION_STEPS": 5,
    "mvcc.garbage_collector.MAX_CHANGES_BYTES": 2000,
    "mvcc.keyspace.MAX_RECENT_CHANGES": 2,
    "mvcc.keyspace._MIN_TRIMMED": 2,
    "mvcc.leases._MAX_CHECKED": 2,
    "mvcc.leases._MAX_OUTDATED": 0,
    "mvcc.leases._PROPOSED_WORK_MAX": 3,
    "mvcc.ranges._MAX_BATCH": 2,
    "mvcc.ranges._MAX_UNDONE_CHANGES": 2,
    "mvcc.snapshot_writer.PIECE_MAX": 1500,
    "mvcc.sorted_map._PART_SIZE": 2,
    "mvcc.sorted_map._BULK_ABOVE": 1,
    "mvcc.versioned_store.MAX_COMPARED_CHANGES": 5,
    "mvcc.versioned_store._MIN_COLLECTED_VERSIONS": 1,
    "raft.leader._MAX_READS": 2,
    "storage.snapshots.WRITE_SIZE": 1000,
    "storage.snapshots.SYNC_SIZE": 5000,
    "engine.cluster.node.log_writer._MAX_BATCH_BYTES": 1000,
    "engine.cluster.node.sent_snapshots.MAX_IN_FLIGHT": 4,
    "engine.cluster.replica.lease_clock._LEASES_PER_COMMAND": 1,
    "engine.cluster.replica.replica._COLLECT_NS": 0,
    "engine.cluster.replica.replica._COLLECT_STEPS": 2,
    "engine.cluster.replica.watch_polls._SLICE_NS": 2500,
}
"""Limits that change no result."""

_VISIBLE: dict[str, tuple[int, *tuple[str, ...]]] = {
    "reply_bytes": (1000, "_generated.kv.KV_REPLY_MAX"),
    "leases": (6, "mvcc.leases.LEASES_MAX", "mvcc.snapshot_reader.LEASES_MAX"),
    "keys_per_lease": (2, "mvcc.versioned_store.LEASE_KEYS_MAX"),
    "results_per_session": (
        4, "mvcc.sessions.SESSION_RESULTS_MAX", "mvcc.snapshot_reader.SESSION_RESULTS_MAX",
    ),
    "bytes_per_session": (1500, "mvcc.sessions.SESSION_RESULT_BYTES_MAX"),
    "bytes_of_all_sessions": (8000, "mvcc.sessions.RESULT_BYTES_MAX"),
    "bytes_after_compaction": (3000, "mvcc.sessions.COMPACTED_RESULT_BYTES_MAX"),
    "abandoned_after": (1, "mvcc.sessions.ABANDONED_AFTER"),
}  # fmt: skip
"""Limits that change results, by their names in the model: a low value, and the product's names."""


def draw_limits(rng: random.Random, share: float) -> Limits:
    """Return the model's limits, of which about `share` are low."""
    return Limits(**{name: low for name, (low, *_) in _VISIBLE.items() if rng.random() < share})


@contextmanager
def lowered_limits(rng: random.Random, share: float, visible: Limits) -> Iterator[None]:
    """Give the product the `visible` limits, and lower about `share` of the others."""
    limits = _ALWAYS_LOW | {n: low for n, low in _SOMETIMES_LOW.items() if rng.random() < share}
    for field, (low, *names) in _VISIBLE.items():
        if getattr(visible, field) == low:
            limits |= dict.fromkeys(names, low)
    with ExitStack() as stack:
        for name, limit in limits.items():
            stack.enter_context(patch(f"kvstore.kvd.{name}", limit))
        yield
