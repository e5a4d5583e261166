"""The shared-memory segment of a node: created before the node serves, and removed when it stops.

A node also works without a segment, only more slowly. If none can be created, the node logs the
reason once and continues. If somebody removes the segment's files, the node replaces it.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from functools import partial
from mmap import mmap
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from kvstore.hotcache.interfaces import SegmentError, SegmentMemory
from kvstore.hotcache.layout import Geometry
from kvstore.kvd.cache_writer.admission import Admission
from kvstore.kvd.cache_writer.key_publisher import KeyPublisher
from kvstore.kvd.cache_writer.writer import SegmentWriter

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.hotcache.layout import CacheHeader
    from kvstore.kvd.cache_writer.node_segment import CacheSegment
    from kvstore.kvd.config import EngineConfig

log = logging.getLogger(__name__)

WAYS: Final = 16
"""Slots in each bucket. With more slots, a full bucket evicts fewer hot keys."""

_MIN_FOREIGN_AGE: Final = 60.0
"""Minimum age in seconds before a segment left by another cluster's dead node is removed."""

CHECK_INTERVAL: Final = 1.0
"""Seconds between checks that the segment still exists."""

RETRY_INTERVAL: Final = 10.0
"""Seconds between attempts to replace a lost segment."""


class SegmentKeeper:
    """Owns the segment and its writer, and replaces the segment if it is removed."""

    def __init__(self, segment: CacheSegment, create: Callable[[], CacheSegment]) -> None:
        """Start with an empty cache. `create` creates a replacement, or raises `SegmentError`."""
        self._segment: CacheSegment | None = segment
        self._create = create
        geometry = segment.header.geometry
        self._admission = Admission(geometry.slots, geometry.ways)
        self.publisher = KeyPublisher(self._create_writer(segment))
        self._is_stopping = False
        self._wakeup = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def name(self) -> str:
        """The name that readers open, or "" if there is no segment."""
        return "" if self._segment is None else self._segment.name

    @property
    def proof(self) -> str:
        """The digest by which readers recognize the segment, or "" if there is none."""
        return "" if self._segment is None else self._segment.proof

    @property
    def lock_error(self) -> str:
        """Why the segment has no semaphore, or "" if it has one, or if there is no segment."""
        return "" if self._segment is None else self._segment.lock_error

    def start(self) -> None:
        """Start a task that checks the segment until `stop`. Needs a running event loop."""
        self._task = asyncio.get_running_loop().create_task(self._check_periodically())
        # If it crashes, the event loop logs the error now, instead of leaving it to `stop`.
        self._task.add_done_callback(lambda task: task.cancelled() or task.result())

    async def stop(self) -> None:
        """Make the segment unreadable and remove it."""
        self._is_stopping = True
        self._wakeup.set()
        try:
            if self._task is not None:
                await self._task
        finally:
            self._close(self._segment, self.publisher.cache)

    def restrict_shared_keys(self, may_share: Callable[[bytes, bytes], bool]) -> None:
        """Make everything unreadable now, and switch to a new segment.

        The new segment gets only keys for which `may_share(namespace, key)` returns True.
        """
        self.publisher.restrict_shared_keys(may_share)
        if self._segment is not None:
            self._replace(None, _private_writer(self._segment.header), repairs=0)
            self._wakeup.set()

    async def _check_periodically(self) -> None:
        pause = CHECK_INTERVAL
        missing_file = ""
        while not await self._wait_for_stop(pause):
            is_retry, pause = pause == RETRY_INTERVAL, CHECK_INTERVAL
            if self._segment is not None and not (
                missing_file := self._segment.find_missing_file()
            ):
                continue
            try:
                # In a thread, since such a large allocation would block the event loop for too
                # long.
                segment, cache = await asyncio.to_thread(self._create_segment)
            except (SegmentError, OSError, MemoryError, RuntimeError) as error:
                # The host is out of memory or threads. Retry later.
                pause = RETRY_INTERVAL
                if self._segment is not None:
                    log.warning(
                        "%s was removed: hot keys are not shared now: %s", missing_file, error
                    )
                    # Free the old segment's memory, which may be all that the retry needs.
                    self._replace(None, _private_writer(self._segment.header), repairs=0)
                elif not is_retry:
                    log.warning("hot keys are not shared now: %s", error)
                continue
            # `restrict_shared_keys` also removes the segment, but that does not count as a repair.
            self._replace(segment, cache, repairs=1 if missing_file else 0)
            if missing_file:
                log.warning(
                    "%s was removed: hot keys are now shared at %s", missing_file, self.name
                )

    def _replace(self, segment: CacheSegment | None, cache: SegmentWriter, *, repairs: int) -> None:
        previous_segment, previous_cache = self._segment, self.publisher.cache
        self.publisher.move_to(cache, repairs=repairs)
        self._segment = segment
        self._close(previous_segment, previous_cache)

    async def _wait_for_stop(self, seconds: float) -> bool:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._wakeup.wait(), seconds)
        self._wakeup.clear()
        return self._is_stopping

    def _create_segment(self) -> tuple[CacheSegment, SegmentWriter]:
        segment = self._create()
        try:
            return segment, self._create_writer(segment)
        except BaseException:
            segment.close()
            raise

    def _create_writer(self, segment: CacheSegment) -> SegmentWriter:
        """Return a writer for a new segment."""
        return SegmentWriter(segment.memory, segment.header, self._admission)

    @staticmethod
    def _close(segment: CacheSegment | None, cache: SegmentWriter) -> None:
        cache.close()
        if segment is not None:
            segment.close()


def _private_writer(header: CacheHeader) -> SegmentWriter:
    """Return a writer for a tiny private cache that nobody reads, until there is a new segment."""
    geometry = replace(header.geometry, buckets=1)
    memory = SegmentMemory(mmap(-1, geometry.data_bytes), mmap(-1, geometry.stats_bytes))
    admission = Admission(geometry.slots, geometry.ways)
    return SegmentWriter(memory, replace(header, geometry=geometry), admission)


def make_segment(
    config: EngineConfig, cluster_id: int, *, has_unique_id: bool = True
) -> SegmentKeeper | None:
    """Create the segment of a node, or return None if there is none.

    Remove the segments of dead nodes first. This also ends the leases that an earlier process of
    this node has published, if it `has_unique_id`. Nodes in front of etcd may share an id.
    """
    from kvstore.hotcache.segments import no_semaphore_reason, unsupported_reason
    from kvstore.kvd.cache_writer.node_segment import CacheSegment, remove_own_segments, sweep

    removed = [
        *(remove_own_segments(cluster_id, config.node_id) if has_unique_id else ()),
        *sweep(cluster_id),
        *sweep(min_age=_MIN_FOREIGN_AGE),
    ]
    if removed:
        log.info("removed shared memory of dead nodes: %s", ", ".join(removed))
    if not config.cache_size:
        return None
    if reason := unsupported_reason():
        log.info("%s", reason)
        return None
    geometry = Geometry.fitting(config.cache_size, slot_bytes=config.cache_slot_bytes, ways=WAYS)
    create = partial(CacheSegment, cluster_id, config.node_id, geometry, group=config.cache_group)
    try:
        segment = create()
    except SegmentError as error:
        log.warning("hot keys are not shared: %s; to turn them off, use --cache-size=0", error)
        return None
    if segment.lock_error:
        # Some Pythons normally have no semaphore, which `kvctl cache` explains.
        level = logging.INFO if no_semaphore_reason() else logging.WARNING
        log.log(level, "hot keys are shared without a semaphore: %s", segment.lock_error)
    return SegmentKeeper(segment, create)
